/* Both ends of a replication round. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "nc_disk_private.h"

#define BLOCK_BYTES ((size_t)NC_DISK_BLOCK_BYTES)
#define DIGEST_BYTES ((size_t)NC_CRYPTO_HASH_BYTES)
#define MAX_BLOCKS (NC_REPLICA_MAX_DATA_BYTES / NC_DISK_BLOCK_BYTES)
#define FRAME_BYTES 14

enum kind { EQUAL = 0, DATA = 'D', ZEROES = 'Z', COMPARE = 'C', END = 'E' };

struct nc_replica {
    struct nc_disk_socket wire;
    struct nc_sha256 *hash;
    uint8_t zero_digest[DIGEST_BYTES];
    uint8_t digests[MAX_BLOCKS * DIGEST_BYTES];
    uint8_t data[NC_REPLICA_MAX_DATA_BYTES];
};

static int hash_block(struct nc_replica *replica, const uint8_t *data, size_t size,
                      uint8_t *ret_digest, struct nc_err *err)
{
    int code = nc_sha256_add(replica->hash, data, size, err);

    return code != NC_ERR_OK ? code : nc_sha256_finish(replica->hash, ret_digest, err);
}

int nc_replica_open(int wire, int timeout_ms, struct nc_replica **ret_replica, struct nc_err *err)
{
    struct nc_replica *replica = calloc(1, sizeof *replica);
    int code;

    *ret_replica = NULL;
    if (replica == NULL)
        return nc_err_set(err, NC_ERR_MEMORY, ENOMEM, "out of memory for a replication round");
    replica->wire = (struct nc_disk_socket){wire, timeout_ms};
    code = nc_sha256_open(&replica->hash, err);
    if (code == NC_ERR_OK)
        code = hash_block(replica, replica->data, BLOCK_BYTES, replica->zero_digest, err);
    if (code == NC_ERR_OK)
        *ret_replica = replica;
    else
        nc_replica_close(replica);
    return code;
}

void nc_replica_close(struct nc_replica *replica)
{
    if (replica != NULL)
        nc_sha256_close(replica->hash);
    free(replica);
}

static bool is_valid_length(bool zeros, uint32_t length)
{
    return length > 0 && length <= (zeros ? NC_REPLICA_MAX_ZERO_BYTES : NC_REPLICA_MAX_DATA_BYTES);
}

static size_t digest_bytes(uint32_t length)
{
    return (length + BLOCK_BYTES - 1) / BLOCK_BYTES * DIGEST_BYTES;
}

/* --- Sending --- */

static int send_frame(const struct nc_replica *replica, enum kind kind, uint8_t disk,
                      uint64_t offset, size_t length, struct nc_err *err)
{
    uint8_t frame[FRAME_BYTES] = {(uint8_t)kind, disk};

    store_be(frame + 2, 8, offset);
    store_be(frame + 10, 4, length);
    return nc_disk_write(replica->wire, frame, sizeof frame, err);
}

/* Decide how to send a block; `theirs` is the digest of the receiver's, or NULL. */
static int classify(struct nc_replica *replica, const uint8_t *block, size_t size,
                    const uint8_t *theirs, enum kind *ret_kind, struct nc_err *err)
{
    uint8_t own[DIGEST_BYTES];
    int code;

    *ret_kind = nc_is_zero(block, size) ? ZEROES : DATA;
    if (theirs == NULL)
        return NC_ERR_OK;
    /* So a first round, into an empty replica, hashes nothing. */
    if (size == BLOCK_BYTES && memcmp(theirs, replica->zero_digest, DIGEST_BYTES) == 0) {
        *ret_kind = *ret_kind == ZEROES ? EQUAL : DATA;
        return NC_ERR_OK;
    }
    code = hash_block(replica, block, size, own, err);
    if (code == NC_ERR_OK && memcmp(theirs, own, DIGEST_BYTES) == 0)
        *ret_kind = EQUAL;
    return code;
}

/* Send the blocks of `range`, which are in the buffer, as one frame for each run of one kind. */
static int send_blocks(struct nc_replica *replica, uint8_t disk,
                       const struct nc_replica_range *range, uint64_t *sent_bytes,
                       struct nc_err *err)
{
    enum kind kinds[MAX_BLOCKS];
    size_t count = 0;
    int code = NC_ERR_OK;

    for (size_t at = 0; at < range->length && code == NC_ERR_OK; at += BLOCK_BYTES, count++) {
        const uint8_t *theirs = replica->digests + count * DIGEST_BYTES;

        code = classify(replica, replica->data + at, at_most(range->length - at, BLOCK_BYTES),
                        range->action == NC_REPLICA_COMPARE ? theirs : NULL, &kinds[count], err);
    }
    for (size_t first = 0, next = 0; first < count && code == NC_ERR_OK; first = next) {
        size_t at = first * BLOCK_BYTES;
        size_t size;

        while (next < count && kinds[next] == kinds[first])
            next++;
        size = at_most(range->length, next * BLOCK_BYTES) - at;
        if (kinds[first] != EQUAL)
            code = send_frame(replica, kinds[first], disk, range->offset + at, size, err);
        if (kinds[first] == DATA && code == NC_ERR_OK) {
            code = nc_disk_write(replica->wire, replica->data + at, size, err);
            *sent_bytes += size;
        }
    }
    return code;
}

/* Request the digests of the first range from *next on that needs them, and move *next past it. */
static int request_digests(const struct nc_replica *replica, uint8_t disk,
                           const struct nc_replica_range **next, const struct nc_replica_range *end,
                           struct nc_err *err)
{
    while (*next < end) {
        const struct nc_replica_range *range = (*next)++;

        if (range->action == NC_REPLICA_COMPARE)
            return send_frame(replica, COMPARE, disk, range->offset, range->length, err);
    }
    return NC_ERR_OK;
}

int nc_replica_send(struct nc_replica *replica, int nbd, uint8_t disk,
                    const struct nc_replica_range *ranges, size_t count, uint64_t *ret_bytes,
                    struct nc_err *err)
{
    struct nc_disk_socket source = {nbd, replica->wire.timeout_ms};
    const struct nc_replica_range *end = ranges + count;
    const struct nc_replica_range *unrequested = ranges;
    int code;

    *ret_bytes = 0;
    for (const struct nc_replica_range *range = ranges; range < end; range++) {
        if (!is_valid_length(range->action == NC_REPLICA_ZERO, range->length))
            return nc_err_set(err, NC_ERR_INVALID, 0, "range of %u bytes", range->length);
    }
    code = request_digests(replica, disk, &unrequested, end, err);
    for (const struct nc_replica_range *range = ranges; range < end && code == NC_ERR_OK; range++) {
        bool compare = range->action == NC_REPLICA_COMPARE;

        if (range->action == NC_REPLICA_ZERO) {
            code = send_frame(replica, ZEROES, disk, range->offset, range->length, err);
            continue;
        }
        /* One request ahead, so that both ends work at once. Two responses fit in any socket. */
        if (compare)
            code = request_digests(replica, disk, &unrequested, end, err);
        if (code == NC_ERR_OK)
            code = nc_nbd_read(source, range->offset, range->length, replica->data, err);
        if (code == NC_ERR_OK && compare)
            code = nc_disk_read(replica->wire, replica->digests, digest_bytes(range->length), err);
        if (code == NC_ERR_OK)
            code = send_blocks(replica, disk, range, ret_bytes, err);
    }
    return code;
}

/* --- Receiving --- */

static int send_digests(struct nc_replica *replica, struct nc_disk_socket disk, uint64_t offset,
                        uint32_t length, struct nc_err *err)
{
    uint8_t *digest = replica->digests;
    int code = nc_nbd_read(disk, offset, length, replica->data, err);

    for (size_t at = 0; at < length && code == NC_ERR_OK; at += BLOCK_BYTES) {
        size_t size = at_most(length - at, BLOCK_BYTES);

        if (size == BLOCK_BYTES && nc_is_zero(replica->data + at, size))
            memcpy(digest, replica->zero_digest, DIGEST_BYTES);
        else
            code = hash_block(replica, replica->data + at, size, digest, err);
        digest += DIGEST_BYTES;
    }
    if (code != NC_ERR_OK)
        return code;
    return nc_disk_write(replica->wire, replica->digests, digest_bytes(length), err);
}

/* Adjacent frames of zeros that are yet to be applied. One request asks about them all, since most
 * are holes at this end too. */
struct zeros {
    uint8_t disk;
    uint64_t offset;
    uint32_t length;
};

static bool extend_zeros(struct zeros *zeros, uint8_t disk, uint64_t offset, uint32_t length)
{
    if (disk != zeros->disk || offset != zeros->offset + zeros->length ||
        length > UINT32_MAX - zeros->length)
        return false;
    zeros->length += length;
    return true;
}

static int apply_zeros(const struct nc_replica *replica, const int *nbds, struct zeros *zeros,
                       struct nc_err *err)
{
    uint32_t length = zeros->length;
    struct nc_disk_socket disk;

    if (length == 0)
        return NC_ERR_OK;
    disk = (struct nc_disk_socket){nbds[zeros->disk], replica->wire.timeout_ms};
    zeros->length = 0;
    return nc_nbd_zero(disk, zeros->offset, length, err);
}

int nc_replica_receive(struct nc_replica *replica, const int *nbds, size_t count,
                       uint64_t pause_bytes, int *ret_disk, struct nc_err *err)
{
    struct zeros zeros = {0};
    uint64_t written = 0;
    int code;

    do {
        uint8_t frame[FRAME_BYTES];
        struct nc_disk_socket disk;
        uint64_t offset;
        uint32_t length;

        if ((code = nc_disk_read(replica->wire, frame, sizeof frame, err)) != NC_ERR_OK)
            break;
        *ret_disk = frame[0] == END ? -1 : frame[1];
        if (frame[0] == END)
            return apply_zeros(replica, nbds, &zeros, err);
        offset = load_be(frame + 2, 8);
        length = (uint32_t)load_be(frame + 10, 4);
        if ((frame[0] != DATA && frame[0] != ZEROES && frame[0] != COMPARE) || frame[1] >= count ||
            !is_valid_length(frame[0] == ZEROES, length))
            return nc_err_set(err, NC_ERR_PROTOCOL, 0,
                              "the peer sent an invalid replication frame");
        if (frame[0] == ZEROES && extend_zeros(&zeros, frame[1], offset, length))
            continue;
        if ((code = apply_zeros(replica, nbds, &zeros, err)) != NC_ERR_OK)
            break;
        disk = (struct nc_disk_socket){nbds[frame[1]], replica->wire.timeout_ms};
        if (frame[0] == COMPARE) {
            code = send_digests(replica, disk, offset, length, err);
        } else if (frame[0] == ZEROES) {
            zeros = (struct zeros){frame[1], offset, length};
        } else if ((code = nc_disk_read(replica->wire, replica->data, length, err)) == NC_ERR_OK) {
            code = nc_nbd_write(disk, offset, length, replica->data, err);
            written += length;
        }
    } while (code == NC_ERR_OK && written < pause_bytes);
    return code != NC_ERR_OK ? code : apply_zeros(replica, nbds, &zeros, err);
}
