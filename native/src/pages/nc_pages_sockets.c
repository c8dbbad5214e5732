#include "nc_pages_private.h"

#include <errno.h>
#include <poll.h>
#include <sys/socket.h>

/* Poll the socket; returns false only on timeout (a signal counts as an event). */
static int wait_for_socket(int socket, short events, int timeout_ms)
{
    struct pollfd one = {.fd = socket, .events = events};

    return poll(&one, 1, timeout_ms) != 0;
}

int nc_pages_write(int socket, const uint8_t *data, size_t size, struct nc_err *err)
{
    while (size > 0) {
        ssize_t sent = send(socket, data, size, MSG_DONTWAIT | MSG_NOSIGNAL);

        if (sent >= 0) {
            data += sent;
            size -= (size_t)sent;
        } else if (errno == EAGAIN || errno == EWOULDBLOCK) {
            (void)wait_for_socket(socket, POLLOUT, -1);
        } else if (errno != EINTR) {
            return nc_err_set(err, NC_ERR_CLOSED, errno, "the peer disconnected");
        }
    }
    return NC_ERR_OK;
}

int nc_pages_read(int socket, uint8_t *ret_data, size_t size, int timeout_ms, size_t *ret_size,
                  struct nc_err *err)
{
    for (;;) {
        ssize_t got = recv(socket, ret_data, size, MSG_DONTWAIT);

        *ret_size = got > 0 ? (size_t)got : 0;
        if (got >= 0)
            return NC_ERR_OK;
        if (errno == EAGAIN || errno == EWOULDBLOCK) {
            if (!wait_for_socket(socket, POLLIN, timeout_ms))
                return -1;
        } else if (errno != EINTR) {
            return nc_err_set(err, NC_ERR_CLOSED, errno, "the peer disconnected");
        }
    }
}

int nc_pages_read_all(int socket, uint8_t *ret_data, size_t size, bool *ret_end, struct nc_err *err)
{
    size_t done = 0;

    while (done < size) {
        size_t got = 0;
        int code = nc_pages_read(socket, ret_data + done, size - done, -1, &got, err);

        if (code != NC_ERR_OK)
            return code;
        if (got == 0) {
            *ret_end = done == 0;
            return done == 0 ? NC_ERR_OK
                             : nc_err_set(err, NC_ERR_CLOSED, 0, "connection closed mid-message");
        }
        done += got;
    }
    return NC_ERR_OK;
}
