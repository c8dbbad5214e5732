/* The loads on a file or a block device. They bypass the page cache, keep several requests in
 * flight with Linux's native AIO, and count a write only once a flush has made it durable. */
#define _GNU_SOURCE
#include "loads.h"

#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/aio_abi.h>
#include <stdbool.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { RANDOM_BYTES = 4 * KIB, RANDOM_DEPTH = 16, SEQUENTIAL_DEPTH = 4, MAX_AREA_MIB = 1 << 20 };

struct area {
    const char *path;
    int fd;
    uint64_t bytes;
};

static struct area open_area(char **arguments, bool writes)
{
    struct area area = {arguments[0], -1, parse_number(arguments[1], 1, MAX_AREA_MIB) * MIB};

    area.fd = open(area.path, (writes ? O_RDWR : O_RDONLY) | O_DIRECT);
    if (area.fd < 0)
        err(1, "cannot open %s for direct I/O", area.path);
    return area;
}

/* Give each block contents of its own, or storage that deduplicates would skip most writes. */
static void mark_blocks(char *buffer, size_t bytes, uint64_t *state)
{
    for (size_t offset = 0; offset < bytes; offset += RANDOM_BYTES)
        *(uint64_t *)(buffer + offset) = next_random(state);
}

static uint64_t new_seed(void)
{
    return (uint64_t)(now_seconds() * 1e9) | 1;
}

static void flush(const struct area *area)
{
    if (fdatasync(area->fd) != 0)
        err(1, "cannot flush %s", area->path);
}

int run_fill(char **arguments)
{
    struct area area = open_area(arguments, true);
    char *buffer = allocate_noise(MIB);
    uint64_t state = new_seed();

    for (uint64_t offset = 0; offset < area.bytes; offset += MIB) {
        mark_blocks(buffer, MIB, &state);
        errno = ENOSPC; /* the meaning of a short write */
        if (pwrite(area.fd, buffer, MIB, (off_t)offset) != MIB)
            err(1, "cannot write to %s", area.path);
    }
    flush(&area);
    return 0;
}

/* Wait for at least one request, and return how many have ended. Each is then in `ended`. */
static long wait_for_requests(aio_context_t context, const struct area *area, struct iocb **ended)
{
    struct io_event events[RANDOM_DEPTH];
    long count = syscall(SYS_io_getevents, context, 1L, (long)RANDOM_DEPTH, events, NULL);

    if (count < 0 && errno != EINTR)
        err(1, "cannot wait for %s", area->path);
    for (long i = 0; i < count; i++) {
        ended[i] = (struct iocb *)(uintptr_t)events[i].obj;
        errno = (int)-events[i].res;
        if (events[i].res < 0)
            err(1, "a request to %s failed", area->path);
        if ((uint64_t)events[i].res != ended[i]->aio_nbytes)
            errx(1, "%s is smaller than the area", area->path);
    }
    return count < 0 ? 0 : count;
}

static int run_load(char **arguments, bool is_random, bool writes)
{
    double seconds = parse_seconds(arguments[0]);
    struct area area = open_area(arguments + 1, writes);
    size_t bytes = is_random ? RANDOM_BYTES : MIB;
    long depth = is_random ? RANDOM_DEPTH : SEQUENTIAL_DEPTH, idle_count = depth;
    char *buffers = allocate_noise((size_t)depth * bytes);
    struct iocb requests[RANDOM_DEPTH], *idle[RANDOM_DEPTH];
    uint64_t state = new_seed(), submitted = 0;
    aio_context_t context = 0;

    if (syscall(SYS_io_setup, depth, &context) != 0)
        err(1, "cannot use asynchronous I/O");
    for (long i = 0; i < depth; i++) {
        requests[i] = (struct iocb){.aio_lio_opcode = writes ? IOCB_CMD_PWRITE : IOCB_CMD_PREAD,
                                    .aio_fildes = (uint32_t)area.fd,
                                    .aio_buf = (uintptr_t)(buffers + (size_t)i * bytes),
                                    .aio_nbytes = bytes};
        idle[i] = &requests[i];
    }
    double began = now_seconds();

    do {
        for (; idle_count > 0; idle_count--, submitted++) {
            struct iocb *request = idle[idle_count - 1];
            uint64_t block = is_random ? next_random(&state) : submitted;

            request->aio_offset = (int64_t)(block % (area.bytes / bytes) * bytes);
            if (writes)
                mark_blocks((char *)(uintptr_t)request->aio_buf, bytes, &state);
            if (syscall(SYS_io_submit, context, 1L, &request) != 1)
                err(1, "cannot submit a request to %s", area.path);
        }
        idle_count = wait_for_requests(context, &area, idle);
    } while (now_seconds() - began < seconds);
    while (idle_count < depth)
        idle_count += wait_for_requests(context, &area, idle);
    if (writes)
        flush(&area);
    return print_rate((double)submitted * (is_random ? 1 : (double)bytes), began);
}

int run_random_read(char **arguments)
{
    return run_load(arguments, true, false);
}

int run_random_write(char **arguments)
{
    return run_load(arguments, true, true);
}

int run_sequential_read(char **arguments)
{
    return run_load(arguments, false, false);
}

int run_sequential_write(char **arguments)
{
    return run_load(arguments, false, true);
}
