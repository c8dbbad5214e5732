/* What the parts of `loads` share. main.c lists its commands. */
#ifndef LOADS_H
#define LOADS_H

#include <stddef.h>
#include <stdint.h>

enum { KIB = 1 << 10, MIB = 1 << 20, EXIT_USAGE = 2 };

/* Keeps the compiler from dropping or merging the work that has led to `value`. */
#define KEEP(value) __asm__ volatile("" : "+r"(value) : : "memory")

double now_seconds(void);

/* Exits unless `text` is a number in that range. */
uint64_t parse_number(const char *text, uint64_t least, uint64_t most);

/* Parse the duration of a load, which is given in milliseconds. */
double parse_seconds(const char *milliseconds);

/* xorshift64. `state` must not be 0. */
static inline uint64_t next_random(uint64_t *state)
{
    *state ^= *state << 13;
    *state ^= *state >> 7;
    *state ^= *state << 17;
    return *state;
}

/* Return memory that is filled with noise, so that nothing compresses it or shares its pages. */
void *allocate_noise(size_t bytes);

/* Print `amount` per second since `began`, and return the exit status. */
int print_rate(double amount, double began);

/* Call `step`, which does `amount` of work, again and again, and print the rate. */
int repeat(void (*step)(void), double amount, double seconds);

int run_cpu(char **arguments);
int run_memory_copy(char **arguments);
int run_memory_random(char **arguments);
int run_hashing(char **arguments);
int run_digest(char **arguments);
int run_fill(char **arguments);
int run_random_read(char **arguments);
int run_random_write(char **arguments);
int run_sequential_read(char **arguments);
int run_sequential_write(char **arguments);
int run_sink(char **arguments);
int run_send(char **arguments);

#endif
