/* Files from a socket, and a replication round between two NBD servers in memory. */
#define _GNU_SOURCE

#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <unistd.h>

#include "../src/disks/nc_disk_private.h"
#include "check.h"

#define BLOCK ((size_t)NC_DISK_BLOCK_BYTES)
#define DISK_BYTES (6 * BLOCK + 512)
#define TIMEOUT_MS 120000

struct server {
    int ends[2];
    pthread_t thread;
    uint8_t disk[DISK_BYTES];
};

static void *serve(void *argument)
{
    struct server *server = argument;
    struct nc_disk_socket client = {server->ends[1], TIMEOUT_MS};
    uint8_t request[28];

    while (nc_disk_read(client, request, sizeof request, NULL) == NC_ERR_OK) {
        uint64_t command = load_be(request + 6, 2), offset = load_be(request + 16, 8);
        size_t length = load_be(request + 24, 4);
        uint8_t reply[32] = {0x66, 0x8e, 0x33, 0xef, 0, 1};
        size_t head = command == 0 ? 8 : command == 7 ? 12 : 0;

        if (command == 1)
            (void)nc_disk_read(client, server->disk + offset, length, NULL);
        if (command == 6)
            memset(server->disk + offset, 0, length);
        reply[7] = command == 0 ? 1 : command == 7 ? 5 : 0;
        store_be(reply + 16, 4, head + (command == 0 ? length : 0));
        store_be(reply + 20, 8, command == 0 ? offset : at_most(length, BLOCK));
        (void)nc_disk_write(client, reply, 20 + head, NULL);
        if (command == 0)
            (void)nc_disk_write(client, server->disk + offset, length, NULL);
    }
    return NULL;
}

static struct server source, target;
static int wire[2];

static void *receive_round(void *ret_pauses)
{
    struct nc_replica *replica;
    int disk = 0;

    if (nc_replica_open(wire[1], TIMEOUT_MS, &replica, NULL) != NC_ERR_OK)
        abort();
    while (disk >= 0) {
        if (nc_replica_receive(replica, target.ends, 1, BLOCK, &disk, NULL) != NC_ERR_OK)
            abort();
        *(int *)ret_pauses += disk == 0;
    }
    nc_replica_close(replica);
    return NULL;
}

static void test_a_round_makes_the_disks_equal(void)
{
    static const struct nc_replica_range ranges[] = {
        {0, 3 * BLOCK, NC_REPLICA_COMPARE},
        {3 * BLOCK, 2 * BLOCK, NC_REPLICA_ZERO},
        {5 * BLOCK, BLOCK, NC_REPLICA_COPY},
        {6 * BLOCK, 512, NC_REPLICA_COMPARE},
    };
    static const uint8_t end[14] = {'E'};
    struct server *servers[] = {&source, &target};
    struct nc_replica *replica;
    pthread_t receiver;
    uint64_t sent;
    int pauses = 0;

    memset(source.disk, 1, 2 * BLOCK);
    memset(source.disk + 5 * BLOCK, 2, BLOCK + 512);
    memset(target.disk, 1, DISK_BYTES);
    target.disk[2 * BLOCK - 1] = 3;
    for (size_t i = 0; i < 2; i++) {
        CHECK(socketpair(AF_UNIX, SOCK_STREAM, 0, servers[i]->ends) == 0);
        CHECK(pthread_create(&servers[i]->thread, NULL, serve, servers[i]) == 0);
    }
    CHECK(pthread_create(&receiver, NULL, receive_round, &pauses) == 0);
    CHECK(nc_replica_open(wire[0], TIMEOUT_MS, &replica, NULL) == NC_ERR_OK);
    CHECK(nc_replica_send(replica, source.ends[0], 0, ranges, 4, &sent, NULL) == NC_ERR_OK);
    CHECK(write(wire[0], end, sizeof end) == sizeof end);
    nc_replica_close(replica);
    CHECK(pthread_join(receiver, NULL) == 0);
    for (size_t i = 0; i < 2; i++)
        CHECK(close(servers[i]->ends[0]) == 0 && pthread_join(servers[i]->thread, NULL) == 0);
    CHECK(sent == 2 * BLOCK + 512 && pauses == 2);
    CHECK(memcmp(source.disk, target.disk, DISK_BYTES) == 0);
}

static void test_a_file_is_received_and_hashed(void)
{
    static const uint8_t digest_of_abc[] = {0xba, 0x78, 0x16, 0xbf, 0x8f, 0x01, 0xcf, 0xea};
    static const uint8_t zeros[100];
    int file = memfd_create("disk", 0);
    uint8_t digest[NC_CRYPTO_HASH_BYTES];
    struct nc_sha256 *hash;
    struct nc_err err;

    CHECK(write(wire[0], "abc", 3) == 3 && write(wire[0], zeros, 100) == 100);
    CHECK(nc_disk_receive_file(wire[1], file, BLOCK - 3, 103, TIMEOUT_MS, &err) == NC_ERR_OK);
    CHECK(lseek(file, 0, SEEK_END) == (off_t)BLOCK);
    CHECK(nc_sha256_open(&hash, &err) == NC_ERR_OK);
    CHECK(nc_disk_hash_file(hash, file, BLOCK - 3, 3, &err) == NC_ERR_OK);
    CHECK(nc_sha256_finish(hash, digest, &err) == NC_ERR_OK);
    CHECK(memcmp(digest, digest_of_abc, sizeof digest_of_abc) == 0);
    CHECK(nc_disk_hash_file(hash, file, BLOCK, 1, &err) == NC_ERR_SYSTEM);
    nc_sha256_close(hash);

    CHECK(nc_disk_receive_file(wire[1], file, 0, 1, 0, &err) == NC_ERR_TIMEOUT);
    CHECK(write(wire[0], "ab", 2) == 2 && close(wire[0]) == 0);
    CHECK(nc_disk_receive_file(wire[1], -1, 0, 1, 0, &err) == NC_ERR_SYSTEM);
    CHECK(err.os_errno == EBADF);
    CHECK(nc_disk_receive_file(wire[1], file, 0, 2, 0, &err) == NC_ERR_CLOSED);
}

int main(void)
{
    CHECK(socketpair(AF_UNIX, SOCK_STREAM, 0, wire) == 0);
    test_a_round_makes_the_disks_equal();
    test_a_file_is_received_and_hashed();
    return CHECK_RESULT;
}
