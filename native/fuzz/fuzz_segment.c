/* libFuzzer target for the decoder of encoded segments: it stays within its buffers, and what it
 * accepts has zeros where the map says so and survives another round of packing.
 *
 * Input: codec and sparse flag (1), content size less one (2), payload without its checksum. */
#include <stdlib.h>
#include <string.h>

#include "../src/amst/nc_amst_internal.h"
#include "nc_codec.h"
#include "nc_sparse.h"
#include "nc_zero.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void check_round_trip(const uint8_t *content, size_t size)
{
    uint8_t *map = malloc(nc_sparse_map_bytes(size) + 1);
    uint8_t *again = malloc(size);
    size_t omitted = nc_sparse_map(content, size, map);

    nc_sparse_pack(map, content, size, again);
    nc_sparse_unpack(map, again, again, size);
    if (nc_sparse_packed_bytes(map, size) != size - omitted || memcmp(again, content, size) != 0)
        abort();
    free(map);
    free(again);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static struct nc_scratch scratch;
    struct nc_frame frame = {.type = NC_FRAME_SEGMENT};
    uint8_t *content;

    if (size < 4)
        return 0;
    frame.codec = (uint8_t)((data[0] >> 1) % NC_FRAME_CODECS);
    frame.flags = frame.codec == NC_CODEC_RAW || (data[0] & 1) != 0 ? NC_FRAME_SPARSE : 0;
    frame.raw_size = 1 + ((uint32_t)data[1] << 8 | data[2]);
    frame.wire_size = (uint32_t)size - 3 + NC_FRAME_CHECKSUM_BYTES;
    data += 3;
    content = malloc(frame.raw_size);
    if (nc_decode_segment(&scratch, nc_codec_available() | NC_AMST_LANES, &frame, data, content,
                          NULL) == NC_ERR_OK) {
        for (size_t i = 0; frame.flags != 0 && i < frame.raw_size / NC_SPARSE_BLOCK_BYTES; i++) {
            if ((data[i / 8] >> i % 8 & 1) != 0 &&
                !nc_is_zero(content + i * NC_SPARSE_BLOCK_BYTES, NC_SPARSE_BLOCK_BYTES))
                abort();
        }
        check_round_trip(content, frame.raw_size);
    }
    if (nc_decode_segment(&scratch, nc_codec_available(), &frame, data, content, NULL) !=
        NC_ERR_PROTOCOL)
        abort();
    free(content);
    return 0;
}
