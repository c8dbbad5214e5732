#include "nc_pages_cache.h"

#include <stdlib.h>
#include <sys/mman.h>

/* Slots examined for each page that wants one. */
#define EVICTION_TRIES 8

void nc_pages_cache_open(struct page_cache *cache, uint32_t *slot_of, uint64_t budget,
                         uint64_t first_pass_budget)
{
    uint32_t size = (uint32_t)(budget / NC_PAGES_PAGE);
    void *content = mmap(NULL, (size_t)size * NC_PAGES_PAGE, PROT_READ | PROT_WRITE,
                         MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);

    *cache = (struct page_cache){.slot_of = slot_of};
    if (content == MAP_FAILED)
        return;
    /* Slots fill in order, so huge pages waste nothing, and take a third of the time. */
    (void)madvise(content, (size_t)size * NC_PAGES_PAGE, MADV_HUGEPAGE);
    cache->content = content;
    cache->size = size;
    cache->first_pass_size = (uint32_t)(first_pass_budget / NC_PAGES_PAGE);
    cache->slots = malloc(size * sizeof *cache->slots);
}

void nc_pages_cache_close(struct page_cache *cache)
{
    if (cache->content != NULL)
        (void)munmap(cache->content, (size_t)cache->size * NC_PAGES_PAGE);
    free(cache->slots);
}

static uint8_t *slot_content(const struct page_cache *cache, uint32_t slot)
{
    return cache->content + (size_t)(slot - 1) * NC_PAGES_PAGE;
}

const uint8_t *nc_pages_cache_find(const struct page_cache *cache, uint32_t page)
{
    return cache->slot_of[page] > 0 ? slot_content(cache, cache->slot_of[page]) : NULL;
}

/* Rounds ascend, so evicting the oldest page would evict the very next one needed. Take only one
 * that a round has passed without sending it. */
static uint32_t evict(struct page_cache *cache, uint32_t page, uint32_t round)
{
    for (int i = 0; i < EVICTION_TRIES && cache->used > 0; i++) {
        const struct slot *slot = &cache->slots[cache->hand];
        uint32_t number = cache->hand + 1;

        cache->hand = number % cache->used;
        if (slot->round + 1 < round || (slot->round + 1 == round && slot->page < page)) {
            cache->slot_of[slot->page] = 0;
            return number;
        }
    }
    return 0;
}

static uint32_t find_slot(struct page_cache *cache, uint32_t page, uint32_t round)
{
    if (cache->slots == NULL || (round == 0 && cache->used >= cache->first_pass_size))
        return 0;
    return cache->used < cache->size ? ++cache->used : evict(cache, page, round);
}

void nc_pages_cache_store(struct page_cache *cache, uint32_t page, const uint8_t *content,
                          uint32_t round, bool admit)
{
    uint32_t slot = cache->slot_of[page];

    if (slot == 0 && admit)
        slot = find_slot(cache, page, round);
    if (slot == 0)
        return;
    cache->slot_of[page] = slot;
    cache->slots[slot - 1] = (struct slot){page, round};
    memcpy(slot_content(cache, slot), content, NC_PAGES_PAGE);
}
