#include "nc_sparse.h"

#include <string.h>

#include "nc_zero.h"

#define BLOCK ((size_t)NC_SPARSE_BLOCK_BYTES)

static bool is_omitted(const uint8_t *map, size_t block)
{
    return (map[block / 8] >> block % 8 & 1) != 0;
}

size_t nc_sparse_map_bytes(size_t size)
{
    return (size / BLOCK + 7) / 8;
}

size_t nc_sparse_map(const uint8_t *content, size_t size, uint8_t *ret_map)
{
    size_t omitted = 0;

    memset(ret_map, 0, nc_sparse_map_bytes(size));
    for (size_t block = 0; block < size / BLOCK; block++) {
        if (nc_is_zero(content + block * BLOCK, BLOCK)) {
            ret_map[block / 8] = (uint8_t)(ret_map[block / 8] | 1u << block % 8);
            omitted += BLOCK;
        }
    }
    return omitted;
}

size_t nc_sparse_packed_bytes(const uint8_t *map, size_t size)
{
    size_t packed = size;

    for (size_t block = 0; block < size / BLOCK; block++)
        packed -= is_omitted(map, block) ? BLOCK : 0;
    return packed;
}

void nc_sparse_pack(const uint8_t *map, const uint8_t *content, size_t size, uint8_t *ret_packed)
{
    for (size_t block = 0; block < size / BLOCK; block++) {
        if (!is_omitted(map, block)) {
            memcpy(ret_packed, content + block * BLOCK, BLOCK);
            ret_packed += BLOCK;
        }
    }
    memcpy(ret_packed, content + size - size % BLOCK, size % BLOCK);
}

void nc_sparse_unpack(const uint8_t *map, const uint8_t *packed, uint8_t *ret_content, size_t size)
{
    /* Backwards, so that in place nothing is overwritten before it has moved. */
    size_t left = nc_sparse_packed_bytes(map, size) - size % BLOCK;

    memmove(ret_content + size - size % BLOCK, packed + left, size % BLOCK);
    for (size_t block = size / BLOCK; block-- > 0;) {
        if (is_omitted(map, block)) {
            memset(ret_content + block * BLOCK, 0, BLOCK);
        } else {
            left -= BLOCK;
            memmove(ret_content + block * BLOCK, packed + left, BLOCK);
        }
    }
}
