/* libFuzzer target for the receiver of a replication round: no frames of a peer, and no replies of
 * an NBD server, make it leave its buffers or name a disk that does not exist.
 *
 * Input: the size of the frames (1), the frames, then the server's replies. */
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "nc_disk.h"
#include "nc_err.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void refill(const int ends[2], const uint8_t *data, size_t size)
{
    static uint8_t unread[1 << 16];

    for (int i = 0; i < 2; i++) {
        while (recv(ends[i], unread, sizeof unread, MSG_DONTWAIT) > 0)
            continue;
    }
    if (write(ends[1], data, size) != (ssize_t)size)
        abort();
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static struct nc_replica *replica;
    static int wire[2], nbd[2];
    int disk;

    /* Without a timeout, the end of the input ends the round. */
    if (replica == NULL && (socketpair(AF_UNIX, SOCK_STREAM, 0, wire) != 0 ||
                            socketpair(AF_UNIX, SOCK_STREAM, 0, nbd) != 0 ||
                            nc_replica_open(wire[0], 0, &replica, NULL) != NC_ERR_OK))
        abort();
    if (size == 0 || size > 4096 || data[0] >= size)
        return 0;
    refill(wire, data + 1, data[0]);
    refill(nbd, data + 1 + data[0], size - 1 - data[0]);
    if (nc_replica_receive(replica, nbd, 1, 16, &disk, NULL) == NC_ERR_OK && disk > 0)
        abort();
    return 0;
}
