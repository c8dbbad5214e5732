/* Pipes: ordered byte streams from a local descriptor or hand-over to one on the peer.
 *
 * The sender buffers a segment until it is acknowledged, so a failed stream loses nothing; the
 * receiver buffers it until all earlier data is written. The pipe's window bounds both. */
#define _GNU_SOURCE

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <unistd.h>

#include "nc_amst_internal.h"
#include "nc_crc.h"
#include "nc_handover_private.h"

/* Read size when FIONREAD fails or reports less. */
#define MIN_READ_BYTES 4096
/* A read of this size is bulk data, and not a request that someone waits for. */
#define BACKLOG_BYTES (32u * 1024)

/* Create a segment that owns the buffer, even on failure. */
static struct nc_segment *new_segment(struct nc_buffer buffer)
{
    struct nc_segment *segment = malloc(sizeof *segment);

    if (segment == NULL)
        nc_pool_free(buffer.block);
    else
        *segment =
            (struct nc_segment){.size = buffer.size, .data = buffer.data, .block = buffer.block};
    return segment;
}

void nc_segment_free(struct nc_segment *segment)
{
    if (segment != NULL)
        nc_pool_free(segment->block);
    free(segment);
}

/* Wait until the pipe can be read or written. Link lock held. */
static void wait_for_pipe(struct nc_amst_object *object)
{
    struct nc_pipe *pipe = object->pipe;
    bool writes = object->role == NC_OBJECT_RECEIVE && pipe->handover == NULL;
    struct epoll_event event = {.events = (writes ? EPOLLOUT : EPOLLIN) | EPOLLONESHOT,
                                .data.ptr = &pipe->watch};
    const struct nc_stream *stream = nc_lane_home(object);

    if (object->aborted)
        return;
    /* Poll in the thread that carries the lane, to save a wake-up. No event is pending now. */
    if (stream != NULL && stream->thread != pipe->home) {
        if (pipe->registered)
            (void)epoll_ctl(pipe->home->epoll_fd, EPOLL_CTL_DEL, pipe->fd, NULL);
        pipe->registered = false;
        pipe->home = stream->thread;
    }
    pipe->waiting = true;
    if (epoll_ctl(pipe->home->epoll_fd, pipe->registered ? EPOLL_CTL_MOD : EPOLL_CTL_ADD, pipe->fd,
                  &event) != 0)
        nc_object_finish(object, NC_ERR_SYSTEM, errno);
    else
        pipe->registered = true;
}

void nc_pipe_handle_event(struct nc_amst_object *object)
{
    struct nc_amst_link *link = object->link;
    eventfd_t ignored;

    (void)pthread_mutex_lock(&link->lock);
    if (object->pipe->handover != NULL)
        (void)eventfd_read(object->pipe->fd, &ignored);
    object->pipe->waiting = false;
    if (!object->aborted && !object->finished) {
        if (object->role == NC_OBJECT_SEND)
            nc_lane_wake(object);
        else
            nc_pipe_pump(object);
    }
    (void)pthread_mutex_unlock(&link->lock);
}

void nc_pipe_close(struct nc_amst_object *object)
{
    struct nc_amst_link *link = object->link;
    struct nc_pipe *pipe = object->pipe;

    (void)pthread_mutex_lock(&link->lock);
    if (pipe->registered)
        (void)epoll_ctl(pipe->home->epoll_fd, EPOLL_CTL_DEL, pipe->fd, NULL);
    nc_object_release(object);
    (void)pthread_mutex_unlock(&link->lock);
}

/* --- Sending --- */

/* Read up to `room` bytes. Returns as nc_handover_pull does, with errno set on SYSTEM. */
static int read_some(const struct nc_pipe *pipe, size_t room, struct nc_buffer *ret_buffer)
{
    int available = 0;
    void *block;
    ssize_t got;
    int failure;

    if (ioctl(pipe->fd, FIONREAD, &available) != 0 || available < MIN_READ_BYTES)
        available = MIN_READ_BYTES;
    if ((size_t)available < room)
        room = (size_t)available;
    block = nc_pool_alloc(room);
    if (block == NULL)
        return NC_ERR_MEMORY;
    do {
        got = read(pipe->fd, block, room);
    } while (got < 0 && errno == EINTR);
    if (got > 0) {
        *ret_buffer = (struct nc_buffer){.data = block, .size = (size_t)got, .block = block};
        return NC_ERR_OK;
    }
    failure = errno;
    nc_pool_free(block);
    errno = failure;
    if (got == 0)
        return NC_ERR_OK;
    return errno == EAGAIN || errno == EWOULDBLOCK ? NC_ERR_TIMEOUT : NC_ERR_SYSTEM;
}

struct nc_segment *nc_pipe_read(struct nc_amst_object *object)
{
    struct nc_amst_link *link = object->link;
    struct nc_pipe *pipe = object->pipe;
    struct nc_buffer buffer = {.data = NULL};
    struct nc_segment *segment = NULL;
    int failure;
    int code;

    if (pipe->handover != NULL) {
        code = nc_handover_pull(pipe->handover, &buffer);
    } else {
        uint64_t room;

        (void)pthread_mutex_lock(&link->lock);
        room = pipe->window - (pipe->next - pipe->read);
        (void)pthread_mutex_unlock(&link->lock);
        code = read_some(pipe, room < object->chunk ? (size_t)room : object->chunk, &buffer);
    }
    failure = errno;
    if (buffer.data != NULL && (segment = new_segment(buffer)) == NULL)
        code = NC_ERR_MEMORY;

    (void)pthread_mutex_lock(&link->lock);
    pipe->busy = false;
    if (segment != NULL) {
        segment->offset = pipe->next;
        pipe->next += segment->size;
        pipe->backlog =
            object->coding.policy != NC_AMST_CODING_OFF && segment->size >= BACKLOG_BYTES;
    } else if (code == NC_ERR_OK || code == NC_ERR_CLOSED) {
        pipe->reset = code == NC_ERR_CLOSED;
        pipe->end_known = true;
        pipe->end = pipe->next;
        nc_link_wake(link, 1);
    } else if (code == NC_ERR_TIMEOUT) {
        wait_for_pipe(object);
    } else {
        nc_object_finish(object, code, code == NC_ERR_MEMORY ? ENOMEM : failure);
    }
    (void)pthread_mutex_unlock(&link->lock);
    return segment;
}

void nc_pipe_update_progress(struct nc_amst_object *object)
{
    const struct nc_pipe *pipe = object->pipe;

    object->info.done_bytes = pipe->read;
    if (pipe->handover != NULL)
        nc_handover_report(pipe->handover, object->info.moved_bytes, pipe->read,
                           nc_lane_link_keeps_up(object), nc_gauge_round_trip_ns(object->link));
    if (pipe->end_acked && pipe->reset)
        nc_object_finish(object, NC_ERR_CLOSED, 0);
    else if (pipe->end_acked && pipe->end_known && pipe->read == pipe->end)
        nc_object_finish(object, NC_ERR_OK, 0);
}

/* --- Receiving --- */

static void queue_pipe_ack(struct nc_amst_object *object, int kind, uint64_t offset, uint64_t value)
{
    struct nc_frame frame = {.object = object->number, .generation = object->generation};
    /* On this stream it usually shares a frame with a segment ack. */
    struct nc_stream *stream = nc_lane_home(object);

    if (stream == NULL)
        return; /* resent when a stream opens */
    nc_ack_queue(stream, kind, &frame, offset, value);
    nc_link_kick(stream);
}

static void fail_delivery(struct nc_amst_object *object, int os_errno)
{
    nc_object_finish(object, NC_ERR_SYSTEM, os_errno);
    queue_pipe_ack(object, NC_ACK_REFUSED, (uint64_t)os_errno,
                   nc_frame_error_number(NC_ERR_SYSTEM));
}

/* Return the offset from which a receiver's window counts. */
static uint64_t window_start(const struct nc_pipe *pipe)
{
    return pipe->handover != NULL ? pipe->read : pipe->next;
}

void nc_pipe_resend_acks(struct nc_amst_link *link)
{
    for (struct nc_amst_object *object = link->incoming; object != NULL; object = object->next) {
        if (object->pipe != NULL && object->info.code == NC_ERR_OK)
            queue_pipe_ack(object, NC_ACK_READ, window_start(object->pipe), 0);
    }
}

/* Give the segment's buffer to the consumer. Returns as write does. */
static ssize_t hand_over(const struct nc_pipe *pipe, struct nc_segment *segment)
{
    struct nc_buffer buffer = {segment->data, segment->size, segment->block};
    int code = nc_handover_push(pipe->handover, &buffer);

    if (code != NC_ERR_OK) {
        errno = code == NC_ERR_MEMORY ? ENOMEM : EPIPE;
        return -1;
    }
    segment->block = NULL;
    return (ssize_t)segment->size;
}

static ssize_t write_some(const struct nc_pipe *pipe, const struct nc_segment *segment)
{
    const uint8_t *data = segment->data + segment->taken;
    size_t size = segment->size - segment->taken;
    ssize_t put;

    do {
        put = pipe->socket ? send(pipe->fd, data, size, MSG_NOSIGNAL | MSG_DONTWAIT)
                           : write(pipe->fd, data, size);
    } while (put < 0 && errno == EINTR);
    return put;
}

static void write_segments(struct nc_amst_object *object)
{
    struct nc_amst_link *link = object->link;
    struct nc_pipe *pipe = object->pipe;

    while (pipe->segments != NULL && !object->finished &&
           pipe->segments->offset + pipe->segments->taken == pipe->next) {
        struct nc_segment *segment = pipe->segments;
        ssize_t put;
        int failure;

        (void)pthread_mutex_unlock(&link->lock);
        put = pipe->handover != NULL ? hand_over(pipe, segment) : write_some(pipe, segment);
        failure = errno;
        (void)pthread_mutex_lock(&link->lock);
        if (put < 0 && (failure == EAGAIN || failure == EWOULDBLOCK)) {
            wait_for_pipe(object);
            return;
        }
        if (put < 0) {
            fail_delivery(object, failure);
            return;
        }
        segment->taken += (size_t)put;
        pipe->next += (size_t)put;
        object->info.done_bytes += (size_t)put;
        object->info.moved_bytes += (size_t)put;
        link->info.received_bytes += (size_t)put;
        if (segment->taken == segment->size) {
            pipe->segments = segment->next;
            nc_segment_free(segment);
        }
    }
}

static void report_read(struct nc_amst_object *object, uint64_t offset)
{
    object->pipe->read = offset;
    queue_pipe_ack(object, NC_ACK_READ, offset, 0);
}

/* Report what the consumer of a hand-over has finished with, and wait for the rest. */
static void follow_consumer(struct nc_amst_object *object)
{
    struct nc_pipe *pipe = object->pipe;
    uint64_t consumed;

    if (nc_handover_consumed(pipe->handover, &consumed) != NC_ERR_OK) {
        fail_delivery(object, EPIPE);
        return;
    }
    if (consumed != pipe->read)
        report_read(object, consumed);
    if (!pipe->waiting)
        wait_for_pipe(object);
}

void nc_pipe_pump(struct nc_amst_object *object)
{
    struct nc_pipe *pipe = object->pipe;

    if (pipe->busy || (pipe->waiting && pipe->handover == NULL) || object->finished)
        return;
    pipe->busy = true;
    object->users++;
    write_segments(object);
    pipe->busy = false;
    if (object->finished) {
        /* It failed or was aborted meanwhile. */
    } else if (pipe->end_known && pipe->next == pipe->end) {
        if (pipe->handover != NULL)
            nc_handover_finish(pipe->handover);
        else if (pipe->socket)
            (void)shutdown(pipe->fd, SHUT_WR);
        nc_object_finish(object, NC_ERR_OK, 0);
        report_read(object, pipe->next);
    } else if (pipe->handover != NULL) {
        follow_consumer(object);
    } else if (pipe->next != pipe->read &&
               (pipe->next - pipe->read >= pipe->window / 4 || pipe->segments == NULL)) {
        report_read(object, pipe->next);
    }
    nc_object_release(object);
}

/* Return a segment's insertion point, or NULL for a duplicate or an overlap (*ret_broken). */
static struct nc_segment **find_insert_position(struct nc_pipe *pipe, uint64_t offset,
                                                uint64_t size, bool *ret_broken)
{
    struct nc_segment **at = &pipe->segments;

    *ret_broken = false;
    if (offset + size <= pipe->next)
        return NULL;
    while (*at != NULL && (*at)->offset < offset) {
        if ((*at)->offset + (*at)->size > offset)
            *ret_broken = true;
        at = &(*at)->next;
    }
    if (*at != NULL && (*at)->offset == offset && (*at)->size == size)
        return NULL;
    if (offset < pipe->next || (*at != NULL && (*at)->offset < offset + size))
        *ret_broken = true;
    return *ret_broken ? NULL : at;
}

/* Decode and verify the SEGMENT in stream->in. */
static int unpack_segment(struct nc_stream *stream, const uint8_t *payload,
                          struct nc_segment **ret_segment)
{
    struct nc_incoming *in = &stream->in;
    const struct nc_frame *frame = &in->frame;
    bool encoded = frame->codec != 0 || frame->flags != 0;
    struct nc_buffer buffer = {.size = frame->raw_size};
    int code = NC_ERR_OK;

    if (!encoded && in->arrival != NULL) {
        /* Large payloads stay in their receive buffer. */
        buffer.block = in->arrival;
        buffer.data = in->arrival->payload;
        in->arrival = NULL;
    } else if ((buffer.data = buffer.block = nc_pool_alloc(buffer.size)) == NULL) {
        return NC_ERR_MEMORY;
    } else if (encoded) {
        code = nc_decode_segment(&stream->thread->scratch, stream->link->options.codecs, frame,
                                 payload, buffer.data, NULL);
    } else {
        memcpy(buffer.data, payload, buffer.size);
    }
    if (code == NC_ERR_OK && nc_stream_checksums(stream, frame) &&
        nc_crc32(0, buffer.data, buffer.size) !=
            get32(payload + frame->wire_size - NC_FRAME_CHECKSUM_BYTES))
        code = NC_ERR_INTEGRITY;
    if (code != NC_ERR_OK) {
        nc_pool_free(buffer.block);
        return code;
    }
    *ret_segment = new_segment(buffer);
    if (*ret_segment == NULL)
        return NC_ERR_MEMORY;
    (*ret_segment)->offset = frame->offset;
    return NC_ERR_OK;
}

/* Queue *segment and clear it, unless it is a duplicate. Returns false if it is invalid. */
static bool accept_segment(struct nc_stream *stream, struct nc_pipe *pipe,
                           struct nc_segment **segment)
{
    uint64_t offset = (*segment)->offset;
    size_t size = (*segment)->size;
    struct nc_segment **at;
    bool broken;

    if (offset > window_start(pipe) + pipe->window + stream->link->options.max_chunk ||
        (pipe->end_known && offset + size > pipe->end) ||
        (pipe->handover != NULL && size > nc_handover_buffer_bytes(pipe->handover)))
        return false;
    at = find_insert_position(pipe, offset, size, &broken);
    if (at != NULL) {
        (*segment)->next = *at;
        *at = *segment;
        *segment = NULL;
        stream->received_bytes += size;
    } else if (!broken) {
        stream->link->info.duplicate_bytes += size;
    }
    return !broken;
}

/* Record the end of a pipe. Returns false if it contradicts an earlier one. */
static bool accept_end(struct nc_amst_object *object, const struct nc_frame *frame)
{
    struct nc_pipe *pipe = object->pipe;

    if (pipe->end_known && pipe->end != frame->offset)
        return false;
    pipe->end_known = true;
    pipe->end = frame->offset;
    if ((frame->flags & NC_FRAME_RESET) != 0)
        nc_object_finish(object, NC_ERR_CLOSED, 0);
    return true;
}

int nc_receive_segment(struct nc_stream *stream, const uint8_t *payload)
{
    const struct nc_frame *frame = &stream->in.frame;
    struct nc_segment *segment = NULL;
    struct nc_amst_object *object;
    bool end = frame->type == NC_FRAME_END;
    int code = end ? NC_ERR_OK : unpack_segment(stream, payload, &segment);

    if (code != NC_ERR_OK)
        return code;
    (void)pthread_mutex_lock(&stream->link->lock);
    object = nc_object_of_frame(stream, frame);
    if (object != NULL && object->pipe != NULL &&
        (end ? accept_end(object, frame) : accept_segment(stream, object->pipe, &segment))) {
        nc_ack_queue(stream, NC_ACK_SEGMENT, frame, frame->offset, frame->raw_size);
        nc_pipe_pump(object);
    } else if (object != NULL) {
        code = NC_ERR_PROTOCOL;
    }
    (void)pthread_mutex_unlock(&stream->link->lock);
    nc_segment_free(segment);
    return code;
}

/* --- Creation --- */

void nc_pipe_free(struct nc_pipe *pipe)
{
    if (pipe == NULL)
        return;
    while (pipe->segments != NULL) {
        struct nc_segment *segment = pipe->segments;

        pipe->segments = segment->next;
        nc_segment_free(segment);
    }
    if (pipe->handover != NULL)
        nc_handover_detach(pipe->handover);
    if (pipe->fd >= 0)
        (void)close(pipe->fd);
    free(pipe);
}

static int attach_descriptor(struct nc_pipe *pipe, int fd, struct nc_err *err)
{
    int type;
    socklen_t size = sizeof type;
    int flags;

    pipe->fd = fcntl(fd, F_DUPFD_CLOEXEC, 3);
    flags = pipe->fd < 0 ? -1 : fcntl(pipe->fd, F_GETFL);
    if (flags < 0 || fcntl(pipe->fd, F_SETFL, flags | O_NONBLOCK) != 0)
        return nc_err_set(err, NC_ERR_INVALID, errno, "invalid byte stream descriptor");
    pipe->socket = getsockopt(pipe->fd, SOL_SOCKET, SO_TYPE, &type, &size) == 0;
    return NC_ERR_OK;
}

static int attach_handover(struct nc_amst_object *object, struct nc_handover *handover,
                           struct nc_err *err)
{
    const struct nc_amst_link_options *options = &object->link->options;
    struct nc_pipe *pipe = object->pipe;

    if ((options->codecs & NC_AMST_LANES) == 0 ||
        nc_handover_buffer_bytes(handover) > options->max_chunk)
        return nc_err_set(err, NC_ERR_INVALID, 0, "the link cannot carry buffers of %zu bytes",
                          nc_handover_buffer_bytes(handover));
    pipe->fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    if (pipe->fd < 0)
        return nc_err_set(err, NC_ERR_SYSTEM, errno, "cannot create an eventfd");
    if (nc_handover_attach(handover, pipe->fd) != NC_ERR_OK)
        return nc_err_set(err, NC_ERR_INVALID, 0, "the buffer queue is in use");
    pipe->handover = handover;
    return NC_ERR_OK;
}

static int open_pipe(struct nc_amst_link *link, enum nc_object_role role,
                     const struct nc_amst_pipe *options, uint32_t chunk,
                     struct nc_amst_object **ret_object, struct nc_err *err)
{
    struct nc_amst_object *object;
    struct nc_pipe *pipe;
    int code = NC_ERR_OK;

    *ret_object = NULL;
    if (chunk == 0 || chunk > link->options.max_chunk || options->window == 0)
        return nc_err_set(err, NC_ERR_INVALID, 0, "invalid chunk size %u or window %llu", chunk,
                          (unsigned long long)options->window);
    object = malloc(sizeof *object);
    pipe = malloc(sizeof *pipe);
    if (object == NULL || pipe == NULL) {
        free(object);
        free(pipe);
        return nc_err_set(err, NC_ERR_MEMORY, ENOMEM, "cannot allocate a byte stream");
    }
    *pipe = (struct nc_pipe){.watch = {NC_WATCH_PIPE, object},
                             .fd = -1,
                             .lane = options->lane,
                             .window = options->window,
                             .home = link->engine->threads};
    *object = (struct nc_amst_object){.notice.subject = NC_SUBJECT_OBJECT,
                                      .pipe = pipe,
                                      .link = link,
                                      .role = role,
                                      .tag = options->tag,
                                      .number = options->number,
                                      .fd = -1,
                                      .chunk = chunk,
                                      .class = nc_class_of(options->priority),
                                      .users = 1, /* the epoll watch; released by nc_pipe_close */
                                      .todo = calloc(1, sizeof *object->todo),
                                      .done = calloc(1, sizeof *object->done)};
    if (object->todo == NULL || object->done == NULL)
        code = nc_err_set(err, NC_ERR_MEMORY, ENOMEM, "cannot allocate a byte stream");
    if (code == NC_ERR_OK && (link->options.codecs & NC_AMST_LANES) != 0)
        code = nc_object_set_coding(object, &options->coding, err);
    if (code == NC_ERR_OK)
        code = options->handover != NULL ? attach_handover(object, options->handover, err)
                                         : attach_descriptor(pipe, options->fd, err);
    if (code == NC_ERR_OK)
        code = nc_object_register(object, err);
    if (code == NC_ERR_OK)
        *ret_object = object;
    else
        nc_amst_object_free(object);
    return code;
}

int nc_amst_pipe_send(struct nc_amst_link *link, const struct nc_amst_pipe *options,
                      struct nc_amst_object **ret_object, struct nc_err *err)
{
    return open_pipe(link, NC_OBJECT_SEND, options, options->chunk, ret_object, err);
}

void nc_amst_pipe_precedence(struct nc_amst_object *object, int precedes)
{
    (void)pthread_mutex_lock(&object->link->lock);
    if (object->pipe != NULL)
        object->pipe->precedes = precedes != 0;
    (void)pthread_mutex_unlock(&object->link->lock);
}

int nc_amst_pipe_receive(struct nc_amst_link *link, const struct nc_amst_pipe *options,
                         struct nc_amst_object **ret_object, struct nc_err *err)
{
    return open_pipe(link, NC_OBJECT_RECEIVE, options, link->options.max_chunk, ret_object, err);
}
