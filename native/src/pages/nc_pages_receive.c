/* Decodes batches of instructions into the destination guest's RAM. */
#include "nc_pages_images.h"

#include <stdlib.h>

#include "nc_codec.h"
#include "nc_delta.h"

struct receiver {
    int from;
    int to;
    uint64_t size;
    struct nc_landing *landing;
    uint8_t page[NC_PAGES_PAGE];
    uint64_t pages; /* 0 until the SIZE instruction arrives */
    struct nc_pages_counts *counts;
    struct nc_err *err;
    uint8_t *coded;
    uint8_t *batch;
    struct nc_codec *codec;
    struct nc_pages_images *images;
    struct image_source *sources[NC_PAGES_IMAGES];
};

static int protocol_error(struct receiver *r, const char *why)
{
    return nc_err_set(r->err, NC_ERR_PROTOCOL, 0, "%s", why);
}

/* Send QEMU the migration record of a page that is already in its RAM. */
static int replay_page_record(struct receiver *r, uint32_t page)
{
    uint8_t head[9 + sizeof BLOCK_NAME - 1];
    int code;

    store64(head, (uint64_t)page * NC_PAGES_PAGE | QEMU_PAGE);
    head[8] = sizeof BLOCK_NAME - 1;
    memcpy(head + 9, BLOCK_NAME, sizeof BLOCK_NAME - 1);
    code = nc_landing_get(r->landing, &page, 1, r->page, r->err);
    if (code == NC_ERR_OK)
        code = nc_pages_write(r->to, head, sizeof head, r->err);
    if (code != NC_ERR_OK)
        return code;
    return nc_pages_write(r->to, r->page, NC_PAGES_PAGE, r->err);
}

static int apply_delta(struct receiver *r, uint32_t page, const uint8_t *delta, size_t size)
{
    int code = nc_landing_get(r->landing, &page, 1, r->page, r->err);

    if (code == NC_ERR_OK)
        code = nc_delta_decode(delta, size, r->page, r->page, NC_PAGES_PAGE, r->err);
    return code == NC_ERR_OK ? nc_landing_put(r->landing, page, r->page, r->err) : code;
}

/* Apply a page instruction, consuming *ret_used of the `left` remaining bytes. */
static int apply_page_op(struct receiver *r, uint8_t kind, const uint8_t *data, size_t left,
                         size_t *ret_used)
{
    uint32_t page;
    size_t size;

    if (left < 4 || load32(data) >= r->pages)
        return protocol_error(r, "page is beyond the end of guest RAM");
    page = load32(data);
    data += 4;
    left -= 4;
    *ret_used = 4;
    switch (kind) {
    case ZERO:
        COUNT(r->counts->zero_pages, 1);
        return nc_landing_zero(r->landing, page, r->err);
    case WHOLE:
        if (left < NC_PAGES_PAGE)
            break;
        *ret_used += NC_PAGES_PAGE;
        COUNT(r->counts->whole_pages, 1);
        return nc_landing_put(r->landing, page, data, r->err);
    case CHANGED:
        if (left < 2)
            break;
        size = (size_t)data[0] << 8 | data[1];
        if (left - 2 < size)
            break;
        *ret_used += 2 + size;
        COUNT(r->counts->changed_pages, 1);
        return apply_delta(r, page, data + 2, size);
    case AGAIN:
        return replay_page_record(r, page);
    default:
        return protocol_error(r, "unknown page instruction");
    }
    return protocol_error(r, "truncated page instruction");
}

/* Apply a KEY or FOUND instruction, consuming *ret_used of the `left` remaining bytes. */
static int apply_image_op(struct receiver *r, uint8_t kind, const uint8_t *data, size_t left,
                          size_t *ret_used)
{
    struct image_source *source;
    size_t count;
    int code;

    if (left < 3 || *data >= r->images->count)
        return protocol_error(r, "page instruction names an unknown image");
    source = r->sources[*data];
    if (kind == KEY) {
        *ret_used = 1 + NC_CRYPTO_KEY_BYTES;
        if (left < *ret_used)
            return protocol_error(r, "truncated page instruction");
        return nc_pages_source_set_key(source, data + 1, r->err);
    }
    count = (size_t)data[1] << 8 | data[2];
    *ret_used = 3 + count * FOUND_BYTES;
    if (count > MAX_FOUND_PAGES || left < *ret_used)
        return protocol_error(r, "truncated page instruction");
    code = nc_pages_source_copy(source, data + 3, count, r->landing, r->pages, r->err);
    if (code == NC_ERR_INTEGRITY || code == NC_ERR_SYSTEM)
        r->images->damaged = *data + 1;
    COUNT(r->counts->found_pages, count);
    return code;
}

static int apply_batch(struct receiver *r, const uint8_t *data, size_t left)
{
    while (left > 0) {
        uint8_t kind = *data++;
        size_t used = 0;
        int code;

        left--;
        if (kind == FOR_QEMU) {
            if (left < 4 || left - 4 < load32(data))
                return protocol_error(r, "truncated page instruction");
            used = 4 + load32(data);
            COUNT(r->counts->passed_bytes, used - 4);
            code = nc_landing_flush(r->landing, r->err);
            if (code == NC_ERR_OK)
                code = nc_pages_write(r->to, data + 4, used - 4, r->err);
        } else if (kind == SIZE) {
            if (left < 8 || load64(data) != r->size)
                return protocol_error(r, "the destination VM has a different RAM size");
            used = 8;
            r->pages = r->size / NC_PAGES_PAGE;
            code = NC_ERR_OK;
        } else if (kind == KEY || kind == FOUND) {
            code = apply_image_op(r, kind, data, left, &used);
        } else {
            code = apply_page_op(r, kind, data, left, &used);
        }
        if (code != NC_ERR_OK)
            return code;
        data += used;
        left -= used;
    }
    return nc_landing_flush(r->landing, r->err);
}

static int read_batch(struct receiver *r, bool *ret_end)
{
    uint8_t header[BATCH_HEADER_BYTES];
    const uint8_t *batch = r->coded;
    size_t plain, size;
    int codec;
    int code = nc_pages_read_all(r->from, header, sizeof header, ret_end, r->err);

    if (code != NC_ERR_OK || *ret_end)
        return code;
    codec = (int)load32(header);
    plain = load32(header + 4);
    size = load32(header + 8);
    if (plain == 0 || plain > BATCH_BYTES || size == 0 || size > plain ||
        (codec == NC_CODEC_RAW && size != plain))
        return protocol_error(r, "invalid page batch size");
    code = nc_pages_read_all(r->from, r->coded, size, ret_end, r->err);
    if (code != NC_ERR_OK || *ret_end)
        return *ret_end ? nc_err_set(r->err, NC_ERR_CLOSED, 0, "connection closed mid-batch")
                        : code;
    COUNT(r->counts->wire_bytes, BATCH_HEADER_BYTES + size);
    if (codec != NC_CODEC_RAW) {
        code = nc_codec_decode(r->codec, codec, r->coded, size, r->batch, plain, r->err);
        if (code != NC_ERR_OK)
            return code;
        batch = r->batch;
    }
    return apply_batch(r, batch, plain);
}

int nc_pages_receive(int from, int to, const struct nc_guest_ram *ram,
                     struct nc_pages_images *images, struct nc_pages_counts *counts,
                     struct nc_err *err)
{
    struct receiver r = {.from = from, .to = to, .counts = counts, .err = err, .images = images};
    bool end = false;
    int code;

    r.coded = malloc(BATCH_BYTES);
    r.batch = malloc(BATCH_BYTES);
    if (r.coded == NULL || r.batch == NULL)
        code = nc_err_set(err, NC_ERR_MEMORY, 0, "out of memory for a page batch");
    else
        code = nc_codec_open(&r.codec, err);
    for (int i = 0; code == NC_ERR_OK && i < images->count; i++)
        code = nc_pages_source_open(images->files[i], i, &r.sources[i], err);
    r.size = ram->size;
    if (code == NC_ERR_OK)
        code = nc_guest_ram_clear(ram, err);
    if (code == NC_ERR_OK)
        code = nc_landing_open(ram, &r.landing, err);
    while (code == NC_ERR_OK && !end)
        code = read_batch(&r, &end);
    for (int i = 0; i < images->count; i++)
        nc_pages_source_close(r.sources[i]);
    nc_landing_close(r.landing);
    nc_codec_close(r.codec);
    free(r.batch);
    free(r.coded);
    return code;
}
