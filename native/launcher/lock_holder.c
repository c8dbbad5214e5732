#include "launcher.h"

#include <dirent.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

/* A guarded child that does not stop has a request under way, and only its locks fence that. If
 * anything else kills it now, as an operator or the launcher's crash may, the locks would end
 * first. They belong to its open files. So a helper shares those, and closes them after the last
 * request. This needs the right to trace the child, which Yama's ptrace_scope can withhold. */

enum { DELAY_MS = 200, MAX_HELD_FILES = 4096 };

static int copy_descriptor(int process, int descriptor)
{
    return (int)syscall(SYS_pidfd_getfd, process, descriptor, 0U);
}

/* From /proc: a descriptor that the helper had to close again could hang it, or flush a file. */
static bool is_direct_writer(int infos, const char *name)
{
    char text[256];
    int file = openat(infos, name, O_RDONLY);
    ssize_t size = file < 0 ? -1 : read(file, text, sizeof text - 1);
    const char *flags;

    if (file >= 0)
        (void)close(file);
    text[size > 0 ? size : 0] = '\0';
    flags = strstr(text, "flags:");
    return flags != NULL && (strtol(flags + strlen("flags:"), NULL, 8) & (O_DIRECT | O_ACCMODE)) ==
                                (O_DIRECT | O_RDWR);
}

static noreturn void hold_locks(const struct child *child)
{
    struct pollfd process = {.fd = (int)syscall(SYS_pidfd_open, child->pid, 0U), .events = POLLIN};
    int held[MAX_HELD_FILES], count = 0;
    const struct dirent *entry;
    char path[64], byte;
    DIR *infos;

    (void)prctl(PR_SET_PDEATHSIG, 0);
    (void)snprintf(path, sizeof path, "/proc/%d/fdinfo", (int)child->pid);
    if (process.fd < 0 || process_start_time(child->pid) != child->started ||
        (infos = opendir(path)) == NULL)
        _exit(EXIT_FAILURE);
    while (count < MAX_HELD_FILES && (entry = readdir(infos)) != NULL)
        if (is_direct_writer(dirfd(infos), entry->d_name) &&
            (held[count] = copy_descriptor(process.fd, atoi(entry->d_name))) >= 0)
            count++;
    if (count == 0 || poll(&process, 1, -1) != 1)
        _exit(EXIT_FAILURE);
    /* The files are no longer shared. A buffered read waits for their direct I/O; see barriers.c.
     */
    for (int i = 0; i < count; i++) {
        (void)fcntl(held[i], F_SETFL, 0);
        (void)posix_fadvise(held[i], 0, 0, POSIX_FADV_RANDOM);
        (void)!pread(held[i], &byte, 1, 0);
    }
    _exit(EXIT_SUCCESS);
}

void lock_holder_update(struct child *child, bool is_stuck)
{
    if (!is_stuck) {
        if (child->lock_holder != 0)
            (void)kill(child->lock_holder, SIGKILL);
        child->lock_holder = 0;
        child->hold_locks_at = 0;
    } else if (child->hold_locks_at == 0) {
        /* With working storage it stops sooner, so a lost quorum forks nothing. */
        child->hold_locks_at = watchdog_now_ms() + DELAY_MS;
    } else if (child->lock_holder == 0 && watchdog_now_ms() >= child->hold_locks_at) {
        pid_t pid = helper_fork("novacron-locks");

        if (pid == 0)
            hold_locks(child);
        if (pid > 0) {
            child->lock_holder = pid;
            child->hold_locks_at = UINT64_MAX; /* One that fails would fail again. */
        }
    }
}

void lock_holder_reap(pid_t pid)
{
    for (size_t i = 0; i < launcher.children_count; i++)
        if (launcher.children[i].lock_holder == pid)
            launcher.children[i].lock_holder = 0;
}
