/* Reads pages from an image at the destination, and checks each against the sender's tag. */
#include "nc_pages_images.h"

#include <stdlib.h>

/* What is read at once: qcow2 unpacks a whole cluster for any byte of it, and this is its size
 * unless somebody chose another. */
#define PART ((size_t)1 << 16)
#define PART_BLOCKS (PART / NC_PAGES_PAGE)
/* Kept: what lies side by side in a file lies so in memory only roughly. */
#define PARTS 256
/* Asked for at once. */
#define ASKED 16

struct part {
    uint64_t number; /* 1 and up; 0: none */
    uint64_t first;  /* of the pages that it was asked for */
    bool asked;
};

struct image_source {
    int socket;
    uint64_t size;
    struct nc_aead *aead;
    uint8_t *content; /* of PARTS */
    struct part parts[PARTS];
    size_t next;
    uint8_t found[FOUND_MOST * FOUND_BYTES]; /* by block */
    size_t count;
    uint8_t *memory;
};

int nc_pages_source_open(int socket, int number, struct image_source **ret_source,
                         struct nc_err *err)
{
    struct image_source *source = calloc(1, sizeof *source);

    *ret_source = source;
    if (source != NULL)
        source->content = malloc(PARTS * PART);
    if (source == NULL || source->content == NULL)
        return nc_err_set(err, NC_ERR_MEMORY, 0, "no room for an image's blocks");
    source->socket = socket;
    return nc_pages_nbd_open(socket, number, &source->size, err);
}

void nc_pages_source_close(struct image_source *source)
{
    if (source == NULL)
        return;
    nc_aead_close(source->aead);
    free(source->content);
    free(source);
}

int nc_pages_source_key(struct image_source *source, const uint8_t key[NC_CRYPTO_KEY_BYTES],
                        struct nc_err *err)
{
    static const uint8_t zeros[NC_CRYPTO_NONCE_BYTES];

    if (source->aead != NULL)
        return nc_err_set(err, NC_ERR_PROTOCOL, 0, "an image has two keys");
    return nc_aead_open(key, zeros, 1, &source->aead, err);
}

static const uint8_t *entry(const struct image_source *source, size_t i)
{
    return source->found + i * FOUND_BYTES;
}

static uint64_t part_of(const struct image_source *source, size_t i)
{
    return load32(entry(source, i) + 4) / PART_BLOCKS + 1;
}

static int by_block(const void *a, const void *b)
{
    return memcmp((const uint8_t *)a + 4, (const uint8_t *)b + 4, 4);
}

static struct part *held(struct image_source *source, uint64_t number)
{
    for (size_t i = 0; i < PARTS; i++)
        if (source->parts[i].number == number)
            return &source->parts[i];
    return NULL;
}

static uint8_t *content_of(const struct image_source *source, const struct part *part)
{
    return source->content + (size_t)(part - source->parts) * PART;
}

/* All pages from the `first` on that the part holds. */
static int copy_part(struct image_source *source, const struct part *part, size_t first,
                     struct nc_err *err)
{
    for (size_t i = first; i < source->count && part_of(source, i) == part->number; i++) {
        uint32_t block = load32(entry(source, i) + 4);
        const uint8_t *from =
            content_of(source, part) + (size_t)(block % PART_BLOCKS) * NC_PAGES_PAGE;
        uint8_t tag[NC_CRYPTO_TAG_BYTES];
        int code = nc_aead_seal(source->aead, 0, from, NC_PAGES_PAGE, NULL, 0, NULL, tag, err);

        if (code != NC_ERR_OK)
            return code;
        if (memcmp(tag, entry(source, i) + 8, FOUND_TAG) != 0)
            return nc_err_set(err, NC_ERR_INTEGRITY, 0, "its block at %llu holds something else",
                              (unsigned long long)block * NC_PAGES_PAGE);
        memcpy(source->memory + (uint64_t)load32(entry(source, i)) * NC_PAGES_PAGE, from,
               NC_PAGES_PAGE);
    }
    return NC_ERR_OK;
}

/* Of the pages from the `first` on. */
static int ask_part(struct image_source *source, size_t first, struct nc_err *err)
{
    uint64_t number = part_of(source, first);
    uint64_t offset = (number - 1) * PART;
    struct part *part;

    while (source->parts[source->next].asked)
        source->next = (source->next + 1) % PARTS;
    part = &source->parts[source->next];
    source->next = (source->next + 1) % PARTS;
    *part = (struct part){.number = number, .first = first, .asked = true};
    return nc_pages_nbd_ask(source->socket, first, offset,
                            source->size - offset < PART ? (size_t)(source->size - offset) : PART,
                            err);
}

static int take_part(struct image_source *source, struct nc_err *err)
{
    struct part *part = NULL;
    uint64_t first = 0, offset;
    int code = nc_pages_nbd_answer(source->socket, &first, err);

    if (code != NC_ERR_OK)
        return code;
    if (first < source->count)
        part = held(source, part_of(source, (size_t)first));
    if (part == NULL || !part->asked || part->first != first)
        return nc_err_set(err, NC_ERR_PROTOCOL, 0, "its server answers what nobody asked");
    offset = (part->number - 1) * PART;
    code = nc_pages_nbd_data(source->socket, content_of(source, part),
                             source->size - offset < PART ? (size_t)(source->size - offset) : PART,
                             err);
    part->asked = false;
    return code == NC_ERR_OK ? copy_part(source, part, (size_t)first, err) : code;
}

int nc_pages_source_copy(struct image_source *source, const uint8_t *found, size_t count,
                         uint8_t *memory, uint64_t pages, struct nc_err *err)
{
    size_t asked = 0;
    int code = NC_ERR_OK;

    if (source->aead == NULL)
        return nc_err_set(err, NC_ERR_PROTOCOL, 0, "an image has no key");
    memcpy(source->found, found, count * FOUND_BYTES);
    source->count = count;
    source->memory = memory;
    for (size_t i = 0; i < count; i++)
        if (load32(entry(source, i)) >= pages ||
            load32(entry(source, i) + 4) >= source->size / NC_PAGES_PAGE)
            return nc_err_set(err, NC_ERR_PROTOCOL, 0, "a page or a block lies behind the end");
    qsort(source->found, count, FOUND_BYTES, by_block);
    for (size_t i = 0; code == NC_ERR_OK && i < count; i++) {
        const struct part *part;

        if (i > 0 && part_of(source, i) == part_of(source, i - 1))
            continue;
        part = held(source, part_of(source, i));
        if (part != NULL) {
            code = copy_part(source, part, i, err);
            continue;
        }
        code = ask_part(source, i, err);
        if (code == NC_ERR_OK && ++asked == ASKED) {
            code = take_part(source, err);
            asked--;
        }
    }
    for (; code == NC_ERR_OK && asked > 0; asked--)
        code = take_part(source, err);
    return code;
}
