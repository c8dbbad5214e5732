#include "launcher.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/file.h>
#include <sys/signalfd.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <unistd.h>

/* Lock the socket path for the launcher's lifetime, so that two launchers cannot race for it. */
static bool lock_socket_path(const char *path)
{
    char name[sizeof(struct sockaddr_un) + 8];

    (void)snprintf(name, sizeof name, "%s.lock", path);
    launcher.lock = open(name, O_RDWR | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0600);
    return launcher.lock >= 0 && flock(launcher.lock, LOCK_EX | LOCK_NB) == 0;
}

bool clients_listen(const char *path)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};

    if (strlen(path) >= sizeof address.sun_path) {
        errno = ENAMETOOLONG;
        return false;
    }
    (void)strcpy(address.sun_path, path);
    if (!lock_socket_path(path))
        return false;
    launcher.listener = socket(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    (void)unlink(path);
    /* Access is controlled by SO_PEERCRED, not by the file mode. */
    return launcher.listener >= 0 &&
           bind(launcher.listener, (struct sockaddr *)&address, sizeof address) == 0 &&
           chmod(path, 0666) == 0 && listen(launcher.listener, MAX_CLIENTS) == 0;
}

uid_t client_get_uid(int client, pid_t *ret_pid)
{
    struct ucred peer = {.uid = (uid_t)-1, .pid = -1};
    socklen_t size = sizeof peer;

    (void)getsockopt(client, SOL_SOCKET, SO_PEERCRED, &peer, &size);
    *ret_pid = peer.pid;
    return peer.uid;
}

/* Return whether a client may send requests. Children never may: a guest that escaped its QEMU
 * could have an allowed uid. */
static bool is_authorized(int client)
{
    pid_t pid;
    uid_t user = client_get_uid(client, &pid);

    for (size_t i = 0; i < launcher.children_count; i++)
        if (launcher.children[i].pid == pid && !launcher.children[i].ended)
            return false;
    return user == 0 || user == geteuid() || (user == launcher.allowed && user != (uid_t)-1);
}

static void accept_client(void)
{
    int client = accept4(launcher.listener, NULL, NULL, SOCK_CLOEXEC | SOCK_NONBLOCK);

    if (client < 0)
        return;
    if (!is_authorized(client)) {
        request_respond(client, "error\0denied\0permission denied", 31, -1);
        (void)close(client);
        return;
    }
    if (launcher.clients_count == MAX_CLIENTS)
        client_close(launcher.clients[0]);
    launcher.clients[launcher.clients_count++] = client;
}

void client_close(int client)
{
    for (size_t i = 0; i < launcher.children_count; i++)
        if (launcher.children[i].client == client)
            launcher.children[i].client = -1;
    for (size_t i = 0; i < launcher.clients_count; i++)
        if (launcher.clients[i] == client) {
            (void)close(client);
            launcher.clients_count--;
            memmove(&launcher.clients[i], &launcher.clients[i + 1],
                    (launcher.clients_count - i) * sizeof launcher.clients[0]);
            return;
        }
}

static void handle_signals(void)
{
    struct signalfd_siginfo signal;

    while (read(launcher.signals, &signal, sizeof signal) == (ssize_t)sizeof signal)
        if (signal.ssi_signo == SIGTERM || signal.ssi_signo == SIGINT)
            launcher.terminating = true;
        else if (signal.ssi_signo == SIGHUP)
            (void)upgrade(launcher.program, -1);
    children_reap();
}

static struct child *find_child_by_report(int report)
{
    for (size_t i = 0; i < launcher.children_count; i++)
        if (launcher.children[i].report == report)
            return &launcher.children[i];
    return NULL;
}

static bool is_client(int descriptor)
{
    for (size_t i = 0; i < launcher.clients_count; i++)
        if (launcher.clients[i] == descriptor)
            return true;
    return false;
}

static size_t fill_poll_fds(struct pollfd *fds)
{
    size_t count = 0;

    fds[count++].fd = launcher.signals;
    fds[count++].fd = launcher.listener;
    /* poll ignores a negative fd. */
    fds[count++].fd = launcher.timer;
    fds[count++].fd = launcher.findings;
    for (size_t i = 0; i < launcher.clients_count; i++)
        fds[count++].fd = launcher.clients[i];
    for (size_t i = 0; i < launcher.children_count; i++)
        if (launcher.children[i].report >= 0)
            fds[count++].fd = launcher.children[i].report;
    for (size_t i = 0; i < count; i++)
        fds[i].events = POLLIN;
    return count;
}

static bool is_idle(void)
{
    for (size_t i = 0; i < launcher.children_count; i++)
        if (!launcher.children[i].ended)
            return false;
    return launcher.clients_count == 0;
}

static bool is_done(void)
{
    /* The exit kills bound children at once, which a guarded one must be spared. */
    if (launcher.terminating)
        return guards_count() == 0 && (launcher.device.fd < 0 || launcher.barriers_count == 0);
    /* A launcher whose device cannot stop stays to feed it. */
    return launcher.retiring && children_count_bound() == 0 && host_watchdog_release();
}

/* Stay to report VM exit statuses to the next node, unless the socket was removed. */
static bool may_stop_lingering(const char *path)
{
    return (launcher.children_count == 0 || access(path, F_OK) != 0) && host_watchdog_release();
}

void clients_serve(const char *path, int linger)
{
    static struct pollfd fds[4 + MAX_CLIENTS + MAX_CHILDREN];
    uint64_t active_at = watchdog_now_ms();

    children_reap();
    watchdog_check();
    while (!is_done()) {
        int timeout = guards_check(), linger_ms = linger >= 0 && is_idle() ? linger * 1000 : -1;
        size_t count = fill_poll_fds(fds);
        int ready = poll(fds, count, sooner_timeout(timeout, linger_ms));

        if (ready != 0)
            active_at = watchdog_now_ms();
        else if (linger_ms >= 0 && watchdog_now_ms() >= active_at + (uint64_t)linger_ms &&
                 may_stop_lingering(path))
            return;
        for (size_t i = 0; i < count && ready > 0; i++) {
            struct child *child;

            if (fds[i].revents == 0)
                continue;
            /* Look the fd up each time: an earlier handler may have closed it. */
            if (fds[i].fd == launcher.signals) {
                handle_signals();
                if (launcher.terminating && is_done())
                    return;
            } else if (fds[i].fd == launcher.findings) {
                helpers_receive();
            } else if (fds[i].fd == launcher.timer) {
                watchdog_check();
            } else if (fds[i].fd == launcher.listener) {
                accept_client();
            } else if (is_client(fds[i].fd)) {
                request_serve(fds[i].fd);
            } else if ((child = find_child_by_report(fds[i].fd)) != NULL) {
                request_finish_start(child);
            }
        }
    }
}
