/* Content-defined chunking: a block boundary depends on the bytes just before it, so an insertion
 * or deletion in a file moves only nearby boundaries.
 *
 * FastCDC (Xia et al., USENIX ATC 2016): a gear hash, shifted one bit per byte; a block ends where
 * its top bits are zero. The mask has two extra bits below the average size and two fewer above it
 * ("normalized chunking", level 2). Sizes are clamped to the minimum and maximum.
 *
 * Unlike in the paper, hashing starts 64 bytes before the minimum, so a boundary depends only on
 * the 64 bytes before it. Table entry i is output i of SplitMix64 (Steele, Lea, Flood, OOPSLA 2014)
 * with seed 0. These choices and the three sizes determine which blocks two nodes share: changing
 * them requires a new version. */
#ifndef NC_CDC_H
#define NC_CDC_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "nc_err.h"

struct nc_cdc {
    uint32_t minimum; /* bytes */
    uint32_t average;
    uint32_t maximum;
};

/* INVALID unless 64 <= minimum <= average <= maximum, 256 <= average and maximum <= 2^30. */
int nc_cdc_check(const struct nc_cdc *cdc, struct nc_err *err);
/* Return the length of the first block of `data`, or 0 if more data is needed. With `last`, no more
 * data follows, so the remainder is a block. `cdc` must have passed nc_cdc_check. */
size_t nc_cdc_cut(const struct nc_cdc *cdc, const uint8_t *data, size_t size, bool last);
/* Find the end offsets of up to `capacity` blocks and return their number. Data after the last
 * offset is either unscanned or too short to form a block. */
size_t nc_cdc_ends(const struct nc_cdc *cdc, const uint8_t *data, size_t size, bool last,
                   size_t *ret_ends, size_t capacity);

#endif
