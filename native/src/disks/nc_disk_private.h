/* Sockets and the NBD client, shared by the files of nc_disk.h. */
#ifndef NC_DISK_PRIVATE_H
#define NC_DISK_PRIVATE_H

#include "nc_crypto.h"
#include "nc_disk.h"
#include "nc_err.h"
#include "nc_zero.h"

struct nc_disk_socket {
    int fd;
    int timeout_ms;
};

static inline uint64_t load_be(const uint8_t *data, size_t size)
{
    uint64_t value = 0;

    for (size_t i = 0; i < size; i++)
        value = value << 8 | data[i];
    return value;
}

static inline void store_be(uint8_t *ret_data, size_t size, uint64_t value)
{
    for (; size > 0; value >>= 8)
        ret_data[--size] = (uint8_t)value;
}

static inline size_t at_most(uint64_t size, size_t limit)
{
    return size < limit ? (size_t)size : limit;
}

/* Transfer exactly `size` bytes, or fail with CLOSED or TIMEOUT. */
int nc_disk_read(struct nc_disk_socket from, uint8_t *ret_data, size_t size, struct nc_err *err);
int nc_disk_write(struct nc_disk_socket to, const uint8_t *data, size_t size, struct nc_err *err);

int nc_nbd_read(struct nc_disk_socket nbd, uint64_t offset, uint32_t length, uint8_t *ret_data,
                struct nc_err *err);
int nc_nbd_write(struct nc_disk_socket nbd, uint64_t offset, uint32_t length, const uint8_t *data,
                 struct nc_err *err);
/* Zero the parts of a range that are not zero yet: zeros in a hole would take space in the file's
 * tables. */
int nc_nbd_zero(struct nc_disk_socket nbd, uint64_t offset, uint32_t length, struct nc_err *err);

#endif
