/* One lane's copies of pages as the destination has them: the bases of deltas.
 *
 * A page that was sent twice will probably be sent again, and may use the whole cache. Of the first
 * pass nothing is known: its pages get a part, and make room once a round has passed them over. */
#ifndef NC_PAGES_CACHE_H
#define NC_PAGES_CACHE_H

#include "nc_pages_private.h"

struct slot {
    uint32_t page;
    uint32_t round; /* in which it was last sent */
};

struct page_cache {
    uint32_t *slot_of; /* by page, 1-based; the lanes share it, each using its own pages */
    uint8_t *content;
    struct slot *slots;
    uint32_t size;
    uint32_t first_pass_size;
    uint32_t used;
    uint32_t hand; /* the next candidate for eviction */
};

/* Reserve addresses for `budget` bytes, of which the first pass may fill `first_pass_budget`. Where
 * that fails the cache stays empty. */
void nc_pages_cache_open(struct page_cache *cache, uint32_t *slot_of, uint64_t budget,
                         uint64_t first_pass_budget);
void nc_pages_cache_close(struct page_cache *cache);
/* Return the page's copy, or NULL. */
const uint8_t *nc_pages_cache_find(const struct page_cache *cache, uint32_t page);
/* Record what was sent for a page. A copy is always updated; `admit` also allows a new one. */
void nc_pages_cache_store(struct page_cache *cache, uint32_t page, const uint8_t *content,
                          uint32_t round, bool admit);

#endif
