/* Takes batches from the lanes, each in a thread of its own, or from the single stream. */
#define _GNU_SOURCE

#include "nc_pages_receiver.h"

#include <stdio.h>
#include <stdlib.h>

/* How soon an idle lane notices that another has failed. The hand-overs are left to the caller,
 * which first tells the sender why. */
#define FAILURE_POLL_MS 100

void nc_pages_receiver_fail(struct lander *l)
{
    struct receiver *all = l->all;

    (void)pthread_mutex_lock(&all->lock);
    if (all->failure.code == NC_ERR_OK)
        all->failure = l->err;
    (void)pthread_mutex_unlock(&all->lock);
}

static bool has_failed(struct receiver *all)
{
    bool failed;

    (void)pthread_mutex_lock(&all->lock);
    failed = all->failure.code != NC_ERR_OK;
    (void)pthread_mutex_unlock(&all->lock);
    return failed;
}

static int check_header(struct lander *l, const uint8_t *header)
{
    size_t plain = load32(header + 4), size = load32(header + 8);

    if (plain == 0 || plain > BATCH_BYTES || size == 0 || size > plain ||
        (load32(header) == NC_CODEC_RAW && size != plain))
        return nc_err_set(&l->err, NC_ERR_PROTOCOL, 0, "invalid page batch size");
    return NC_ERR_OK;
}

/* Land a batch whose header has been checked. */
static int land_batch(struct lander *l, const uint8_t *batch)
{
    const uint8_t *coded = batch + BATCH_HEADER_BYTES;
    size_t plain = load32(batch + 4), size = load32(batch + 8);
    int code;

    COUNT(l->all->counts->wire_bytes, BATCH_HEADER_BYTES + size);
    if (load32(batch) == NC_CODEC_RAW)
        return nc_pages_apply(l, coded, plain);
    code = nc_codec_decode(l->codec, (int)load32(batch), coded, size, l->plain, plain, &l->err);
    return code == NC_ERR_OK ? nc_pages_apply(l, l->plain, plain) : code;
}

static int read_socket(struct lander *l)
{
    uint8_t *batch = malloc(BATCH_HEADER_BYTES + BATCH_BYTES);
    bool end = false;
    int code = NC_ERR_OK;

    if (batch == NULL)
        return nc_err_set(&l->err, NC_ERR_MEMORY, 0, "out of memory for a page batch");
    while (code == NC_ERR_OK) {
        code = nc_pages_read_all(l->all->from, batch, BATCH_HEADER_BYTES, &end, &l->err);
        if (code != NC_ERR_OK || end)
            break;
        code = check_header(l, batch);
        if (code == NC_ERR_OK)
            code = nc_pages_read_all(l->all->from, batch + BATCH_HEADER_BYTES, load32(batch + 8),
                                     &end, &l->err);
        if (code == NC_ERR_OK)
            code = end ? nc_err_set(&l->err, NC_ERR_CLOSED, 0, "connection closed mid-batch")
                       : land_batch(l, batch);
    }
    free(batch);
    return code;
}

static int land_buffer(struct lander *l, const struct nc_buffer *buffer)
{
    int code;

    if (buffer->size < BATCH_HEADER_BYTES ||
        buffer->size - BATCH_HEADER_BYTES != load32(buffer->data + 8))
        return nc_err_set(&l->err, NC_ERR_PROTOCOL, 0, "invalid page batch size");
    code = check_header(l, buffer->data);
    if (code == NC_ERR_OK)
        code = land_batch(l, buffer->data);
    if (code == NC_ERR_OK) {
        (void)pthread_mutex_lock(&l->all->lock);
        l->landed++;
        (void)pthread_cond_signal(&l->all->progressed);
        (void)pthread_mutex_unlock(&l->all->lock);
    }
    return code;
}

static int read_handover(struct lander *l)
{
    int code = NC_ERR_OK;

    while (code == NC_ERR_OK && !has_failed(l->all)) {
        struct nc_buffer buffer = {0};

        code = nc_handover_take(l->handover, FAILURE_POLL_MS, &buffer, &l->err);
        if (code == NC_ERR_TIMEOUT) {
            code = NC_ERR_OK;
            continue;
        }
        if (buffer.data == NULL)
            break;
        code = land_buffer(l, &buffer);
        nc_handover_release(&buffer);
    }
    return code;
}

static void *run_lander(void *argument)
{
    struct lander *l = argument;
    char name[16] = "nc-land-state";

    if (!l->for_qemu)
        (void)snprintf(name, sizeof name, "nc-land-%u", (uint8_t)(l - l->all->landers));
    (void)pthread_setname_np(pthread_self(), name);
    if ((l->handover != NULL ? read_handover(l) : read_socket(l)) != NC_ERR_OK)
        nc_pages_receiver_fail(l);
    (void)pthread_mutex_lock(&l->all->lock);
    l->ended = true;
    (void)pthread_cond_signal(&l->all->progressed);
    (void)pthread_mutex_unlock(&l->all->lock);
    return NULL;
}

static int open_lander(struct lander *l, const struct nc_guest_ram *ram, struct nc_err *err)
{
    int code = nc_codec_open(&l->codec, err);

    l->plain = malloc(BATCH_BYTES);
    l->bases = malloc((size_t)MAX_DELTAS * NC_PAGES_PAGE);
    if (l->plain == NULL || l->bases == NULL)
        return nc_err_set(err, NC_ERR_MEMORY, 0, "out of memory for a page batch");
    return code == NC_ERR_OK ? nc_landing_open(ram, &l->landing, err) : code;
}

static void close_lander(struct lander *l)
{
    nc_landing_close(l->landing);
    nc_codec_close(l->codec);
    free(l->plain);
    free(l->bases);
}

static int open_receiver(struct receiver *all, const struct nc_pages_wires *wires,
                         const struct nc_guest_ram *ram, struct nc_err *err)
{
    int code = nc_guest_ram_clear(ram, err);

    for (int i = 0; code == NC_ERR_OK && i < all->images->count; i++)
        code = nc_pages_source_open(all->images->files[i], i, &all->sources[i], err);
    for (unsigned int i = 0; code == NC_ERR_OK && i <= all->count; i++) {
        struct lander *l = &all->landers[i];

        l->all = all;
        l->for_qemu = i == all->count;
        if (all->from < 0)
            l->handover = l->for_qemu ? wires->state : wires->pages[i];
        code = open_lander(l, ram, err);
    }
    return code;
}

static void run_landers(struct receiver *all)
{
    struct lander *l = all->landers;

    for (; l <= all->landers + all->count; l++) {
        if (pthread_create(&l->thread, NULL, run_lander, l) != 0) {
            (void)nc_err_set(&l->err, NC_ERR_MEMORY, 0, "cannot start a thread for landing pages");
            nc_pages_receiver_fail(l);
            break;
        }
    }
    while (l > all->landers)
        (void)pthread_join((--l)->thread, NULL);
}

int nc_pages_receive(const struct nc_pages_wires *wires, int to, const struct nc_guest_ram *ram,
                     struct nc_pages_images *images, struct nc_pages_counts *counts,
                     struct nc_err *err)
{
    struct receiver all = {
        .from = wires->socket,
        .to = to,
        .ram = ram,
        .counts = counts,
        .reading = PTHREAD_MUTEX_INITIALIZER,
        .images = images,
        .count = wires->socket >= 0 ? 0 : (unsigned int)wires->lanes,
        .lock = PTHREAD_MUTEX_INITIALIZER,
        .progressed = PTHREAD_COND_INITIALIZER,
    };

    if (wires->socket < 0 && (wires->lanes < 1 || wires->lanes > NC_PAGES_LANES))
        return nc_err_set(err, NC_ERR_INVALID, 0, "invalid number of lanes: %d", wires->lanes);
    if (open_receiver(&all, wires, ram, &all.failure) == NC_ERR_OK)
        run_landers(&all);
    for (unsigned int i = 0; i <= all.count; i++)
        close_lander(&all.landers[i]);
    for (int i = 0; i < images->count; i++)
        nc_pages_source_close(all.sources[i]);
    if (err != NULL && all.failure.code != NC_ERR_OK)
        *err = all.failure;
    return all.failure.code;
}
