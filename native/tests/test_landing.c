#define _GNU_SOURCE

#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdbool.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#include "check.h"
#include "nc_landing.h"

#define PAGE ((size_t)4096)
#define PAGES (5u * 512 + 2)
#define SIZE (PAGES * PAGE)
#define UNTOUCHED 700u /* the pages below get nothing */

enum way { SHARED, BY_PID, BY_DESCRIPTOR };

static int open_of(pid_t pid, const char *name, int flags)
{
    char path[64];

    (void)snprintf(path, sizeof path, "/proc/%d/%s", (int)pid, name);
    return open(path, flags);
}

/* RAM with two pages that its owner has written to. Private RAM is that of a waiting child. */
static struct nc_guest_ram make_ram(enum way way, pid_t *ret_child)
{
    uint8_t *memory = mmap(NULL, SIZE, PROT_READ | PROT_WRITE,
                           (way == SHARED ? MAP_SHARED : MAP_PRIVATE) | MAP_ANONYMOUS, -1, 0);

    if (memory == MAP_FAILED)
        abort();
    (void)madvise(memory, SIZE, MADV_NOHUGEPAGE);
    memory[3 * PAGE] = memory[SIZE - 1] = 0x5a;
    if (way == SHARED)
        return (struct nc_guest_ram){.memory = memory, .size = SIZE};
    if ((*ret_child = fork()) < 0)
        abort();
    while (*ret_child == 0)
        (void)pause();
    (void)munmap(memory, SIZE);
    return (struct nc_guest_ram){.descriptor = open_of(*ret_child, "mem", O_RDWR),
                                 .page_map = open_of(*ret_child, "pagemap", O_RDONLY),
                                 .pid = way == BY_PID ? *ret_child : 0,
                                 .address = (uintptr_t)memory,
                                 .size = SIZE};
}

static void end_child(pid_t child)
{
    CHECK(kill(child, SIGKILL) == 0 && waitpid(child, NULL, 0) == child);
}

static size_t count_allocated(const struct nc_guest_ram *ram)
{
    static uint64_t entries[PAGES];
    size_t count = 0;

    CHECK(pread(ram->page_map, entries, sizeof entries, (off_t)(ram->address / PAGE * 8)) ==
          (ssize_t)sizeof entries);
    for (size_t i = 0; i < PAGES; i++)
        count += entries[i] >> 56 & 1; /* mapped here alone, unlike the zero page */
    return count;
}

static uint8_t wanted[SIZE];

struct lane {
    const struct nc_guest_ram *ram;
    uint32_t number;
    int code;
};

/* Every other huge page: first a wrong version and a gap, then the right one, in long runs. */
static void *land(void *argument)
{
    struct lane *lane = argument;
    struct nc_landing *landing;
    int code = nc_landing_open(lane->ram, &landing, NULL);

    for (uint32_t page = UNTOUCHED; page < PAGES - 1; page++) {
        if (page / 512 % 2 != lane->number)
            continue;
        if (page % 100 == 0)
            code |= nc_landing_put(landing, page, wanted + (page + 1) * PAGE, NULL);
        code |= page % 300 == 0 ? nc_landing_zero(landing, page, NULL)
                                : nc_landing_put(landing, page, wanted + page * PAGE, NULL);
    }
    lane->code = code | nc_landing_flush(landing, NULL);
    nc_landing_close(landing);
    return NULL;
}

static void pages_land_and_the_rest_is_zero(enum way way)
{
    static uint8_t found[SIZE];
    static uint32_t backwards[PAGES];
    pid_t child = 0;
    struct nc_guest_ram ram = make_ram(way, &child);
    struct lane lanes[2] = {{&ram, 0, -1}, {&ram, 1, -1}};
    struct nc_landing *landing;
    pthread_t thread;

    CHECK(nc_guest_ram_clear(&ram, NULL) == NC_ERR_OK);
    CHECK(way == SHARED || count_allocated(&ram) == 2);
    if (pthread_create(&thread, NULL, land, &lanes[1]) != 0)
        abort();
    (void)land(&lanes[0]);
    (void)pthread_join(thread, NULL);
    CHECK(lanes[0].code == NC_ERR_OK && lanes[1].code == NC_ERR_OK);
    CHECK(way == SHARED || count_allocated(&ram) == PAGES - UNTOUCHED + 1);
    if (way == SHARED)
        memcpy(found, ram.memory, SIZE);
    else
        CHECK(pread(ram.descriptor, found, SIZE, (off_t)ram.address) == (ssize_t)SIZE);
    CHECK(memcmp(found, wanted, SIZE) == 0);

    for (uint32_t i = 0; i < PAGES; i++)
        backwards[i] = PAGES - 1 - i;
    CHECK(nc_landing_open(&ram, &landing, NULL) == NC_ERR_OK);
    CHECK(nc_landing_put(landing, 0, wanted + UNTOUCHED * PAGE, NULL) == NC_ERR_OK);
    CHECK(nc_landing_get(landing, backwards, PAGES, found, NULL) == NC_ERR_OK);
    for (uint32_t i = 0; i < PAGES; i++)
        CHECK(memcmp(found + backwards[i] * PAGE, wanted + (i ? i : UNTOUCHED) * PAGE, PAGE) == 0);
    CHECK(nc_landing_put(landing, PAGES, wanted, NULL) == NC_ERR_PROTOCOL);
    CHECK(nc_landing_get(landing, &(uint32_t){UINT32_MAX}, 1, found, NULL) == NC_ERR_PROTOCOL);
    nc_landing_close(landing);
    if (way != SHARED)
        end_child(child);
}

static void a_process_that_got_the_pid_is_not_written_to(void)
{
    pid_t child = 0, other = 0;
    struct nc_guest_ram ram = make_ram(BY_PID, &child), bystander = make_ram(BY_PID, &other);
    struct nc_landing *landing;
    uint8_t byte = 0;

    end_child(child);
    ram.pid = other;
    ram.address = bystander.address;
    CHECK(nc_guest_ram_clear(&ram, NULL) != NC_ERR_OK);
    CHECK(nc_landing_open(&ram, &landing, NULL) == NC_ERR_OK);
    CHECK(nc_landing_zero(landing, 3, NULL) == NC_ERR_OK);
    CHECK(nc_landing_flush(landing, NULL) == NC_ERR_CLOSED);
    nc_landing_close(landing);
    CHECK(pread(bystander.descriptor, &byte, 1, (off_t)(ram.address + 3 * PAGE)) == 1);
    CHECK(byte == 0x5a);
    end_child(other);
}

int main(void)
{
    for (size_t i = UNTOUCHED * PAGE; i < SIZE - PAGE; i++)
        wanted[i] = i / PAGE % 300 == 0 ? 0 : (uint8_t)(i / PAGE * 7 + i % 251 + i / PAGE / 256);
    pages_land_and_the_rest_is_zero(SHARED);
    pages_land_and_the_rest_is_zero(BY_PID);
    pages_land_and_the_rest_is_zero(BY_DESCRIPTOR);
    a_process_that_got_the_pid_is_not_written_to();
    return CHECK_RESULT;
}
