#include "launcher.h"

#include <errno.h>
#include <fcntl.h>
#include <getopt.h>
#include <grp.h>
#include <pwd.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/signalfd.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static const char usage[] = "usage: novacron-launcher serve [--user NAME] [--allow NAME] [--linger "
                            "SECONDS] [--detach] SOCKET\n"
                            "       novacron-launcher supervise [--allow NAME] SOCKET\n"
                            "       novacron-launcher insert-supervisor [--allow NAME] SOCKET\n"
                            "       novacron-launcher prioritize SOCKET\n"
                            "       novacron-launcher version\n"
                            "       novacron-launcher kvm\n"
                            "       novacron-launcher sandbox [ro=PATH|rw=PATH]... /PROGRAM...\n"
                            "       novacron-launcher attempt NAME[=TARGET]...\n"
                            "       novacron-launcher aio native\n";

enum { EXIT_USAGE = 2, EXIT_ALREADY_RUNNING = 3 };

struct launcher launcher;

static noreturn void exit_with_error(const char *what, const char *name)
{
    (void)fprintf(stderr, "novacron-launcher: cannot %s %s: %s\n", what, name, strerror(errno));
    exit(errno == EWOULDBLOCK ? EXIT_ALREADY_RUNNING : EXIT_FAILURE);
}

static const struct passwd *lookup_user(const char *name)
{
    const struct passwd *user;

    errno = 0;
    user = getpwnam(name);
    if (user == NULL) {
        errno = errno == 0 ? ENOENT : errno;
        exit_with_error("find user", name);
    }
    return user;
}

static void set_child_user(const char *name)
{
    struct identity *identity = &launcher.identity;
    const struct passwd *user = lookup_user(name);
    struct stat kvm;

    identity->change = geteuid() == 0 && user->pw_uid != 0;
    identity->uid = user->pw_uid;
    identity->gid = user->pw_gid;
    identity->groups_count = sizeof identity->groups / sizeof identity->groups[0] - 1;
    if (getgrouplist(name, user->pw_gid, identity->groups, &identity->groups_count) < 0) {
        errno = E2BIG;
        exit_with_error("load all groups of", name);
    }
    /* Add /dev/kvm's group: otherwise dropping root would fall back to emulation. */
    if (stat("/dev/kvm", &kvm) == 0 && kvm.st_gid != 0 && (kvm.st_mode & S_IWGRP) != 0)
        identity->groups[identity->groups_count++] = kvm.st_gid;
}

/* Mark inherited fds close-on-exec, so that none leaks to a guest. */
static void set_cloexec_on_all(void)
{
    long limit = sysconf(_SC_OPEN_MAX);

#ifdef SYS_close_range
    if (syscall(SYS_close_range, 3U, ~0U, 4U /* CLOSE_RANGE_CLOEXEC */) == 0)
        return;
#endif
    for (int descriptor = 3; descriptor < limit; descriptor++)
        (void)fcntl(descriptor, F_SETFD, FD_CLOEXEC);
}

static void open_signalfd(void)
{
    sigset_t mask;

    (void)sigemptyset(&mask);
    (void)sigaddset(&mask, SIGCHLD);
    (void)sigaddset(&mask, SIGHUP);
    (void)sigaddset(&mask, SIGINT);
    (void)sigaddset(&mask, SIGTERM);
    (void)sigprocmask(SIG_SETMASK, &mask, NULL);
    /* Ignored signals are not delivered, and an ignored SIGCHLD discards exit statuses. */
    (void)signal(SIGCHLD, SIG_DFL);
    (void)signal(SIGHUP, SIG_DFL);
    launcher.signals = signalfd(-1, &mask, SFD_CLOEXEC | SFD_NONBLOCK);
    if (launcher.signals < 0)
        exit_with_error("handle", "signals");
}

/* Raise the open file limit: each guest with shared RAM needs one fd. */
static void raise_fd_limit(void)
{
    struct rlimit files;

    if (getrlimit(RLIMIT_NOFILE, &files) == 0) {
        files.rlim_cur = files.rlim_max;
        (void)setrlimit(RLIMIT_NOFILE, &files);
    }
}

/* Fork into the background. The parent exits once the socket is listening. */
static void daemonize(void)
{
    pid_t pid = fork();

    if (pid < 0)
        exit_with_error("start", "in the background");
    if (pid > 0)
        _exit(EXIT_SUCCESS);
    (void)setsid();
    (void)dup2(STDOUT_FILENO, STDERR_FILENO);
}

static int run_server(int count, char **arguments)
{
    static const struct option options[] = {
        {"user", required_argument, NULL, 'u'},
        {"allow", required_argument, NULL, 'a'},
        {"linger", required_argument, NULL, 'l'},
        {"detach", no_argument, NULL, 'd'},
        {NULL, 0, NULL, 0},
    };
    const char *state = getenv("NOVACRON_LAUNCHER_STATE");
    bool background = false;
    int option, linger = -1;

    while ((option = getopt_long(count, arguments, "+", options, NULL)) != -1)
        if (option == 'u')
            set_child_user(optarg);
        else if (option == 'a')
            launcher.allowed = lookup_user(optarg)->pw_uid;
        else if (option == 'l')
            linger = atoi(optarg);
        else if (option == 'd')
            background = true;
        else
            return EXIT_USAGE;
    if (optind + 1 != count) {
        (void)fputs(usage, stderr);
        return EXIT_USAGE;
    }
    set_cloexec_on_all();
    raise_fd_limit();
    open_signalfd();
    ledger_prepare(arguments[optind]);
    if (state != NULL) {
        int descriptor = atoi(state);

        (void)unsetenv("NOVACRON_LAUNCHER_STATE");
        if (!upgrade_resume(descriptor))
            exit_with_error("restore", "the previous launcher's state");
    } else {
        if (!clients_listen(arguments[optind]))
            exit_with_error("listen on", arguments[optind]);
        ledger_recover();
        if (background)
            daemonize();
    }
    groups_prepare();
    clients_serve(arguments[optind], linger);
    if (launcher.ledger_is_stale)
        (void)ledger_write();
    host_watchdog_abandon();
    (void)unlink(arguments[optind]);
    return EXIT_SUCCESS;
}

int main(int count, char **arguments)
{
    const char *command = count > 1 ? arguments[1] : "";
    bool supervise = count > 2 && strcmp(command, "supervise") == 0;
    bool insert = count > 2 && strcmp(command, "insert-supervisor") == 0;

    if (strcmp(command, "version") == 0) {
        (void)printf("%d\n", LAUNCHER_VERSION);
        return EXIT_SUCCESS;
    }
    if (count == 3 && strcmp(command, "prioritize") == 0)
        return supervisor_prioritize(arguments[2]);
    if (strcmp(command, "kvm") == 0)
        return kvm_probe();
    if (count > 2 && strcmp(command, "sandbox") == 0)
        return sandbox_run(arguments + 2);
    if (count > 2 && strcmp(command, "attempt") == 0)
        return attempts_run(arguments + 2);
    if (count == 3 && strcmp(command, "aio") == 0 && strcmp(arguments[2], "native") == 0)
        return aio_probe();
    if (strcmp(command, "serve") != 0 && !supervise && !insert) {
        (void)fputs(usage, stderr);
        return EXIT_USAGE;
    }
    launcher.argv = arguments;
    launcher.listener = launcher.lock = launcher.timer = launcher.findings = launcher.device.fd =
        -1;
    launcher.allowed = (uid_t)-1;
    if (readlink("/proc/self/exe", launcher.program, sizeof launcher.program - 1) < 0)
        exit_with_error("find", "the launcher executable");
    if (insert)
        return supervisor_insert(arguments[count - 1]);
    if (supervise) {
        open_signalfd();
        return supervisor_run(arguments[count - 1]);
    }
    return run_server(count - 1, arguments + 1);
}
