/* Decodes received chunks. All sizes are known in advance: output goes to fixed buffers and never
 * exceeds the negotiated chunk size. */
#include <string.h>
#include <unistd.h>

#include "nc_amst_internal.h"
#include "nc_codec.h"
#include "nc_crc.h"
#include "nc_delta.h"
#include "nc_sparse.h"

static int decompress(struct nc_scratch *scratch, const struct nc_frame *frame,
                      const uint8_t *coded, size_t coded_size, size_t size, enum nc_work_area where,
                      struct nc_decoded *ret_decoded, struct nc_err *err)
{
    uint8_t *area = nc_scratch_buffer(scratch, where);
    struct nc_codec *codec = nc_scratch_codec(scratch);

    if (area == NULL || codec == NULL)
        return nc_err_set(err, NC_ERR_MEMORY, 0, "cannot allocate a decode buffer");
    ret_decoded->data = area;
    ret_decoded->size = size;
    return nc_codec_decode(codec, frame->codec, coded, coded_size, area, size, err);
}

int nc_decode(struct nc_scratch *scratch, unsigned codecs, const struct nc_frame *frame,
              const uint8_t *payload, struct nc_decoded *ret_decoded, struct nc_err *err)
{
    size_t size = frame->wire_size - NC_FRAME_CHECKSUM_BYTES;
    uint64_t cpu = nc_cpu_ns();
    int code = NC_ERR_OK;

    if ((frame->codec != NC_CODEC_RAW && (codecs >> frame->codec & 1) == 0) ||
        (frame->flags != 0 && (codecs & NC_AMST_DELTA) == 0))
        return nc_err_set(err, NC_ERR_PROTOCOL, 0, "chunk encoding was not negotiated (codec %u%s)",
                          frame->codec, frame->flags != 0 ? ", delta" : "");
    *ret_decoded =
        (struct nc_decoded){.data = payload, .size = size, .checksum = get32(payload + size)};
    if ((frame->flags & NC_FRAME_DELTA) != 0) {
        uint32_t delta_size = get32(payload + 4);

        ret_decoded->base_checksum = get32(payload);
        ret_decoded->data += NC_FRAME_DELTA_BYTES;
        ret_decoded->size -= NC_FRAME_DELTA_BYTES;
        if (delta_size == 0 || delta_size > frame->raw_size ||
            (frame->codec == NC_CODEC_RAW && delta_size != ret_decoded->size))
            return nc_err_set(err, NC_ERR_PROTOCOL, 0,
                              "invalid delta size %u for a chunk of %u bytes", delta_size,
                              frame->raw_size);
        if (frame->codec != NC_CODEC_RAW)
            code = decompress(scratch, frame, ret_decoded->data, ret_decoded->size, delta_size,
                              NC_WORK_DELTA, ret_decoded, err);
        ret_decoded->cpu_ns = nc_cpu_ns() - cpu;
        return code;
    }
    if (frame->codec != NC_CODEC_RAW)
        code = decompress(scratch, frame, payload, size, frame->raw_size, NC_WORK_CONTENT,
                          ret_decoded, err);
    if (code == NC_ERR_OK &&
        nc_crc32(0, ret_decoded->data, frame->raw_size) != ret_decoded->checksum)
        code = nc_err_set(err, NC_ERR_INTEGRITY, 0, "chunk checksum mismatch");
    ret_decoded->cpu_ns = nc_cpu_ns() - cpu;
    return code;
}

int nc_decode_segment(struct nc_scratch *scratch, unsigned codecs, const struct nc_frame *frame,
                      const uint8_t *payload, uint8_t *ret_content, struct nc_err *err)
{
    bool sparse = (frame->flags & NC_FRAME_SPARSE) != 0;
    size_t head = sparse ? nc_sparse_map_bytes(frame->raw_size) : 0;
    size_t size = frame->wire_size - NC_FRAME_CHECKSUM_BYTES;
    size_t packed_size;
    const uint8_t *packed = ret_content;

    if ((codecs & NC_AMST_LANES) == 0 ||
        (frame->codec != NC_CODEC_RAW && (codecs >> frame->codec & 1) == 0))
        return nc_err_set(err, NC_ERR_PROTOCOL, 0, "segment encoding was not negotiated");
    if (size < head)
        return nc_err_set(err, NC_ERR_PROTOCOL, 0, "truncated map of zero blocks");
    packed_size = sparse ? nc_sparse_packed_bytes(payload, frame->raw_size) : frame->raw_size;
    if (frame->codec == NC_CODEC_RAW ? size - head != packed_size : packed_size == 0)
        return nc_err_set(err, NC_ERR_PROTOCOL, 0, "segment size does not match its map");
    if (frame->codec == NC_CODEC_RAW) {
        packed = payload + head;
    } else {
        struct nc_codec *codec = nc_scratch_codec(scratch);
        int code;

        if (codec == NULL)
            return nc_err_set(err, NC_ERR_MEMORY, 0, "cannot allocate a decoder");
        code = nc_codec_decode(codec, frame->codec, payload + head, size - head, ret_content,
                               packed_size, err);
        if (code != NC_ERR_OK)
            return code;
    }
    if (sparse)
        nc_sparse_unpack(payload, packed, ret_content, frame->raw_size);
    return NC_ERR_OK;
}

/* Return the delta base at the frame's offset, or NULL if it is unavailable. */
static const uint8_t *read_delta_base(struct nc_scratch *scratch,
                                      const struct nc_amst_object *object,
                                      const struct nc_frame *frame)
{
    uint8_t *area;
    size_t have = 0;

    if (object->base_id != frame->base)
        return NULL;
    if (object->base != NULL)
        return object->base + frame->offset;
    area = nc_scratch_buffer(scratch, NC_WORK_BASE);
    while (area != NULL && have < frame->raw_size) {
        ssize_t got = pread(object->base_fd, area + have, frame->raw_size - have,
                            (off_t)(frame->offset + have));

        if (got < 0)
            return NULL;
        if (got == 0) {
            /* A partly written target reads as zero beyond its current end. */
            memset(area + have, 0, frame->raw_size - have);
            break;
        }
        have += (size_t)got;
    }
    return area;
}

int nc_decode_delta(struct nc_scratch *scratch, const struct nc_amst_object *object,
                    const struct nc_frame *frame, struct nc_decoded *decoded, struct nc_err *err)
{
    uint64_t cpu = nc_cpu_ns();
    const uint8_t *base = read_delta_base(scratch, object, frame);
    uint8_t *area = nc_scratch_buffer(scratch, NC_WORK_CONTENT);
    int code;

    if (area == NULL)
        return nc_err_set(err, NC_ERR_MEMORY, 0, "cannot allocate a decode buffer");
    if (base == NULL || nc_crc32(0, base, frame->raw_size) != decoded->base_checksum)
        return nc_err_set(err, NC_ERR_NOT_FOUND, 0, "delta base is missing or differs");
    code = nc_delta_decode(decoded->data, decoded->size, base, area, frame->raw_size, err);
    if (code == NC_ERR_OK && nc_crc32(0, area, frame->raw_size) != decoded->checksum)
        code = nc_err_set(err, NC_ERR_INTEGRITY, 0, "chunk checksum mismatch");
    decoded->data = area;
    decoded->size = frame->raw_size;
    decoded->cpu_ns += nc_cpu_ns() - cpu;
    return code;
}
