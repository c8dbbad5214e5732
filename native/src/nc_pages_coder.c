/* Turns each page into an instruction: zero, found in an image, a difference, or whole. */
#include "nc_pages_coder.h"

#include <stdlib.h>
#include <sys/mman.h>

#include "nc_delta.h"

/* A difference that saves less than a third is none: the codec does better on the whole page. */
#define WORTH ((size_t)NC_PAGES_PAGE * 2 / 3)
/* Of one instruction for QEMU. */
#define PASSED_BYTES ((size_t)1 << 18)

/* Pages that the other side may still have to read from images: so much that it always has some. */
#define AHEAD (3 * FOUND_MOST)
#define LOOK_NS 1000000

/* What is known of a page. */
enum { SENT = 1, HELD = 2, PAID = 4 };

/* The batch as it is; the next instruction begins another. */
static int post(struct coder *c)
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

/* Room for an instruction of `size` bytes; NULL where the wire is gone. */
static uint8_t *instruct(struct coder *c, enum instruction kind, size_t size)
{
    uint8_t *place;

    if (c->batch == NULL || (c->batch->filled + size > BATCH_BYTES && post(c) != NC_ERR_OK))
        return NULL;
    place = c->batch->plain + c->batch->filled;
    c->batch->filled += size;
    c->for_qemu = SIZE_MAX;
    *place = (uint8_t)kind;
    return place + 1;
}

static int put_found(struct coder *c)
{
    size_t size = c->found_count * FOUND_BYTES;
    uint8_t *place;

    if (c->found_count == 0)
        return NC_ERR_OK;
    place = instruct(c, FOUND, 4 + size);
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
    int code = put_found(c);

    return code == NC_ERR_OK ? post(c) : code;
}

int nc_pages_pass(struct coder *c, const uint8_t *data, size_t size)
{
    if (put_found(c) != NC_ERR_OK)
        return NC_ERR_CLOSED;
    COUNT(c->counts->passed_bytes, size);
    while (size > 0) {
        size_t part = size;
        uint8_t *place;

        if (c->for_qemu != SIZE_MAX && c->batch->filled < BATCH_BYTES) {
            /* It goes on with what the instruction before has. */
            if (part > BATCH_BYTES - c->batch->filled)
                part = BATCH_BYTES - c->batch->filled;
            place = c->batch->plain + c->for_qemu + 1;
            store32(place, load32(place) + (uint32_t)part);
            place = c->batch->plain + c->batch->filled;
            c->batch->filled += part;
        } else {
            size_t begin;

            if (part > PASSED_BYTES)
                part = PASSED_BYTES;
            place = instruct(c, FOR_QEMU, 5 + part);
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

int nc_pages_begin(struct coder *c, uint64_t size)
{
    uint8_t *place;

    if (c->held != NULL || size / NC_PAGES_PAGE > UINT32_MAX)
        return nc_err_set(c->err, NC_ERR_PROTOCOL, 0,
                          "the memory has two sizes, or none that can be");
    c->pages = size / NC_PAGES_PAGE;
    /* Only what is written to takes memory. */
    c->held = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE,
                   -1, 0);
    if (c->held == MAP_FAILED) {
        c->held = NULL;
        return nc_err_set(c->err, NC_ERR_MEMORY, 0, "no room for %lu bytes of pages", size);
    }
    /* Where all of it may be kept, it is made in large pieces, which costs a third of the time. */
    if (c->budget >= size)
        (void)madvise(c->held, size, MADV_HUGEPAGE);
    c->known = calloc(1, c->pages + 1);
    if (c->known == NULL)
        return nc_err_set(c->err, NC_ERR_MEMORY, 0, "no room for the state of pages");
    place = instruct(c, SIZE, 9);
    if (place == NULL)
        return NC_ERR_CLOSED;
    store64(place, size);
    for (int i = 0; i < c->images; i++) {
        if (c->indexes[i] == NULL)
            continue;
        place = instruct(c, KEY, 2 + NC_CRYPTO_KEY_BYTES);
        if (place == NULL)
            return NC_ERR_CLOSED;
        *place = (uint8_t)i;
        memcpy(place + 1, nc_pages_index_key(c->indexes[i]), NC_CRYPTO_KEY_BYTES);
    }
    return NC_ERR_OK;
}

static void keep(struct coder *c, uint32_t page, const uint8_t *content)
{
    uint8_t *known = &c->known[page];
    /* On a wire that is faster than this host, memory for all pages costs more than sending some
     * whole once more. */
    bool wanted = *known & SENT || c->batch == NULL || !c->batch->hurried;

    if (*known & SENT && !c->resending) {
        /* From now on they lie far apart, and the guest may stand still. */
        (void)madvise(c->held, c->pages * NC_PAGES_PAGE, MADV_NOHUGEPAGE);
        c->resending = true;
    }
    if (wanted && !(*known & PAID) && c->budget >= NC_PAGES_PAGE) {
        c->budget -= NC_PAGES_PAGE;
        *known |= PAID;
    }
    *known |= SENT;
    if (*known & PAID) {
        memcpy(c->held + (uint64_t)page * NC_PAGES_PAGE, content, NC_PAGES_PAGE);
        *known |= HELD;
    }
}

int nc_pages_zero(struct coder *c, uint32_t page)
{
    uint8_t *place;

    COUNT(c->counts->zero_pages, 1);
    if (!(c->known[page] & SENT))
        return NC_ERR_OK; /* as it is over there */
    if (put_found(c) != NC_ERR_OK)
        return NC_ERR_CLOSED;
    c->known[page] &= PAID;
    place = instruct(c, ZERO, 5);
    if (place == NULL)
        return NC_ERR_CLOSED;
    store32(place, page);
    return NC_ERR_OK;
}

/* Until the other side has not much left to read. */
static int wait_for_reader(struct coder *c)
{
    static const struct timespec look = {.tv_nsec = LOOK_NS};
    int code = NC_ERR_OK;

    if (c->named_pages < __atomic_load_n(c->read_pages, __ATOMIC_RELAXED) + AHEAD)
        return code;
    code = nc_pages_flush(c);
    while (code == NC_ERR_OK &&
           c->named_pages >= __atomic_load_n(c->read_pages, __ATOMIC_RELAXED) + AHEAD)
        (void)nanosleep(&look, NULL);
    return code;
}

/* Whether the other side has the page in an image, and takes it from there; -1: the wire is gone.
 */
static int find_page(struct coder *c, uint32_t page, const uint8_t *content)
{
    for (int i = 0; i < c->images; i++) {
        uint8_t tag[FOUND_TAG];
        uint8_t *place;
        uint32_t block;

        if (c->indexes[i] == NULL || !nc_pages_index_find(c->indexes[i], content, &block, tag))
            continue;
        if (wait_for_reader(c) != NC_ERR_OK ||
            ((c->found_count == FOUND_MOST || c->found_image != i) && put_found(c) != NC_ERR_OK))
            return -1;
        place = c->found + c->found_count++ * FOUND_BYTES;
        store32(place, page);
        store32(place + 4, block);
        memcpy(place + 8, tag, FOUND_TAG);
        c->found_image = i;
        c->named_pages++;
        COUNT(c->counts->found_pages, 1);
        return 1;
    }
    return 0;
}

int nc_pages_page(struct coder *c, uint32_t page, const uint8_t *content)
{
    const uint8_t *held = c->held + (uint64_t)page * NC_PAGES_PAGE;
    bool again = c->known[page] & SENT;
    uint8_t difference[WORTH];
    uint8_t *place;
    size_t size = 0;

    if (!again) {
        int found = find_page(c, page, content);

        if (found != 0) {
            keep(c, page, content);
            return found > 0 ? NC_ERR_OK : NC_ERR_CLOSED;
        }
    } else if (put_found(c) != NC_ERR_OK) {
        return NC_ERR_CLOSED;
    }
    if (again)
        COUNT(c->counts->resent_pages, 1);
    if (c->known[page] & HELD) {
        size = nc_delta_encode(content, held, NC_PAGES_PAGE, difference, sizeof difference);
        if (size > 0 && size <= 4 && memcmp(content, held, NC_PAGES_PAGE) == 0) {
            COUNT(c->counts->equal_pages, 1);
            return NC_ERR_OK;
        }
    }
    if (size > 0) {
        place = instruct(c, CHANGED, 7 + size);
        if (place == NULL)
            return NC_ERR_CLOSED;
        place[4] = (uint8_t)(size >> 8);
        place[5] = (uint8_t)size;
        memcpy(place + 6, difference, size);
        COUNT(c->counts->changed_pages, 1);
    } else {
        size = NC_PAGES_PAGE;
        place = instruct(c, WHOLE, 5 + size);
        if (place == NULL)
            return NC_ERR_CLOSED;
        memcpy(place + 4, content, size);
        COUNT(c->counts->whole_pages, 1);
    }
    store32(place, page);
    if (again) {
        COUNT(c->counts->resent_bytes, size);
        c->batch->resent += (size_t)(c->batch->plain + c->batch->filled - place) + 1;
    }
    keep(c, page, content);
    return NC_ERR_OK;
}

int nc_pages_again(struct coder *c, uint32_t page)
{
    uint8_t *place = put_found(c) == NC_ERR_OK ? instruct(c, AGAIN, 5) : NULL;

    if (place == NULL)
        return NC_ERR_CLOSED;
    store32(place, page);
    return NC_ERR_OK;
}

/* --- Begin and end -----------------------------------------------------------------------------
 */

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
    /* Without its index an image saves nothing, and the guest moves all the same. */
    for (; code == NC_ERR_OK && c->images < images->count; c->images++)
        (void)nc_pages_index_open(images->files[c->images], &c->indexes[c->images], NULL);
    return code;
}

int nc_pages_coder_close(struct coder *c)
{
    int code = nc_pages_outbox_close(&c->outbox, c->err);

    for (int i = 0; i < c->images; i++)
        nc_pages_index_close(c->indexes[i]);
    if (c->held != NULL)
        (void)munmap(c->held, c->pages * NC_PAGES_PAGE);
    free(c->known);
    return code;
}
