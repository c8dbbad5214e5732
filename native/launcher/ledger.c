#include "launcher.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/un.h>
#include <unistd.h>

/* A crash of the launcher kills the covered children, and their writes may go on. So a file beside
 * the socket lists them, and the next launcher takes no watchdog device before their barriers have
 * passed. A reboot ends all writes, so the file needs no fsync. Upgrades use the same lines. */

static char path[sizeof(struct sockaddr_un) + 16], boot_line[64];

/* The root is in hexadecimal, since a path may contain a newline. */
void ledger_write_pools(FILE *file)
{
    for (int i = 0; i < MAX_POOLS; i++) {
        const struct pool *pool = &launcher.pools[i];

        if (pool->root[0] == '\0')
            continue;
        (void)fprintf(file, "pool %d %d ", i, (int)pool->reader);
        for (const char *letter = pool->root; *letter != '\0'; letter++)
            (void)fprintf(file, "%02x", (unsigned char)*letter);
        (void)fprintf(file, " helper=%d\n", (int)pool->barrier_helper);
    }
}

static void write_barrier(FILE *file, struct barrier barrier)
{
    (void)fprintf(file, "barrier %s %d %llu %llu %llu\n", barrier.id, (int)barrier.pid,
                  (unsigned long long)barrier.started, (unsigned long long)barrier.pools,
                  (unsigned long long)barrier.deadline);
}

void ledger_write_barriers(FILE *file)
{
    for (size_t i = 0; i < launcher.barriers_count; i++)
        write_barrier(file, launcher.barriers[i]);
}

static void parse_pool_line(const char *line)
{
    int slot, reader, helper = 0, offset = 0;
    struct pool *pool;
    size_t size;

    if (sscanf(line, "pool %d %d %n", &slot, &reader, &offset) != 2 || slot < 0 ||
        slot >= MAX_POOLS)
        return;
    line += offset;
    size = strspn(line, "0123456789abcdef") / 2;
    pool = &launcher.pools[slot];
    for (size_t i = 0; i < size && i + 1 < POOL_ROOT_SIZE; i++)
        (void)sscanf(line + 2 * i, "%2hhx", (unsigned char *)&pool->root[i]);
    (void)sscanf(line + 2 * size, " helper=%d", &helper);
    pool->reader = reader;
    pool->barrier_helper = helper;
}

void ledger_parse_line(const char *line)
{
    unsigned long long started, pools, deadline;
    struct barrier barrier = {0};
    int pid;

    parse_pool_line(line);
    if (sscanf(line, "barrier %64s %d %llu %llu %llu", barrier.id, &pid, &started, &pools,
               &deadline) != 5)
        return;
    barrier.pid = pid;
    barrier.started = started;
    barrier.pools = pools;
    barrier.deadline = deadline;
    barrier_add(barrier);
}

void ledger_prepare(const char *socket_path)
{
    FILE *file = fopen("/proc/sys/kernel/random/boot_id", "re");

    (void)snprintf(path, sizeof path, "%s.writers", socket_path);
    if (file == NULL || fgets(boot_line, sizeof boot_line, file) == NULL)
        (void)strcpy(boot_line, "unknown boot\n");
    if (file != NULL)
        (void)fclose(file);
}

void ledger_recover(void)
{
    char line[MAX_LINE_BYTES];
    FILE *file = fopen(path, "re");

    if (file == NULL)
        return;
    if (fgets(line, sizeof line, file) != NULL && strcmp(line, boot_line) == 0)
        while (fgets(line, sizeof line, file) != NULL)
            ledger_parse_line(line);
    (void)fclose(file);
    /* The helpers were the former launcher's. */
    for (int i = 0; i < MAX_POOLS; i++)
        launcher.pools[i].reader = launcher.pools[i].barrier_helper = 0;
    launcher.ledger_is_stale = true;
}

static bool replace_file(void)
{
    char new_path[sizeof path + 8];
    bool written;
    FILE *file;

    (void)snprintf(new_path, sizeof new_path, "%s.new", path);
    if ((file = fopen(new_path, "we")) == NULL)
        return false;
    (void)fputs(boot_line, file);
    ledger_write_pools(file);
    ledger_write_barriers(file);
    for (size_t i = 0; i < launcher.children_count; i++)
        if (launcher.children[i].covered)
            write_barrier(file, barrier_of(&launcher.children[i]));
    written = ferror(file) == 0;
    return fclose(file) == 0 && written && rename(new_path, path) == 0;
}

bool ledger_write(void)
{
    bool written =
        host_watchdog_count_writers() > 0 ? replace_file() : unlink(path) == 0 || errno == ENOENT;

    launcher.ledger_is_stale = !written;
    return written;
}
