/*
 * The guest's side of `novacron cluster test`. It only reports what it finds; the node judges.
 *
 * - facts: print the CPUs, memory and firmware as JSON.
 * - clock: print the monotonic clock and the time of day, in milliseconds.
 * - disk, journal: see probe_disk.c.
 * - reflect, frames, echo, connect, link: see probe_network.c.
 */
#define _GNU_SOURCE
#include "probe.h"

#include <cpuid.h>
#include <err.h>
#include <inttypes.h>
#include <sched.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/sysinfo.h>
#include <time.h>
#include <unistd.h>

/* Raise it together with GUEST_VERSION in novacron/orchestration/checks/selftest/guests.py. */
enum { VERSION = 1 };

static uint64_t read_clock_ms(clockid_t clock)
{
    struct timespec now;

    clock_gettime(clock, &now);
    return (uint64_t)now.tv_sec * 1000 + (uint64_t)now.tv_nsec / NS_PER_MS;
}

uint64_t now_ms(void)
{
    return read_clock_ms(CLOCK_MONOTONIC);
}

void generate(uint64_t *words, size_t count, uint64_t seed, uint64_t number)
{
    uint64_t state = ((seed << 32 ^ number) * 0x9E3779B97F4A7C15U) | 1;

    for (size_t i = 0; i < count; i++) {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        words[i] = state + number;
    }
}

void publish(const char *path, const char *format, ...)
{
    char draft[64];
    va_list values;

    snprintf(draft, sizeof draft, "%s.new", path);
    FILE *file = fopen(draft, "w");
    if (!file) {
        err(1, "%s", draft);
    }
    va_start(values, format);
    vfprintf(file, format, values);
    va_end(values);
    if (fclose(file) || rename(draft, path)) {
        err(1, "%s", path);
    }
}

void detach(void)
{
    if (daemon(0, 0)) {
        err(1, "daemon");
    }
}

/* Count the vCPUs on which this program has really run. */
static int count_working_cpus(void)
{
    int working = 0;

    for (int cpu = 0; cpu < get_nprocs_conf(); cpu++) {
        cpu_set_t only;
        CPU_ZERO(&only);
        CPU_SET(cpu, &only);
        working += !sched_setaffinity(0, sizeof only, &only) && sched_getcpu() == cpu;
    }
    return working;
}

static const char *read_cpu_flags(void)
{
    static char line[8192];
    FILE *file = fopen("/proc/cpuinfo", "r");

    while (file && fgets(line, sizeof line, file)) {
        if (!strncmp(line, "flags", 5)) {
            line[strcspn(line, "\n")] = 0;
            fclose(file);
            return strchr(line, ':') + 1;
        }
    }
    errx(1, "/proc/cpuinfo has no flags");
}

static const char *as_json(int condition)
{
    return condition ? "true" : "false";
}

static int run_facts(char **arguments)
{
    unsigned leaves, signature[3];
    struct sysinfo memory;

    (void)arguments;
    sysinfo(&memory);
    __cpuid(0x40000000, leaves, signature[0], signature[1], signature[2]);
    (void)leaves;
    printf("{\"version\": %d, \"cpus\": %d, \"memory_bytes\": %" PRIu64 ", \"hyperv\": %s, "
           "\"uefi\": %s, \"tpm\": %s, \"flags\": \"%s\"}\n",
           VERSION, count_working_cpus(), (uint64_t)memory.totalram * memory.mem_unit,
           as_json(!memcmp(signature, "Microsoft Hv", sizeof signature)),
           as_json(!access("/sys/firmware/efi", F_OK)),
           as_json(!access("/sys/firmware/acpi/tables/TPM2", F_OK)), read_cpu_flags());
    return 0;
}

static int run_clock(char **arguments)
{
    (void)arguments;
    printf("%" PRIu64 " %" PRIu64 "\n", now_ms(), read_clock_ms(CLOCK_REALTIME));
    return 0;
}

static const struct command {
    const char *name;
    int arguments;
    int (*run)(char **arguments);
} commands[] = {
    {"facts", 0, run_facts},     {"clock", 0, run_clock},     {"disk", 5, run_disk},
    {"journal", 4, run_journal}, {"reflect", 2, run_reflect}, {"frames", 5, run_frames},
    {"echo", 1, run_echo},       {"connect", 3, run_connect}, {"link", 1, run_link},
};

int main(int count, char **arguments)
{
    for (size_t i = 0; i < sizeof commands / sizeof *commands; i++) {
        if (count == commands[i].arguments + 2 && !strcmp(arguments[1], commands[i].name)) {
            return commands[i].run(arguments + 2);
        }
    }
    errx(2, "unknown command, or wrong number of arguments");
}
