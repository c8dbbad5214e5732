/* Sockets with a timeout, and sparse files. */
#include <errno.h>
#include <poll.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "nc_disk_private.h"

/* Stays in the CPU cache between the two copies. */
#define BUFFER_BYTES (4 * NC_DISK_BLOCK_BYTES)

/* Handle a failed send or recv: OK if it is to be repeated. */
static int await_retry(struct nc_disk_socket socket, short events, struct nc_err *err)
{
    struct pollfd one = {.fd = socket.fd, .events = events};

    if (errno != EAGAIN && errno != EINTR)
        return nc_err_set(err, NC_ERR_CLOSED, errno, "the connection was closed");
    if (poll(&one, 1, socket.timeout_ms) == 0)
        return nc_err_set(err, NC_ERR_TIMEOUT, 0, "no data was transferred");
    return NC_ERR_OK;
}

int nc_disk_read(struct nc_disk_socket from, uint8_t *ret_data, size_t size, struct nc_err *err)
{
    int code = NC_ERR_OK;

    for (size_t done = 0; done < size && code == NC_ERR_OK;) {
        ssize_t got = recv(from.fd, ret_data + done, size - done, MSG_DONTWAIT);

        if (got > 0)
            done += (size_t)got;
        else if (got == 0)
            code = nc_err_set(err, NC_ERR_CLOSED, 0, "the connection was closed");
        else
            code = await_retry(from, POLLIN, err);
    }
    return code;
}

int nc_disk_write(struct nc_disk_socket to, const uint8_t *data, size_t size, struct nc_err *err)
{
    int code = NC_ERR_OK;

    for (size_t done = 0; done < size && code == NC_ERR_OK;) {
        ssize_t sent = send(to.fd, data + done, size - done, MSG_DONTWAIT | MSG_NOSIGNAL);

        if (sent >= 0)
            done += (size_t)sent;
        else
            code = await_retry(to, POLLOUT, err);
    }
    return code;
}

static int write_unless_zero(int file, const uint8_t *data, size_t size, uint64_t offset,
                             struct nc_err *err)
{
    for (size_t done = nc_is_zero(data, size) ? size : 0; done < size;) {
        ssize_t written = pwrite(file, data + done, size - done, (off_t)(offset + done));

        if (written > 0)
            done += (size_t)written;
        else if (written == 0 || errno != EINTR)
            return nc_err_set(err, NC_ERR_SYSTEM, written == 0 ? EIO : errno, "cannot write");
    }
    return NC_ERR_OK;
}

int nc_disk_receive_file(int wire, int file, uint64_t offset, uint64_t length, int timeout_ms,
                         struct nc_err *err)
{
    struct nc_disk_socket from = {wire, timeout_ms};
    uint8_t *buffer = malloc(NC_DISK_BLOCK_BYTES);
    int code = buffer != NULL ? NC_ERR_OK : nc_err_set(err, NC_ERR_MEMORY, ENOMEM, "no buffer");

    while (length > 0 && code == NC_ERR_OK) {
        /* Aligned to the file, so that a block of zeros is a hole. */
        size_t size = at_most(length, NC_DISK_BLOCK_BYTES - offset % NC_DISK_BLOCK_BYTES);

        code = nc_disk_read(from, buffer, size, err);
        if (code == NC_ERR_OK)
            code = write_unless_zero(file, buffer, size, offset, err);
        offset += size;
        length -= size;
    }
    free(buffer);
    return code;
}

int nc_disk_hash_file(struct nc_sha256 *hash, int file, uint64_t offset, uint64_t length,
                      struct nc_err *err)
{
    uint8_t *buffer = calloc(1, BUFFER_BYTES);
    int code = buffer != NULL ? NC_ERR_OK : nc_err_set(err, NC_ERR_MEMORY, ENOMEM, "no buffer");

    while (length > 0 && code == NC_ERR_OK) {
        size_t size = at_most(length, BUFFER_BYTES);
        ssize_t got = file < 0 ? (ssize_t)size : pread(file, buffer, size, (off_t)offset);

        if (got > 0) {
            code = nc_sha256_add(hash, buffer, (size_t)got, err);
            offset += (size_t)got;
            length -= (size_t)got;
        } else if (got == 0 || errno != EINTR) {
            code = nc_err_set(err, NC_ERR_SYSTEM, got == 0 ? ENODATA : errno, "cannot read");
        }
    }
    free(buffer);
    return code;
}
