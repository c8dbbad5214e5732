/* Validates, writes and acknowledges the frames received for objects. */
#include <endian.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "nc_amst_internal.h"
#include "nc_crc.h"

void nc_ack_queue(struct nc_stream *stream, int kind, const struct nc_frame *frame, uint64_t offset,
                  uint64_t value)
{
    struct nc_frame_ack ack = {.kind = (uint8_t)kind,
                               .object = frame->object,
                               .generation = frame->generation,
                               .offset = offset,
                               .value = value};

    /* Only a byte stream's latest offset matters. */
    for (size_t i = 0; kind == NC_ACK_READ && i < stream->ack_count; i++) {
        struct nc_frame_ack *old = &stream->acks[i];

        if (old->kind == NC_ACK_READ && old->object == ack.object &&
            old->generation == ack.generation) {
            old->offset = offset;
            return;
        }
    }
    if (stream->ack_count < NC_MAX_QUEUED_ACKS) {
        stream->acks[stream->ack_count++] = ack;
    } else {
        /* The sender would wait forever for a dropped ack: close the stream so that it resends. */
        nc_link_kill(stream, NC_ERR_CLOSED, "");
    }
}

static void reject_frame(struct nc_stream *stream, const struct nc_frame *frame, int code,
                         int os_errno)
{
    nc_ack_queue(stream, NC_ACK_REFUSED, frame, (uint64_t)os_errno, nc_frame_error_number(code));
}

struct nc_amst_object *nc_object_of_frame(struct nc_stream *stream, const struct nc_frame *frame)
{
    struct nc_amst_object *object =
        nc_object_find(stream->link->incoming, frame->object, frame->generation);

    if (object == NULL) {
        reject_frame(stream, frame, NC_ERR_NOT_FOUND, 0);
    } else if (object->finished && object->info.code != NC_ERR_OK) {
        reject_frame(stream, frame, object->info.code, object->info.os_errno);
        object = NULL;
    }
    return object;
}

static void fail_object(struct nc_stream *stream, struct nc_amst_object *object,
                        const struct nc_frame *frame, int code, int os_errno)
{
    nc_object_finish(object, code, os_errno);
    reject_frame(stream, frame, code, os_errno);
}

static void update_coding_stats(struct nc_amst_object *object, const struct nc_frame *frame)
{
    uint64_t wire = frame->wire_size - NC_FRAME_CHECKSUM_BYTES;

    object->coded.chunks[frame->codec]++;
    object->coded.bytes[frame->codec] += frame->raw_size;
    object->coded.wire_bytes[frame->codec] += wire;
    if ((frame->flags & NC_FRAME_DELTA) != 0) {
        object->coded.delta_chunks++;
        object->coded.delta_bytes += frame->raw_size;
        object->coded.delta_wire_bytes += wire;
    }
}

/* --- Validation --- */

/* Return the number of content bytes that the frame covers. */
static uint64_t content_length(const struct nc_arrival *arrival)
{
    uint64_t length;

    if (arrival->frame.type == NC_FRAME_DATA)
        return arrival->frame.raw_size;
    memcpy(&length, arrival->payload, sizeof length);
    return be64toh(length);
}

/* Return the arrival's object if the range is valid; otherwise reject it and return NULL. */
static struct nc_amst_object *validate_arrival(struct nc_stream *stream,
                                               const struct nc_arrival *arrival)
{
    const struct nc_frame *frame = &arrival->frame;
    struct nc_amst_object *object = nc_object_of_frame(stream, frame);
    uint64_t length = content_length(arrival);
    bool fits;

    if (object == NULL)
        return NULL;
    fits = object->pipe == NULL && frame->offset % object->chunk == 0 &&
           frame->offset < object->size && length > 0 && length <= object->size - frame->offset;
    if (fits && frame->type == NC_FRAME_DATA)
        fits = length == nc_object_chunk_size(object, frame->offset / object->chunk);
    else if (fits)
        fits = length % object->chunk == 0 || frame->offset + length == object->size;
    if (fits)
        return object;
    fail_object(stream, object, frame, NC_ERR_PROTOCOL, 0);
    return NULL;
}

/* Return whether handling the frame needs file I/O, which could block the stream. */
static bool needs_disk(const struct nc_amst_object *object, const struct nc_frame *frame)
{
    if (object->target == NULL)
        return frame->type == NC_FRAME_DATA || !object->sparse || object->used;
    return (frame->flags & NC_FRAME_DELTA) != 0 && object->base == NULL;
}

void nc_receive(struct nc_stream *stream, const uint8_t *payload)
{
    struct nc_amst_link *link = stream->link;
    struct nc_arrival *arrival = stream->in.arrival;
    struct nc_amst_object *object;
    bool waits = false;

    if (arrival == NULL) {
        arrival = nc_arrival_alloc(stream->in.want);
        if (arrival == NULL) {
            nc_stream_close(stream, NC_ERR_MEMORY, ENOMEM);
            return;
        }
        memcpy(arrival->payload, payload, stream->in.want);
    }
    stream->in.arrival = NULL;
    arrival->frame = stream->in.frame;
    arrival->stream = stream->id;
    arrival->held = arrival->frame.wire_size - NC_FRAME_CHECKSUM_BYTES;
    (void)pthread_mutex_lock(&link->lock);
    object = arrival->object = validate_arrival(stream, arrival);
    if (object != NULL) {
        object->users++;
        stream->unanswered++;
        link->held += arrival->held;
        waits = needs_disk(object, &arrival->frame);
    }
    (void)pthread_mutex_unlock(&link->lock);
    if (object == NULL)
        nc_pool_free(arrival);
    else if (waits)
        nc_arrival_queue(link->engine, arrival);
    else
        nc_receive_write(arrival, &stream->thread->scratch);
}

/* --- Writing --- */

enum outcome {
    WRITTEN,
    DUPLICATE,     /* already written */
    BASE_MISMATCH, /* the delta's base differs: the chunk must be resent whole */
    CORRUPT,       /* close the stream; another one resends the chunk */
    FAILED,        /* the write failed, which fails the object */
    ABORTED,       /* the object was aborted */
};

/* The chunks from `first` to before `end`. */
struct span {
    uint64_t first;
    uint64_t end;
};

static struct span chunk_span(const struct nc_arrival *arrival)
{
    uint32_t chunk = arrival->object->chunk;
    uint64_t first = arrival->frame.offset / chunk;

    return (struct span){first, first + (content_length(arrival) - 1) / chunk + 1};
}

static uint64_t find_next_bit(const uint64_t *bits, bool value, struct span span)
{
    while (span.first < span.end && nc_bit(bits, span.first) != value)
        span.first++;
    return span.first;
}

static bool is_done(const struct nc_amst_object *object, struct span span)
{
    return find_next_bit(object->done, false, span) == span.end;
}

static void mark_chunk_written(const struct nc_arrival *arrival, const struct nc_decoded *decoded)
{
    struct nc_amst_object *object = arrival->object;
    const struct nc_frame *frame = &arrival->frame;
    struct nc_stream *stream = nc_link_find_stream(object->link, arrival->stream);
    uint64_t index = frame->offset / object->chunk;

    object->leaves[index] = decoded->checksum;
    object->link->info.received_bytes += frame->raw_size;
    if (stream != NULL)
        stream->received_bytes += frame->raw_size;
    update_coding_stats(object, frame);
    if (!object->aborted)
        nc_object_chunks_done(object, index, 1, frame->raw_size);
}

static void mark_zeros_written(struct nc_amst_object *object, struct span span, uint64_t length)
{
    for (uint64_t i = span.first; i < span.end; i++) {
        uint32_t size = nc_object_chunk_size(object, i);

        if (!nc_bit(object->done, i))
            object->leaves[i] = size == object->chunk ? object->zero_leaf : nc_crc32_zeros(0, size);
    }
    if (object->aborted)
        return;
    object->info.zero_bytes += length;
    object->coded.zero_chunks += span.end - span.first;
    object->coded.zero_bytes += length;
    nc_object_chunks_done(object, span.first, span.end - span.first, 0);
}

static enum outcome write_chunk(const struct nc_arrival *arrival, struct nc_scratch *scratch,
                                struct nc_decoded *decoded, struct nc_err *err)
{
    const struct nc_amst_object *object = arrival->object;
    const struct nc_frame *frame = &arrival->frame;

    if ((frame->flags & NC_FRAME_DELTA) != 0 &&
        nc_decode_delta(scratch, object, frame, decoded, err) != NC_ERR_OK)
        return err->code == NC_ERR_NOT_FOUND ? BASE_MISMATCH : CORRUPT;
    return nc_object_write(object, frame->offset, frame->raw_size, decoded->data, err) == NC_ERR_OK
               ? WRITTEN
               : FAILED;
}

/* Zero the span's chunks, skipping those already written. */
static enum outcome write_zeros(const struct nc_arrival *arrival, struct span span,
                                struct nc_err *err)
{
    const struct nc_amst_object *object = arrival->object;
    uint64_t end = arrival->frame.offset + content_length(arrival);

    while (!object->sparse || object->used) {
        uint64_t next;
        uint64_t offset;

        (void)pthread_mutex_lock(&object->link->lock);
        span.first = find_next_bit(object->done, false, span);
        next = find_next_bit(object->done, true, span);
        (void)pthread_mutex_unlock(&object->link->lock);
        if (span.first == span.end)
            break;
        offset = span.first * object->chunk;
        if (nc_object_zero_range(object, offset,
                                 (next == span.end ? end : next * object->chunk) - offset,
                                 err) != NC_ERR_OK)
            return FAILED;
        span.first = next;
    }
    return WRITTEN;
}

/* Ack or reject an arrival and release its object. If the stream has closed, the sender resends on
 * another. Link lock held. */
static void acknowledge_arrival(const struct nc_arrival *arrival, enum outcome outcome,
                                const struct nc_err *err)
{
    struct nc_amst_object *object = arrival->object;
    struct nc_amst_link *link = object->link;
    const struct nc_frame *frame = &arrival->frame;
    int kind = frame->type == NC_FRAME_DATA ? NC_ACK_CHUNK : NC_ACK_ZERO;
    struct nc_stream *stream = nc_link_find_stream(link, arrival->stream);
    uint64_t window = link->options.receive_window;

    if (outcome == DUPLICATE)
        link->info.duplicate_bytes += frame->raw_size;
    else if (outcome == BASE_MISMATCH)
        object->coded.refused_bases++;
    else if (outcome == CORRUPT)
        link->info.bad_frames++;
    else if (outcome == FAILED)
        nc_object_finish(object, err->code, err->os_errno);
    if (stream != NULL) {
        stream->unanswered--;
        if (outcome == CORRUPT)
            nc_link_kill(stream, err->code, err->reason);
        else if (outcome == FAILED)
            reject_frame(stream, frame, err->code, err->os_errno);
        else if (outcome == ABORTED)
            reject_frame(stream, frame, NC_ERR_NOT_FOUND, 0);
        else
            nc_ack_queue(stream, outcome == BASE_MISMATCH ? NC_ACK_BASE : kind, frame,
                         frame->offset, content_length(arrival));
        /* The stream's own thread sends before it sleeps. */
        if (!pthread_equal(pthread_self(), stream->thread->thread))
            nc_link_kick(stream);
    }
    link->held -= arrival->held;
    if (link->held <= window && link->held + arrival->held > window) {
        for (stream = link->streams; stream != NULL; stream = stream->next_in_link)
            nc_link_kick(stream);
    }
    nc_object_release(object);
}

/* Write an arrival and mark its chunks done. Link lock held, but released for the write. */
static enum outcome write_arrival(const struct nc_arrival *arrival, struct span span,
                                  struct nc_scratch *scratch, struct nc_decoded *decoded,
                                  struct nc_err *err)
{
    struct nc_amst_object *object = arrival->object;
    bool data = arrival->frame.type == NC_FRAME_DATA;
    enum outcome outcome;

    for (uint64_t i = span.first; i < span.end; i++)
        nc_bit_set(object->todo, i);
    (void)pthread_mutex_unlock(&object->link->lock);
    outcome = data ? write_chunk(arrival, scratch, decoded, err) : write_zeros(arrival, span, err);
    (void)pthread_mutex_lock(&object->link->lock);
    for (uint64_t i = span.first; i < span.end; i++)
        nc_bit_clear(object->todo, i);
    if (outcome == WRITTEN && data)
        mark_chunk_written(arrival, decoded);
    else if (outcome == WRITTEN)
        mark_zeros_written(object, span, content_length(arrival));
    while (object->waiting != NULL) {
        struct nc_arrival *waiting = object->waiting;

        object->waiting = waiting->next;
        nc_arrival_queue(object->link->engine, waiting);
    }
    return outcome;
}

void nc_receive_write(struct nc_arrival *arrival, struct nc_scratch *scratch)
{
    struct nc_amst_object *object = arrival->object;
    struct nc_amst_link *link = object->link;
    struct span span = chunk_span(arrival);
    struct nc_decoded decoded = {.data = NULL};
    struct nc_err err = {.code = NC_ERR_OK};
    enum outcome outcome;

    if (arrival->frame.type == NC_FRAME_DATA)
        (void)nc_decode(scratch, link->options.codecs, &arrival->frame, arrival->payload, &decoded,
                        &err);
    (void)pthread_mutex_lock(&link->lock);
    if (err.code != NC_ERR_OK) {
        outcome = CORRUPT;
    } else if (is_done(object, span)) {
        outcome = DUPLICATE;
    } else if (object->aborted) {
        outcome = ABORTED;
    } else if (find_next_bit(object->todo, true, span) != span.end) {
        /* A duplicate is being written and may still fail: wait for its outcome. */
        arrival->next = object->waiting;
        object->waiting = arrival;
        (void)pthread_mutex_unlock(&link->lock);
        return;
    } else {
        outcome = write_arrival(arrival, span, scratch, &decoded, &err);
    }
    nc_encode_charge(object, NC_AMST_STAGE_DECODE, decoded.cpu_ns);
    acknowledge_arrival(arrival, outcome, &err);
    (void)pthread_mutex_unlock(&link->lock);
    nc_pool_free(arrival);
}

void nc_receive_cancel(struct nc_amst_object *object)
{
    struct nc_arrival *lists[] = {nc_arrival_dequeue_object(object), object->waiting};

    object->waiting = NULL;
    for (size_t i = 0; i < 2; i++) {
        while (lists[i] != NULL) {
            struct nc_arrival *arrival = lists[i];

            lists[i] = arrival->next;
            acknowledge_arrival(arrival, is_done(object, chunk_span(arrival)) ? DUPLICATE : ABORTED,
                                NULL);
            nc_pool_free(arrival);
        }
    }
}
