#include "launcher.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

/* A frozen QEMU keeps its locks for as long as its host reaches the file server, even without a
 * node or the cluster's network. So the host that takes its VM leaves a notice in the pool: the
 * empty file takeovers/ID.GENERATION. A helper reads those of each pool. */

enum { INTERVAL_MS = 500, READER_TIMEOUT_MS = 30000 };

static bool is_superseded(const struct child *child, uint64_t generation)
{
    return !child->ended && child->frozen && child->guard.active &&
           generation > child->guard.generation;
}

static void report_notice(int slot, char *name)
{
    char *dot = strchr(name, '.');
    const struct child *child;
    uint64_t generation;

    if (dot == NULL || dot[1 + strspn(dot + 1, "0123456789")] != '\0')
        return;
    *dot = '\0';
    errno = 0;
    generation = strtoull(dot + 1, NULL, 10);
    child = child_find(name);
    if (errno == 0 && child != NULL && (child->guard.pools & POOL_BIT(slot)) != 0 &&
        is_superseded(child, generation))
        helper_report((struct finding){NOTICE_FOUND, child->number, generation});
}

/* Make a network file system ask its server whether a directory has changed. */
static void revalidate(const char *path)
{
    struct statx status;

    (void)statx(AT_FDCWD, path, AT_STATX_FORCE_SYNC, STATX_BASIC_STATS, &status);
}

/* Runs in the helper, which has a copy of the launcher's table of children. */
static noreturn void read_notices(int slot)
{
    char path[POOL_ROOT_SIZE + 16];
    struct dirent *entry;
    DIR *directory;

    (void)snprintf(path, sizeof path, "%s/takeovers", launcher.pools[slot].root);
    /* NFS would remember for up to a minute that the directory was missing. */
    revalidate(launcher.pools[slot].root);
    revalidate(path);
    directory = opendir(path);
    while (directory != NULL && (entry = readdir(directory)) != NULL)
        report_notice(slot, entry->d_name);
    _exit(EXIT_SUCCESS);
}

static void start_reader(int slot)
{
    pid_t pid = helper_fork("novacron-notice");

    if (pid == 0)
        read_notices(slot);
    if (pid > 0)
        launcher.pools[slot].reader = pid;
}

int notices_poll(uint64_t pools)
{
    uint64_t now = watchdog_now_ms();
    int timeout = -1;

    for (int i = 0; i < MAX_POOLS; i++) {
        struct pool *pool = &launcher.pools[i];
        bool wanted = (pools & POOL_BIT(i)) != 0;

        /* It may hang in a mount that has been replaced since. The next starts once it is gone. */
        if (pool->reader != 0 && (!wanted || now >= pool->read_at + READER_TIMEOUT_MS))
            (void)kill(pool->reader, SIGKILL);
        if (!wanted || pool->reader != 0)
            continue;
        if (now >= pool->read_at + INTERVAL_MS) {
            pool->read_at = now;
            start_reader(i);
        }
        timeout = sooner_timeout(timeout, (int)(pool->read_at + INTERVAL_MS - now));
    }
    return timeout;
}

void notice_found(uint64_t child_number, uint64_t generation)
{
    for (size_t i = 0; i < launcher.children_count; i++) {
        struct child *child = &launcher.children[i];

        /* Checked again: it may have been resumed since the helper started. */
        if (child->number == child_number && is_superseded(child, generation))
            (void)guard_signal(child, SIGKILL);
    }
}
