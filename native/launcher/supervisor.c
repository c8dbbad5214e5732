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

enum { ANSWER_SECONDS = 10 };

static int complain(const char *what, const char *name)
{
    (void)fprintf(stderr, "novacron-launcher: cannot %s %s: %s\n", what, name, strerror(errno));
    return EXIT_FAILURE;
}

/* A leading @ means the abstract namespace, as in NOTIFY_SOCKET. Returns -1 with errno. */
static int connect_to(const char *path, int type)
{
    const struct timeval patience = {.tv_sec = ANSWER_SECONDS};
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
    (void)setsockopt(connection, SOL_SOCKET, SO_RCVTIMEO, &patience, sizeof patience);
    (void)setsockopt(connection, SOL_SOCKET, SO_SNDTIMEO, &patience, sizeof patience);
    if (connect(connection, (struct sockaddr *)&address,
                (socklen_t)(offsetof(struct sockaddr_un, sun_path) + length)) != 0) {
        int reason = errno;

        (void)close(connection);
        errno = reason;
        return -1;
    }
    return connection;
}

/* The pid of the launcher that serves path, or -1. */
static pid_t launcher_at(const char *path)
{
    int connection = connect_to(path, SOCK_SEQPACKET);
    pid_t pid = -1;

    if (connection >= 0) {
        (void)client_user(connection, &pid);
        (void)close(connection);
    }
    return pid;
}

/* Returns the first field after "ok" as a number, 0 where there is none, or -1 after saying why. */
static long ask(const char *path, const char *request, const char *argument)
{
    char packet[sizeof launcher.program + 32], answer[MAX_TEXT + 64] = "";
    int size = argument == NULL ? snprintf(packet, sizeof packet, "%s", request)
                                : snprintf(packet, sizeof packet, "%s%c%s", request, 0, argument);
    int connection = connect_to(path, SOCK_SEQPACKET);
    const char *second;

    if (connection < 0 || send(connection, packet, (size_t)size, MSG_NOSIGNAL) < 0 ||
        recv(connection, answer, sizeof answer - 3, 0) <= 0)
        (void)complain("ask the launcher to", request);
    if (connection >= 0)
        (void)close(connection);
    second = answer + strlen(answer) + 1;
    if (strcmp(answer, "ok") == 0)
        return atol(second);
    if (answer[0] != '\0')
        (void)fprintf(stderr, "novacron-launcher: the launcher refused to %s: %s\n", request,
                      second + strlen(second) + 1);
    return -1;
}

/* Runs this program with the same options and another command. Returns its pid, or -1. */
static pid_t spawn(char *command)
{
    pid_t pid = fork();

    if (pid == 0) {
        launcher.argv[1] = command;
        (void)unsetenv("NOTIFY_SOCKET");
        (void)execv(launcher.program, launcher.argv);
        _exit(complain("run", launcher.program));
    }
    return pid;
}

static int stop(const char *path, struct pollfd *ended)
{
    long bound = ask(path, "retire", NULL);

    if (bound > 0) {
        (void)fprintf(stderr,
                      "novacron-launcher: the launcher keeps running as the watchdog of %ld "
                      "fail-over VMs; changed settings of its unit apply after a restart "
                      "without such VMs\n",
                      bound);
        return EXIT_SUCCESS;
    }
    /* One that is still starting has neither a socket nor VMs. One that is merely slow may have
     * both. */
    if (bound < 0 && launcher_at(path) < 0)
        (void)syscall(SYS_pidfd_send_signal, ended->fd, SIGTERM, NULL, 0U);
    (void)poll(ended, 1, ANSWER_SECONDS * 1000);
    return EXIT_SUCCESS;
}

int supervisor_run(const char *path)
{
    static char serve[] = "serve";
    struct pollfd waited[2] = {{.events = POLLIN}, {.fd = launcher.signals, .events = POLLIN}};
    pid_t pid = launcher_at(path);

    groups_enter_leaf();
    if (pid > 0)
        (void)ask(path, "upgrade", launcher.program);
    else if ((pid = spawn(serve)) < 0)
        return complain("start", "the launcher");
    waited[0].fd = (int)syscall(SYS_pidfd_open, pid, 0U);
    if (waited[0].fd < 0)
        return complain("watch", "the launcher");
    for (;;) {
        struct signalfd_siginfo signal;

        (void)poll(waited, 2, -1);
        if (waited[0].revents != 0) {
            (void)fprintf(stderr, "novacron-launcher: the launcher, process %d, has ended\n",
                          (int)pid);
            return EXIT_FAILURE;
        }
        if (read(launcher.signals, &signal, sizeof signal) != (ssize_t)sizeof signal)
            continue;
        if (signal.ssi_signo == SIGTERM || signal.ssi_signo == SIGINT)
            return stop(path, &waited[0]);
        /* A reload: the new program upgrades the launcher as it begins. One that does not listen
         * yet has only just been executed. */
        if (signal.ssi_signo == SIGHUP && launcher_at(path) == pid) {
            (void)execv(launcher.program, launcher.argv);
            (void)complain("run", launcher.program);
        }
    }
}

/* Under the unit of an earlier release the launcher itself is the main process, and stays so over
 * reloads. Called by ExecReload=, this gives its place to a supervisor. */
int supervisor_insert(const char *path)
{
    static char supervise[] = "supervise";
    const char *main_pid = getenv("MAINPID"), *notify = getenv("NOTIFY_SOCKET");
    char message[32];
    int manager;
    pid_t pid;

    if (main_pid == NULL || notify == NULL || launcher_at(path) != atoi(main_pid))
        return EXIT_SUCCESS;
    if ((manager = connect_to(notify, SOCK_DGRAM)) < 0)
        return complain("reach systemd at", notify);
    if ((pid = spawn(supervise)) < 0)
        return complain("start", "the supervisor");
    (void)snprintf(message, sizeof message, "MAINPID=%d", (int)pid);
    if (send(manager, message, strlen(message), MSG_NOSIGNAL) < 0) {
        (void)complain("reach systemd at", notify);
        (void)kill(pid, SIGKILL);
        return EXIT_FAILURE;
    }
    return EXIT_SUCCESS;
}
