#include "nc_pages_survey.h"

#include <unistd.h>

#include "nc_crc.h"
#include "nc_zero.h"

#define MIN_INTERVAL_NS 30000000u
/* An idle guest writes to a few pages too. */
#define MIN_CHANGED_SAMPLES 3

static bool read_page(const struct nc_guest_ram *ram, uint64_t page, uint8_t *ret_content)
{
    uint64_t address;

    return nc_guest_ram_locate(ram, page, &address) &&
           pread(ram->descriptor, ret_content, NC_PAGES_PAGE, (off_t)address) == NC_PAGES_PAGE;
}

bool nc_pages_survey_is_used(const struct survey *survey, uint64_t page)
{
    uint8_t content[NC_PAGES_PAGE];

    return read_page(survey->ram, page, content) && !nc_is_zero(content, sizeof content);
}

/* Return how many samples differ from their first reading; all if one cannot be read. */
static unsigned int count_changes(struct survey *survey)
{
    const uint64_t pages = survey->ram->size / NC_PAGES_PAGE;
    unsigned int changed = 0;

    for (uint64_t i = 0; i < SURVEY_SAMPLES; i++) {
        const uint64_t page = i * pages / SURVEY_SAMPLES;
        uint8_t content[NC_PAGES_PAGE];
        uint32_t sum;

        if (survey->ram->block_count > 0 && nc_guest_ram_block(survey->ram, page) == NULL)
            continue; /* a gap */
        if (!read_page(survey->ram, page, content))
            return SURVEY_SAMPLES;
        sum = nc_crc32(0, content, sizeof content);
        if (survey->began_ns == 0)
            survey->sums[i] = sum;
        changed += survey->sums[i] != sum;
    }
    return changed;
}

bool nc_pages_survey_writes(struct survey *survey, uint64_t now_ns)
{
    if (survey->writes || now_ns < survey->next_ns)
        return survey->writes;
    survey->writes = count_changes(survey) >= MIN_CHANGED_SAMPLES;
    if (survey->began_ns == 0)
        survey->began_ns = now_ns;
    survey->next_ns = now_ns + MIN_INTERVAL_NS + (now_ns - survey->began_ns);
    return survey->writes;
}
