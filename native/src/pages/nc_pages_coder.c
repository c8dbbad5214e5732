/* Encodes each page as an instruction: zero, image reference, delta or full page. */
#include "nc_pages_coder.h"

#include "nc_delta.h"

/* A delta must save a third; otherwise the full page compresses better. */
#define MAX_DELTA_BYTES ((size_t)NC_PAGES_PAGE * 2 / 3)
/* Unless the link is slow, look up only every so many pages after as many misses. */
#define PROBE_PAGES 16
#define CACHE_LINE_BYTES 64
#define PREFETCH_BYTES 2048

/* Append a page's instruction with `size` further bytes, and return their place. */
static uint8_t *add_instruction(struct coder *c, enum instruction kind, uint32_t page, size_t size)
{
    uint8_t *place = c->end;

    *place = (uint8_t)kind;
    store32(place + 1, page);
    c->end += 5 + size;
    return place + 5;
}

static void write_image_refs(struct coder *c)
{
    if (c->found_count == 0)
        return;
    c->end[0] = FOUND;
    c->end[1] = (uint8_t)c->found_image;
    store16(c->end + 2, c->found_count);
    memcpy(c->end + 4, c->found, c->found_count * FOUND_BYTES);
    c->end += 4 + c->found_count * FOUND_BYTES;
    c->found_count = 0;
}

static bool try_image_ref(struct coder *c, uint32_t page, const uint8_t *content, bool persists)
{
    if (++c->misses > PROBE_PAGES && c->misses % PROBE_PAGES != 0 && !persists)
        return false;
    for (int i = 0; i < NC_PAGES_IMAGES; i++) {
        uint8_t tag[FOUND_TAG_BYTES];
        uint8_t *place;
        uint32_t block;

        if (c->taggers[i] == NULL ||
            !nc_pages_index_find(c->indexes[i], c->taggers[i], content, &block, tag))
            continue;
        if (c->found_image != i)
            write_image_refs(c);
        place = c->found + c->found_count++ * FOUND_BYTES;
        store32(place, page);
        store32(place + 4, block);
        memcpy(place + 8, tag, FOUND_TAG_BYTES);
        c->found_image = i;
        c->misses = 0;
        c->counts.found_pages++;
        return true;
    }
    return false;
}

/* Other cores used both buffers last, and a CPU's own prefetcher stops at each page boundary. The
 * addresses are integers because they may lie beyond the buffers, which a prefetch tolerates. */
static void copy_page(uint8_t *to, const uint8_t *from)
{
    for (size_t at = 0; at < NC_PAGES_PAGE; at += CACHE_LINE_BYTES) {
        __builtin_prefetch((const void *)((uintptr_t)from + at + PREFETCH_BYTES), 0, 2);
        __builtin_prefetch((const void *)((uintptr_t)to + at + PREFETCH_BYTES), 1, 2);
        memcpy(to + at, from + at, CACHE_LINE_BYTES);
    }
}

static void encode_whole(struct coder *c, uint32_t page, const uint8_t *content)
{
    copy_page(add_instruction(c, WHOLE, page, NC_PAGES_PAGE), content);
    c->counts.whole_pages++;
}

static void encode_again(struct coder *c, uint32_t page, const uint8_t *content)
{
    const uint8_t *cached = nc_pages_cache_find(&c->cache, page);
    size_t size = 0;

    write_image_refs(c);
    c->counts.resent_pages++;
    if (cached != NULL)
        size = nc_delta_encode(content, cached, NC_PAGES_PAGE, c->end + 7, MAX_DELTA_BYTES);
    if (size > 0 && size <= 4 && memcmp(content, cached, NC_PAGES_PAGE) == 0) {
        c->counts.equal_pages++;
    } else if (size > 0) {
        store16(add_instruction(c, CHANGED, page, 2 + size), size);
        c->counts.changed_pages++;
        c->counts.resent_bytes += size;
    } else {
        encode_whole(c, page, content);
        c->counts.resent_bytes += NC_PAGES_PAGE;
    }
}

static void encode_page(struct coder *c, uint32_t page, const uint8_t *content, uint32_t round,
                        const struct plan *plan)
{
    bool admit = plan->caches;

    if (c->sent[page])
        encode_again(c, page, content);
    else if (plan->looks_up && try_image_ref(c, page, content, plan->slow_link))
        admit = false; /* a cached file, which the guest rarely changes */
    else
        encode_whole(c, page, content);
    c->sent[page] = true;
    nc_pages_cache_store(&c->cache, page, content, round, admit);
}

static void encode_zero(struct coder *c, uint32_t page)
{
    c->counts.zero_pages++;
    if (!c->sent[page])
        return;
    write_image_refs(c);
    (void)add_instruction(c, ZERO, page, 0);
    /* A copy in the cache is not used before the page has been sent, and stored, again. */
    c->sent[page] = false;
}

size_t nc_pages_encode(struct coder *c, const struct page_record *records, size_t count,
                       uint32_t round, const struct plan *plan, uint8_t *ret_plain)
{
    c->end = ret_plain;
    c->counts = (struct nc_pages_counts){0};
    for (const struct page_record *record = records; record < records + count; record++) {
        uint8_t filled[NC_PAGES_PAGE];

        if (record->content != NULL)
            encode_page(c, record->page, record->content, round, plan);
        else if (record->fill != 0)
            encode_page(c, record->page, memset(filled, record->fill, sizeof filled), round, plan);
        else
            encode_zero(c, record->page);
    }
    write_image_refs(c);
    return (size_t)(c->end - ret_plain);
}
