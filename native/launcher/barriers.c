#include "launcher.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

/* A covered child that dies in any other way than by its guarded kill or a clean exit may leave
 * writes in the kernel. On NFS and CephFS, a buffered read of a file waits for all direct I/O on
 * it. So those writes have ended once a helper has read from each of the VM's files. */

enum { RETRY_MS = 500 };

void barrier_add(struct barrier barrier)
{
    if (launcher.barriers_count < MAX_BARRIERS && barrier.pools != 0) {
        barrier.number = ++launcher.last_number;
        launcher.barriers[launcher.barriers_count++] = barrier;
    }
}

struct barrier barrier_of(const struct child *child)
{
    struct barrier barrier = {.pid = child->pid,
                              .started = child->started,
                              .pools = child->guard.pools,
                              .deadline = child->deadline};

    memcpy(barrier.id, child->id, sizeof barrier.id);
    return barrier;
}

void barrier_note_end(struct child *child)
{
    bool failed_before_exec = child->report >= 0 && WIFEXITED(child->status) &&
                              WEXITSTATUS(child->status) == EXIT_NOT_RUN;

    if (!child->covered)
        return;
    child->covered = false;
    launcher.ledger_is_stale = true;
    if (child->status != 0 && child->ending != KILLED && !failed_before_exec)
        barrier_add(barrier_of(child));
}

void barriers_set_deadline(const char *id, uint64_t deadline)
{
    for (size_t i = 0; i < launcher.barriers_count; i++)
        if (strcmp(launcher.barriers[i].id, id) == 0)
            launcher.barriers[i].deadline = deadline;
}

/* After a crash of the launcher, its children may not have acted on their SIGKILL yet. */
static bool wait_for_exit(const struct barrier *barrier)
{
    struct pollfd process = {.fd = (int)syscall(SYS_pidfd_open, barrier->pid, 0U),
                             .events = POLLIN};
    bool ended = process_start_time(barrier->pid) != barrier->started ||
                 (process.fd >= 0 && poll(&process, 1, -1) == 1);

    if (process.fd >= 0)
        (void)close(process.fd);
    return ended;
}

static bool pass_file(int directory, const char *name)
{
    struct stat status;
    char byte;
    int file;

    if (fstatat(directory, name, &status, 0) != 0)
        return errno == ENOENT;
    if (!S_ISREG(status.st_mode))
        return true;
    /* A file that only the node may open is none of QEMU's. */
    if ((file = openat(directory, name, O_RDONLY | O_NONBLOCK)) < 0)
        return errno == ENOENT || (errno == EACCES && status.st_uid != geteuid() &&
                                   (status.st_mode & (S_IWGRP | S_IWOTH)) == 0);
    /* The wait comes first, so an error of the read itself does not matter. */
    (void)posix_fadvise(file, 0, 0, POSIX_FADV_RANDOM);
    (void)!read(file, &byte, 1);
    (void)fsync(file);
    (void)close(file);
    return true;
}

static bool pass_directory(const char *root, const char *id)
{
    char path[POOL_ROOT_SIZE + ID_SIZE + 16];
    const struct dirent *entry;
    DIR *directory;
    bool passed;

    (void)snprintf(path, sizeof path, "%s/machines/%s", root, id);
    if ((directory = opendir(path)) == NULL) {
        /* The VM has been deleted, unless the whole pool is missing. */
        *strrchr(path, '/') = '\0';
        return errno == ENOENT && access(path, F_OK) == 0;
    }
    do {
        errno = 0;
        entry = readdir(directory);
        passed = entry == NULL ? errno == 0 : pass_file(dirfd(directory), entry->d_name);
    } while (entry != NULL && passed);
    (void)closedir(directory);
    return passed;
}

/* Runs in the helper, which has a copy of the launcher's table. */
static noreturn void pass_barriers(int slot)
{
    for (size_t i = 0; i < launcher.barriers_count; i++) {
        const struct barrier *barrier = &launcher.barriers[i];

        if ((barrier->pools & POOL_BIT(slot)) != 0 && wait_for_exit(barrier) &&
            pass_directory(launcher.pools[slot].root, barrier->id))
            helper_report((struct finding){BARRIER_PASSED, barrier->number, (uint64_t)slot});
    }
    _exit(EXIT_SUCCESS);
}

void barrier_passed(uint64_t number, uint64_t slot)
{
    for (size_t i = 0; i < launcher.barriers_count && slot < MAX_POOLS; i++) {
        struct barrier *barrier = &launcher.barriers[i];

        if (barrier->number != number)
            continue;
        barrier->pools &= ~POOL_BIT(slot);
        if (barrier->pools == 0)
            *barrier = launcher.barriers[--launcher.barriers_count];
        launcher.ledger_is_stale = true;
        return;
    }
}

uint64_t barriers_pools(void)
{
    uint64_t pools = 0;

    for (size_t i = 0; i < launcher.barriers_count; i++)
        pools |= launcher.barriers[i].pools;
    return pools;
}

int barriers_poll(void)
{
    uint64_t now = watchdog_now_ms(), pools = barriers_pools();

    for (int i = 0; i < MAX_POOLS; i++) {
        struct pool *pool = &launcher.pools[i];
        pid_t pid;

        if ((pools & POOL_BIT(i)) == 0 || pool->barrier_helper != 0 ||
            now < pool->barrier_at + RETRY_MS)
            continue;
        pool->barrier_at = now;
        if ((pid = helper_fork("novacron-wait")) == 0)
            pass_barriers(i);
        pool->barrier_helper = pid > 0 ? pid : 0;
    }
    return pools != 0 ? RETRY_MS : -1;
}
