/* One lane's page encoder, independent of QEMU's stream format and of the wire. */
#ifndef NC_PAGES_CODER_H
#define NC_PAGES_CODER_H

#include "nc_pages_cache.h"
#include "nc_pages_images.h"
#include "nc_pages_pace.h"

/* A third of a region. */
#define MAX_JOB_PAGES 171
/* The longest instruction for one page. */
#define MAX_PAGE_BYTES (5 + NC_PAGES_PAGE)

struct page_record {
    const uint8_t *content; /* in the parser's buffer; NULL: every byte is `fill` */
    uint32_t page;
    uint8_t fill;
};

struct coder {
    struct page_cache cache;
    uint8_t *sent; /* by page: whether the destination has other than zeros; shared like slot_of */
    struct image_index *const *indexes; /* NC_PAGES_IMAGES, NULL where there is none */
    struct nc_aead *taggers[NC_PAGES_IMAGES];
    unsigned int misses; /* pages since one was found in an image */
    /* Image references collected for one instruction; written before any instruction that could
     * depend on or change those pages. */
    uint8_t found[MAX_JOB_PAGES * FOUND_BYTES];
    size_t found_count;
    int found_image;
    uint8_t *end; /* of the instructions so far */
    struct nc_pages_counts counts;
};

/* Write the instructions for `count` pages to `ret_plain`, and return their size. c->counts has
 * these pages' counts afterwards. */
size_t nc_pages_encode(struct coder *c, const struct page_record *records, size_t count,
                       uint32_t round, const struct plan *plan, uint8_t *ret_plain);

#endif
