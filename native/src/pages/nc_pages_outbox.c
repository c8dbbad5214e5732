/* A lane's thread at the sender: codes each job into a batch, straight into the link's buffer. */
#define _GNU_SOURCE

#include "nc_pages_lanes.h"

#include <linux/sockios.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>

/* Image pages that an older receiver may have outstanding: enough to keep it busy. */
#define MAX_AHEAD_PAGES (3 * MAX_FOUND_PAGES)
/* Batches wait at the receiver for the image pages before them. Beyond so many, the link would
 * idle: reading a compressed image is slower than a link of 2 Gbit/s. */
#define MAX_UNREAD_PAGES 2048
#define MIN_BACKLOG_NS 10000000u
/* Nothing wakes a thread for a cancellation. */
#define MAX_NAP_NS 50000000u

/* A job's choices, and the batch that it became. */
struct batch {
    struct plan plan;
    double fill;
    uint64_t barrier[NC_PAGES_LANES];
    struct nc_buffer buffer;
    size_t plain_bytes;
    size_t wire_bytes; /* 0: nothing to send */
};

/* --- Progress --------------------------------------------------------------------------------- */

int nc_pages_fail(struct lanes *all, const struct nc_err *err)
{
    if (all->failure.code != NC_ERR_OK)
        return NC_ERR_CLOSED;
    all->failure = *err;
    for (unsigned int i = 0; i <= all->count; i++) {
        if (all->lane[i].wire->handover != NULL)
            nc_handover_abort(all->lane[i].wire->handover);
        (void)pthread_cond_signal(&all->lane[i].has_work);
    }
    (void)pthread_cond_signal(&all->progressed);
    return NC_ERR_CLOSED;
}

void nc_pages_nap(struct lanes *all, pthread_cond_t *condition, uint64_t ns)
{
    uint64_t until = now_ns() + (ns < MAX_NAP_NS ? ns : MAX_NAP_NS);
    struct timespec time = {(time_t)(until / 1000000000u), (long)(until % 1000000000u)};

    (void)pthread_cond_timedwait(condition, &all->lock, &time);
}

/* Move wire->landed on, and return the bytes that have arrived. */
static uint64_t poll_wire(struct lanes *all, struct wire *wire)
{
    uint64_t arrived = 0, released = 0;
    int queued = 0;

    if (wire->handover != NULL) {
        nc_handover_progress(wire->handover, &arrived, &released);
        nc_pages_pace_set_path(&all->pace, nc_handover_round_trip_ns(wire->handover));
    } else {
        /* Only our own socket can be seen. It counts its overhead too. */
        (void)ioctl(all->socket, SIOCOUTQ, &queued);
        if ((uint64_t)queued < wire->sent.wire_bytes)
            arrived = released = wire->sent.wire_bytes - (uint64_t)queued;
    }
    while (wire->flight_count > 0 && wire->flights[wire->first_flight].wire_bytes <= released) {
        wire->landed = wire->flights[wire->first_flight];
        wire->first_flight = (wire->first_flight + 1) % MAX_FLIGHTS;
        wire->flight_count--;
    }
    return arrived < wire->landed.wire_bytes ? wire->landed.wire_bytes
           : arrived < wire->sent.wire_bytes ? arrived
                                             : wire->sent.wire_bytes;
}

bool nc_pages_poll(struct lanes *all)
{
    uint64_t backlog_ns = __atomic_load_n(&all->terms->backlog_ns, __ATOMIC_RELAXED);
    uint64_t arrived = 0;
    struct nc_err err;

    if (__atomic_load_n(&all->terms->cancelled, __ATOMIC_RELAXED)) {
        (void)nc_err_set(&err, NC_ERR_CLOSED, 0, "the migration was cancelled");
        (void)nc_pages_fail(all, &err);
    }
    all->landed_bytes = all->travelling_bytes = all->link_bytes = all->unread_pages = 0;
    for (struct wire *wire = all->wires; wire < all->wires + all->wire_count; wire++) {
        uint64_t there = poll_wire(all, wire), travelling = wire->sent.wire_bytes - there;
        /* A receiver that is behind also blocks its wire, but compressing harder would not help. */
        uint64_t blocked = (there - wire->landed.wire_bytes) / 2;

        arrived += there;
        all->landed_bytes += wire->landed.content_bytes;
        all->travelling_bytes += travelling;
        all->unread_pages += wire->sent.found_pages - wire->landed.found_pages;
        if (travelling > blocked &&
            (wire->handover == NULL || !nc_handover_link_keeps_up(wire->handover)))
            all->link_bytes += travelling - blocked;
    }
    if (arrived > all->arrived_bytes)
        all->arrived_bytes = arrived;
    nc_pages_pace_observe(&all->pace, all->landed_bytes, all->arrived_bytes, now_ns());
    if (backlog_ns < MIN_BACKLOG_NS)
        backlog_ns = MIN_BACKLOG_NS;
    all->windows = nc_pages_pace_windows(&all->pace, all->closing_in ? backlog_ns : 0);
    return all->failure.code == NC_ERR_OK;
}

/* --- Wires ------------------------------------------------------------------------------------ */

static void write_header(uint8_t *place, int codec, size_t plain_bytes, size_t coded_bytes)
{
    store32(place, (uint32_t)codec);
    store32(place + 4, (uint32_t)plain_bytes);
    store32(place + 8, (uint32_t)coded_bytes);
}

/* Send the first `more.wire_bytes` of `buffer`; without the lock. */
static int submit(struct lanes *all, struct wire *wire, struct nc_buffer *buffer,
                  struct flight more, struct nc_err *err)
{
    const size_t size = (size_t)more.wire_bytes;
    int code = NC_ERR_OK;

    (void)pthread_mutex_lock(&wire->writing);
    if (size > 0)
        code = wire->handover != NULL ? nc_handover_submit(wire->handover, buffer, size, err)
                                      : nc_pages_write(all->socket, buffer->data, size, err);
    (void)pthread_mutex_lock(&all->lock);
    wire->batches += size > 0;
    wire->sent.wire_bytes += size;
    wire->sent.content_bytes += more.content_bytes;
    wire->sent.found_pages += more.found_pages;
    wire->flight_count += wire->flight_count < MAX_FLIGHTS;
    wire->flights[(wire->first_flight + wire->flight_count - 1) % MAX_FLIGHTS] = wire->sent;
    (void)pthread_mutex_unlock(&all->lock);
    (void)pthread_mutex_unlock(&wire->writing);
    COUNT(all->counts->wire_bytes, size);
    return code;
}

int nc_pages_announce(struct lanes *all, struct wire *wire, const uint8_t *plain, size_t size)
{
    /* No page has been queued yet, so the first lane's buffer is free. */
    struct nc_buffer buffer = {.data = all->lane[0].coded};
    struct nc_err err = {0};
    int code = NC_ERR_OK;

    if (wire->handover != NULL)
        code = nc_handover_acquire(wire->handover, BATCH_HEADER_BYTES + size, &buffer, &err);
    if (code == NC_ERR_OK) {
        write_header(buffer.data, NC_CODEC_RAW, size, size);
        memcpy(buffer.data + BATCH_HEADER_BYTES, plain, size);
        code = submit(all, wire, &buffer, (struct flight){.wire_bytes = BATCH_HEADER_BYTES + size},
                      &err);
    }
    if (code == NC_ERR_OK)
        return code;
    (void)pthread_mutex_lock(&all->lock);
    code = nc_pages_fail(all, &err);
    (void)pthread_mutex_unlock(&all->lock);
    return code;
}

int nc_pages_broadcast(struct lanes *all, const uint8_t *plain, size_t size)
{
    int code = NC_ERR_OK;

    for (unsigned int i = 0; code == NC_ERR_OK && i < all->wire_count; i++)
        code = nc_pages_announce(all, &all->wires[i], plain, size);
    return code;
}

/* --- Waiting for a job's turn; all with the lock -----------------------------------------------
 */

/* Wait until all earlier pages are on their wires, and note what the receiver must land first. */
static void wait_for_earlier_pages(struct lane *lane, struct batch *batch)
{
    struct lanes *all = lane->all;

    for (unsigned int i = 0; i < all->count; i++) {
        const struct lane *other = &all->lane[i];

        while (all->failure.code == NC_ERR_OK && other->first != NULL &&
               other->first->number < lane->first->number)
            (void)pthread_cond_wait(&lane->has_work, &all->lock);
        batch->barrier[i] = other->wire->batches;
    }
}

static bool is_reader_behind(const struct lanes *all)
{
    return all->socket >= 0 &&
           __atomic_load_n(&all->counts->found_pages, __ATOMIC_RELAXED) >=
               __atomic_load_n(&all->images->read_pages, __ATOMIC_RELAXED) + MAX_AHEAD_PAGES;
}

/* Wait for room on the link. Coding afterwards lets the codec suit the link as it is then. */
static void wait_for_link(struct lane *lane, struct batch *batch)
{
    struct lanes *all = lane->all;

    while (nc_pages_poll(all)) {
        /* When closing in, the parser waits instead: what it has read must leave at once. */
        if (!all->closing_in && all->travelling_bytes > all->windows.wire_bytes)
            all->pace.wire.held = true;
        else if (!is_reader_behind(all))
            break;
        nc_pages_nap(all, &lane->has_work, all->windows.poll_ns);
    }
    batch->fill = (double)all->link_bytes / (double)all->windows.full_bytes;
    /* A socket fills only after the link's whole window has. */
    if (all->free_ns > now_ns() || (all->socket >= 0 && all->travelling_bytes > INPUT_BYTES / 2))
        batch->fill = 1;
    all->pace.wire.held |= batch->fill > 0.5;
}

static void wait_for_limit(struct lane *lane, size_t size)
{
    struct lanes *all = lane->all;
    uint64_t now = now_ns(), turn = all->free_ns > now ? all->free_ns : now;

    all->free_ns = turn + size * 1000000000u / all->terms->limit;
    for (; nc_pages_poll(all) && now < turn; now = now_ns())
        nc_pages_nap(all, &lane->has_work, turn - now);
}

/* --- Coding; without the lock ------------------------------------------------------------------
 */

static size_t write_state(const struct lane *lane, const struct job *job, const struct batch *batch,
                          uint8_t *ret_plain)
{
    const struct lanes *all = lane->all;
    uint8_t *end = ret_plain;

    if (all->socket < 0) {
        *end++ = BARRIER;
        *end++ = (uint8_t)all->count;
        for (unsigned int i = 0; i < all->count; i++, end += 8)
            store64(end, batch->barrier[i]);
    }
    memcpy(end, job->records, job->count);
    return (size_t)(end - ret_plain) + job->count;
}

static int code_batch(struct lane *lane, const struct job *job, struct batch *batch,
                      struct nc_err *err)
{
    const bool state = lane == state_lane(lane->all);
    int codec = batch->plan.rung->codec;
    size_t size = state ? MAX_BARRIER_BYTES + job->count : job->count * MAX_PAGE_BYTES;
    uint8_t *coded, *plain;

    batch->buffer.data = lane->coded;
    if (lane->wire->handover != NULL) {
        int code = nc_handover_acquire(lane->wire->handover, BATCH_HEADER_BYTES + size,
                                       &batch->buffer, err);

        if (code != NC_ERR_OK)
            return code;
    }
    coded = batch->buffer.data + BATCH_HEADER_BYTES;
    plain = codec == NC_CODEC_RAW ? coded : lane->plain;
    size = batch->plain_bytes = state ? write_state(lane, job, batch, plain)
                                      : nc_pages_encode(&lane->coder, job->records, job->count,
                                                        job->round, &batch->plan, plain);
    if (size == 0)
        return NC_ERR_OK;
    if (codec != NC_CODEC_RAW &&
        (nc_codec_encode(lane->codec, codec, batch->plan.rung->level, plain, size, coded, size,
                         &size, NULL) != NC_ERR_OK ||
         size == 0)) {
        /* Incompressible, or the library is missing. */
        codec = NC_CODEC_RAW;
        size = batch->plain_bytes;
        memcpy(coded, plain, size);
    }
    write_header(batch->buffer.data, codec, batch->plain_bytes, size);
    batch->wire_bytes = BATCH_HEADER_BYTES + size;
    return NC_ERR_OK;
}

static void count_batch(struct nc_pages_counts *all, const struct nc_pages_counts *more,
                        const struct batch *batch)
{
    /* With the five or seven bytes that begin each instruction. */
    uint64_t resent =
        more->resent_bytes + 5 * (more->resent_pages - more->equal_pages) + 2 * more->changed_pages;

    COUNT(all->zero_pages, more->zero_pages);
    COUNT(all->whole_pages, more->whole_pages);
    COUNT(all->changed_pages, more->changed_pages);
    COUNT(all->equal_pages, more->equal_pages);
    COUNT(all->found_pages, more->found_pages);
    COUNT(all->resent_pages, more->resent_pages);
    COUNT(all->resent_bytes, more->resent_bytes);
    if (batch->plain_bytes > 0)
        COUNT(all->resent_wire_bytes, batch->wire_bytes * resent / batch->plain_bytes);
}

/* --- The thread --------------------------------------------------------------------------------
 */

/* Send the lane's first job. Called with the lock, which it releases meanwhile. */
static int send_job(struct lane *lane, struct nc_err *err)
{
    struct lanes *all = lane->all;
    const struct job *job = lane->first;
    struct batch batch = {.fill = 0.5};
    int code;

    if (lane == state_lane(all))
        wait_for_earlier_pages(lane, &batch);
    else
        wait_for_link(lane, &batch);
    if (all->failure.code != NC_ERR_OK)
        return NC_ERR_CLOSED;
    batch.plan = nc_pages_pace_choose(&all->pace, batch.fill, all->closing_in, job->recurs);
    batch.plan.looks_up &= batch.plan.slow_link || all->unread_pages < MAX_UNREAD_PAGES;
    (void)pthread_mutex_unlock(&all->lock);
    code = code_batch(lane, job, &batch, err);
    if (code == NC_ERR_OK && all->terms->limit > 0) {
        (void)pthread_mutex_lock(&all->lock);
        wait_for_limit(lane, batch.wire_bytes);
        (void)pthread_mutex_unlock(&all->lock);
    }
    if (code == NC_ERR_OK) {
        count_batch(all->counts, &lane->coder.counts, &batch);
        code = submit(all, lane->wire, &batch.buffer,
                      (struct flight){batch.wire_bytes, content_bytes(lane, job),
                                      lane->coder.counts.found_pages},
                      err);
    }
    if (lane->wire->handover != NULL)
        nc_handover_release(&batch.buffer);
    (void)pthread_mutex_lock(&all->lock);
    nc_pages_pace_learn(&all->pace, batch.fill, batch.plain_bytes);
    return code;
}

static void finish_job(struct lane *lane)
{
    struct lanes *all = lane->all;
    struct job *job = lane->first;

    lane->first = job->next;
    lane->queued--;
    for (uint64_t inputs = job->inputs; inputs != 0; inputs &= inputs - 1)
        all->input_users[__builtin_ctzll(inputs)]--;
    free(job);
    COUNT(all->counts->written_batches, 1);
    (void)pthread_cond_signal(&all->progressed);
    if (state_lane(all)->first != NULL)
        (void)pthread_cond_signal(&state_lane(all)->has_work);
}

void *nc_pages_run_lane(void *argument)
{
    struct lane *lane = argument;
    struct lanes *all = lane->all;
    char name[16] = "nc-code-state";

    if (lane != state_lane(all))
        (void)snprintf(name, sizeof name, "nc-code-%u", (uint8_t)(lane - all->lane));
    (void)pthread_setname_np(pthread_self(), name);
    (void)pthread_mutex_lock(&all->lock);
    while (all->failure.code == NC_ERR_OK && (lane->first != NULL || !all->closing)) {
        struct nc_err err = {0};

        if (lane->first == NULL)
            (void)pthread_cond_wait(&lane->has_work, &all->lock);
        else if (send_job(lane, &err) == NC_ERR_OK)
            finish_job(lane);
        else
            (void)nc_pages_fail(all, &err);
    }
    (void)pthread_mutex_unlock(&all->lock);
    return NULL;
}
