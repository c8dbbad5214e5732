/* Definitions shared by the sender and receiver of nc_pages.h. */
#ifndef NC_PAGES_PRIVATE_H
#define NC_PAGES_PRIVATE_H

#include <endian.h>
#include <stdbool.h>
#include <stddef.h>
#include <string.h>
#include <time.h>

#include "nc_pages.h"

#define BATCH_HEADER_BYTES 12
/* Instruction bytes per batch: large enough to compress well. */
#define BATCH_BYTES ((size_t)1 << 20)

enum instruction { FOR_QEMU, SIZE, ZERO, WHOLE, CHANGED, AGAIN, KEY, FOUND, BARRIER };

/* A lane carries whole regions of this many pages, so that one thread faults in a huge page. */
#define REGION_PAGES 512

/* Pages per FOUND instruction: enough for the receiver to read each image cluster only once. */
#define MAX_FOUND_PAGES 1024
/* Page, block, tag. */
#define FOUND_BYTES 16
#define FOUND_TAG_BYTES 8

/* Flags of a page's record in QEMU's stream, in the low bits of its address. */
#define QEMU_ZERO 0x02u
#define QEMU_SIZES 0x04u
#define QEMU_PAGE 0x08u
#define QEMU_END 0x10u
#define QEMU_SAME_BLOCK 0x20u

/* Add atomically: other threads read the counters. */
#define COUNT(counter, more)                                                                       \
    ((void)__atomic_fetch_add(&(counter), (uint64_t)(more), __ATOMIC_RELAXED))

static inline uint32_t load32(const uint8_t *data)
{
    uint32_t number;

    memcpy(&number, data, sizeof number);
    return be32toh(number);
}

static inline uint64_t load64(const uint8_t *data)
{
    uint64_t number;

    memcpy(&number, data, sizeof number);
    return be64toh(number);
}

static inline size_t load16(const uint8_t *data)
{
    return (size_t)data[0] << 8 | data[1];
}

static inline void store16(uint8_t *data, size_t number)
{
    data[0] = (uint8_t)(number >> 8);
    data[1] = (uint8_t)number;
}

static inline void store32(uint8_t *data, uint32_t number)
{
    number = htobe32(number);
    memcpy(data, &number, sizeof number);
}

static inline void store64(uint8_t *data, uint64_t number)
{
    number = htobe64(number);
    memcpy(data, &number, sizeof number);
}

static inline uint64_t now_ns(void)
{
    struct timespec now;

    (void)clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * 1000000000u + (uint64_t)now.tv_nsec;
}

/* Write all `size` bytes to a blocking or non-blocking socket. CLOSED: the peer disconnected. */
int nc_pages_write(int socket, const uint8_t *data, size_t size, struct nc_err *err);
/* Read at least one byte, or none at EOF. Returns -1 after `timeout_ms` (-1: no timeout). */
int nc_pages_read(int socket, uint8_t *ret_data, size_t size, int timeout_ms, size_t *ret_size,
                  struct nc_err *err);
/* Read exactly `size` bytes. *ret_end: EOF before the first byte. CLOSED: EOF after it. */
int nc_pages_read_all(int socket, uint8_t *ret_data, size_t size, bool *ret_end,
                      struct nc_err *err);

#endif
