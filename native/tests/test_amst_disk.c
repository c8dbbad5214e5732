/* A receiver whose disk hangs, and a peer that does not read: both hold up what waits for them, and
 * nothing else. */
#define _GNU_SOURCE

#include "amst_pair.h"

#include <dlfcn.h>
#include <endian.h>
#include <errno.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <stdatomic.h>
#include <sys/epoll.h>
#include <sys/mman.h>

#include "../src/amst/nc_amst_internal.h"
#include "nc_crc.h"

#define LOOKS 100 /* 1 ms apart at least, for what must not happen */

/* --- The disk --- */

static atomic_int hanging =
    -1; /* descriptor on which calls at hanging_from or later do not return */
static atomic_long hanging_from;
static atomic_int hung; /* calls that wait */
static atomic_ulong turns;

static void hang(int fd, off_t offset)
{
    if (fd != atomic_load(&hanging) || offset < atomic_load(&hanging_from))
        return;
    (void)atomic_fetch_add(&hung, 1);
    while (fd == atomic_load(&hanging))
        (void)usleep(100);
    (void)atomic_fetch_sub(&hung, 1);
}

static void find(const char *name, void *ret_function)
{
    void *found = dlsym(RTLD_NEXT, name);

    memcpy(ret_function, &found, sizeof found);
}

ssize_t pwrite(int fd, const void *data, size_t size, off_t offset)
{
    ssize_t (*real)(int, const void *, size_t, off_t);

    find("pwrite", &real);
    hang(fd, offset);
    return real(fd, data, size, offset);
}

ssize_t pread(int fd, void *data, size_t size, off_t offset)
{
    ssize_t (*real)(int, void *, size_t, off_t);

    find("pread", &real);
    hang(fd, offset);
    return real(fd, data, size, offset);
}

int epoll_wait(int fd, struct epoll_event *events, int count, int timeout)
{
    int (*real)(int, struct epoll_event *, int, int);

    find("epoll_wait", &real);
    (void)atomic_fetch_add(&turns, 1);
    return real(fd, events, count, timeout);
}

static void hang_from(int fd, size_t offset)
{
    atomic_store(&hanging_from, (long)offset);
    atomic_store(&hanging, fd);
}

static void await_hung(void)
{
    for (int i = 0; i < PATIENCE_MS && atomic_load(&hung) == 0; i++)
        (void)usleep(1000);
    CHECK(atomic_load(&hung) > 0);
}

static void go_on(void)
{
    atomic_store(&hanging, -1);
}

/* The engines' threads wait, and do not look again and again for what they may not do. */
static void check_rest(void)
{
    unsigned long before = 0;
    unsigned long now = atomic_load(&turns);

    for (int i = 0; i < PATIENCE_MS / 100 && now != before; i++) {
        before = now;
        (void)usleep(100000);
        now = atomic_load(&turns);
    }
    CHECK(now == before);
}

/* --- What moves --- */

struct file {
    uint8_t *from;
    size_t size;
    int fd;
    struct nc_amst_object *sent;
    struct nc_amst_object *received;
};

static void start(struct file *file, struct engines *pair, size_t size, uint32_t chunk)
{
    struct nc_err err = {0};

    file->size = size;
    file->from = malloc(size);
    file->fd = memfd_create("target", 0);
    fill(file->from, size, 5);
    hang_from(file->fd, 0);
    CHECK(nc_amst_receive(
              pair->b.link,
              &(struct nc_amst_target){.number = 3, .fd = file->fd, .size = size, .chunk = chunk},
              &file->received, &err) == NC_ERR_OK);
    CHECK(nc_amst_send(pair->a.link,
                       &(struct nc_amst_source){.number = 3,
                                                .fd = -1,
                                                .memory = file->from,
                                                .size = size,
                                                .chunk = chunk,
                                                .priority = 3},
                       &file->sent, &err) == NC_ERR_OK);
    await_hung();
}

static void finish(struct file *file, struct engines *pair)
{
    unsigned before = pair->a.seen[NC_AMST_OBJECT_DONE];
    unsigned there = pair->b.seen[NC_AMST_OBJECT_DONE];
    uint8_t *to;

    go_on();
    CHECK(await(&pair->a, NC_AMST_OBJECT_DONE, before + 1));
    CHECK(await(&pair->b, NC_AMST_OBJECT_DONE, there + 1));
    to = mmap(NULL, file->size, PROT_READ, MAP_SHARED, file->fd, 0);
    CHECK(to != MAP_FAILED && memcmp(to, file->from, file->size) == 0);
    (void)munmap(to, file->size);
    end_object(&pair->a, file->sent);
    end_object(&pair->b, file->received);
    (void)close(file->fd);
    free(file->from);
}

static void go_past_a_hanging_disk(int encrypt)
{
    struct engines pair;
    struct file file;

    open_engines(&pair, encrypt, 1);
    (void)add_stream(&pair, 1);
    start(&file, &pair, 20 * CHUNK, CHUNK);
    pump(&pair, 3u * 1024 * 1024);
    finish(&file, &pair);
    close_engines(&pair);
}

/* More frames than a stream may owe answers to: the rest waits in the network. */
static void rest_while_a_disk_hangs(void)
{
    struct engines pair;
    struct file file;

    open_engines(&pair, 1, 1);
    (void)add_stream(&pair, 1);
    start(&file, &pair, 3000 * (size_t)4096, 4096);
    check_rest();
    finish(&file, &pair);
    CHECK(pair.a.seen[NC_AMST_STREAM_LOST] == 0 && pair.b.seen[NC_AMST_STREAM_LOST] == 0);
    close_engines(&pair);
}

static void abort_while_a_disk_hangs(void)
{
    struct engines pair;
    struct file file;

    open_engines(&pair, 1, 2);
    (void)add_stream(&pair, 1);
    start(&file, &pair, 20 * CHUNK, CHUNK);
    nc_amst_object_abort(file.received);
    /* What nobody writes any more is refused, so that the sender does not wait for it. */
    CHECK(await(&pair.a, NC_AMST_OBJECT_FAILED, 1));
    CHECK(pair.a.code == NC_ERR_NOT_FOUND);
    for (int i = 0; i < LOOKS; i++) {
        struct nc_amst_event event;

        CHECK(nc_amst_poll(pair.b.engine, &event, 1) == 0 || event.kind != NC_AMST_OBJECT_ENDED);
        (void)usleep(1000);
    }
    go_on();
    CHECK(await(&pair.b, NC_AMST_OBJECT_ENDED, 1));
    nc_amst_object_free(file.received);
    end_object(&pair.a, file.sent);
    close_engines(&pair);
    (void)close(file.fd);
    free(file.from);
}

/* The last chunk comes twice, and neither copy can be used at first: what it differs from is
 * something else here. */
static void acknowledge_what_is_written(void)
{
    enum { CHUNKS = 10 };
    struct engines pair;
    size_t size = CHUNKS * CHUNK;
    uint8_t *from = malloc(size);
    uint8_t *base = malloc(size);
    uint8_t *to = calloc(1, size);
    int other = memfd_create("base", 0);
    struct nc_amst_object *sent;
    struct nc_amst_object *received;
    struct nc_amst_object_info info = {0};
    struct nc_amst_link_info here = {0};
    struct nc_amst_link_info there = {0};
    struct nc_err err = {0};
    struct nc_amst_target target = {.number = 1,
                                    .fd = -1,
                                    .memory = to,
                                    .size = size,
                                    .chunk = CHUNK,
                                    .base_id = 3,
                                    .base_fd = other};
    struct nc_amst_source source = {.number = 1,
                                    .fd = -1,
                                    .memory = from,
                                    .size = size,
                                    .chunk = CHUNK,
                                    .priority = 3,
                                    .coding = {.policy = NC_AMST_CODING_FIXED},
                                    .base_id = 3,
                                    .base_fd = -1,
                                    .base_memory = base};

    fill(base, size, 1);
    memcpy(from, base, size);
    for (size_t i = 0; i < CHUNKS; i++)
        from[i * CHUNK + 5] ^= 1;
    CHECK(write(other, base, size) == (ssize_t)size);
    CHECK(pwrite(other, "another", 7, (CHUNKS - 1) * CHUNK) == 7);
    hang_from(other, (CHUNKS - 1) * CHUNK);
    open_engines(&pair, 1, 2);
    (void)add_stream(&pair, 1);
    (void)add_stream(&pair, 2);
    CHECK(await(&pair.a, NC_AMST_STREAM_UP, 2) && await(&pair.b, NC_AMST_STREAM_UP, 2));
    /* Whole and alone, so that it is known how long a chunk takes: only then are copies sent. */
    target.base_id = source.base_id = 0;
    target.size = source.size = CHUNK;
    CHECK(nc_amst_receive(pair.b.link, &target, &received, &err) == NC_ERR_OK);
    CHECK(nc_amst_send(pair.a.link, &source, &sent, &err) == NC_ERR_OK);
    CHECK(await(&pair.a, NC_AMST_OBJECT_DONE, 1) && await(&pair.b, NC_AMST_OBJECT_DONE, 1));
    end_object(&pair.a, sent);
    end_object(&pair.b, received);
    target.base_id = source.base_id = 3;
    target.size = source.size = size;
    CHECK(nc_amst_receive(pair.b.link, &target, &received, &err) == NC_ERR_OK);
    CHECK(nc_amst_send(pair.a.link, &source, &sent, &err) == NC_ERR_OK);
    await_hung();
    /* The greetings were read before there was a stream to count them. */
    for (int i = 0; i < PATIENCE_MS &&
                    (info.done_chunks < CHUNKS - 1 || here.hedged_chunks == 0 ||
                     here.wire_sent_bytes != there.wire_received_bytes + 2 * NC_FRAME_HELLO_BYTES);
         i++) {
        (void)usleep(1000);
        nc_amst_object_pause(sent, 0); /* idle streams look again for what to do */
        nc_amst_link_info(pair.a.link, &here);
        nc_amst_link_info(pair.b.link, &there);
        nc_amst_object_info(sent, &info);
    }
    CHECK(here.hedged_chunks > 0);
    for (int i = 0; i < LOOKS; i++) {
        (void)usleep(1000);
        nc_amst_object_info(sent, &info);
        CHECK(info.done_chunks < CHUNKS);
    }
    go_on();
    CHECK(await(&pair.a, NC_AMST_OBJECT_DONE, 2) && await(&pair.b, NC_AMST_OBJECT_DONE, 2));
    CHECK(memcmp(from, to, size) == 0);
    end_object(&pair.a, sent);
    end_object(&pair.b, received);
    close_engines(&pair);
    (void)close(other);
    free(from);
    free(base);
    free(to);
}

/* --- A peer that sends and does not read --- */

static int open_peer(struct end *end, uint32_t *ret_seed)
{
    struct nc_frame hello = {
        .type = NC_FRAME_HELLO, .stream = 1, .wire_size = NC_FRAME_HELLO_PAYLOAD_BYTES};
    uint8_t bytes[NC_FRAME_HELLO_BYTES] = {0};
    uint8_t secret[32];
    uint8_t context[32];
    size_t sealed = NC_FRAME_HEADER_BYTES + NC_FRAME_HELLO_PAYLOAD_BYTES;
    struct sockaddr_in address = {.sin_family = AF_INET};
    socklen_t size = sizeof address;
    int small = 8192;
    struct nc_frame_key key;
    struct nc_aead *aead;
    struct nc_err err = {0};
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    int near = socket(AF_INET, SOCK_STREAM, 0);
    int far;

    open_end(end, 0, 0, 1);
    memset(secret, 6, sizeof secret);
    memset(context, 8, sizeof context);
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    CHECK(bind(listener, (struct sockaddr *)&address, sizeof address) == 0);
    CHECK(listen(listener, 1) == 0);
    CHECK(getsockname(listener, (struct sockaddr *)&address, &size) == 0);
    CHECK(setsockopt(near, SOL_SOCKET, SO_RCVBUF, &small, sizeof small) == 0);
    CHECK(connect(near, (struct sockaddr *)&address, sizeof address) == 0);
    far = accept(listener, NULL, NULL);
    CHECK(setsockopt(far, SOL_SOCKET, SO_SNDBUF, &small, sizeof small) == 0);
    (void)close(listener);
    CHECK(nc_frame_seed(secret, context, ret_seed, &err) == NC_ERR_OK);
    CHECK(nc_frame_key(secret, context, 0, 1, 0, &key, &err) == NC_ERR_OK);
    CHECK(nc_aead_open(key.key, key.iv, 1, &aead, &err) == NC_ERR_OK);
    memset(bytes + NC_FRAME_HEADER_BYTES, 5, 16);
    nc_frame_write(&hello, *ret_seed, bytes);
    CHECK(nc_aead_seal(aead, 0, bytes, sealed, NULL, 0, NULL, bytes + sealed, &err) == NC_ERR_OK);
    nc_aead_close(aead);
    CHECK(nc_amst_link_accepted(end->link, far, bytes, sizeof bytes, &err) == NC_ERR_OK);
    CHECK(await(end, NC_AMST_STREAM_UP, 1));
    return near;
}

/* Sends one chunk of zeros after another until nobody takes them any more; how many. */
static uint64_t send_until_stuck(int fd, uint32_t seed)
{
    uint64_t length = htobe64(4096);
    uint64_t count = 0;

    for (;; count++) {
        uint8_t bytes[NC_FRAME_HEADER_BYTES + sizeof length + NC_FRAME_CHECKSUM_BYTES];
        struct nc_frame frame = {.type = NC_FRAME_ZERO,
                                 .stream = 1,
                                 .sequence = count + 1,
                                 .object = 1,
                                 .offset = count * 4096,
                                 .wire_size = sizeof length};
        struct pollfd ready = {.fd = fd, .events = POLLOUT};
        uint32_t check;

        nc_frame_write(&frame, seed, bytes);
        memcpy(bytes + NC_FRAME_HEADER_BYTES, &length, sizeof length);
        check = htobe32(nc_crc32(seed, bytes + NC_FRAME_HEADER_BYTES, sizeof length));
        memcpy(bytes + NC_FRAME_HEADER_BYTES + sizeof length, &check, sizeof check);
        /* Room for one is room for all of it. */
        if (poll(&ready, 1, 500) == 0)
            return count;
        CHECK(send(fd, bytes, sizeof bytes, MSG_NOSIGNAL) == sizeof bytes);
    }
}

static void rest_while_a_peer_does_not_read(void)
{
    struct end end;
    struct nc_amst_object *received;
    struct nc_amst_object_info info = {0};
    struct nc_err err = {0};
    size_t size = (size_t)4 << 30;
    int to = memfd_create("target", 0);
    uint32_t seed;
    int fd = open_peer(&end, &seed);
    uint64_t count;

    CHECK(ftruncate(to, (off_t)size) == 0);
    CHECK(nc_amst_receive(end.link,
                          &(struct nc_amst_target){
                              .number = 1, .fd = to, .size = size, .chunk = 4096, .sparse = 1},
                          &received, &err) == NC_ERR_OK);
    count = send_until_stuck(fd, seed);
    check_rest();
    nc_amst_object_info(received, &info);
    CHECK(info.done_chunks < count);
    /* It reads, and all goes on. */
    for (int i = 0; i < PATIENCE_MS && info.done_chunks < count; i++) {
        uint8_t acks[4096];

        while (recv(fd, acks, sizeof acks, MSG_DONTWAIT) > 0)
            ;
        (void)usleep(100);
        nc_amst_object_info(received, &info);
    }
    CHECK(info.done_chunks == count);
    (void)close(fd);
    end_object(&end, received);
    nc_amst_close(end.engine);
    (void)close(to);
}

/* --- A peer that is gone --- */

#define SECOND UINT64_C(1000000000)

static void tell_a_dead_peer_from_a_closed_window(void)
{
    struct tcp_info info = {0};
    uint64_t silent = 0;
    uint64_t now = SECOND;
    int timeout = -1;
    socklen_t size = sizeof timeout;
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    struct nc_err err = {0};

    /* The kernel's own time limit does not know the difference. */
    CHECK(nc_tcp_prepare(fd, &err) == NC_ERR_OK);
    CHECK(getsockopt(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &timeout, &size) == 0 && timeout == 0);
    (void)close(fd);
    /* Busy: something is always unanswered, and answers keep coming. */
    info.tcpi_unacked = 5;
    info.tcpi_last_ack_recv = 1;
    for (int i = 0; i < 60; i++, now += SECOND)
        CHECK(!nc_tcp_is_dead(&info, now, &silent));
    /* Silent from now on. */
    for (uint32_t i = 0; i < 10; i++, now += SECOND) {
        info.tcpi_last_ack_recv = i * 1000 + 1;
        info.tcpi_last_data_sent = i * 500;
        CHECK(!nc_tcp_is_dead(&info, now, &silent));
    }
    info.tcpi_last_ack_recv = 10000;
    CHECK(nc_tcp_is_dead(&info, now, &silent));
    /* Its window is closed: probes, of which the last was answered long ago. */
    info = (struct tcp_info){.tcpi_last_ack_recv = 25000, .tcpi_last_data_sent = 60000};
    CHECK(!nc_tcp_is_dead(&info, now, &silent));
    info.tcpi_probes = 1;
    CHECK(!nc_tcp_is_dead(&info, now, &silent));
    CHECK(!nc_tcp_is_dead(&info, now + 9 * SECOND, &silent));
    CHECK(nc_tcp_is_dead(&info, now + 10 * SECOND, &silent));
    /* Data that did not fit is repeated, and answered. */
    silent = 0;
    info = (struct tcp_info){
        .tcpi_unacked = 1, .tcpi_last_ack_recv = 25000, .tcpi_last_data_sent = 25001};
    CHECK(!nc_tcp_is_dead(&info, now, &silent) &&
          !nc_tcp_is_dead(&info, now + 20 * SECOND, &silent));
}

int main(void)
{
    struct nc_err err;

    if (nc_crypto_load(NULL, &err) != NC_ERR_OK) {
        (void)fprintf(stderr, "no libcrypto: %s\n", err.reason);
        return 1;
    }
    tell_a_dead_peer_from_a_closed_window();
    acknowledge_what_is_written();
    go_past_a_hanging_disk(0);
    go_past_a_hanging_disk(1);
    rest_while_a_disk_hangs();
    abort_while_a_disk_hangs();
    rest_while_a_peer_does_not_read();
    return CHECK_RESULT;
}
