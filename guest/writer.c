/*
 * Writes to a disk and to memory without end, and notices every write that is lost.
 *
 * Usage: writer DEVICE MIB. It uses the first MIB MiB of DEVICE, which must be zeros, and as much
 * memory. A block's content follows from its number and version: zeros, compressible or noise. Each
 * block is verified before it is overwritten, so that a later write cannot hide a loss.
 *
 * SIGUSR1 verifies all blocks and creates REPORT: "WRITES LOST_DISK_BLOCKS LOST_PAGES".
 */
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/fs.h>
#include <signal.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>

#define REPORT "/run/writer"

enum {
    BLOCK_BYTES = 4096,
    BLOCK_WORDS = BLOCK_BYTES / 8,
    BLOCKS_PER_MIB = 256,
    CLUSTER_BLOCKS = 16, /* qcow2 frees a zeroed cluster, and allocates it again when written */
    ZEROED_ONE_IN = 4,
    PAUSE_MICROSECONDS = 1000,
};

struct medium {
    int fd; /* -1 for memory */
    uint64_t *memory;
    uint64_t *versions; /* 0: zeros */
    unsigned long lost;
};

static _Alignas(BLOCK_BYTES) uint64_t buffer[CLUSTER_BLOCKS * BLOCK_WORDS];
static volatile sig_atomic_t report_wanted;

static uint64_t next_random(uint64_t *state)
{
    *state ^= *state << 13;
    *state ^= *state >> 7;
    *state ^= *state << 17;
    return *state;
}

/* Odd versions differ from each other in a few words only, which makes them travel as deltas. */
static void generate(uint64_t *words, uint64_t block, uint64_t version)
{
    uint64_t state = (version << 24 | block) * 0x9E3779B97F4A7C15U;

    for (int i = 0; i < BLOCK_WORDS; i++) {
        words[i] = !version ? 0 : version % 2 && i % 64 ? block : next_random(&state);
    }
}

static void verify(struct medium *medium, uint64_t first, uint64_t count)
{
    uint64_t expected[BLOCK_WORDS];
    const uint64_t *found = medium->fd < 0 ? medium->memory + first * BLOCK_WORDS : buffer;
    size_t bytes = count * BLOCK_BYTES;

    if (medium->fd >= 0 &&
        pread(medium->fd, buffer, bytes, (off_t)(first * BLOCK_BYTES)) != (ssize_t)bytes) {
        err(1, "cannot read block %lu", first);
    }
    for (uint64_t i = 0; i < count; i++) {
        generate(expected, first + i, medium->versions[first + i]);
        if (memcmp(expected, found + i * BLOCK_WORDS, BLOCK_BYTES)) {
            warnx("%s %lu is not at version %lu", medium->fd < 0 ? "page" : "disk block", first + i,
                  medium->versions[first + i]);
            medium->lost++;
        }
    }
}

static bool zero_disk(int fd, uint64_t offset, uint64_t bytes)
{
    const int mode = FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE;

    return !fallocate(fd, mode, (off_t)offset, (off_t)bytes) ||
           !ioctl(fd, BLKZEROOUT, (uint64_t[]){offset, bytes});
}

static void overwrite(struct medium *medium, uint64_t first, uint64_t count, uint64_t version)
{
    uint64_t *words = medium->fd < 0 ? medium->memory + first * BLOCK_WORDS : buffer;
    uint64_t offset = first * BLOCK_BYTES, bytes = count * BLOCK_BYTES;

    verify(medium, first, count);
    for (uint64_t i = 0; i < count; i++) {
        generate(words + i * BLOCK_WORDS, first + i, version);
        medium->versions[first + i] = version;
    }
    if (medium->fd >= 0 &&
        !(version ? pwrite(medium->fd, buffer, bytes, (off_t)offset) == (ssize_t)bytes
                  : zero_disk(medium->fd, offset, bytes))) {
        err(1, "cannot write block %lu", first);
    }
}

static void report(struct medium media[2], uint64_t blocks, uint64_t writes)
{
    for (uint64_t first = 0; first < blocks; first += CLUSTER_BLOCKS) {
        verify(&media[0], first, CLUSTER_BLOCKS);
        verify(&media[1], first, CLUSTER_BLOCKS);
    }
    FILE *file = fopen(REPORT ".new", "w");
    if (!file || fprintf(file, "%lu %lu %lu\n", writes, media[0].lost, media[1].lost) < 0 ||
        fclose(file) || rename(REPORT ".new", REPORT)) {
        err(1, REPORT);
    }
}

static void request_report(int number)
{
    (void)number;
    report_wanted = 1;
}

int main(int count, char **arguments)
{
    uint64_t blocks = count == 3 ? strtoul(arguments[2], NULL, 10) * BLOCKS_PER_MIB : 0;
    uint64_t state = 88172645463325252U;

    if (!blocks) {
        errx(2, "usage: writer DEVICE MIB");
    }
    /* O_DIRECT: the guest's page cache would hide what the disk holds. */
    struct medium media[2] = {
        {open(arguments[1], O_RDWR | O_DIRECT), NULL, calloc(blocks, 8), 0},
        {-1, aligned_alloc(BLOCK_BYTES, blocks * BLOCK_BYTES), calloc(blocks, 8), 0},
    };
    if (media[0].fd < 0 || !media[0].versions || !media[1].memory || !media[1].versions) {
        err(1, "%s", arguments[1]);
    }
    memset(media[1].memory, 0, blocks * BLOCK_BYTES);
    signal(SIGUSR1, request_report);
    if (daemon(0, 1)) {
        err(1, "daemon");
    }
    for (uint64_t writes = 1;; writes++) {
        for (int i = 0; i < 2; i++) {
            uint64_t first = next_random(&state) % blocks, offset = first % CLUSTER_BLOCKS;
            if (next_random(&state) % ZEROED_ONE_IN) {
                uint64_t run = 1 + next_random(&state) % (CLUSTER_BLOCKS - offset);
                overwrite(&media[i], first, run, writes);
            } else {
                overwrite(&media[i], first - offset, CLUSTER_BLOCKS, 0);
            }
        }
        if (report_wanted) {
            report_wanted = 0;
            report(media, blocks, writes);
        }
        usleep(PAUSE_MICROSECONDS);
    }
}
