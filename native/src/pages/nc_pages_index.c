#include "nc_pages_images.h"

#include <errno.h>
#include <stdlib.h>
#include <sys/random.h>
#include <sys/stat.h>
#include <unistd.h>

#include "nc_zero.h"

#define MAGIC 0x4e43504147455331u /* "NCPAGES1": the last digit is the format version */
/* Magic, entry count, key. */
#define HEADER_BYTES (16 + NC_CRYPTO_KEY_BYTES)
#define TAG_BYTES 12
/* 128 MiB of index for 32 GiB of data; further blocks are not deduplicated. */
#define MAX_ENTRIES ((size_t)1 << 23)
#define READ_BYTES ((size_t)1 << 20)

/* Sorted by tag. */
struct entry {
    uint8_t tag[TAG_BYTES];
    uint8_t block[4];
};

struct image_index {
    struct entry *entries;
    size_t count;
    uint8_t key[NC_CRYPTO_KEY_BYTES];
};

static int compare_tags(const void *a, const void *b)
{
    return memcmp(a, b, TAG_BYTES);
}

int nc_pages_tagger_open(const uint8_t key[NC_CRYPTO_KEY_BYTES], struct nc_aead **ret_tagger,
                         struct nc_err *err)
{
    static const uint8_t zeros[NC_CRYPTO_NONCE_BYTES];

    return nc_aead_open(key, zeros, 1, ret_tagger, err);
}

/* --- Building -------------------------------------------------------------------------------- */

struct index_builder {
    struct image_index index;
    struct nc_aead *tagger;
    size_t capacity;
    uint8_t *piece;
};

/* Index the non-zero blocks in the read buffer: `size` bytes from image offset `offset`. */
static int add_blocks(struct index_builder *m, uint64_t offset, size_t size, struct nc_err *err)
{
    for (size_t at = 0; at + NC_PAGES_PAGE <= size; at += NC_PAGES_PAGE) {
        uint8_t tag[NC_CRYPTO_TAG_BYTES];
        struct entry *entry;
        int code;

        if (nc_is_zero(m->piece + at, NC_PAGES_PAGE))
            continue;
        if (m->index.count == m->capacity) {
            size_t capacity = m->capacity > 0 ? 2 * m->capacity : 1 << 14;

            entry = realloc(m->index.entries, capacity * sizeof *entry);
            if (entry == NULL)
                return nc_err_set(err, NC_ERR_MEMORY, ENOMEM, "out of memory for an image index");
            m->index.entries = entry;
            m->capacity = capacity;
        }
        code = nc_aead_seal(m->tagger, 0, m->piece + at, NC_PAGES_PAGE, NULL, 0, NULL, tag, err);
        if (code != NC_ERR_OK)
            return code;
        entry = &m->index.entries[m->index.count++];
        memcpy(entry->tag, tag, TAG_BYTES);
        store32(entry->block, (uint32_t)((offset + at) / NC_PAGES_PAGE));
    }
    return NC_ERR_OK;
}

static int read_ranges(struct index_builder *m, int socket, const uint64_t *ranges, size_t count,
                       struct nc_err *err)
{
    uint64_t size = 0;
    uint64_t from = 0;
    int code = nc_pages_nbd_open(socket, 0, &size, err);

    if (size > (uint64_t)UINT32_MAX * NC_PAGES_PAGE)
        size = (uint64_t)UINT32_MAX * NC_PAGES_PAGE;
    size -= size % NC_PAGES_PAGE;
    for (; code == NC_ERR_OK && count > 0; count--, ranges += 2) {
        uint64_t end = ranges[0] + ranges[1];

        /* Round to whole blocks, and read a block shared by two ranges only once. */
        if (from < ranges[0])
            from = ranges[0] - ranges[0] % NC_PAGES_PAGE;
        end += (NC_PAGES_PAGE - end % NC_PAGES_PAGE) % NC_PAGES_PAGE;
        if (end > size)
            end = size;
        while (code == NC_ERR_OK && from < end && m->index.count < MAX_ENTRIES) {
            size_t piece = end - from < READ_BYTES ? (size_t)(end - from) : READ_BYTES;
            uint64_t handle;

            code = nc_pages_nbd_request(socket, 0, from, piece, err);
            if (code == NC_ERR_OK)
                code = nc_pages_nbd_read_reply(socket, &handle, err);
            if (code == NC_ERR_OK)
                code = nc_pages_nbd_read(socket, m->piece, piece, err);
            if (code == NC_ERR_OK)
                code = add_blocks(m, from, piece, err);
            from += piece;
        }
    }
    return code;
}

static int write_file(int file, const void *data, size_t size, struct nc_err *err)
{
    const uint8_t *bytes = data;

    while (size > 0) {
        ssize_t written = write(file, bytes, size);

        if (written > 0) {
            bytes += written;
            size -= (size_t)written;
        } else if (errno != EINTR) {
            return nc_err_set(err, NC_ERR_SYSTEM, errno, "cannot write the image index");
        }
    }
    return NC_ERR_OK;
}

static int write_index(struct image_index *index, int file, struct nc_err *err)
{
    uint8_t header[HEADER_BYTES];
    size_t count = 0;
    int code;

    if (index->count > 0)
        qsort(index->entries, index->count, sizeof *index->entries, compare_tags);
    for (size_t i = 0; i < index->count; i++) {
        /* Drop duplicate blocks. */
        if (count == 0 || compare_tags(&index->entries[i], &index->entries[count - 1]) != 0)
            index->entries[count++] = index->entries[i];
    }
    store64(header, MAGIC);
    store64(header + 8, count);
    memcpy(header + 16, index->key, sizeof index->key);
    code = write_file(file, header, sizeof header, err);
    return code == NC_ERR_OK ? write_file(file, index->entries, count * sizeof *index->entries, err)
                             : code;
}

int nc_pages_index(int socket, const uint64_t *ranges, size_t count, int file, struct nc_err *err)
{
    struct index_builder m = {.piece = malloc(READ_BYTES)};
    int code = NC_ERR_OK;

    if (m.piece == NULL)
        code = nc_err_set(err, NC_ERR_MEMORY, ENOMEM, "out of memory for an image index");
    else if (getrandom(m.index.key, sizeof m.index.key, 0) != sizeof m.index.key)
        code = nc_err_set(err, NC_ERR_SYSTEM, errno, "cannot generate the image index key");
    if (code == NC_ERR_OK)
        code = nc_pages_tagger_open(m.index.key, &m.tagger, err);
    if (code == NC_ERR_OK)
        code = read_ranges(&m, socket, ranges, count, err);
    if (code == NC_ERR_OK)
        code = write_index(&m.index, file, err);
    nc_aead_close(m.tagger);
    free(m.index.entries);
    free(m.piece);
    return code;
}

/* --- Lookup ---------------------------------------------------------------------------------- */

/* Load the index file. Read rather than mapped: an I/O error would otherwise kill the process. */
static int read_index(struct image_index *index, int file, struct nc_err *err)
{
    uint8_t header[HEADER_BYTES];
    struct stat status;
    size_t size, done = 0;

    if (fstat(file, &status) != 0 || pread(file, header, sizeof header, 0) != sizeof header ||
        load64(header) != MAGIC || load64(header + 8) > MAX_ENTRIES + READ_BYTES / NC_PAGES_PAGE)
        return nc_err_set(err, NC_ERR_INTEGRITY, 0, "invalid image index");
    index->count = (size_t)load64(header + 8);
    memcpy(index->key, header + 16, sizeof index->key);
    size = index->count * sizeof *index->entries;
    if ((uint64_t)status.st_size != HEADER_BYTES + size)
        return nc_err_set(err, NC_ERR_INTEGRITY, 0, "image index has the wrong size");
    index->entries = malloc(size + 1);
    if (index->entries == NULL)
        return nc_err_set(err, NC_ERR_MEMORY, ENOMEM, "out of memory for an image index");
    while (done < size) {
        ssize_t got = pread(file, (uint8_t *)index->entries + done, size - done,
                            (off_t)(HEADER_BYTES + done));

        if (got <= 0)
            return nc_err_set(err, NC_ERR_SYSTEM, errno, "cannot read the image index");
        done += (size_t)got;
    }
    return NC_ERR_OK;
}

int nc_pages_index_open(int file, struct image_index **ret_index, struct nc_err *err)
{
    struct image_index *index = calloc(1, sizeof *index);
    int code;

    *ret_index = NULL;
    if (index == NULL)
        return nc_err_set(err, NC_ERR_MEMORY, ENOMEM, "out of memory for an image index");
    code = read_index(index, file, err);
    if (code == NC_ERR_OK)
        *ret_index = index;
    else
        nc_pages_index_close(index);
    return code;
}

void nc_pages_index_close(struct image_index *index)
{
    if (index == NULL)
        return;
    free(index->entries);
    free(index);
}

const uint8_t *nc_pages_index_key(const struct image_index *index)
{
    return index->key;
}

bool nc_pages_index_find(const struct image_index *index, struct nc_aead *tagger,
                         const uint8_t *content, uint32_t *ret_block,
                         uint8_t ret_tag[FOUND_TAG_BYTES])
{
    uint8_t tag[NC_CRYPTO_TAG_BYTES];
    const struct entry *found;

    if (index->count == 0 ||
        nc_aead_seal(tagger, 0, content, NC_PAGES_PAGE, NULL, 0, NULL, tag, NULL) != NC_ERR_OK)
        return false;
    found = bsearch(tag, index->entries, index->count, sizeof *found, compare_tags);
    if (found == NULL)
        return false;
    *ret_block = load32(found->block);
    memcpy(ret_tag, tag, FOUND_TAG_BYTES);
    return true;
}
