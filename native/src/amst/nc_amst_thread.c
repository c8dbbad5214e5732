/* The event loop of an engine thread, which serves its streams in turn. */
#define _GNU_SOURCE

#include <errno.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <unistd.h>

#include "nc_amst_internal.h"
#include "nc_codec.h"

#define MAX_EVENTS 64

/* --- Slabs --- */

static uint8_t *map_slab(void)
{
    void *slab =
        mmap(NULL, NC_SLAB_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);

    return slab != MAP_FAILED ? slab : NULL;
}

uint8_t *nc_slab_alloc(struct nc_thread *thread)
{
    return thread->spares > 0 ? thread->spare[--thread->spares] : map_slab();
}

void nc_slab_free(struct nc_thread *thread, uint8_t *slab)
{
    if (slab == NULL)
        return;
    if (thread->spares < sizeof thread->spare / sizeof thread->spare[0])
        thread->spare[thread->spares++] = slab;
    else
        (void)munmap(slab, NC_SLAB_BYTES);
}

/* --- Scratch buffers --- */

uint8_t *nc_scratch_buffer(struct nc_scratch *scratch, enum nc_work_area area)
{
    if (scratch->work[area] == NULL)
        scratch->work[area] = map_slab();
    return scratch->work[area];
}

struct nc_codec *nc_scratch_codec(struct nc_scratch *scratch)
{
    if (scratch->codec == NULL)
        (void)nc_codec_open(&scratch->codec, NULL);
    return scratch->codec;
}

void nc_scratch_free(struct nc_scratch *scratch)
{
    for (size_t area = 0; area < NC_WORKS; area++) {
        if (scratch->work[area] != NULL)
            (void)munmap(scratch->work[area], NC_SLAB_BYTES);
    }
    nc_codec_close(scratch->codec);
}

/* --- Threads --- */

struct nc_thread *nc_thread_choose(const struct nc_amst_link *link)
{
    struct nc_amst *engine = link->engine;
    unsigned start = atomic_fetch_add(&engine->next_thread, 1);
    uint64_t load[sizeof engine->threads / sizeof engine->threads[0]] = {0};
    uint32_t best = start % engine->thread_count;

    for (const struct nc_stream *stream = link->streams; stream != NULL;
         stream = stream->next_in_link)
        load[stream->thread - engine->threads] += UINT64_C(1) << 32;
    for (uint32_t i = 0; i < engine->thread_count; i++) {
        uint32_t next = (start % engine->thread_count + i) % engine->thread_count;

        load[next] += atomic_load(&engine->threads[next].streams);
        if (load[next] < load[best])
            best = next;
    }
    return &engine->threads[best];
}

void nc_thread_wake(struct nc_thread *thread)
{
    (void)eventfd_write(thread->wake_fd, 1);
}

void nc_thread_mark_ready(struct nc_stream *stream)
{
    struct nc_thread *thread = stream->thread;

    if (stream->ready)
        return;
    stream->ready = true;
    stream->next_ready = NULL;
    if (thread->ready_last != NULL)
        thread->ready_last->next_ready = stream;
    else
        thread->ready_first = stream;
    thread->ready_last = stream;
}

void nc_thread_set_timer(struct nc_thread *thread, uint64_t at_ns)
{
    if (at_ns != 0 && (thread->next_timer_ns == 0 || at_ns < thread->next_timer_ns))
        thread->next_timer_ns = at_ns;
}

/* Subscribe only to events that the stream can handle now; epoll is level-triggered. */
static void update_epoll_mask(struct nc_stream *stream)
{
    struct epoll_event event = {.data.ptr = &stream->watch};

    if (!stream->full)
        event.events |= EPOLLIN | EPOLLRDHUP;
    if (stream->blocked && stream->channel == NULL)
        event.events |= EPOLLOUT;
    if (event.events == stream->watched)
        return;
    (void)epoll_ctl(stream->thread->epoll_fd, EPOLL_CTL_MOD, stream->fd, &event);
    stream->watched = event.events;
}

static void adopt_stream(struct nc_thread *thread, struct nc_stream *stream)
{
    struct epoll_event event = {.events = EPOLLIN | EPOLLRDHUP, .data.ptr = &stream->watch};

    stream->watched = event.events;
    stream->next_in_thread = thread->all;
    thread->all = stream;
    if (epoll_ctl(thread->epoll_fd, EPOLL_CTL_ADD, stream->fd, &event) != 0)
        nc_stream_close(stream, NC_ERR_SYSTEM, errno);
    else
        nc_stream_start(stream);
    nc_thread_mark_ready(stream);
}

/* Adopt new streams and queue those that were kicked. */
static void collect_streams(struct nc_thread *thread)
{
    struct nc_stream *added;
    struct nc_stream *next;

    thread->skip_sleep = false;
    (void)pthread_mutex_lock(&thread->lock);
    added = thread->added;
    thread->added = NULL;
    while (thread->kicked != NULL) {
        struct nc_stream *stream = thread->kicked;

        thread->kicked = stream->next_kicked;
        stream->kicked = false;
        nc_thread_mark_ready(stream);
    }
    (void)pthread_mutex_unlock(&thread->lock);
    for (; added != NULL; added = next) {
        next = added->next_in_thread;
        adopt_stream(thread, added);
    }
}

/* Close aborted pipes. Runs between event batches, so no fetched event points to a freed pipe. */
static void close_pipes(struct nc_thread *thread)
{
    struct nc_amst_object *closing;

    (void)pthread_mutex_lock(&thread->lock);
    closing = thread->closing;
    thread->closing = NULL;
    (void)pthread_mutex_unlock(&thread->lock);
    while (closing != NULL) {
        struct nc_amst_object *next = closing->pipe->next_closing;

        nc_pipe_close(closing);
        closing = next;
    }
}

static void handle_events(struct nc_thread *thread, const struct epoll_event *events, int count)
{
    for (int i = 0; i < count; i++) {
        const struct nc_watch *watch = events[i].data.ptr;
        eventfd_t ignored;
        struct nc_stream *stream;

        switch (watch->kind) {
        case NC_WATCH_WAKE:
            (void)eventfd_read(thread->wake_fd, &ignored);
            break;
        case NC_WATCH_PIPE:
            nc_pipe_handle_event(watch->subject);
            break;
        case NC_WATCH_STREAM:
            stream = watch->subject;
            /* Reading is paused, so the hang-up would otherwise go unnoticed. */
            if (stream->full && (events[i].events & (EPOLLHUP | EPOLLERR)) != 0)
                nc_stream_close(stream, NC_ERR_CLOSED, 0);
            if ((events[i].events & (EPOLLIN | EPOLLRDHUP | EPOLLHUP | EPOLLERR)) != 0)
                stream->readable = true;
            if ((events[i].events & (EPOLLOUT | EPOLLHUP | EPOLLERR)) != 0)
                stream->blocked = false;
            nc_thread_mark_ready(stream);
            break;
        }
    }
}

static void run_timers(struct nc_thread *thread, uint64_t now_ns)
{
    if (thread->next_timer_ns == 0 || thread->next_timer_ns > now_ns)
        return;
    thread->next_timer_ns = 0;
    for (struct nc_stream *stream = thread->all; stream != NULL; stream = stream->next_in_thread) {
        if (stream->deadline_ns != 0 && stream->deadline_ns <= now_ns) {
            stream->deadline_ns = 0;
            nc_stream_close(stream, NC_ERR_TIMEOUT, ETIMEDOUT);
        }
        if (stream->wake_ns != 0 && stream->wake_ns <= now_ns) {
            stream->wake_ns = 0;
            nc_thread_mark_ready(stream);
        }
        if (stream->liveness_check_ns != 0 && stream->liveness_check_ns <= now_ns)
            nc_tcp_check_liveness(stream, now_ns);
        nc_thread_set_timer(thread, stream->deadline_ns);
        nc_thread_set_timer(thread, stream->wake_ns);
        nc_thread_set_timer(thread, stream->liveness_check_ns);
    }
}

static void remove_from_ready_queue(struct nc_stream *stream)
{
    struct nc_thread *thread = stream->thread;
    struct nc_stream *before = NULL;
    struct nc_stream *at = thread->ready_first;

    while (at != NULL && at != stream) {
        before = at;
        at = at->next_ready;
    }
    if (at == NULL)
        return;
    if (before != NULL)
        before->next_ready = at->next_ready;
    else
        thread->ready_first = at->next_ready;
    if (thread->ready_last == at)
        thread->ready_last = before;
    stream->ready = false;
}

static void remove_stream(struct nc_stream *stream)
{
    struct nc_thread *thread = stream->thread;

    remove_from_ready_queue(stream);
    for (struct nc_stream **at = &thread->all; *at != NULL; at = &(*at)->next_in_thread) {
        if (*at == stream) {
            *at = stream->next_in_thread;
            break;
        }
    }
    (void)epoll_ctl(thread->epoll_fd, EPOLL_CTL_DEL, stream->fd, NULL);
    nc_link_remove_stream(stream);
}

/* Run one turn of a stream: receive, then send at most one frame, for fairness. */
static void serve_stream(struct nc_stream *stream)
{
    int killed = atomic_load(&stream->killed);

    if (killed != NC_ERR_OK)
        nc_stream_close(stream, killed, 0);
    if (!stream->broken && stream->readable)
        nc_stream_receive(stream);
    if (!stream->broken && !stream->blocked)
        nc_stream_transmit(stream);
    if (stream->broken) {
        remove_stream(stream);
        return;
    }
    if (stream->readable && !stream->full)
        nc_thread_mark_ready(stream);
    update_epoll_mask(stream);
}

static void serve_ready(struct nc_thread *thread)
{
    size_t count = 0;

    /* Streams that become ready during this round wait for the next. */
    for (const struct nc_stream *stream = thread->ready_first; stream != NULL;
         stream = stream->next_ready)
        count++;
    while (count-- > 0 && thread->ready_first != NULL) {
        struct nc_stream *stream = thread->ready_first;

        thread->ready_first = stream->next_ready;
        if (thread->ready_first == NULL)
            thread->ready_last = NULL;
        stream->ready = false;
        serve_stream(stream);
    }
}

static int epoll_timeout_ms(const struct nc_thread *thread)
{
    uint64_t now;

    if (thread->ready_first != NULL || thread->skip_sleep)
        return 0;
    if (thread->next_timer_ns == 0)
        return -1;
    now = nc_now_ns();
    if (thread->next_timer_ns <= now)
        return 0;
    return (int)((thread->next_timer_ns - now) / 1000000u) + 1;
}

void *nc_thread_run(void *argument)
{
    struct nc_thread *thread = argument;
    struct epoll_event events[MAX_EVENTS];

    while (!atomic_load(&thread->engine->closing)) {
        int timeout_ms = epoll_timeout_ms(thread);
        uint64_t began = timeout_ms != 0 ? nc_now_ns() : 0;
        int count = epoll_wait(thread->epoll_fd, events, MAX_EVENTS, timeout_ms);

        if (timeout_ms != 0)
            (void)atomic_fetch_add_explicit(&thread->idle_ns, nc_now_ns() - began,
                                            memory_order_relaxed);
        if (count > 0)
            handle_events(thread, events, count);
        collect_streams(thread);
        close_pipes(thread);
        run_timers(thread, nc_now_ns());
        serve_ready(thread);
    }
    collect_streams(thread);
    while (thread->all != NULL) {
        nc_stream_close(thread->all, NC_ERR_CLOSED, 0);
        remove_stream(thread->all);
    }
    close_pipes(thread);
    return NULL;
}
