/* Moves disk data between a byte stream (the `wire` socket) and files or NBD servers. The link
 * behind the socket compresses and encrypts it.
 *
 * Calls block, and end with CLOSED when their sockets are shut down. SYSTEM: the disk failed. */
#ifndef NC_DISK_H
#define NC_DISK_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct nc_err;
struct nc_sha256;

/* The unit in which zeros are detected and replicas compared: one qcow2 cluster. */
#define NC_DISK_BLOCK_BYTES 65536

/* Write `length` bytes from `wire` to `file` at `offset`. Blocks of zeros are skipped, so the file
 * must have a hole there. TIMEOUT: nothing arrived for `timeout_ms`. */
int nc_disk_receive_file(int wire, int file, uint64_t offset, uint64_t length, int timeout_ms,
                         struct nc_err *err);
/* Add `length` bytes of `file` at `offset` to `hash`; with `file` -1, as many zeros. */
int nc_disk_hash_file(struct nc_sha256 *hash, int file, uint64_t offset, uint64_t length,
                      struct nc_err *err);

/* One end of a replication round. The stream is described in
 * orchestration/availability/replication/frames.py.
 *
 * NBD sockets have completed their handshake, with structured replies and, at the receiver, the
 * context base:allocation. After an error, they and the round can only be closed. */
struct nc_replica;

#define NC_REPLICA_MAX_DATA_BYTES 8388608
#define NC_REPLICA_MAX_ZERO_BYTES 1073741824

enum nc_replica_action {
    NC_REPLICA_ZERO,    /* the range is a hole */
    NC_REPLICA_COPY,    /* send all of its blocks */
    NC_REPLICA_COMPARE, /* send the blocks whose digests differ from the receiver's */
};

struct nc_replica_range {
    uint64_t offset;
    uint32_t length; /* from 1 to the limit above */
    int action;
};

/* `timeout_ms` limits each wait for the peer or a disk. UNAVAILABLE without libcrypto. */
int nc_replica_open(int wire, int timeout_ms, struct nc_replica **ret_replica, struct nc_err *err);
/* Accepts NULL. */
void nc_replica_close(struct nc_replica *replica);

/* Send disjoint ranges of the disk on socket `nbd`; *ret_bytes is the data among them. */
int nc_replica_send(struct nc_replica *replica, int nbd, uint8_t disk,
                    const struct nc_replica_range *ranges, size_t count, uint64_t *ret_bytes,
                    struct nc_err *err);
/* Apply frames to the disks on the sockets `nbds`, without flushing. Returns at the round's last
 * frame with *ret_disk -1, or after `pause_bytes` of data with the disk that was written last.
 * PROTOCOL: an invalid frame. */
int nc_replica_receive(struct nc_replica *replica, const int *nbds, size_t count,
                       uint64_t pause_bytes, int *ret_disk, struct nc_err *err);

#endif
