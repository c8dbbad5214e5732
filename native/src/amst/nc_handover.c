/* The hand-over queue. Its lock is taken after a link's, and no other is taken under it. */
#include <errno.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <time.h>

#include "nc_err.h"
#include "nc_handover_private.h"
#include "nc_pool.h"

/* A buffer that is filled to less than this fraction is copied, since windows count only content.
 */
#define MIN_FILL_DIVISOR 4

struct entry {
    struct entry *next;
    struct nc_buffer buffer;
};

struct nc_handover {
    pthread_mutex_t lock;
    pthread_cond_t filled;
    pthread_cond_t drained;
    size_t buffer_bytes;
    size_t depth_bytes;
    struct entry *first;
    struct entry *last;
    size_t queued_bytes;
    uint64_t taken_bytes;
    uint64_t arrived_bytes;
    uint64_t consumed_bytes;
    uint64_t round_trip_ns;
    unsigned users;
    int signal_fd; /* of the attached pipe, or -1 */
    bool pipe_awaits_data;
    bool pipe_awaits_consumer;
    bool link_keeps_up;
    bool finished;
    bool aborted;
};

int nc_handover_open(size_t buffer_bytes, size_t depth_bytes, struct nc_handover **ret_handover,
                     struct nc_err *err)
{
    struct nc_handover *handover;
    pthread_condattr_t monotonic;

    *ret_handover = NULL;
    if (buffer_bytes == 0 || buffer_bytes > NC_HANDOVER_MAX_BYTES || depth_bytes == 0)
        return nc_err_set(err, NC_ERR_INVALID, 0, "invalid buffer size %zu or queue depth %zu",
                          buffer_bytes, depth_bytes);
    handover = malloc(sizeof *handover);
    if (handover == NULL)
        return nc_err_set(err, NC_ERR_MEMORY, ENOMEM, "cannot allocate a buffer queue");
    *handover = (struct nc_handover){
        .buffer_bytes = buffer_bytes, .depth_bytes = depth_bytes, .users = 1, .signal_fd = -1};
    (void)pthread_mutex_init(&handover->lock, NULL);
    (void)pthread_condattr_init(&monotonic);
    (void)pthread_condattr_setclock(&monotonic, CLOCK_MONOTONIC);
    (void)pthread_cond_init(&handover->filled, &monotonic);
    (void)pthread_condattr_destroy(&monotonic);
    (void)pthread_cond_init(&handover->drained, NULL);
    *ret_handover = handover;
    return NC_ERR_OK;
}

/* --- With the lock held --- */

static void signal_pipe(struct nc_handover *handover, bool *awaits)
{
    if (*awaits && handover->signal_fd >= 0)
        (void)eventfd_write(handover->signal_fd, 1);
    *awaits = false;
}

static int enqueue(struct nc_handover *handover, const struct nc_buffer *buffer)
{
    struct entry *entry;

    if (handover->aborted || handover->finished)
        return NC_ERR_CLOSED;
    entry = malloc(sizeof *entry);
    if (entry == NULL)
        return NC_ERR_MEMORY;
    *entry = (struct entry){.buffer = *buffer};
    if (handover->first != NULL)
        handover->last->next = entry;
    else
        handover->first = entry;
    handover->last = entry;
    handover->queued_bytes += buffer->size;
    (void)pthread_cond_signal(&handover->filled);
    signal_pipe(handover, &handover->pipe_awaits_data);
    return NC_ERR_OK;
}

static int dequeue(struct nc_handover *handover, struct nc_buffer *ret_buffer)
{
    struct entry *entry = handover->first;

    *ret_buffer = (struct nc_buffer){.data = NULL};
    if (entry == NULL)
        return handover->aborted ? NC_ERR_CLOSED : handover->finished ? NC_ERR_OK : NC_ERR_TIMEOUT;
    handover->first = entry->next;
    *ret_buffer = entry->buffer;
    free(entry);
    handover->queued_bytes -= ret_buffer->size;
    /* Not for each buffer: a producer that is woken should have room for several. */
    if (handover->queued_bytes <= handover->depth_bytes / 2)
        (void)pthread_cond_broadcast(&handover->drained);
    return NC_ERR_OK;
}

static void wake_all(struct nc_handover *handover)
{
    (void)pthread_cond_broadcast(&handover->filled);
    (void)pthread_cond_broadcast(&handover->drained);
    signal_pipe(handover, &handover->pipe_awaits_data);
    signal_pipe(handover, &handover->pipe_awaits_consumer);
}

static void discard(struct nc_handover *handover)
{
    struct nc_buffer buffer;

    handover->aborted = true;
    while (dequeue(handover, &buffer) == NC_ERR_OK)
        nc_handover_release(&buffer);
    wake_all(handover);
}

/* --- Either end --- */

void nc_handover_close(struct nc_handover *handover)
{
    bool last;

    if (handover == NULL)
        return;
    (void)pthread_mutex_lock(&handover->lock);
    last = --handover->users == 0;
    if (last)
        discard(handover);
    (void)pthread_mutex_unlock(&handover->lock);
    if (!last)
        return;
    (void)pthread_cond_destroy(&handover->filled);
    (void)pthread_cond_destroy(&handover->drained);
    (void)pthread_mutex_destroy(&handover->lock);
    free(handover);
}

size_t nc_handover_buffer_bytes(const struct nc_handover *handover)
{
    return handover->buffer_bytes;
}

size_t nc_handover_queued_bytes(struct nc_handover *handover)
{
    size_t queued_bytes;

    (void)pthread_mutex_lock(&handover->lock);
    queued_bytes = handover->queued_bytes;
    (void)pthread_mutex_unlock(&handover->lock);
    return queued_bytes;
}

void nc_handover_progress(struct nc_handover *handover, uint64_t *ret_arrived_bytes,
                          uint64_t *ret_consumed_bytes)
{
    (void)pthread_mutex_lock(&handover->lock);
    *ret_arrived_bytes = handover->arrived_bytes;
    *ret_consumed_bytes = handover->consumed_bytes;
    (void)pthread_mutex_unlock(&handover->lock);
}

int nc_handover_link_keeps_up(struct nc_handover *handover)
{
    bool keeps_up;

    (void)pthread_mutex_lock(&handover->lock);
    keeps_up = handover->link_keeps_up;
    (void)pthread_mutex_unlock(&handover->lock);
    return keeps_up;
}

uint64_t nc_handover_round_trip_ns(struct nc_handover *handover)
{
    uint64_t round_trip_ns;

    (void)pthread_mutex_lock(&handover->lock);
    round_trip_ns = handover->round_trip_ns;
    (void)pthread_mutex_unlock(&handover->lock);
    return round_trip_ns;
}

void nc_handover_abort(struct nc_handover *handover)
{
    (void)pthread_mutex_lock(&handover->lock);
    discard(handover);
    (void)pthread_mutex_unlock(&handover->lock);
}

void nc_handover_release(struct nc_buffer *buffer)
{
    nc_pool_free(buffer->block);
    *buffer = (struct nc_buffer){.data = NULL};
}

static int describe(int code, struct nc_err *err)
{
    if (code == NC_ERR_OK)
        return code;
    return nc_err_set(err, (enum nc_err_code)code, 0, "%s",
                      code == NC_ERR_CLOSED ? "the stream was closed" : nc_err_text(code));
}

/* --- The producer --- */

int nc_handover_acquire(struct nc_handover *handover, size_t size, struct nc_buffer *ret_buffer,
                        struct nc_err *err)
{
    bool closed;
    void *block;

    *ret_buffer = (struct nc_buffer){.data = NULL};
    if (size == 0 || size > handover->buffer_bytes)
        return nc_err_set(err, NC_ERR_INVALID, 0, "invalid buffer size %zu (limit %zu)", size,
                          handover->buffer_bytes);
    (void)pthread_mutex_lock(&handover->lock);
    while (handover->queued_bytes >= handover->depth_bytes && !handover->finished)
        (void)pthread_cond_wait(&handover->drained, &handover->lock);
    closed = handover->aborted || handover->finished;
    (void)pthread_mutex_unlock(&handover->lock);
    block = closed ? NULL : nc_pool_alloc(size);
    if (block == NULL)
        return describe(closed ? NC_ERR_CLOSED : NC_ERR_MEMORY, err);
    *ret_buffer = (struct nc_buffer){.data = block, .size = size, .block = block};
    return NC_ERR_OK;
}

int nc_handover_submit(struct nc_handover *handover, struct nc_buffer *buffer, size_t size,
                       struct nc_err *err)
{
    int code = NC_ERR_INVALID;

    if (size > 0 && size <= buffer->size && size <= handover->buffer_bytes) {
        void *smaller = size < buffer->size / MIN_FILL_DIVISOR ? nc_pool_alloc(size) : NULL;

        if (smaller != NULL) {
            memcpy(smaller, buffer->data, size);
            nc_pool_free(buffer->block);
            buffer->data = buffer->block = smaller;
        }
        buffer->size = size;
        (void)pthread_mutex_lock(&handover->lock);
        code = enqueue(handover, buffer);
        if (code == NC_ERR_OK && handover->signal_fd < 0)
            handover->arrived_bytes += size;
        (void)pthread_mutex_unlock(&handover->lock);
    }
    if (code == NC_ERR_OK)
        buffer->block = NULL;
    nc_handover_release(buffer);
    return describe(code, err);
}

void nc_handover_finish(struct nc_handover *handover)
{
    (void)pthread_mutex_lock(&handover->lock);
    handover->finished = true;
    wake_all(handover);
    (void)pthread_mutex_unlock(&handover->lock);
}

void nc_handover_abandon(struct nc_handover *handover)
{
    (void)pthread_mutex_lock(&handover->lock);
    if (!handover->finished)
        discard(handover);
    (void)pthread_mutex_unlock(&handover->lock);
}

/* --- The consumer --- */

int nc_handover_take(struct nc_handover *handover, int timeout_ms, struct nc_buffer *ret_buffer,
                     struct nc_err *err)
{
    struct timespec deadline = {0};
    bool late = timeout_ms == 0;
    int code;

    if (timeout_ms > 0) {
        (void)clock_gettime(CLOCK_MONOTONIC, &deadline);
        deadline.tv_nsec += timeout_ms % 1000 * 1000000L;
        deadline.tv_sec += timeout_ms / 1000 + deadline.tv_nsec / 1000000000L;
        deadline.tv_nsec %= 1000000000L;
    }
    (void)pthread_mutex_lock(&handover->lock);
    if (handover->consumed_bytes < handover->taken_bytes) {
        handover->consumed_bytes = handover->taken_bytes;
        signal_pipe(handover, &handover->pipe_awaits_consumer);
    }
    while ((code = dequeue(handover, ret_buffer)) == NC_ERR_TIMEOUT && !late) {
        if (timeout_ms < 0)
            (void)pthread_cond_wait(&handover->filled, &handover->lock);
        else
            late = pthread_cond_timedwait(&handover->filled, &handover->lock, &deadline) != 0;
    }
    handover->taken_bytes += ret_buffer->size;
    (void)pthread_mutex_unlock(&handover->lock);
    return describe(code, err);
}

/* --- The engine --- */

int nc_handover_attach(struct nc_handover *handover, int signal_fd)
{
    bool vacant;

    (void)pthread_mutex_lock(&handover->lock);
    vacant = handover->signal_fd < 0;
    if (vacant) {
        handover->signal_fd = signal_fd;
        handover->users++;
    }
    (void)pthread_mutex_unlock(&handover->lock);
    return vacant ? NC_ERR_OK : NC_ERR_INVALID;
}

void nc_handover_detach(struct nc_handover *handover)
{
    (void)pthread_mutex_lock(&handover->lock);
    handover->signal_fd = -1;
    (void)pthread_mutex_unlock(&handover->lock);
    nc_handover_close(handover);
}

int nc_handover_pull(struct nc_handover *handover, struct nc_buffer *ret_buffer)
{
    int code;

    (void)pthread_mutex_lock(&handover->lock);
    code = dequeue(handover, ret_buffer);
    handover->pipe_awaits_data = code == NC_ERR_TIMEOUT;
    (void)pthread_mutex_unlock(&handover->lock);
    return code;
}

void nc_handover_report(struct nc_handover *handover, uint64_t arrived_bytes,
                        uint64_t consumed_bytes, bool link_keeps_up, uint64_t round_trip_ns)
{
    (void)pthread_mutex_lock(&handover->lock);
    handover->link_keeps_up = link_keeps_up;
    handover->round_trip_ns = round_trip_ns;
    handover->arrived_bytes = arrived_bytes;
    handover->consumed_bytes = consumed_bytes;
    (void)pthread_mutex_unlock(&handover->lock);
}

int nc_handover_consumed(struct nc_handover *handover, uint64_t *ret_bytes)
{
    bool aborted;

    (void)pthread_mutex_lock(&handover->lock);
    *ret_bytes = handover->consumed_bytes;
    handover->pipe_awaits_consumer = true;
    aborted = handover->aborted;
    (void)pthread_mutex_unlock(&handover->lock);
    return aborted ? NC_ERR_CLOSED : NC_ERR_OK;
}

int nc_handover_push(struct nc_handover *handover, const struct nc_buffer *buffer)
{
    int code;

    (void)pthread_mutex_lock(&handover->lock);
    code = enqueue(handover, buffer);
    (void)pthread_mutex_unlock(&handover->lock);
    return code;
}
