/* Omits the blocks of zeros from a piece of a byte stream. Pure.
 *
 * A map has one bit for each whole block, least significant first, set if the block is omitted. The
 * packed form is the other blocks in order, then the bytes after the last whole block. */
#ifndef NC_SPARSE_H
#define NC_SPARSE_H

#include <stddef.h>
#include <stdint.h>

/* Small, because a stream's zeros are not aligned to its segments. */
#define NC_SPARSE_BLOCK_BYTES 512

/* In all of these, `size` is that of the content. */
size_t nc_sparse_map_bytes(size_t size);
/* Build the map, and return the number of bytes that it omits. */
size_t nc_sparse_map(const uint8_t *content, size_t size, uint8_t *ret_map);
size_t nc_sparse_packed_bytes(const uint8_t *map, size_t size);
void nc_sparse_pack(const uint8_t *map, const uint8_t *content, size_t size, uint8_t *ret_packed);
/* Restore the content; `packed` may be the start of `ret_content`. */
void nc_sparse_unpack(const uint8_t *map, const uint8_t *packed, uint8_t *ret_content, size_t size);

#endif
