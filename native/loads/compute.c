/* The loads on the CPU and on memory. A host's program and the guest's may come from different
 * compilers and C libraries, so each loop is one that leaves them no choice, and calls nothing. */
#include "loads.h"

enum {
    CPU_STEPS = 1 << 18,
    AREA_BYTES = 256 * MIB, /* more than the caches that one core can use */
    AREA_WORDS = AREA_BYTES / 8,
    COPY_BYTES = 4 * MIB,
    RANDOM_READS = 1 << 14,
};

typedef uint64_t vector __attribute__((vector_size(16), may_alias));

static uint64_t state = 1;
static uint64_t *area;

static void calculate(void)
{
    uint64_t value = state;

    for (int i = 0; i < CPU_STEPS; i++) {
        next_random(&value);
        KEEP(value);
    }
    state = value;
}

int run_cpu(char **arguments)
{
    return repeat(calculate, CPU_STEPS, parse_seconds(arguments[0]));
}

/* From the area's first half to its second, one piece after the other. */
static void copy_piece(void)
{
    static size_t offset;
    const vector *from = (const vector *)((char *)area + offset);
    vector *to = (vector *)((char *)area + offset + AREA_BYTES / 2);

    for (const vector *end = from + COPY_BYTES / sizeof *from; from < end; from += 4, to += 4) {
        to[0] = from[0];
        to[1] = from[1];
        to[2] = from[2];
        to[3] = from[3];
        KEEP(to);
    }
    offset = (offset + COPY_BYTES) % (AREA_BYTES / 2);
}

int run_memory_copy(char **arguments)
{
    double seconds = parse_seconds(arguments[0]);

    area = allocate_noise(AREA_BYTES);
    return repeat(copy_piece, COPY_BYTES, seconds);
}

/* Each address follows from the last word, so the CPU waits for every read and its page walk. */
static void read_at_random(void)
{
    uint64_t value = state;

    for (int i = 0; i < RANDOM_READS; i++)
        value = value * 0x9E3779B97F4A7C15U + area[(value >> 32) % AREA_WORDS];
    KEEP(value);
    state = value;
}

int run_memory_random(char **arguments)
{
    double seconds = parse_seconds(arguments[0]);

    area = allocate_noise(AREA_BYTES);
    return repeat(read_at_random, RANDOM_READS, seconds);
}
