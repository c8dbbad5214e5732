/*
 * The loads of `novacron cluster test --speed`. A host has this program as novacron-loads, and the
 * test guest as /opt/loads. Each load has one thread, runs for MS milliseconds, and prints a rate.
 *
 * - cpu MS: steps of integer arithmetic a second.
 * - hashing MS: bytes of SHA-256 a second.
 * - memory-copy MS: bytes a second. memory-random MS: dependent reads a second.
 * - random-read|random-write MS PATH MIB: requests a second, in the first MIB of a file or device.
 * - sequential-read|sequential-write MS PATH MIB: bytes a second.
 * - send MS ADDRESS PORT WAIT_SECONDS: bytes a second through a TCP connection to a sink.
 *
 * The other commands measure nothing:
 *
 * - version: print the version of the loads.
 * - fill PATH MIB: write all of the area, so that no load meets a hole. It OVERWRITES that area, as
 *   the writing loads do.
 * - sink ADDRESS PORT: print the port, which may be given as 0, and discard what connections send.
 * - digest portable|fastest: print the SHA-256 of the input, by the code that `hashing` times.
 */
#define _GNU_SOURCE
#include "loads.h"

#include <err.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

/* Rates of two versions cannot be compared. Raise it with any change to a load, together with
 * VERSION in novacron/orchestration/checks/selftest/loads.py. */
enum { VERSION = 1 };

enum {
    MAX_MILLISECONDS = 60000,
    LIFE_SECONDS = 600, /* so that it ends even if whoever started it was killed */
    HUGE_PAGE_BYTES = 2 * MIB,
};

double now_seconds(void)
{
    struct timespec now;

    clock_gettime(CLOCK_MONOTONIC, &now);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

uint64_t parse_number(const char *text, uint64_t least, uint64_t most)
{
    char *end;
    uint64_t number = strtoull(text, &end, 10);

    if (end == text || *end != '\0' || number < least || number > most)
        errx(EXIT_USAGE, "%s is no number from %ju to %ju", text, (uintmax_t)least,
             (uintmax_t)most);
    return number;
}

double parse_seconds(const char *milliseconds)
{
    return (double)parse_number(milliseconds, 1, MAX_MILLISECONDS) / 1000;
}

void *allocate_noise(size_t bytes)
{
    uint64_t state = 0x9E3779B97F4A7C15U;
    void *memory;

    errno = posix_memalign(&memory, HUGE_PAGE_BYTES, bytes);
    if (errno != 0)
        err(EXIT_FAILURE, "cannot allocate %zu bytes", bytes);
    /* As QEMU does for a guest's RAM. It fails on a kernel without huge pages, which is fine. */
    (void)madvise(memory, bytes, MADV_HUGEPAGE);
    for (uint64_t *word = memory, *end = word + bytes / sizeof *word; word < end; word++)
        *word = next_random(&state);
    return memory;
}

int print_rate(double amount, double began)
{
    return printf("%.1f\n", amount / (now_seconds() - began)) < 0;
}

int repeat(void (*step)(void), double amount, double seconds)
{
    double began = now_seconds(), done = 0;

    do {
        step();
        done += amount;
    } while (now_seconds() - began < seconds);
    return print_rate(done, began);
}

static int run_version(char **arguments)
{
    (void)arguments;
    return printf("%d\n", VERSION) < 0;
}

static const struct command {
    const char *name;
    int arguments;
    int (*run)(char **arguments);
} commands[] = {
    {"version", 0, run_version},
    {"cpu", 1, run_cpu},
    {"hashing", 1, run_hashing},
    {"digest", 1, run_digest},
    {"memory-copy", 1, run_memory_copy},
    {"memory-random", 1, run_memory_random},
    {"fill", 2, run_fill},
    {"random-read", 3, run_random_read},
    {"random-write", 3, run_random_write},
    {"sequential-read", 3, run_sequential_read},
    {"sequential-write", 3, run_sequential_write},
    {"sink", 2, run_sink},
    {"send", 4, run_send},
};

int main(int count, char **arguments)
{
    alarm(LIFE_SECONDS);
    for (size_t i = 0; i < sizeof commands / sizeof *commands; i++)
        if (count == commands[i].arguments + 2 && strcmp(arguments[1], commands[i].name) == 0)
            return commands[i].run(arguments + 2);
    errx(EXIT_USAGE, "unknown command, or wrong number of arguments");
}
