/* Builds the frame for one chunk: detect holes, read, encode and seal. */
#include <endian.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "nc_amst_internal.h"
#include "nc_crc.h"

/* Queue a frame without copying: header, content and checksum are three iovecs. */
static void send_in_place(struct nc_stream *stream, struct nc_frame *frame, const uint8_t *content,
                          size_t size, uint32_t checksum)
{
    struct nc_outgoing *out = &stream->out;

    frame->stream = stream->id;
    frame->epoch = stream->sending.epoch;
    frame->sequence = stream->sending.sequence++;
    frame->wire_size = (uint32_t)size + NC_FRAME_CHECKSUM_BYTES;
    nc_frame_write(frame, stream->link->seed, out->small);
    put32(out->small + NC_FRAME_HEADER_BYTES, checksum);
    out->part[0] = (struct iovec){.iov_base = out->small, .iov_len = NC_FRAME_HEADER_BYTES};
    memcpy(&out->part[1].iov_base, &content, sizeof content);
    out->part[1].iov_len = size;
    out->part[2] = (struct iovec){.iov_base = out->small + NC_FRAME_HEADER_BYTES,
                                  .iov_len = NC_FRAME_CHECKSUM_BYTES};
    out->parts = 3;
    out->active = true;
}

/* Extend a single-chunk flight to all unsent chunks that follow in the same hole. */
static void extend_over_hole(struct nc_stream *stream, struct nc_flight *flight, uint64_t next_data)
{
    struct nc_amst_object *object = flight->object;
    uint64_t end = next_data >= object->size ? object->chunks : next_data / object->chunk;
    uint64_t index = flight->first + 1;

    while (index < end && nc_bit(object->todo, index))
        nc_bit_clear(object->todo, index++);
    flight->frame = NC_FRAME_ZERO;
    flight->count = index - flight->first;
    flight->bytes =
        (index == object->chunks ? object->size : index * object->chunk) - flight->offset;
    for (uint64_t i = flight->first; i < index; i++) {
        uint32_t size = nc_object_chunk_size(object, i);

        object->leaves[i] = size == object->chunk ? object->zero_leaf : nc_crc32_zeros(0, size);
    }
    nc_flight_shrink(stream, flight, 0);
}

/* Build a ZERO frame for the flight. Called with the link lock held; releases it. */
static bool build_zero_frame(struct nc_stream *stream, struct nc_flight *flight, uint64_t next_data)
{
    struct nc_amst_object *object = flight->object;
    struct nc_frame frame = {.type = NC_FRAME_ZERO,
                             .object = object->number,
                             .generation = object->generation,
                             .offset = flight->offset};
    uint64_t length;
    int code;

    if (!nc_flight_keep_or_drop(stream, flight)) {
        (void)pthread_mutex_unlock(&stream->link->lock);
        return true;
    }
    extend_over_hole(stream, flight, next_data);
    object->coded.zero_chunks += flight->count;
    object->coded.zero_bytes += flight->bytes;
    length = htobe64(flight->bytes);
    (void)pthread_mutex_unlock(&stream->link->lock);
    memcpy(stream->out.small + NC_FRAME_HEADER_BYTES, &length, sizeof length);
    code = nc_stream_seal(stream, &frame, stream->out.small,
                          stream->out.small + NC_FRAME_HEADER_BYTES, sizeof length, NULL, 0);
    (void)pthread_mutex_lock(&stream->link->lock);
    nc_flight_mark_built(stream, flight);
    (void)pthread_mutex_unlock(&stream->link->lock);
    return code == NC_ERR_OK;
}

/* Fail the stream for lack of memory. The flight is requeued with the stream's others. */
static bool fail_out_of_memory(struct nc_stream *stream)
{
    nc_stream_close(stream, NC_ERR_MEMORY, ENOMEM);
    return false;
}

/* Return the chunk's content, read into `area` or in place. On error, fail the object and return
 * NULL. */
static const uint8_t *load_chunk(struct nc_stream *stream, struct nc_flight *flight,
                                 bool stable_memory, uint8_t *area)
{
    struct nc_amst_object *object = flight->object;
    struct nc_err err = {.code = NC_ERR_OK};

    if (stable_memory)
        return object->source + flight->offset;
    area += NC_FRAME_HEADER_BYTES;
    if (nc_object_read(object, flight->offset, (size_t)flight->bytes, area, &err) == NC_ERR_OK)
        return area;
    nc_stream_release_buffer(stream);
    (void)pthread_mutex_lock(&stream->link->lock);
    nc_object_finish(object, err.code, err.os_errno);
    nc_flight_end(stream, flight);
    (void)pthread_mutex_unlock(&stream->link->lock);
    return NULL;
}

bool nc_stream_build_chunk(struct nc_stream *stream, struct nc_flight *flight)
{
    struct nc_amst_link *link = stream->link;
    struct nc_amst_object *object = flight->object;
    struct nc_frame frame = {.type = NC_FRAME_DATA,
                             .object = object->number,
                             .generation = object->generation,
                             .offset = flight->offset,
                             .raw_size = (uint32_t)flight->bytes};
    size_t size = (size_t)flight->bytes;
    bool encodes = object->coding.policy != NC_AMST_CODING_OFF;
    bool stable_memory = object->stable && object->source != NULL;
    bool in_place = stable_memory && link->options.encrypt == 0 && stream->channel == NULL;
    struct nc_coded coded = {.data = NULL};
    uint64_t read_ns = 0;
    uint64_t seal_ns = 0;
    const uint8_t *content;
    uint8_t *area = NULL;
    uint8_t tail[NC_FRAME_CHECKSUM_BYTES];
    uint32_t checksum;
    bool wanted;
    int code = NC_ERR_OK;

    if (object->sparse) {
        uint64_t next_data = nc_object_next_data(object, flight->offset);

        if (next_data >= flight->offset + size) {
            (void)pthread_mutex_lock(&link->lock);
            return build_zero_frame(stream, flight, next_data);
        }
    }
    if (!in_place) {
        area = nc_stream_get_buffer(stream);
        if (area == NULL)
            return fail_out_of_memory(stream);
    }
    if (encodes)
        read_ns = nc_cpu_ns();
    content = load_chunk(stream, flight, stable_memory, area);
    if (content == NULL)
        return true;
    checksum = nc_crc32(0, content, size);
    if (encodes) {
        read_ns = nc_cpu_ns() - read_ns;
        nc_encode(stream, flight, content, size, &coded);
    }
    if (in_place && coded.data != NULL) {
        area = nc_stream_get_buffer(stream);
        if (area == NULL)
            return fail_out_of_memory(stream);
    }
    (void)pthread_mutex_lock(&link->lock);
    if (encodes)
        nc_encode_charge(object, NC_AMST_STAGE_READ, read_ns);
    if (coded.zero) {
        nc_stream_release_buffer(stream);
        return build_zero_frame(stream, flight, flight->offset + size);
    }
    object->leaves[flight->first] = checksum;
    flight->delta = (coded.flags & NC_FRAME_DELTA) != 0;
    nc_flight_set_wire_size(stream, flight, coded.data != NULL ? coded.size : size);
    wanted = nc_flight_keep_or_drop(stream, flight);
    if (wanted && in_place && coded.data == NULL) {
        send_in_place(stream, &frame, content, size, checksum);
        stream->out.pinned_object = object;
        object->users++;
        nc_flight_mark_built(stream, flight);
        (void)pthread_mutex_unlock(&link->lock);
        return true;
    }
    (void)pthread_mutex_unlock(&link->lock);
    if (!wanted) {
        nc_stream_release_buffer(stream);
        return true;
    }
    put32(tail, checksum);
    frame.codec = coded.codec;
    frame.flags = coded.flags;
    frame.base = coded.base;
    if (encodes)
        seal_ns = nc_cpu_ns();
    if (coded.data != NULL)
        code = nc_stream_seal(stream, &frame, area, coded.data, coded.size, tail, sizeof tail);
    else
        code = nc_stream_seal(stream, &frame, area, content, size, tail, sizeof tail);
    if (encodes)
        seal_ns = nc_cpu_ns() - seal_ns;
    (void)pthread_mutex_lock(&link->lock);
    nc_encode_charge(object, NC_AMST_STAGE_SEAL, seal_ns);
    nc_flight_mark_built(stream, flight);
    (void)pthread_mutex_unlock(&link->lock);
    return code == NC_ERR_OK;
}
