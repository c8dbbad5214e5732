/*
 * Disk contents that follow from a seed, so that the node knows what any later guest must find.
 *
 * - disk write|check DEVICE SEED OFFSET_MIB MIB: check prints the number of wrong 4 KiB blocks.
 * - journal write DEVICE SEED OFFSET_MIB: write numbered records into a ring, in the background.
 *   JOURNAL_STATUS has the number of the last one that the disk has confirmed as durable.
 * - journal check DEVICE SEED OFFSET_MIB: print the newest record's number, and how many of the
 *   records before it are wrong.
 */
#define _GNU_SOURCE
#include "probe.h"

#include <err.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define JOURNAL_STATUS "/run/journal"

enum {
    BLOCK_BYTES = 4096,
    BLOCK_WORDS = BLOCK_BYTES / 8,
    MIB = 1 << 20,
    BLOCKS_PER_MIB = MIB / BLOCK_BYTES,
    GROWTH_WAIT_MS = 20000,
    JOURNAL_PAUSE_MICROSECONDS = 50000,
};

static _Alignas(BLOCK_BYTES) uint64_t buffer[BLOCKS_PER_MIB][BLOCK_WORDS];

/* O_DIRECT: the guest's page cache would hide what the disk holds. */
static int open_disk(const char *path, uint64_t least_mib)
{
    int fd = open(path, O_RDWR | O_DIRECT);

    if (fd < 0) {
        err(1, "%s", path);
    }
    /* The kernel learns of a resize a moment after QEMU. */
    for (uint64_t began = now_ms(); lseek(fd, 0, SEEK_END) < (off_t)(least_mib * MIB);) {
        if (now_ms() - began > GROWTH_WAIT_MS) {
            errx(1, "%s is smaller than %" PRIu64 " MiB", path, least_mib);
        }
        usleep(20000);
    }
    return fd;
}

static void read_mib(int fd, uint64_t mib)
{
    if (pread(fd, buffer, MIB, (off_t)(mib * MIB)) != MIB) {
        err(1, "cannot read at %" PRIu64 " MiB", mib);
    }
}

static void write_durably(int fd, size_t bytes, uint64_t offset)
{
    if (pwrite(fd, buffer, bytes, (off_t)offset) != (ssize_t)bytes || fdatasync(fd)) {
        err(1, "cannot write at byte %" PRIu64, offset);
    }
}

static void make_block(uint64_t *words, uint64_t seed, uint64_t number)
{
    generate(words, BLOCK_WORDS, seed, number);
    words[0] = number;
}

static bool is_block(const uint64_t *words, uint64_t seed, uint64_t number)
{
    uint64_t expected[BLOCK_WORDS];

    make_block(expected, seed, number);
    return !memcmp(expected, words, BLOCK_BYTES);
}

int run_disk(char **arguments)
{
    bool writes = !strcmp(arguments[0], "write");
    uint64_t seed = strtoull(arguments[2], NULL, 10), first = strtoull(arguments[3], NULL, 10);
    uint64_t end = first + strtoull(arguments[4], NULL, 10), wrong = 0;
    int fd = open_disk(arguments[1], end);

    for (uint64_t mib = first; mib < end; mib++) {
        if (writes) {
            for (uint64_t i = 0; i < BLOCKS_PER_MIB; i++) {
                make_block(buffer[i], seed, mib * BLOCKS_PER_MIB + i);
            }
            write_durably(fd, MIB, mib * MIB);
        }
        read_mib(fd, mib);
        for (uint64_t i = 0; i < BLOCKS_PER_MIB; i++) {
            wrong += !is_block(buffer[i], seed, mib * BLOCKS_PER_MIB + i);
        }
    }
    printf("%" PRIu64 "\n", wrong);
    return 0;
}

static int check_journal(uint64_t seed)
{
    uint64_t newest = 0, wrong = 0;

    for (uint64_t i = 0; i < BLOCKS_PER_MIB; i++) {
        if (buffer[i][0] > newest && is_block(buffer[i], seed, buffer[i][0])) {
            newest = buffer[i][0];
        }
    }
    /* Not the oldest: the power cut may have torn the write that was replacing it. */
    for (uint64_t age = 0; age < BLOCKS_PER_MIB - 1 && age < newest; age++) {
        wrong += !is_block(buffer[(newest - age) % BLOCKS_PER_MIB], seed, newest - age);
    }
    printf("%" PRIu64 " %" PRIu64 "\n", newest, wrong);
    return 0;
}

int run_journal(char **arguments)
{
    uint64_t seed = strtoull(arguments[2], NULL, 10), mib = strtoull(arguments[3], NULL, 10);
    int fd = open_disk(arguments[1], mib + 1);

    if (strcmp(arguments[0], "write")) {
        read_mib(fd, mib);
        return check_journal(seed);
    }
    for (uint64_t number = 1;; number++) {
        make_block(buffer[0], seed, number);
        write_durably(fd, BLOCK_BYTES, mib * MIB + number % BLOCKS_PER_MIB * BLOCK_BYTES);
        publish(JOURNAL_STATUS, "%" PRIu64 "\n", number);
        if (number == 1) {
            detach();
        }
        usleep(JOURNAL_PAUSE_MICROSECONDS);
    }
}
