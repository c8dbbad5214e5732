#include "launcher.h"

#include <errno.h>
#include <fcntl.h>
#include <grp.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/fsuid.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

struct child *child_find(const char *id)
{
    for (size_t i = 0; i < launcher.children_count; i++)
        if (strcmp(launcher.children[i].id, id) == 0)
            return &launcher.children[i];
    return NULL;
}

uint64_t process_start_time(pid_t pid)
{
    char path[64], text[1024];
    const char *field;
    ssize_t size;
    int file;

    (void)snprintf(path, sizeof path, "/proc/%d/stat", (int)pid);
    file = open(path, O_RDONLY | O_CLOEXEC);
    if (file < 0)
        return 0;
    size = read(file, text, sizeof text - 1);
    (void)close(file);
    text[size > 0 ? size : 0] = '\0';
    /* The parenthesised name may contain anything; field 22 is the 20th after it. */
    field = strrchr(text, ')');
    for (int i = 0; field != NULL && i < 20; i++)
        field = strchr(field + 1, ' ');
    return field == NULL ? 0 : strtoull(field, NULL, 10);
}

static int create_guest_ram(const char *id, uint64_t size)
{
    char name[ID_SIZE + 8];
    int memory;

    (void)snprintf(name, sizeof name, "guest-%s", id);
    memory = memfd_create(name, MFD_CLOEXEC | MFD_ALLOW_SEALING);
    /* Sealed, so that a compromised QEMU cannot truncate memory that the node also maps. */
    if (memory >= 0 &&
        (ftruncate(memory, (off_t)size) != 0 ||
         fcntl(memory, F_ADD_SEALS, F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_SEAL) != 0)) {
        (void)close(memory);
        return -1;
    }
    return memory;
}

static noreturn void report_and_exit(int report, const char *what, const char *name)
{
    char text[MAX_TEXT_BYTES];
    int size = snprintf(text, sizeof text, "cannot %s %.300s: %s", what, name, strerror(errno));

    (void)!write(report, text, (size_t)size);
    _exit(EXIT_NOT_RUN);
}

/* Set up the child's fds: 0 /dev/null, 1 and 2 the log, 3 guest RAM, 4 and up other passed fds. */
static void setup_child_fds(const struct launch *launch, int memory, int *report)
{
    int from[3 + 1 + MAX_PASSED_FDS], count = 0;
    int null = open("/dev/null", O_RDWR | O_CLOEXEC);
    int log = launch->passed_count > 0 ? launch->passed[0] : null;

    from[count++] = null;
    from[count++] = log;
    from[count++] = log;
    from[count++] = memory >= 0 ? memory : null;
    for (size_t i = 1; i < launch->passed_count; i++)
        from[count++] = launch->passed[i];
    /* Above all of the child's target fds, so that dup2 overwrites no source. */
    *report = fcntl(*report, F_DUPFD_CLOEXEC, count);
    for (int i = 0; i < count; i++)
        from[i] = fcntl(from[i], F_DUPFD_CLOEXEC, count);
    /* All other fds are close-on-exec. */
    for (int i = 0; i < count; i++)
        if (dup2(from[i], i) != i)
            report_and_exit(*report, "pass", "descriptors");
}

/* Reset the OOM score, signals, session, umask and limits inherited from the launcher. */
static void reset_process_state(void)
{
    const struct rlimit no_core = {0, 0}; /* A core dump would contain guest RAM. */
    /* A real-time guest could keep its own watchdog from running. */
    const struct rlimit no_realtime = {0, 0};
    int file = open("/proc/self/oom_score_adj", O_WRONLY | O_CLOEXEC);
    sigset_t none;

    if (file >= 0) {
        (void)!write(file, "0", 1);
        (void)close(file);
    }
    for (int number = 1; number < NSIG; number++)
        (void)signal(number, SIG_DFL);
    (void)sigemptyset(&none);
    (void)sigprocmask(SIG_SETMASK, &none, NULL);
    (void)setsid();
    (void)umask(0007);
    (void)setrlimit(RLIMIT_CORE, &no_core);
    (void)setrlimit(RLIMIT_RTPRIO, &no_realtime);
}

void process_die_with_parent(pid_t parent)
{
    (void)prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() != parent)
        (void)raise(SIGKILL);
}

bool process_enter_identity(void)
{
    const struct identity *identity = &launcher.identity;

    return !identity->change || (setgroups((size_t)identity->groups_count, identity->groups) == 0 &&
                                 setresgid(identity->gid, identity->gid, identity->gid) == 0 &&
                                 setresuid(identity->uid, identity->uid, identity->uid) == 0);
}

static noreturn void exec_child(const struct launch *launch, pid_t parent, int memory, int report)
{
    static char path[] = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
    static char language[] = "LANG=C.UTF-8";
    char preload[64];
    char *const environment[] = {path, language, launch->preload ? preload : NULL, NULL};
    const char *failed_path;
    int ruleset;

    /* Not only at the exec, which a hung pool can put off. */
    if (launcher.device.fd >= 0)
        (void)close(launcher.device.fd);
    group_enter(launch->id);
    reset_process_state();
    if ((launch->directory_fd >= 0 ? fchdir(launch->directory_fd) : chdir(launch->directory)) != 0)
        report_and_exit(report, "enter", launch->directory);
    setup_child_fds(launch, memory, &report);
    (void)snprintf(preload, sizeof preload, "LD_PRELOAD=/proc/self/fd/%zu",
                   launch->passed_count + 2);
    ruleset = confine_prepare(launch, &failed_path);
    if (failed_path != NULL)
        report_and_exit(report, "allow access to", failed_path);
    if (!process_enter_identity())
        report_and_exit(report, "switch to", "the user given by --user");
    if (!confine(ruleset) || !filter_vm_calls())
        report_and_exit(report, "sandbox", launch->argv[0]);
    if (launch->bound)
        process_die_with_parent(parent);
    (void)execvpe(launch->argv[0], launch->argv, environment);
    report_and_exit(report, "run", launch->argv[0]);
}

struct child *child_start(const struct launch *launch, char text[static MAX_TEXT_BYTES])
{
    struct child *child;
    int memory = -1, report[2];
    pid_t pid, own = getpid();
    bool limited;

    if (launcher.children_count == MAX_CHILDREN) {
        (void)snprintf(text, MAX_TEXT_BYTES, "the launcher's limit of %d processes is reached",
                       MAX_CHILDREN);
        return NULL;
    }
    if (launch->ram > 0 && (memory = create_guest_ram(launch->id, launch->ram)) < 0) {
        (void)snprintf(text, MAX_TEXT_BYTES, "cannot allocate guest RAM: %s", strerror(errno));
        return NULL;
    }
    if (pipe2(report, O_CLOEXEC | O_NONBLOCK) != 0) {
        (void)snprintf(text, MAX_TEXT_BYTES, "cannot create a pipe: %s", strerror(errno));
        if (memory >= 0)
            (void)close(memory);
        return NULL;
    }
    limited = group_create(launch);
    pid = fork();
    if (pid == 0)
        exec_child(launch, own, memory, report[1]);
    (void)close(report[1]);
    if (pid < 0) {
        (void)snprintf(text, MAX_TEXT_BYTES, "cannot start a process: %s", strerror(errno));
        (void)close(report[0]);
        group_remove(launch->id);
        if (memory >= 0)
            (void)close(memory);
        return NULL;
    }
    child = &launcher.children[launcher.children_count++];
    *child = (struct child){
        .number = ++launcher.last_number,
        .pid = pid,
        .started = process_start_time(pid),
        .limited = limited,
        .memory = memory,
        .report = report[0],
        .client = -1,
        .bound = launch->bound,
        .deadline = launch->deadline,
        .guard = launch->guard,
    };
    (void)snprintf(child->id, sizeof child->id, "%s", launch->id);
    if (launch->cover)
        (void)host_watchdog_cover(child);
    watchdog_check();
    return child;
}

bool child_finish_start(struct child *child, char text[static MAX_TEXT_BYTES])
{
    ssize_t size = read(child->report, text, MAX_TEXT_BYTES - 1);

    (void)close(child->report);
    child->report = -1;
    if (size <= 0)
        return true;
    text[size] = '\0';
    /* The child exits right after reporting, so this wait is short. */
    if (!child->ended)
        (void)waitpid(child->pid, NULL, 0);
    child_remove(child);
    return false;
}

static void *close_descriptor(void *descriptor)
{
    (void)close((int)(intptr_t)descriptor);
    return NULL;
}

/* Close guest RAM, in a thread if large: the last close frees it page by page, which takes a minute
 * for hundreds of GiB and must not delay requests or watchdog deadlines. */
static void close_guest_ram(int memory)
{
    const blkcnt_t quick_blocks = 64 * 1024 * 1024 / 512;
    struct stat status;
    pthread_t thread;

    if (fstat(memory, &status) == 0 && status.st_blocks > quick_blocks &&
        pthread_create(&thread, NULL, close_descriptor, (void *)(intptr_t)memory) == 0)
        (void)pthread_detach(thread);
    else
        (void)close(memory);
}

static void release_resources(struct child *child)
{
    if (child->memory >= 0)
        close_guest_ram(child->memory);
    child->memory = -1;
    barrier_note_end(child);
    group_remove(child->id);
}

void child_remove(struct child *child)
{
    size_t after = (size_t)(&launcher.children[launcher.children_count] - (child + 1));

    release_resources(child);
    if (child->report >= 0)
        (void)close(child->report);
    memmove(child, child + 1, after * sizeof *child);
    launcher.children_count--;
}

void child_forget_output(struct child *child)
{
    if (child->ended && child->report < 0 && strncmp(child->id, "output-", 7) == 0)
        child_remove(child);
}

/* Yama grants this to an ancestor alone. An unreaped child keeps its pid. */
int child_open_proc_file(const struct child *child, const char *name, int flags)
{
    const struct identity *identity = &launcher.identity;
    char path[64];
    int file, reason;

    (void)snprintf(path, sizeof path, "/proc/%d/%s", (int)child->pid, name);
    file = open(path, flags | O_CLOEXEC);
    if (file >= 0 || !identity->change)
        return file;
    /* Root lacks CAP_SYS_PTRACE in most containers, but the child's own user needs none. */
    (void)setfsgid(identity->gid);
    (void)setfsuid(identity->uid);
    file = open(path, flags | O_CLOEXEC);
    reason = errno;
    (void)setfsuid(geteuid());
    (void)setfsgid(getegid());
    errno = reason;
    return file;
}

void children_reap(void)
{
    int status;
    pid_t pid;

    while ((pid = waitpid(-1, &status, WNOHANG)) > 0) {
        helpers_reap(pid);
        for (size_t i = 0; i < launcher.children_count; i++) {
            struct child *child = &launcher.children[i];

            if (child->pid != pid || child->ended)
                continue;
            child->ended = true;
            child->status = status;
            release_resources(child);
            child_forget_output(child);
            break;
        }
    }
}

size_t children_count_bound(void)
{
    size_t count = 0;

    for (size_t i = 0; i < launcher.children_count; i++)
        count += launcher.children[i].bound && !launcher.children[i].ended;
    return count;
}

bool orphan_signal(pid_t pid, uint64_t started, int number)
{
    uid_t user = launcher.identity.change ? launcher.identity.uid : geteuid();
    char path[32];
    struct stat status;
    bool sent;
    int process;

    /* Opened before the checks, so that the signal cannot hit a later process of this pid. */
    if (pid == getpid() || (process = (int)syscall(SYS_pidfd_open, pid, 0U)) < 0)
        return false;
    (void)snprintf(path, sizeof path, "/proc/%d", (int)pid);
    /* Only processes of QEMU's user: a root launcher must not signal root's processes for
     * clients. */
    sent = user != 0 && stat(path, &status) == 0 && status.st_uid == user &&
           process_start_time(pid) == started &&
           syscall(SYS_pidfd_send_signal, process, number, NULL, 0U) == 0;
    (void)close(process);
    return sent;
}
