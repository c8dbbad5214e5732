/* Encodes each page as an instruction: zero, image reference, delta or full page. */
#include "nc_pages_coder.h"

#include <stdlib.h>
#include <sys/mman.h>

#include "nc_delta.h"

/* A delta must save a third; otherwise the full page compresses better. */
#define MAX_DELTA_BYTES ((size_t)NC_PAGES_PAGE * 2 / 3)
/* Maximum payload of a new FOR_QEMU instruction. */
#define MAX_FORWARD_BYTES ((size_t)1 << 18)

/* Image pages that the receiver may have outstanding: enough to keep it busy. */
#define MAX_AHEAD_PAGES (3 * MAX_FOUND_PAGES)
#define POLL_INTERVAL_NS 1000000

/* Page state: sent before, cached as a delta base, charged to the cache budget. */
enum { SENT = 1, CACHED = 2, CHARGED = 4 };

/* Submit the current batch and start a new one. */
static int submit_batch(struct coder *c)
{
    if (c->batch == NULL)
        return NC_ERR_CLOSED;
    if (c->batch->filled == 0)
        return NC_ERR_OK;
    nc_pages_outbox_post(&c->outbox);
    c->batch = nc_pages_outbox_next(&c->outbox);
    c->for_qemu = SIZE_MAX;
    return c->batch == NULL ? NC_ERR_CLOSED : NC_ERR_OK;
}

/* Reserve an instruction of `size` bytes and return its payload; NULL if the connection closed. */
static uint8_t *add_instruction(struct coder *c, enum instruction kind, size_t size)
{
    uint8_t *place;

    if (c->batch == NULL || (c->batch->filled + size > BATCH_BYTES && submit_batch(c) != NC_ERR_OK))
        return NULL;
    place = c->batch->plain + c->batch->filled;
    c->batch->filled += size;
    c->for_qemu = SIZE_MAX;
    *place = (uint8_t)kind;
    return place + 1;
}

static int flush_image_refs(struct coder *c)
{
    size_t size = c->found_count * FOUND_BYTES;
    uint8_t *place;

    if (c->found_count == 0)
        return NC_ERR_OK;
    place = add_instruction(c, FOUND, 4 + size);
    if (place == NULL)
        return NC_ERR_CLOSED;
    place[0] = (uint8_t)c->found_image;
    place[1] = (uint8_t)(c->found_count >> 8);
    place[2] = (uint8_t)c->found_count;
    memcpy(place + 3, c->found, size);
    c->found_count = 0;
    return NC_ERR_OK;
}

int nc_pages_flush(struct coder *c)
{
    int code = flush_image_refs(c);

    return code == NC_ERR_OK ? submit_batch(c) : code;
}

int nc_pages_forward(struct coder *c, const uint8_t *data, size_t size)
{
    if (flush_image_refs(c) != NC_ERR_OK)
        return NC_ERR_CLOSED;
    COUNT(c->counts->passed_bytes, size);
    while (size > 0) {
        size_t part = size;
        uint8_t *place;

        if (c->for_qemu != SIZE_MAX && c->batch->filled < BATCH_BYTES) {
            /* Extend the previous FOR_QEMU instruction. */
            if (part > BATCH_BYTES - c->batch->filled)
                part = BATCH_BYTES - c->batch->filled;
            place = c->batch->plain + c->for_qemu + 1;
            store32(place, load32(place) + (uint32_t)part);
            place = c->batch->plain + c->batch->filled;
            c->batch->filled += part;
        } else {
            size_t begin;

            if (part > MAX_FORWARD_BYTES)
                part = MAX_FORWARD_BYTES;
            place = add_instruction(c, FOR_QEMU, 5 + part);
            if (place == NULL)
                return NC_ERR_CLOSED;
            begin = c->batch->filled - 5 - part;
            store32(place, (uint32_t)part);
            place += 4;
            c->for_qemu = begin;
        }
        memcpy(place, data, part);
        data += part;
        size -= part;
    }
    return NC_ERR_OK;
}

/* --- Pages ------------------------------------------------------------------------------------ */

int nc_pages_set_ram_size(struct coder *c, uint64_t size)
{
    uint8_t *place;

    if (c->cache != NULL || size / NC_PAGES_PAGE > UINT32_MAX)
        return nc_err_set(c->err, NC_ERR_PROTOCOL, 0,
                          "duplicate or invalid RAM size in the migration stream");
    c->pages = size / NC_PAGES_PAGE;
    /* Only written pages consume memory. */
    c->cache = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE,
                    -1, 0);
    if (c->cache == MAP_FAILED) {
        c->cache = NULL;
        return nc_err_set(c->err, NC_ERR_MEMORY, 0, "cannot allocate a %lu-byte page cache", size);
    }
    /* If the budget covers all RAM, use huge pages, which take a third of the time. */
    if (c->budget >= size)
        (void)madvise(c->cache, size, MADV_HUGEPAGE);
    c->state = calloc(1, c->pages + 1);
    if (c->state == NULL)
        return nc_err_set(c->err, NC_ERR_MEMORY, 0, "out of memory for page states");
    place = add_instruction(c, SIZE, 9);
    if (place == NULL)
        return NC_ERR_CLOSED;
    store64(place, size);
    for (int i = 0; i < c->images; i++) {
        if (c->indexes[i] == NULL)
            continue;
        place = add_instruction(c, KEY, 2 + NC_CRYPTO_KEY_BYTES);
        if (place == NULL)
            return NC_ERR_CLOSED;
        *place = (uint8_t)i;
        memcpy(place + 1, nc_pages_index_key(c->indexes[i]), NC_CRYPTO_KEY_BYTES);
    }
    return NC_ERR_OK;
}

static void cache_page(struct coder *c, uint32_t page, const uint8_t *content)
{
    uint8_t *state = &c->state[page];
    /* If the link outruns this host, caching every page costs more than resending some in full. */
    bool cacheable = *state & SENT || c->batch == NULL || !c->batch->cpu_bound;

    if (*state & SENT && !c->resending) {
        /* Resent pages are scattered, and the guest may be paused. */
        (void)madvise(c->cache, c->pages * NC_PAGES_PAGE, MADV_NOHUGEPAGE);
        c->resending = true;
    }
    if (cacheable && !(*state & CHARGED) && c->budget >= NC_PAGES_PAGE) {
        c->budget -= NC_PAGES_PAGE;
        *state |= CHARGED;
    }
    *state |= SENT;
    if (*state & CHARGED) {
        memcpy(c->cache + (uint64_t)page * NC_PAGES_PAGE, content, NC_PAGES_PAGE);
        *state |= CACHED;
    }
}

int nc_pages_put_zero(struct coder *c, uint32_t page)
{
    uint8_t *place;

    COUNT(c->counts->zero_pages, 1);
    if (!(c->state[page] & SENT))
        return NC_ERR_OK; /* already zero at the destination */
    if (flush_image_refs(c) != NC_ERR_OK)
        return NC_ERR_CLOSED;
    c->state[page] &= CHARGED;
    place = add_instruction(c, ZERO, 5);
    if (place == NULL)
        return NC_ERR_CLOSED;
    store32(place, page);
    return NC_ERR_OK;
}

/* Wait until the receiver has few image pages left to read. */
static int wait_for_reader(struct coder *c)
{
    static const struct timespec interval = {.tv_nsec = POLL_INTERVAL_NS};
    int code = NC_ERR_OK;

    if (c->named_pages < __atomic_load_n(c->read_pages, __ATOMIC_RELAXED) + MAX_AHEAD_PAGES)
        return code;
    code = nc_pages_flush(c);
    while (code == NC_ERR_OK &&
           c->named_pages >= __atomic_load_n(c->read_pages, __ATOMIC_RELAXED) + MAX_AHEAD_PAGES)
        (void)nanosleep(&interval, NULL);
    return code;
}

/* Send a page as an image reference if possible: 1 if sent, 0 if not found, -1 if closed. */
static int try_image_ref(struct coder *c, uint32_t page, const uint8_t *content)
{
    for (int i = 0; i < c->images; i++) {
        uint8_t tag[FOUND_TAG_BYTES];
        uint8_t *place;
        uint32_t block;

        if (c->indexes[i] == NULL || !nc_pages_index_find(c->indexes[i], content, &block, tag))
            continue;
        if (wait_for_reader(c) != NC_ERR_OK ||
            ((c->found_count == MAX_FOUND_PAGES || c->found_image != i) &&
             flush_image_refs(c) != NC_ERR_OK))
            return -1;
        place = c->found + c->found_count++ * FOUND_BYTES;
        store32(place, page);
        store32(place + 4, block);
        memcpy(place + 8, tag, FOUND_TAG_BYTES);
        c->found_image = i;
        c->named_pages++;
        COUNT(c->counts->found_pages, 1);
        return 1;
    }
    return 0;
}

int nc_pages_put_page(struct coder *c, uint32_t page, const uint8_t *content)
{
    const uint8_t *cached = c->cache + (uint64_t)page * NC_PAGES_PAGE;
    bool resent = c->state[page] & SENT;
    uint8_t delta[MAX_DELTA_BYTES];
    uint8_t *place;
    size_t size = 0;

    if (!resent) {
        int found = try_image_ref(c, page, content);

        if (found != 0) {
            cache_page(c, page, content);
            return found > 0 ? NC_ERR_OK : NC_ERR_CLOSED;
        }
    } else if (flush_image_refs(c) != NC_ERR_OK) {
        return NC_ERR_CLOSED;
    }
    if (resent)
        COUNT(c->counts->resent_pages, 1);
    if (c->state[page] & CACHED) {
        size = nc_delta_encode(content, cached, NC_PAGES_PAGE, delta, sizeof delta);
        if (size > 0 && size <= 4 && memcmp(content, cached, NC_PAGES_PAGE) == 0) {
            COUNT(c->counts->equal_pages, 1);
            return NC_ERR_OK;
        }
    }
    if (size > 0) {
        place = add_instruction(c, CHANGED, 7 + size);
        if (place == NULL)
            return NC_ERR_CLOSED;
        place[4] = (uint8_t)(size >> 8);
        place[5] = (uint8_t)size;
        memcpy(place + 6, delta, size);
        COUNT(c->counts->changed_pages, 1);
    } else {
        size = NC_PAGES_PAGE;
        place = add_instruction(c, WHOLE, 5 + size);
        if (place == NULL)
            return NC_ERR_CLOSED;
        memcpy(place + 4, content, size);
        COUNT(c->counts->whole_pages, 1);
    }
    store32(place, page);
    if (resent) {
        COUNT(c->counts->resent_bytes, size);
        c->batch->resent += (size_t)(c->batch->plain + c->batch->filled - place) + 1;
    }
    cache_page(c, page, content);
    return NC_ERR_OK;
}

int nc_pages_replay(struct coder *c, uint32_t page)
{
    uint8_t *place = flush_image_refs(c) == NC_ERR_OK ? add_instruction(c, AGAIN, 5) : NULL;

    if (place == NULL)
        return NC_ERR_CLOSED;
    store32(place, page);
    return NC_ERR_OK;
}

/* --- Open and close -------------------------------------------------------------------------- */

int nc_pages_coder_open(struct coder *c, int to, const struct nc_pages_terms *terms,
                        const struct nc_pages_images *images, struct nc_pages_counts *counts,
                        struct nc_err *err)
{
    int code;

    *c = (struct coder){
        .counts = counts,
        .err = err,
        .for_qemu = SIZE_MAX,
        .budget = terms->budget,
        .read_pages = &images->read_pages,
    };
    code = nc_pages_outbox_open(&c->outbox, to, terms->limit, counts, err);
    if (code == NC_ERR_OK) {
        c->batch = nc_pages_outbox_next(&c->outbox);
        code = c->batch == NULL ? NC_ERR_CLOSED : NC_ERR_OK;
    }
    /* An unreadable index only loses the savings; the migration proceeds. */
    for (; code == NC_ERR_OK && c->images < images->count; c->images++)
        (void)nc_pages_index_open(images->files[c->images], &c->indexes[c->images], NULL);
    return code;
}

int nc_pages_coder_close(struct coder *c)
{
    int code = nc_pages_outbox_close(&c->outbox, c->err);

    for (int i = 0; i < c->images; i++)
        nc_pages_index_close(c->indexes[i]);
    if (c->cache != NULL)
        (void)munmap(c->cache, c->pages * NC_PAGES_PAGE);
    free(c->state);
    return code;
}
