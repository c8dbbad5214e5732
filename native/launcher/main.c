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
                            "       novacron-launcher version\n"
                            "       novacron-launcher kvm\n";

enum { EXIT_USAGE = 2, EXIT_SERVED = 3 };

struct launcher launcher;

static noreturn void give_up(const char *what, const char *name)
{
    (void)fprintf(stderr, "novacron-launcher: cannot %s %s: %s\n", what, name, strerror(errno));
    exit(errno == EWOULDBLOCK ? EXIT_SERVED : EXIT_FAILURE);
}

static const struct passwd *user_named(const char *name)
{
    const struct passwd *user;

    errno = 0;
    user = getpwnam(name);
    if (user == NULL) {
        errno = errno == 0 ? ENOENT : errno;
        give_up("find the user", name);
    }
    return user;
}

static void run_as(const char *name)
{
    struct identity *identity = &launcher.identity;
    const struct passwd *user = user_named(name);
    struct stat kvm;

    identity->change = geteuid() == 0 && user->pw_uid != 0;
    identity->uid = user->pw_uid;
    identity->gid = user->pw_gid;
    identity->groups_count = sizeof identity->groups / sizeof identity->groups[0] - 1;
    if (getgrouplist(name, user->pw_gid, identity->groups, &identity->groups_count) < 0) {
        errno = E2BIG;
        give_up("take all groups of", name);
    }
    /* Root could use it, so whom root puts in its place can: else a fast host would emulate. */
    if (stat("/dev/kvm", &kvm) == 0 && kvm.st_gid != 0 && (kvm.st_mode & S_IWGRP) != 0)
        identity->groups[identity->groups_count++] = kvm.st_gid;
}

/* Nothing that was open by chance, here or at a client that starts it, reaches a guest. */
static void close_at_exec(void)
{
    long limit = sysconf(_SC_OPEN_MAX);

#ifdef SYS_close_range
    if (syscall(SYS_close_range, 3U, ~0U, 4U /* CLOSE_RANGE_CLOEXEC */) == 0)
        return;
#endif
    for (int descriptor = 3; descriptor < limit; descriptor++)
        (void)fcntl(descriptor, F_SETFD, FD_CLOEXEC);
}

static void take_signals(void)
{
    sigset_t taken;

    (void)sigemptyset(&taken);
    (void)sigaddset(&taken, SIGCHLD);
    (void)sigaddset(&taken, SIGHUP);
    (void)sigaddset(&taken, SIGINT);
    (void)sigaddset(&taken, SIGTERM);
    (void)sigprocmask(SIG_SETMASK, &taken, NULL);
    /* An ignored one is not reported, and an ignored SIGCHLD loses how children ended. */
    (void)signal(SIGCHLD, SIG_DFL);
    (void)signal(SIGHUP, SIG_DFL);
    launcher.signals = signalfd(-1, &taken, SFD_CLOEXEC | SFD_NONBLOCK);
    if (launcher.signals < 0)
        give_up("take", "signals");
}

/* One descriptor for each guest's memory. */
static void raise_limit(void)
{
    struct rlimit files;

    if (getrlimit(RLIMIT_NOFILE, &files) == 0) {
        files.rlim_cur = files.rlim_max;
        (void)setrlimit(RLIMIT_NOFILE, &files);
    }
}

/* The starter waits until it is served, and no longer. */
static void detach(void)
{
    pid_t pid = fork();

    if (pid < 0)
        give_up("start", "in the background");
    if (pid > 0)
        _exit(EXIT_SUCCESS);
    (void)setsid();
    (void)dup2(STDOUT_FILENO, STDERR_FILENO);
}

static int serve(int count, char **arguments)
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
            run_as(optarg);
        else if (option == 'a')
            launcher.allowed = user_named(optarg)->pw_uid;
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
    close_at_exec();
    raise_limit();
    take_signals();
    if (state != NULL) {
        int descriptor = atoi(state);

        (void)unsetenv("NOVACRON_LAUNCHER_STATE");
        if (!upgrade_resume(descriptor))
            give_up("go on with", "what the launcher before had");
    } else {
        if (!clients_listen(arguments[optind]))
            give_up("listen on", arguments[optind]);
        if (background)
            detach();
    }
    groups_prepare();
    clients_serve(arguments[optind], linger);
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
    if (strcmp(command, "kvm") == 0)
        return kvm_probe();
    if (strcmp(command, "serve") != 0 && !supervise && !insert) {
        (void)fputs(usage, stderr);
        return EXIT_USAGE;
    }
    launcher.argv = arguments;
    launcher.listener = launcher.lock = launcher.timer = -1;
    launcher.allowed = (uid_t)-1;
    if (readlink("/proc/self/exe", launcher.program, sizeof launcher.program - 1) < 0)
        give_up("find", "its own program");
    if (insert)
        return supervisor_insert(arguments[count - 1]);
    if (supervise) {
        take_signals();
        return supervisor_run(arguments[count - 1]);
    }
    return serve(count - 1, arguments + 1);
}
