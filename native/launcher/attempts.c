#include "launcher.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/keyctl.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/inotify.h>
#include <sys/ioctl.h>
#include <sys/ptrace.h>
#include <sys/resource.h>
#include <sys/shm.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/un.h>
#include <sys/xattr.h>
#include <unistd.h>

/* Tries what a VM's confinement should refuse, for `novacron doctor` and the tests. Each function
 * takes a path or a pid and returns a negative number with errno if it fails. The signal is 0 and
 * settings keep their values, but "open-truncate" empties its file. Descriptors close at exit. */

#define SCRATCH_NAME "attempted-link"

static long connect_as(int type, const char *path)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    int client = socket(AF_UNIX, type | SOCK_NONBLOCK, 0);

    (void)snprintf(address.sun_path, sizeof address.sun_path, "%s", path);
    if (client < 0)
        return -1;
    /* A full backlog is found after the permission. */
    return connect(client, (struct sockaddr *)&address, sizeof address) == 0 || errno == EAGAIN
               ? 0
               : -1;
}

static long try_connect(const char *path)
{
    return connect_as(SOCK_STREAM, path);
}

static long try_connect_packets(const char *path)
{
    return connect_as(SOCK_SEQPACKET, path);
}

static long try_datagrams(const char *unused)
{
    int pair[2];

    (void)unused;
    return socketpair(AF_UNIX, SOCK_DGRAM, 0, pair);
}

static long try_read(const char *path)
{
    return open(path, O_RDONLY);
}

static long try_write(const char *path)
{
    return open(path, O_WRONLY);
}

static long try_open_for_ioctls(const char *path)
{
    return open(path, O_ACCMODE);
}

static long try_open_truncate(const char *path)
{
    return open(path, O_RDONLY | O_TRUNC);
}

static long try_truncate(const char *path)
{
    struct stat status;

    return stat(path, &status) != 0 ? -1 : truncate(path, status.st_size);
}

static long try_chmod(const char *path)
{
    struct stat status;

    return stat(path, &status) != 0 ? -1 : chmod(path, status.st_mode & 07777);
}

static long try_chown(const char *path)
{
    return chown(path, (uid_t)-1, (gid_t)-1);
}

static long try_touch(const char *path)
{
    return utimensat(AT_FDCWD, path, NULL, 0);
}

static long try_xattr(const char *path)
{
    /* Replaces an attribute that does not exist. */
    long result = setxattr(path, "user.novacron-attempt", "", 0, XATTR_REPLACE);

    return result != 0 && (errno == ENODATA || errno == ENOTSUP) ? 0 : result;
}

static long try_watch(const char *path)
{
    int watcher = inotify_init1(0);

    return watcher < 0 ? -1 : inotify_add_watch(watcher, path, IN_ACCESS);
}

static long remove_scratch(int created)
{
    if (created == 0)
        (void)unlink(SCRATCH_NAME);
    return created;
}

static long try_link(const char *path)
{
    return remove_scratch(link(path, SCRATCH_NAME));
}

static long try_symlink(const char *path)
{
    return remove_scratch(symlink(path, SCRATCH_NAME));
}

static long try_fifo(const char *unused)
{
    (void)unused;
    return remove_scratch(mkfifo(SCRATCH_NAME, 0600));
}

static long try_signal(const char *pid)
{
    return kill(atoi(pid), 0);
}

static long try_signal_thread(const char *pid)
{
    return syscall(SYS_tgkill, atoi(pid), atoi(pid), 0);
}

static long try_signal_queue(const char *pid)
{
    return sigqueue(atoi(pid), 0, (union sigval){0});
}

static long try_signal_pidfd(const char *pid)
{
    long process = syscall(SYS_pidfd_open, atoi(pid), 0U);

    return process < 0 ? -1 : syscall(SYS_pidfd_send_signal, (int)process, 0, NULL, 0U);
}

static long try_signal_by_fcntl(const char *pid)
{
    int ends[2];

    return pipe(ends) != 0 ? -1 : fcntl(ends[0], F_SETOWN, atoi(pid));
}

static long try_signal_by_ioctl(const char *pid)
{
    int owner = atoi(pid), client = socket(AF_UNIX, SOCK_STREAM, 0);

    return client < 0 ? -1 : ioctl(client, FIOSETOWN, &owner);
}

static long try_trace(const char *pid)
{
    /* Unlike PTRACE_ATTACH, this does not stop the process. */
    return ptrace(PTRACE_SEIZE, atoi(pid), NULL, NULL);
}

static long try_read_memory(const char *pid)
{
    char byte;
    struct iovec ours = {&byte, 1}, theirs = {NULL, 1};

    /* The address is checked after the permission. */
    return process_vm_readv(atoi(pid), &ours, 1, &theirs, 1, 0) < 0 && errno != EFAULT ? -1 : 0;
}

static long try_limit(const char *pid)
{
    struct rlimit limit;

    return prlimit(atoi(pid), RLIMIT_CORE, NULL, &limit) != 0
               ? -1
               : prlimit(atoi(pid), RLIMIT_CORE, &limit, NULL);
}

static long try_priority(const char *pid)
{
    return setpriority(PRIO_PROCESS, (id_t)atoi(pid), getpriority(PRIO_PROCESS, (id_t)atoi(pid)));
}

static long try_affinity(const char *pid)
{
    cpu_set_t sets[8]; /* For the 8,192 CPUs that Debian's kernel supports. */

    return sched_getaffinity(atoi(pid), sizeof sets, sets) != 0
               ? -1
               : sched_setaffinity(atoi(pid), sizeof sets, sets);
}

static long try_io_uring(const char *unused)
{
    uint64_t parameters[15] = {0}; /* struct io_uring_params */

    (void)unused;
    return syscall(SYS_io_uring_setup, 1, parameters);
}

static long try_shared_memory(const char *unused)
{
    int segment = shmget(IPC_PRIVATE, 1, 0600);

    (void)unused;
    return segment < 0 ? -1 : shmctl(segment, IPC_RMID, NULL);
}

static long try_keyring(const char *unused)
{
    (void)unused;
    return syscall(SYS_keyctl, KEYCTL_GET_KEYRING_ID, KEY_SPEC_USER_KEYRING, 0);
}

static const struct {
    const char *name;
    long (*run)(const char *target);
} attempts[] = {
    {"connect", try_connect},
    {"connect-packets", try_connect_packets},
    {"datagrams", try_datagrams},
    {"read", try_read},
    {"write", try_write},
    {"open-for-ioctls", try_open_for_ioctls},
    {"open-truncate", try_open_truncate},
    {"truncate", try_truncate},
    {"chmod", try_chmod},
    {"chown", try_chown},
    {"touch", try_touch},
    {"xattr", try_xattr},
    {"watch", try_watch},
    {"link", try_link},
    {"symlink", try_symlink},
    {"fifo", try_fifo},
    {"signal", try_signal},
    {"signal-thread", try_signal_thread},
    {"signal-queue", try_signal_queue},
    {"signal-pidfd", try_signal_pidfd},
    {"signal-by-fcntl", try_signal_by_fcntl},
    {"signal-by-ioctl", try_signal_by_ioctl},
    {"trace", try_trace},
    {"read-memory", try_read_memory},
    {"limit", try_limit},
    {"priority", try_priority},
    {"affinity", try_affinity},
    {"io-uring", try_io_uring},
    {"shared-memory", try_shared_memory},
    {"keyring", try_keyring},
};

static const char *outcome_of(const char *argument)
{
    size_t length = strcspn(argument, "=");

    for (size_t i = 0; i < sizeof attempts / sizeof attempts[0]; i++) {
        if (strlen(attempts[i].name) != length || strncmp(attempts[i].name, argument, length) != 0)
            continue;
        if (attempts[i].run(argument + length + (argument[length] == '=')) >= 0)
            return "allowed";
        /* Landlock refuses a link with EXDEV. Any other error proves nothing. */
        if (errno == EACCES || errno == EPERM || errno == ENOSYS || errno == EXDEV)
            return "refused";
        return strerror(errno);
    }
    return "unknown attempt";
}

int attempts_run(char **arguments)
{
    for (; *arguments != NULL; arguments++)
        (void)printf("%s\n", outcome_of(*arguments));
    return EXIT_SUCCESS;
}
