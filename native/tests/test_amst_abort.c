/* Objects that are aborted at any moment, and freed as soon as the engine says that it is done with
 * them. Threads of the engine often rest after they gave up a lock, so that what they still touch
 * then is gone; the sanitizers see it. */
#define _GNU_SOURCE

#include "amst_pair.h"

#include <dlfcn.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <sys/mman.h>

#define ROUNDS 15

static _Atomic bool resting;
static int (*real_unlock)(pthread_mutex_t *);
static _Thread_local uint32_t drawn;
static _Thread_local bool ours; /* the test's own thread */

int pthread_mutex_unlock(pthread_mutex_t *mutex)
{
    int code = real_unlock(mutex);

    drawn = drawn * 1664525u + 1013904223u;
    if (!ours && atomic_load(&resting) && drawn >> 30 == 0)
        (void)usleep(drawn >> 20 & 511);
    return code;
}

enum kind { MEMORY, STABLE, HOLE, FILES, PIPES, KINDS };

/* One object from a to b, one end of which is ended first, after `wait_us`. */
static void abort_one(struct engines *pair, enum kind kind, uint32_t number, unsigned wait_us)
{
    /* A hole is one frame, which takes its time to write. */
    size_t size = (kind == HOLE ? 4096 : 200) * (size_t)4096;
    uint8_t *from = calloc(1, size);
    uint8_t *to = malloc(size);
    int file = memfd_create("file", 0);
    int in[2] = {-1, -1};
    int out[2] = {-1, -1};
    struct nc_amst_object *sent;
    struct nc_amst_object *received;
    struct nc_err err = {0};

    if (kind == HOLE)
        CHECK(ftruncate(file, (off_t)size) == 0);
    else
        fill(from, size, number);
    if (kind == PIPES) {
        CHECK(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, in) == 0);
        CHECK(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, out) == 0);
        CHECK(write(in[0], from, 10000) == 10000);
        CHECK(shutdown(in[0], SHUT_WR) == 0);
        CHECK(nc_amst_pipe_receive(pair->b.link,
                                   &(struct nc_amst_pipe){
                                       .tag = 2, .number = number, .fd = out[1], .window = 1 << 20},
                                   &received, &err) == NC_ERR_OK);
        CHECK(nc_amst_pipe_send(
                  pair->a.link,
                  &(struct nc_amst_pipe){
                      .tag = 2, .number = number, .fd = in[1], .window = 1 << 20, .chunk = 4096},
                  &sent, &err) == NC_ERR_OK);
    } else {
        struct nc_amst_target target = {
            .number = number, .fd = -1, .size = size, .chunk = 4096, .base_fd = -1};
        struct nc_amst_source source = {.number = number,
                                        .fd = -1,
                                        .memory = from,
                                        .size = size,
                                        .chunk = 4096,
                                        .stable = kind == STABLE,
                                        .base_fd = -1};

        if (kind == FILES)
            target.fd = file;
        else
            target.memory = to;
        if (kind == HOLE) {
            source.fd = file;
            source.memory = NULL;
            source.sparse = 1;
        }
        CHECK(nc_amst_receive(pair->b.link, &target, &received, &err) == NC_ERR_OK);
        CHECK(nc_amst_send(pair->a.link, &source, &sent, &err) == NC_ERR_OK);
    }
    (void)usleep(wait_us);
    if (number % 2 == 0) {
        end_object(&pair->a, sent);
        free(from);
        end_object(&pair->b, received);
        free(to);
    } else {
        end_object(&pair->b, received);
        free(to);
        end_object(&pair->a, sent);
        free(from);
    }
    for (int i = 0; i < 2; i++) {
        if (in[i] >= 0) {
            (void)close(in[i]);
            (void)close(out[i]);
        }
    }
    (void)close(file);
}

int main(void)
{
    struct engines pair;
    void *found = dlsym(RTLD_NEXT, "pthread_mutex_unlock");
    uint32_t number = 1;

    memcpy(&real_unlock, &found, sizeof found);
    ours = true;
    for (int encrypt = 0; encrypt < 2; encrypt++) {
        open_engines(&pair, encrypt, 2);
        (void)add_stream(&pair, 1);
        (void)add_stream(&pair, 2);
        CHECK(await(&pair.a, NC_AMST_STREAM_UP, 2) && await(&pair.b, NC_AMST_STREAM_UP, 2));
        atomic_store(&resting, true);
        for (enum kind kind = 0; kind < KINDS; kind++) {
            for (unsigned i = 0; i < ROUNDS; i++, number++)
                abort_one(&pair, kind, number, i * 150);
        }
        atomic_store(&resting, false);
        close_engines(&pair);
    }
    return CHECK_RESULT;
}
