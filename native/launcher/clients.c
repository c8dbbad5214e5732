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

/* Held for life: two launchers that are started at once must not take the socket from each other.
 */
static bool take_lock(const char *path)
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
    if (!take_lock(path))
        return false;
    launcher.listener = socket(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    (void)unlink(path);
    /* Who may ask is decided by the kernel's word on who he is, not by the file's mode. */
    return launcher.listener >= 0 &&
           bind(launcher.listener, (struct sockaddr *)&address, sizeof address) == 0 &&
           chmod(path, 0666) == 0 && listen(launcher.listener, MAX_CLIENTS) == 0;
}

uid_t client_user(int client, pid_t *ret_pid)
{
    struct ucred peer = {.uid = (uid_t)-1, .pid = -1};
    socklen_t size = sizeof peer;

    (void)getsockopt(client, SOL_SOCKET, SO_PEERCRED, &peer, &size);
    *ret_pid = peer.pid;
    return peer.uid;
}

/* A guest that broke out of its QEMU may be of the right user: no child is a client. */
static bool may_ask(int client)
{
    pid_t pid;
    uid_t user = client_user(client, &pid);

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
    if (!may_ask(client)) {
        request_answer(client, "error\0denied\0this user may not ask", 35, -1);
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

/* Returns false when it is time to end. */
static bool serve_signal(void)
{
    struct signalfd_siginfo signal;

    while (read(launcher.signals, &signal, sizeof signal) == (ssize_t)sizeof signal)
        if (signal.ssi_signo == SIGTERM || signal.ssi_signo == SIGINT)
            return false;
        else if (signal.ssi_signo == SIGHUP)
            (void)upgrade(launcher.program, -1);
    children_reap();
    return true;
}

static struct child *reporting(int report)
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

static size_t gather(struct pollfd *waited)
{
    size_t count = 0;

    waited[count++].fd = launcher.signals;
    waited[count++].fd = launcher.listener;
    /* One below zero is passed over. */
    waited[count++].fd = launcher.timer;
    for (size_t i = 0; i < launcher.clients_count; i++)
        waited[count++].fd = launcher.clients[i];
    for (size_t i = 0; i < launcher.children_count; i++)
        if (launcher.children[i].report >= 0)
            waited[count++].fd = launcher.children[i].report;
    for (size_t i = 0; i < count; i++)
        waited[i].events = POLLIN;
    return count;
}

static bool is_idle(void)
{
    for (size_t i = 0; i < launcher.children_count; i++)
        if (!launcher.children[i].ended)
            return false;
    return launcher.clients_count == 0;
}

void clients_serve(const char *path, int linger)
{
    static struct pollfd waited[3 + MAX_CLIENTS + MAX_CHILDREN];

    children_reap();
    watchdog_look();
    while (!launcher.retiring || children_bound() > 0) {
        size_t count = gather(waited);
        int ready = poll(waited, count, linger >= 0 && is_idle() ? linger * 1000 : -1);

        /* How machines ended is kept for the next node, unless its directory was removed. */
        if (ready == 0 && (launcher.children_count == 0 || access(path, F_OK) != 0))
            return;
        for (size_t i = 0; i < count && ready > 0; i++) {
            struct child *child;

            if (waited[i].revents == 0)
                continue;
            /* Looked up again each time: what was served before may have closed this one. */
            if (waited[i].fd == launcher.signals) {
                if (!serve_signal())
                    return;
            } else if (waited[i].fd == launcher.timer) {
                watchdog_look();
            } else if (waited[i].fd == launcher.listener) {
                accept_client();
            } else if (is_client(waited[i].fd)) {
                request_serve(waited[i].fd);
            } else if ((child = reporting(waited[i].fd)) != NULL) {
                request_started(child);
            }
        }
    }
}
