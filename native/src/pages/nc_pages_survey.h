/* Samples of the source guest's RAM, which tell early what QEMU's stream tells late: where memory
 * is in use, and whether the guest writes to it. They decide only what work is worth doing. */
#ifndef NC_PAGES_SURVEY_H
#define NC_PAGES_SURVEY_H

#include "nc_pages_private.h"

#define SURVEY_SAMPLES 512

struct survey {
    const struct nc_guest_ram *ram;
    uint32_t sums[SURVEY_SAMPLES];
    uint64_t began_ns; /* 0: there are no sums yet */
    uint64_t next_ns;
    bool writes;
};

/* Return the page that stands for a region. */
static inline uint64_t sample_of_region(uint64_t region)
{
    return region * REGION_PAGES + REGION_PAGES / 2;
}

/* Return whether a page has other content than zeros; false if it cannot be read. */
bool nc_pages_survey_is_used(const struct survey *survey, uint64_t page);
/* Return whether the guest has written since the first call; true if that cannot be known. Cheap:
 * the samples are read ever less often. */
bool nc_pages_survey_writes(struct survey *survey, uint64_t now_ns);

#endif
