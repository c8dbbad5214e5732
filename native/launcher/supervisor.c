#include "launcher.h"

#include <errno.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/signalfd.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <unistd.h>

/* The main process of the systemd unit, which stands in for the launcher.
 *
 * The kernel kills a fail-over VM when the launcher ends, because no watchdog could freeze it any
 * more. So a restart of the unit must not end the launcher while such a VM runs. systemd stops and
 * starts this process instead: the launcher stays, keeps its deadlines, and executes the installed
 * program when the next supervisor asks. If the launcher dies, so does the supervisor, and systemd
 * restarts the unit. */

enum { TIMEOUT_SECONDS = 10, RETRY_MS = 10 };

static int print_error(const char *what, const char *name)
{
    (void)fprintf(stderr, "novacron-launcher: cannot %s %s: %s\n", what, name, strerror(errno));
    return EXIT_FAILURE;
}

/* Connect to a Unix socket (leading @: abstract namespace). Returns -1 with errno on failure. */
static int connect_unix(const char *path, int type)
{
    const struct timeval timeout = {.tv_sec = TIMEOUT_SECONDS};
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    size_t length = strlen(path);
    int connection;

    if (length >= sizeof address.sun_path) {
        errno = ENAMETOOLONG;
        return -1;
    }
    memcpy(address.sun_path, path, length);
    if (path[0] == '@')
        address.sun_path[0] = '\0';
    connection = socket(AF_UNIX, type | SOCK_CLOEXEC, 0);
    if (connection < 0)
        return -1;
    (void)setsockopt(connection, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
    (void)setsockopt(connection, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout);
    if (connect(connection, (struct sockaddr *)&address,
                (socklen_t)(offsetof(struct sockaddr_un, sun_path) + length)) != 0) {
        int reason = errno;

        (void)close(connection);
        errno = reason;
        return -1;
    }
    return connection;
}

/* Return the pid of the launcher listening on path, or -1. */
static pid_t get_launcher_pid(const char *path)
{
    int connection = connect_unix(path, SOCK_SEQPACKET);
    pid_t pid = -1;

    if (connection >= 0) {
        (void)client_get_uid(connection, &pid);
        (void)close(connection);
    }
    return pid;
}

/* Send the launcher a request. Returns the number after "ok" (0 if none), or prints why and -1. */
static long send_request(const char *path, const char *request, const char *argument)
{
    char packet[sizeof launcher.program + 32], response[MAX_TEXT_BYTES + 64] = "";
    int size = argument == NULL ? snprintf(packet, sizeof packet, "%s", request)
                                : snprintf(packet, sizeof packet, "%s%c%s", request, 0, argument);
    int connection = connect_unix(path, SOCK_SEQPACKET);
    const char *second;

    if (connection < 0 || send(connection, packet, (size_t)size, MSG_NOSIGNAL) < 0 ||
        recv(connection, response, sizeof response - 3, 0) <= 0)
        (void)print_error("ask the launcher to", request);
    if (connection >= 0)
        (void)close(connection);
    second = response + strlen(response) + 1;
    if (strcmp(response, "ok") == 0)
        return atol(second);
    if (response[0] != '\0')
        (void)fprintf(stderr, "novacron-launcher: the launcher refused to %s: %s\n", request,
                      second + strlen(second) + 1);
    return -1;
}

/* Run this program with the same options and another command. Returns its pid, or -1. */
static pid_t spawn_self(char *command)
{
    pid_t pid = fork();

    if (pid == 0) {
        launcher.argv[1] = command;
        (void)unsetenv("NOTIFY_SOCKET");
        (void)execv(launcher.program, launcher.argv);
        _exit(print_error("run", launcher.program));
    }
    return pid;
}

static int stop_launcher(const char *path, struct pollfd *ended)
{
    long bound = send_request(path, "retire", NULL);

    if (bound > 0) {
        (void)fprintf(stderr,
                      "novacron-launcher: the launcher keeps running as the watchdog of %ld "
                      "fail-over VMs; changed settings of its unit apply after a restart "
                      "without such VMs\n",
                      bound);
        return EXIT_SUCCESS;
    }
    /* A launcher that is still starting has no socket or VMs; a slow one may have both. */
    if (bound < 0 && get_launcher_pid(path) < 0)
        (void)syscall(SYS_pidfd_send_signal, ended->fd, SIGTERM, NULL, 0U);
    (void)poll(ended, 1, TIMEOUT_SECONDS * 1000);
    return EXIT_SUCCESS;
}

int supervisor_run(const char *path)
{
    static char serve[] = "serve";
    struct pollfd fds[2] = {{.events = POLLIN}, {.fd = launcher.signals, .events = POLLIN}};
    pid_t pid = get_launcher_pid(path);

    groups_enter_leaf();
    if (pid > 0)
        (void)send_request(path, "upgrade", launcher.program);
    else if ((pid = spawn_self(serve)) < 0)
        return print_error("start", "the launcher");
    fds[0].fd = (int)syscall(SYS_pidfd_open, pid, 0U);
    if (fds[0].fd < 0)
        return print_error("watch", "the launcher");
    for (;;) {
        struct signalfd_siginfo signal;

        (void)poll(fds, 2, -1);
        if (fds[0].revents != 0) {
            (void)fprintf(stderr, "novacron-launcher: the launcher (pid %d) has exited\n",
                          (int)pid);
            return EXIT_FAILURE;
        }
        if (read(launcher.signals, &signal, sizeof signal) != (ssize_t)sizeof signal)
            continue;
        if (signal.ssi_signo == SIGTERM || signal.ssi_signo == SIGINT)
            return stop_launcher(path, &fds[0]);
        /* Reload: the new supervisor upgrades the launcher on start. A launcher that is not
         * listening yet was only just executed and needs no upgrade. */
        if (signal.ssi_signo == SIGHUP && get_launcher_pid(path) == pid) {
            (void)execv(launcher.program, launcher.argv);
            (void)print_error("run", launcher.program);
        }
    }
}

/* The unit runs this outside its sandbox. So nothing inside needs the right to real-time
 * scheduling, and a launcher that has outlived an earlier release's unit gets the priority too. */
int supervisor_prioritize(const char *path)
{
    uint64_t deadline = watchdog_now_ms() + (uint64_t)TIMEOUT_SECONDS * 1000;
    pid_t pid;

    while ((pid = get_launcher_pid(path)) <= 0) {
        if (watchdog_now_ms() > deadline)
            return print_error("reach the launcher at", path);
        (void)poll(NULL, 0, RETRY_MS);
    }
    /* It responds once its cgroups are set up. With real-time group scheduling, a real-time process
     * would keep it from enabling the CPU controller. */
    if (send_request(path, "hello", NULL) < 0)
        return EXIT_FAILURE;
    if (!watchdog_prioritize(pid))
        return print_error("give real-time priority to", "the watchdog of fail-over VMs");
    return EXIT_SUCCESS;
}

/* Return whether pid runs a launcher program from another path, which it would execute in vain. */
static bool runs_from_other_path(pid_t pid)
{
    char link[32], path[sizeof launcher.program + 16] = "";
    const char *name;

    (void)snprintf(link, sizeof link, "/proc/%d/exe", (int)pid);
    if (readlink(link, path, sizeof path - 1) < 0 || (name = strrchr(path, '/')) == NULL ||
        strstr(name, "novacron-launcher") == NULL)
        return false;
    /* Only the directory counts: a replaced file has a suffix, such as " (deleted)". */
    return name - path != strrchr(launcher.program, '/') - launcher.program ||
           strncmp(path, launcher.program, (size_t)(name - path)) != 0;
}

/* Make a new supervisor the unit's main process. Called by ExecReload=: under an earlier release's
 * unit the launcher itself is the main process, even across reloads, and a new Python version
 * moves the program. */
int supervisor_insert(const char *path)
{
    static char supervise[] = "supervise";
    const char *main_pid = getenv("MAINPID"), *notify = getenv("NOTIFY_SOCKET");
    char message[32];
    int manager;
    pid_t pid, former = main_pid == NULL ? 0 : atoi(main_pid), serving = get_launcher_pid(path);

    if (former <= 0 || serving <= 0 || notify == NULL ||
        (serving != former && !runs_from_other_path(former)))
        return EXIT_SUCCESS;
    if ((manager = connect_unix(notify, SOCK_DGRAM)) < 0)
        return print_error("reach systemd at", notify);
    if ((pid = spawn_self(supervise)) < 0)
        return print_error("start", "the supervisor");
    (void)snprintf(message, sizeof message, "MAINPID=%d", (int)pid);
    if (send(manager, message, strlen(message), MSG_NOSIGNAL) < 0) {
        (void)print_error("reach systemd at", notify);
        (void)kill(pid, SIGKILL);
        return EXIT_FAILURE;
    }
    /* Not SIGTERM, on which a supervisor stops the launcher. */
    if (serving != former)
        (void)kill(former, SIGKILL);
    return EXIT_SUCCESS;
}
