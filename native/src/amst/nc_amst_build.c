/* Builds a stream's next outgoing frame and passes it to the transport. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "nc_amst_internal.h"
#include "nc_crc.h"

uint8_t *nc_stream_get_buffer(struct nc_stream *stream)
{
    if (stream->out.slab == NULL && stream->channel == NULL)
        stream->out.slab = nc_slab_alloc(stream->thread);
    return stream->out.slab; /* RDMA: the slot was acquired before scheduling */
}

void nc_stream_release_buffer(struct nc_stream *stream)
{
    if (stream->channel != NULL)
        return; /* the slot is kept for the next frame, or freed with the channel */
    nc_slab_free(stream->thread, stream->out.slab);
    stream->out.slab = NULL;
}

/* Seal a frame whose payload already follows the header in `area`. */
static int seal_in_place(struct nc_stream *stream, struct nc_frame *frame, uint8_t *area,
                         size_t size)
{
    return nc_stream_seal(stream, frame, area, area + NC_FRAME_HEADER_BYTES, size, NULL, 0);
}

/* Give a new flight the pipe's next segment, or end it and return false. */
static bool fill_flight(struct nc_stream *stream, struct nc_flight *flight)
{
    struct nc_segment *segment = nc_pipe_read(flight->object);

    (void)pthread_mutex_lock(&stream->link->lock);
    if (segment == NULL) {
        nc_flight_end(stream, flight);
    } else {
        flight->segment = segment;
        flight->offset = segment->offset;
        flight->bytes = flight->credit = segment->size;
        nc_flight_charge(stream, flight);
        /* The pipe may have more data for another stream. */
        nc_lane_wake(flight->object);
    }
    (void)pthread_mutex_unlock(&stream->link->lock);
    return segment != NULL;
}

static bool build_segment(struct nc_stream *stream, struct nc_flight *flight)
{
    struct nc_amst_link *link = stream->link;
    struct nc_amst_object *object = flight->object;
    struct nc_frame frame = {
        .type = NC_FRAME_SEGMENT, .object = object->number, .generation = object->generation};
    bool encodes = object->coding.policy != NC_AMST_CODING_OFF;
    struct nc_coded coded = {.data = NULL};
    const struct nc_segment *segment;
    uint8_t tail[NC_FRAME_CHECKSUM_BYTES];
    uint8_t *area;
    bool wanted;
    int code;

    if (flight->segment == NULL && !fill_flight(stream, flight))
        return true;
    segment = flight->segment;
    area = nc_stream_get_buffer(stream);
    if (area == NULL) {
        nc_stream_close(stream, NC_ERR_MEMORY, ENOMEM);
        return false;
    }
    if (encodes)
        nc_encode_segment(stream, object, segment, &coded);
    if (coded.data == NULL)
        coded = (struct nc_coded){.data = segment->data, .size = segment->size};
    (void)pthread_mutex_lock(&link->lock);
    if (encodes)
        nc_flight_set_wire_size(stream, flight, coded.size);
    wanted = nc_flight_keep_or_drop(stream, flight);
    (void)pthread_mutex_unlock(&link->lock);
    if (!wanted) {
        nc_stream_release_buffer(stream);
        return true;
    }
    frame.offset = segment->offset;
    frame.raw_size = (uint32_t)segment->size;
    frame.codec = coded.codec;
    frame.flags = coded.flags;
    put32(tail,
          nc_stream_checksums(stream, &frame) ? nc_crc32(0, segment->data, segment->size) : 0);
    code = nc_stream_seal(stream, &frame, area, coded.data, coded.size, tail, sizeof tail);
    (void)pthread_mutex_lock(&link->lock);
    nc_flight_mark_built(stream, flight);
    (void)pthread_mutex_unlock(&link->lock);
    return code == NC_ERR_OK;
}

static bool build_end(struct nc_stream *stream, struct nc_flight *flight)
{
    struct nc_frame frame = {.type = NC_FRAME_END,
                             .flags = flight->object->pipe->reset ? NC_FRAME_RESET : 0,
                             .object = flight->object->number,
                             .generation = flight->object->generation,
                             .offset = flight->offset};
    int code = seal_in_place(stream, &frame, stream->out.small, 0);

    (void)pthread_mutex_lock(&stream->link->lock);
    nc_flight_mark_built(stream, flight);
    (void)pthread_mutex_unlock(&stream->link->lock);
    return code == NC_ERR_OK;
}

static bool build_bye(struct nc_stream *stream)
{
    struct nc_frame frame = {.type = NC_FRAME_BYE};

    stream->bye_sent = true;
    return seal_in_place(stream, &frame, stream->out.small, 0) == NC_ERR_OK;
}

static bool build_acks(struct nc_stream *stream, const struct nc_frame_ack *acks, size_t count)
{
    struct nc_frame frame = {.type = NC_FRAME_ACK};

    for (size_t i = 0; i < count; i++)
        nc_frame_ack_write(&acks[i],
                           stream->out.small + NC_FRAME_HEADER_BYTES + i * NC_FRAME_ACK_BYTES);
    return seal_in_place(stream, &frame, stream->out.small, count * NC_FRAME_ACK_BYTES) ==
           NC_ERR_OK;
}

/* Build the next frame. Returns true if one is ready or an immediate retry may find one. */
bool nc_stream_next_frame(struct nc_stream *stream)
{
    struct nc_amst_link *link = stream->link;
    struct nc_frame_ack acks[NC_MAX_ACKS_PER_FRAME];
    struct nc_work work;
    uint64_t now;
    uint64_t wake_ns;
    enum nc_idle why;
    size_t count;

    if (stream->state == NC_AMST_STREAM_GREETING)
        return false;
    (void)pthread_mutex_lock(&link->lock);
    count = stream->ack_count < NC_MAX_ACKS_PER_FRAME ? stream->ack_count : NC_MAX_ACKS_PER_FRAME;
    if (count > 0) {
        memcpy(acks, stream->acks, count * sizeof acks[0]);
        stream->ack_count -= count;
        memmove(stream->acks, stream->acks + count, stream->ack_count * sizeof acks[0]);
        (void)pthread_mutex_unlock(&link->lock);
        return build_acks(stream, acks, count);
    }
    if (stream->bye_sent && stream->bye_received) {
        (void)pthread_mutex_unlock(&link->lock);
        /* RDMA closes once a completion confirms that the BYE was delivered. */
        if (stream->channel == NULL)
            nc_stream_close(stream, NC_ERR_OK, 0);
        return false;
    }
    (void)pthread_mutex_unlock(&link->lock);
    if (stream->channel != NULL ? !nc_amst_rdma_acquire_slot(stream) : !nc_tcp_can_send(stream)) {
        stream->blocked = true;
        return false;
    }
    now = nc_now_ns();
    (void)pthread_mutex_lock(&link->lock);
    why = nc_schedule(stream, now, &work, &wake_ns);
    if (work.kind == NC_WORK_NONE) {
        nc_link_mark_idle(stream, why, now);
        stream->wake_ns = wake_ns;
        nc_thread_set_timer(stream->thread, wake_ns);
    } else {
        nc_link_mark_busy(stream, now);
        stream->wake_ns = 0;
    }
    (void)pthread_mutex_unlock(&link->lock);
    switch (work.kind) {
    case NC_WORK_CHUNK:
        return nc_stream_build_chunk(stream, work.flight);
    case NC_WORK_SEGMENT:
        return build_segment(stream, work.flight);
    case NC_WORK_END:
        return build_end(stream, work.flight);
    case NC_WORK_BYE:
        return build_bye(stream);
    case NC_WORK_NONE:
        break;
    }
    return false;
}

void nc_stream_transmit(struct nc_stream *stream)
{
    int sent;

    if (!stream->out.active && !nc_stream_next_frame(stream))
        return;
    if (stream->broken)
        return;
    if (stream->out.active) {
        sent = stream->channel != NULL ? nc_amst_rdma_send(stream) : nc_tcp_send(stream);
        if (sent < 0)
            return;
        if (sent == 0) {
            stream->blocked = true;
            return;
        }
        nc_stream_release_buffer(stream);
        stream->out.active = false;
    }
    nc_thread_mark_ready(stream);
}
