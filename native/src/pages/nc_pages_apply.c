/* Applies a batch's instructions to the destination guest's RAM and QEMU. Each function gets the
 * `left` bytes after the instruction's first, and consumes *ret_used of them. */
#include "nc_pages_receiver.h"

#include "nc_delta.h"

static int protocol_error(struct lander *l, const char *why)
{
    return nc_err_set(&l->err, NC_ERR_PROTOCOL, 0, "%s", why);
}

static int truncated(struct lander *l)
{
    return protocol_error(l, "truncated page instruction");
}

static int apply_deltas(struct lander *l)
{
    size_t count = l->delta_count;
    int code;

    if (count == 0)
        return NC_ERR_OK;
    l->delta_count = 0;
    code = nc_landing_get(l->landing, l->delta_pages, count, l->bases, &l->err);
    for (size_t i = 0; code == NC_ERR_OK && i < count; i++) {
        uint8_t *base = l->bases + i * NC_PAGES_PAGE;

        code = nc_delta_decode(l->deltas[i] + 2, load16(l->deltas[i]), base, base, NC_PAGES_PAGE,
                               &l->err);
        if (code == NC_ERR_OK)
            code = nc_landing_put(l->landing, l->delta_pages[i], base, &l->err);
    }
    return code;
}

static int land_all(struct lander *l)
{
    int code = apply_deltas(l);

    return code == NC_ERR_OK ? nc_landing_flush(l->landing, &l->err) : code;
}

/* Send QEMU the migration record of a page that is already in its RAM. */
static int replay_page_record(struct lander *l, uint32_t page)
{
    const struct nc_ram_block *block = nc_guest_ram_block(l->all->ram, page);
    const char *name = block != NULL ? block->name : NC_MAIN_BLOCK;
    const size_t length = strlen(name), size = 9 + length + NC_PAGES_PAGE;
    uint8_t record[9 + NC_BLOCK_NAME_BYTES + NC_PAGES_PAGE];
    int code = land_all(l);

    store64(record, ((uint64_t)page * NC_PAGES_PAGE - (block ? block->offset : 0)) | QEMU_PAGE);
    record[8] = (uint8_t)length;
    memcpy(record + 9, name, length);
    if (code == NC_ERR_OK)
        code = nc_landing_get(l->landing, &page, 1, record + 9 + length, &l->err);
    return code == NC_ERR_OK ? nc_pages_write(l->all->to, record, size, &l->err) : code;
}

static int apply_page_op(struct lander *l, uint8_t kind, const uint8_t *data, size_t left,
                         size_t *ret_used)
{
    uint32_t page;

    if (left < 4 || load32(data) >= l->pages)
        return protocol_error(l, "page is beyond the end of guest RAM");
    page = load32(data);
    *ret_used = 4 + (kind == WHOLE ? NC_PAGES_PAGE : 0);
    if (kind == CHANGED)
        *ret_used += 2 + (left >= 6 ? load16(data + 4) : 0);
    if (left < *ret_used)
        return truncated(l);
    /* A page that does not ascend may be one whose delta is waiting. */
    if (l->delta_count == MAX_DELTAS ||
        (l->delta_count > 0 && page <= l->delta_pages[l->delta_count - 1])) {
        int code = apply_deltas(l);

        if (code != NC_ERR_OK)
            return code;
    }
    switch (kind) {
    case ZERO:
        l->counts.zero_pages++;
        return nc_landing_zero(l->landing, page, &l->err);
    case WHOLE:
        l->counts.whole_pages++;
        return nc_landing_put(l->landing, page, data + 4, &l->err);
    case CHANGED:
        l->counts.changed_pages++;
        l->delta_pages[l->delta_count] = page;
        l->deltas[l->delta_count++] = data + 4;
        return NC_ERR_OK;
    default:
        return replay_page_record(l, page);
    }
}

static int apply_image_op(struct lander *l, uint8_t kind, const uint8_t *data, size_t left,
                          size_t *ret_used)
{
    struct receiver *all = l->all;
    size_t count;
    int code;

    if (left < 3 || *data >= all->images->count)
        return protocol_error(l, "page instruction names an unknown image");
    count = kind == FOUND ? load16(data + 1) : 0;
    *ret_used = kind == FOUND ? 3 + count * FOUND_BYTES : 1 + NC_CRYPTO_KEY_BYTES;
    if (count > MAX_FOUND_PAGES || left < *ret_used)
        return truncated(l);
    code = apply_deltas(l);
    if (code != NC_ERR_OK)
        return code;
    (void)pthread_mutex_lock(&all->reading);
    /* After an error the connection may have replies outstanding. */
    if (all->sources[*data] == NULL)
        code = nc_err_set(&l->err, NC_ERR_CLOSED, 0, "another lane could not read the image");
    else if (kind == KEY)
        code = nc_pages_source_set_key(all->sources[*data], data + 1, &l->err);
    else
        code = nc_pages_source_copy(all->sources[*data], data + 3, count, l->landing, l->pages,
                                    &l->err);
    if (kind == FOUND && (code == NC_ERR_INTEGRITY || code == NC_ERR_SYSTEM))
        all->images->damaged = *data + 1;
    if (code != NC_ERR_OK) {
        nc_pages_receiver_fail(l);
        nc_pages_source_close(all->sources[*data]);
        all->sources[*data] = NULL;
    }
    (void)pthread_mutex_unlock(&all->reading);
    COUNT(all->counts->found_pages, count);
    return code;
}

static int apply_barrier(struct lander *l, const uint8_t *data, size_t left, size_t *ret_used)
{
    struct receiver *all = l->all;
    int code = NC_ERR_OK;

    *ret_used = 1 + 8 * (size_t)all->count;
    if (left < *ret_used || *data != all->count)
        return protocol_error(l, "a barrier names another number of lanes");
    (void)pthread_mutex_lock(&all->lock);
    for (unsigned int i = 0; code == NC_ERR_OK && i < all->count; i++) {
        const struct lander *lane = &all->landers[i];
        uint64_t batches = load64(data + 1 + 8 * i);

        while (lane->landed < batches && !lane->ended)
            (void)pthread_cond_wait(&all->progressed, &all->lock);
        if (lane->landed < batches)
            code = nc_err_set(&l->err, NC_ERR_CLOSED, 0, "a lane ended before its last page");
    }
    (void)pthread_mutex_unlock(&all->lock);
    return code;
}

static int apply_forward(struct lander *l, const uint8_t *data, size_t left, size_t *ret_used)
{
    int code;

    if (left < 4 || left - 4 < load32(data))
        return truncated(l);
    *ret_used = 4 + (size_t)load32(data);
    l->counts.passed_bytes += load32(data);
    code = land_all(l);
    return code == NC_ERR_OK ? nc_pages_write(l->all->to, data + 4, load32(data), &l->err) : code;
}

static int apply_instruction(struct lander *l, uint8_t kind, const uint8_t *data, size_t left,
                             size_t *ret_used)
{
    if (!l->for_qemu && (kind == FOR_QEMU || kind == AGAIN || kind == BARRIER))
        return protocol_error(l, "data for QEMU in a lane for pages");
    switch (kind) {
    case FOR_QEMU:
        return apply_forward(l, data, left, ret_used);
    case SIZE:
        if (left < 8 || load64(data) != l->all->ram->size)
            return protocol_error(l, "the destination VM has a different RAM size");
        *ret_used = 8;
        l->pages = l->all->ram->size / NC_PAGES_PAGE;
        return NC_ERR_OK;
    case ZERO:
    case WHOLE:
    case CHANGED:
    case AGAIN:
        return apply_page_op(l, kind, data, left, ret_used);
    case KEY:
    case FOUND:
        return apply_image_op(l, kind, data, left, ret_used);
    case BARRIER:
        return apply_barrier(l, data, left, ret_used);
    default:
        return protocol_error(l, "unknown page instruction");
    }
}

int nc_pages_apply(struct lander *l, const uint8_t *data, size_t left)
{
    struct nc_pages_counts *counts = l->all->counts;

    l->counts = (struct nc_pages_counts){0};
    while (left > 0) {
        size_t used = 0;
        int code = apply_instruction(l, *data, data + 1, left - 1, &used);

        if (code != NC_ERR_OK)
            return code;
        data += 1 + used;
        left -= 1 + used;
    }
    COUNT(counts->zero_pages, l->counts.zero_pages);
    COUNT(counts->whole_pages, l->counts.whole_pages);
    COUNT(counts->changed_pages, l->counts.changed_pages);
    COUNT(counts->passed_bytes, l->counts.passed_bytes);
    return land_all(l);
}
