/* libFuzzer target for the parsers of nc_frame.h: accepted input is within the protocol's limits
 * and re-encodes identically; rejected input leaves the result untouched and sets a reason.
 *
 * Input: checksum seed (4), maximum chunk size (4), header (64), acknowledgement (32), zero-padded.
 * Each header is also tried with a corrected checksum, to reach the later checks. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "nc_crc.h"
#include "nc_err.h"
#include "nc_frame.h"

#define CHECKSUM_OFFSET 60

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

#define ALWAYS(condition)                                                                          \
    do {                                                                                           \
        if (!(condition)) {                                                                        \
            (void)fprintf(stderr, "%s:%d: %s\n", __FILE__, __LINE__, #condition);                  \
            abort();                                                                               \
        }                                                                                          \
    } while (0)

static uint32_t get_be32(const uint8_t *bytes)
{
    return (uint32_t)bytes[0] << 24 | (uint32_t)bytes[1] << 16 | (uint32_t)bytes[2] << 8 | bytes[3];
}

/* Copy the next `size` input bytes into an exact-size block, for the sanitizer. */
static uint8_t *take_input(const uint8_t **data, size_t *left, size_t size)
{
    uint8_t *block = calloc(1, size);
    size_t part = *left < size ? *left : size;

    if (block == NULL)
        abort();
    if (part > 0)
        memcpy(block, *data, part);
    *data += part;
    *left -= part;
    return block;
}

static void check_rejection(const struct nc_err *err, const void *result, size_t size)
{
    const uint8_t *bytes = result;

    ALWAYS(err->code == NC_ERR_PROTOCOL);
    ALWAYS(err->reason[0] != '\0');
    ALWAYS(memchr(err->reason, '\0', sizeof err->reason) != NULL);
    for (size_t i = 0; i < size; i++)
        ALWAYS(bytes[i] == 0xee);
}

static void check_frame_limits(const struct nc_frame *frame, uint32_t max_chunk)
{
    int content = frame->type == NC_FRAME_DATA || frame->type == NC_FRAME_SEGMENT;
    int named = content || frame->type == NC_FRAME_ZERO || frame->type == NC_FRAME_END;
    uint32_t least = frame->flags == NC_FRAME_DELTA ? NC_FRAME_DELTA_BYTES : 0;

    ALWAYS(frame->type >= NC_FRAME_HELLO && frame->type < NC_FRAME_MAX);
    ALWAYS(frame->codec < (content ? NC_FRAME_CODECS : 1));
    ALWAYS(frame->flags == 0 || (frame->flags == NC_FRAME_DELTA && frame->type == NC_FRAME_DATA) ||
           (frame->flags == NC_FRAME_SPARSE && frame->type == NC_FRAME_SEGMENT) ||
           (frame->flags == NC_FRAME_RESET && frame->type == NC_FRAME_END));
    ALWAYS((frame->flags == NC_FRAME_DELTA) == (frame->base != 0));
    ALWAYS(named == (frame->object != 0));
    ALWAYS(frame->offset <= INT64_MAX);
    if (content) {
        ALWAYS(frame->raw_size > 0 && frame->raw_size <= max_chunk);
        ALWAYS(frame->raw_size <= NC_FRAME_MAX_CHUNK);
        /* Encoded content is never empty or larger than the raw content. */
        ALWAYS(frame->wire_size <= frame->raw_size + NC_FRAME_CHECKSUM_BYTES);
        if (frame->codec == 0 && frame->flags == 0)
            ALWAYS(frame->wire_size == frame->raw_size + NC_FRAME_CHECKSUM_BYTES);
        else
            ALWAYS(frame->wire_size > NC_FRAME_CHECKSUM_BYTES + least);
        ALWAYS(frame->offset + frame->raw_size <= INT64_MAX);
    } else {
        ALWAYS(frame->raw_size == 0);
        ALWAYS(frame->wire_size <= NC_FRAME_MAX_CONTROL);
        ALWAYS(named || (frame->generation == 0 && frame->offset == 0));
    }
}

static void check_header(const uint8_t *header, uint32_t seed, uint32_t max_chunk)
{
    int sealed =
        get_be32(header + CHECKSUM_OFFSET) == nc_crc32_tables(seed, header, CHECKSUM_OFFSET);
    uint8_t again[NC_FRAME_HEADER_BYTES];
    struct nc_frame frame;
    struct nc_err err = {0};
    int code;

    memset(&frame, 0xee, sizeof frame);
    code = nc_frame_read(header, seed, max_chunk, &frame, &err);
    ALWAYS(nc_frame_read(header, seed, max_chunk, &frame, NULL) == code);
    if (code != NC_ERR_OK) {
        check_rejection(&err, &frame, sizeof frame);
        return;
    }
    ALWAYS(sealed);
    check_frame_limits(&frame, max_chunk);
    nc_frame_write(&frame, seed, again);
    ALWAYS(memcmp(again, header, sizeof again) == 0);
    /* The frame stays valid with a larger chunk limit. */
    ALWAYS(nc_frame_read(header, seed, UINT32_MAX, &frame, &err) == NC_ERR_OK);
}

static void check_ack(const uint8_t *bytes)
{
    uint8_t again[NC_FRAME_ACK_BYTES];
    struct nc_frame_ack ack;
    struct nc_err err = {0};

    memset(&ack, 0xee, sizeof ack);
    if (nc_frame_ack_read(bytes, &ack, &err) != NC_ERR_OK) {
        check_rejection(&err, &ack, sizeof ack);
        return;
    }
    ALWAYS(ack.kind >= NC_ACK_CHUNK && ack.kind < NC_ACK_MAX);
    ALWAYS(ack.object != 0 && ack.offset <= INT64_MAX);
    switch (ack.kind) {
    case NC_ACK_CHUNK:
    case NC_ACK_SEGMENT:
    case NC_ACK_BASE:
        ALWAYS(ack.value <= NC_FRAME_MAX_CHUNK);
        __attribute__((fallthrough));
    case NC_ACK_ZERO:
        ALWAYS(ack.value > 0 || ack.kind == NC_ACK_SEGMENT);
        ALWAYS(ack.value <= INT64_MAX);
        ALWAYS(ack.offset + ack.value <= INT64_MAX);
        break;
    case NC_ACK_READ:
        ALWAYS(ack.value == 0);
        break;
    default:
        ALWAYS(nc_frame_error_code(ack.value) != NC_ERR_OK);
        ALWAYS(ack.offset <= NC_ACK_MAX_ERRNO);
    }
    nc_frame_ack_write(&ack, again);
    ALWAYS(memcmp(again, bytes, sizeof again) == 0);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    size_t left = size;
    uint8_t *numbers = take_input(&data, &left, 8);
    uint8_t *header = take_input(&data, &left, NC_FRAME_HEADER_BYTES);
    uint8_t *ack = take_input(&data, &left, NC_FRAME_ACK_BYTES);
    uint32_t seed = get_be32(numbers);
    uint32_t max_chunk = get_be32(numbers + 4);
    uint32_t check;

    check_header(header, seed, max_chunk);
    check = nc_crc32(seed, header, CHECKSUM_OFFSET);
    for (size_t i = 0; i < 4; i++)
        header[CHECKSUM_OFFSET + i] = (uint8_t)(check >> (24 - 8 * i));
    check_header(header, seed, max_chunk);
    check_ack(ack);
    free(numbers);
    free(header);
    free(ack);
    return 0;
}
