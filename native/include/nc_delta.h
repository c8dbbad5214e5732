/* Delta encoding of a block against an earlier version: XOR with run-length encoded zeros.
 *
 * Format: records until `size` bytes are described, each
 *
 *     varint zeros | varint count | count bytes of content XOR base
 *
 * The last record ends after `zeros` if they reach the end. A varint is minimal-length LEB128.
 * `zeros` may be 0 only in the first record and `count` never, so the encoding is unambiguous.
 * Trailing bytes and records that overrun the block are rejected.
 *
 * The encoder compares 8-byte words from the start of the block: only an equal word ends a run of
 * literals (a record costs two bytes, and time), and equal bytes at both ends of a run are trimmed.
 * The decoder accepts any runs. Magic, size and checksum are in the enclosing frame. */
#ifndef NC_DELTA_H
#define NC_DELTA_H

#include <stddef.h>
#include <stdint.h>

#include "nc_err.h"

/* Maximum bytes by which a delta exceeds the size of its block. */
#define NC_DELTA_SPARE 16

/* Encode `content` against `base` and return the delta's size; for size > 0, 0 means that it does
 * not fit in `capacity`. ret_delta must not overlap the inputs. */
size_t nc_delta_encode(const uint8_t *content, const uint8_t *base, size_t size, uint8_t *ret_delta,
                       size_t capacity);
/* Apply a delta to produce exactly `size` bytes, or fail with INTEGRITY and write nothing. `base`
 * may equal ret_content (only changed bytes are written), but must not overlap it otherwise. */
int nc_delta_decode(const uint8_t *delta, size_t delta_size, const uint8_t *base,
                    uint8_t *ret_content, size_t size, struct nc_err *err);

/* Encode with the portable kernel, the reference for tests. */
size_t nc_delta_encode_portable(const uint8_t *content, const uint8_t *base, size_t size,
                                uint8_t *ret_delta, size_t capacity);

#endif
