#include "nc_cdc.h"

#include <pthread.h>

/* A byte is shifted out of the hash after this many more. */
#define WINDOW_BYTES 64
#define MIN_AVERAGE_BYTES 256
#define MAX_BLOCK_BYTES (1u << 30)
/* Mask bits added below and removed above the average size: the paper's NC2. */
#define NORM_BITS 2

static uint64_t gear[256];
static pthread_once_t init_once = PTHREAD_ONCE_INIT;

static void init_gear_table(void)
{
    uint64_t state = 0;

    for (size_t i = 0; i < sizeof gear / sizeof gear[0]; i++) {
        uint64_t z = state += UINT64_C(0x9e3779b97f4a7c15);

        z = (z ^ z >> 30) * UINT64_C(0xbf58476d1ce4e5b9);
        z = (z ^ z >> 27) * UINT64_C(0x94d049bb133111eb);
        gear[i] = z ^ z >> 31;
    }
}

int nc_cdc_check(const struct nc_cdc *cdc, struct nc_err *err)
{
    if (cdc->minimum < WINDOW_BYTES || cdc->average < MIN_AVERAGE_BYTES ||
        cdc->minimum > cdc->average || cdc->average > cdc->maximum ||
        cdc->maximum > MAX_BLOCK_BYTES)
        return nc_err_set(err, NC_ERR_INVALID, 0,
                          "invalid block sizes (minimum %u, maximum %u, average %u): need 64 <= "
                          "minimum <= average <= maximum <= 2^30 and average >= 256",
                          cdc->minimum, cdc->maximum, cdc->average);
    return NC_ERR_OK;
}

/* Return the first block boundary in (at, to], or 0. *hash is the rolling hash at `at`. */
static size_t find_boundary(const uint8_t *data, size_t at, size_t to, uint64_t limit,
                            uint64_t *hash)
{
    uint64_t value = *hash;

    /* The top n bits are zero iff the value is below 2^(64-n). */
    for (; to - at >= 4; at += 4) {
        uint64_t first = (value << 1) + gear[data[at]];
        uint64_t second = (first << 1) + gear[data[at + 1]];
        uint64_t third = (second << 1) + gear[data[at + 2]];

        if (first < limit)
            return at + 1;
        if (second < limit)
            return at + 2;
        if (third < limit)
            return at + 3;
        value = (third << 1) + gear[data[at + 3]];
        if (value < limit)
            return at + 4;
    }
    for (; at < to; at++) {
        value = (value << 1) + gear[data[at]];
        if (value < limit)
            return at + 1;
    }
    *hash = value;
    return 0;
}

size_t nc_cdc_cut(const struct nc_cdc *cdc, const uint8_t *data, size_t size, bool last)
{
    unsigned int bits = 31 - (unsigned int)__builtin_clz(cdc->average);
    size_t end = size < cdc->maximum ? size : cdc->maximum;
    size_t middle = end < cdc->average ? end : cdc->average;
    uint64_t hash = 0;
    size_t cut;

    (void)pthread_once(&init_once, init_gear_table);
    if (end > cdc->minimum) {
        for (size_t at = cdc->minimum - WINDOW_BYTES; at < cdc->minimum; at++)
            hash = (hash << 1) + gear[data[at]];
        cut = find_boundary(data, cdc->minimum, middle, UINT64_C(1) << (64 - bits - NORM_BITS),
                            &hash);
        if (cut == 0)
            cut = find_boundary(data, middle, end, UINT64_C(1) << (64 - bits + NORM_BITS), &hash);
        if (cut != 0)
            return cut;
    }
    return end == cdc->maximum || last ? end : 0;
}

size_t nc_cdc_ends(const struct nc_cdc *cdc, const uint8_t *data, size_t size, bool last,
                   size_t *ret_ends, size_t capacity)
{
    size_t count = 0;

    for (size_t at = 0; at < size && count < capacity; count++) {
        size_t cut = nc_cdc_cut(cdc, data + at, size - at, last);

        if (cut == 0)
            break;
        at += cut;
        ret_ends[count] = at;
    }
    return count;
}
