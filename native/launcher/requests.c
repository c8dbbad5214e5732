#include "launcher.h"

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <unistd.h>

void request_respond(int client, const char *bytes, size_t size, int descriptor)
{
    union {
        struct cmsghdr header;
        char bytes[CMSG_SPACE(sizeof(int))];
    } control;
    struct iovec part = {.iov_base = (void *)(uintptr_t)bytes, .iov_len = size};
    struct msghdr message = {.msg_iov = &part, .msg_iovlen = 1};

    if (descriptor >= 0) {
        message.msg_control = &control;
        message.msg_controllen = sizeof control;
        control.header.cmsg_level = SOL_SOCKET;
        control.header.cmsg_type = SCM_RIGHTS;
        control.header.cmsg_len = CMSG_LEN(sizeof(int));
        memcpy(CMSG_DATA(&control.header), &descriptor, sizeof descriptor);
    }
    /* Drop a client that does not read its responses rather than block. */
    if (client >= 0 && sendmsg(client, &message, MSG_DONTWAIT | MSG_NOSIGNAL) < 0)
        client_close(client);
}

void request_fail(int client, const char *code, const char *format, ...)
{
    char text[MAX_TEXT_BYTES + 32];
    int size = snprintf(text, 32, "error%c%s", 0, code) + 1;
    va_list arguments;

    va_start(arguments, format);
    size += vsnprintf(text + size, MAX_TEXT_BYTES, format, arguments);
    va_end(arguments);
    request_respond(client, text, size < (int)sizeof text ? (size_t)size : sizeof text - 1, -1);
}

static size_t format_child(const struct child *child, char *text, size_t size)
{
    char status[32] = "";

    if (child->ended && WIFSIGNALED(child->status))
        (void)snprintf(status, sizeof status, "signal %d", WTERMSIG(child->status));
    else if (child->ended)
        (void)snprintf(status, sizeof status, "exit %d", WEXITSTATUS(child->status));
    return (size_t)snprintf(text, size, "%c%llu%c%s%c%d%c%llu%c%d%c%s%c%d", 0,
                            (unsigned long long)child->number, 0, child->id, 0, (int)child->pid, 0,
                            (unsigned long long)child->started, 0, child->ended, 0, status, 0,
                            child->limited);
}

static void serve_hello(const struct request *request)
{
    const struct identity *identity = &launcher.identity;
    char text[96];
    int size = snprintf(text, sizeof text, "ok%c%d%c%d%c%u%c%u", 0, LAUNCHER_VERSION, 0,
                        (int)getpid(), 0, identity->change ? identity->uid : geteuid(), 0,
                        identity->change ? identity->gid : getegid());

    request_respond(request->client, text, (size_t)size, -1);
}

/* List one page of children after the given number; the client repeats until none is left. */
static void serve_list(const struct request *request)
{
    static char text[LIST_PAGE_ENTRIES * 192];
    uint64_t after = request->count > 1 ? strtoull(request->fields[1], NULL, 10) : 0;
    size_t size = 2, listed = 0;

    memcpy(text, "ok", 2);
    for (size_t i = 0; i < launcher.children_count && listed < LIST_PAGE_ENTRIES; i++)
        if (launcher.children[i].number > after) {
            size += format_child(&launcher.children[i], text + size, sizeof text - size);
            listed++;
        }
    request_respond(request->client, text, size, -1);
}

struct child *request_require_child(const struct request *request)
{
    struct child *child = request->count > 1 ? child_find(request->fields[1]) : NULL;

    if (child == NULL)
        request_fail(request->client, "unknown", "process not found");
    return child;
}

static void serve_memory(const struct request *request)
{
    const struct child *child = request_require_child(request);

    if (child == NULL)
        return;
    if (child->memory < 0)
        request_fail(request->client, "unknown", "the process has no shared guest RAM");
    else
        request_respond(request->client, "ok", 2, child->memory);
}

/* Pass the root directory, from which a client opens a directory_fd. Opened in the client's own
 * mount namespace, a working directory would have no path here, which AppArmor and shells dislike.
 */
static void serve_root(const struct request *request)
{
    int root = open("/", O_PATH | O_CLOEXEC);

    if (root < 0) {
        request_fail(request->client, "failed", "cannot open /: %s", strerror(errno));
        return;
    }
    request_respond(request->client, "ok", 2, root);
    (void)close(root);
}

/* Open a child's mem, pagemap or smaps. Fields: name, pid, start time and the file's name. */
static void serve_proc(const struct request *request)
{
    const struct child *child = request_require_child(request);
    const char *name = request->count == 5 ? request->fields[4] : "";
    bool memory = strcmp(name, "mem") == 0;
    int file;

    if (child == NULL)
        return;
    if (!memory && strcmp(name, "pagemap") != 0 && strcmp(name, "smaps") != 0) {
        request_fail(request->client, "invalid", "proc requires mem, pagemap or smaps");
        return;
    }
    /* Until its exec, a child is a copy of the launcher, with the launcher's privileges. */
    if (child->ended || child->report >= 0 || child->pid != atoi(request->fields[2]) ||
        child->started != strtoull(request->fields[3], NULL, 10)) {
        request_fail(request->client, "unknown", "the process is not running");
        return;
    }
    file = child_open_proc_file(child, name, memory ? O_RDWR : O_RDONLY);
    if (file < 0) {
        request_fail(request->client, "failed", "cannot open /proc/%d/%s: %s", (int)child->pid,
                     name, strerror(errno));
        return;
    }
    request_respond(request->client, "ok", 2, file);
    (void)close(file);
}

/* Signal a child. Fields: name, signal and optionally pid and start time (for orphans). */
static void serve_kill(const struct request *request)
{
    int number = request->count > 2 ? atoi(request->fields[2]) : -1;
    struct child *child;

    if (request->count == 5) {
        pid_t pid = atoi(request->fields[3]);
        uint64_t started = strtoull(request->fields[4], NULL, 10);

        child = child_find(request->fields[1]);
        if (child == NULL || child->pid != pid || child->started != started) {
            if (orphan_signal(pid, started, number))
                request_respond(request->client, "ok", 2, -1);
            else
                request_fail(request->client, "unknown", "process not found");
            return;
        }
    }
    if ((child = request_require_child(request)) == NULL)
        return;
    /* An unreaped child keeps its pid, so the signal cannot hit another process. */
    if (child->ended || !guard_signal(child, number))
        request_fail(request->client, "unknown", "the process has exited or the signal is invalid");
    else
        request_respond(request->client, "ok", 2, -1);
}

/* Set one deadline (ms of CLOCK_BOOTTIME; 0: none) for the named children. The response lists those
 * it was applied to. */
static void serve_watch(const struct request *request)
{
    static char text[MAX_PACKET_BYTES + 2];
    size_t size = 2;

    if (request->count < 2) {
        request_fail(request->client, "invalid", "watch requires a deadline");
        return;
    }
    memcpy(text, "ok", 2);
    for (size_t i = 2; i < request->count; i++) {
        struct child *child = child_find(request->fields[i]);

        barriers_set_deadline(request->fields[i], strtoull(request->fields[1], NULL, 10));
        if (child != NULL && watchdog_set(child, strtoull(request->fields[1], NULL, 10)))
            size += (size_t)snprintf(text + size, sizeof text - size, "%c%s", 0, child->id);
    }
    watchdog_check();
    request_respond(request->client, text, size, -1);
}

static void serve_forget(const struct request *request)
{
    struct child *child = request_require_child(request);

    if (child == NULL)
        return;
    if (!child->ended) {
        request_fail(request->client, "exists", "the process is still running (pid %d)",
                     (int)child->pid);
        return;
    }
    child_remove(child);
    request_respond(request->client, "ok", 2, -1);
}

static bool id_is_valid(const char *id)
{
    static const char letters[] =
        "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_";

    return id[0] != '\0' && strlen(id) < ID_SIZE && id[strspn(id, letters)] == '\0';
}

/* Raise a memory limit, also an orphan's. Fields: name, bytes, and the limit for swap. */
static void serve_limit(const struct request *request)
{
    if (request->count != 4 || !id_is_valid(request->fields[1]))
        request_fail(request->client, "invalid", "limit requires a name, bytes and a swap limit");
    else if (!group_raise_memory(request->fields[1], strtoull(request->fields[2], NULL, 10),
                                 request->fields[3]))
        request_fail(request->client, "failed", "cannot write to its cgroup: %s", strerror(errno));
    else
        request_respond(request->client, "ok", 2, -1);
}

/* Raise a CPU limit, also an orphan's. Fields: name, and the text for cpu.max. */
static void serve_cpu_limit(const struct request *request)
{
    if (request->count != 3 || !id_is_valid(request->fields[1]))
        request_fail(request->client, "invalid", "cpu_limit requires a name and a limit");
    else if (!group_raise_cpu(request->fields[1], request->fields[2]))
        request_fail(request->client, "failed", "cannot write to its cgroup: %s", strerror(errno));
    else
        request_respond(request->client, "ok", 2, -1);
}

/* Set CPU shares and CPUs, also an orphan's. Fields: name, cpu.weight and cpuset.cpus. */
static void serve_schedule(const struct request *request)
{
    if (request->count != 4 || !id_is_valid(request->fields[1]))
        request_fail(request->client, "invalid", "schedule requires a name, a weight and CPUs");
    else if (!group_schedule(request->fields[1], request->fields[2], request->fields[3]))
        request_fail(request->client, "failed", "cannot write to its cgroup: %s", strerror(errno));
    else
        request_respond(request->client, "ok", 2, -1);
}

/* Receive one message, and append its descriptors to the request's, which must have room. */
static ssize_t receive(int from, struct request *request, char *bytes, size_t size, int *ret_flags)
{
    union {
        struct cmsghdr header;
        char bytes[CMSG_SPACE(MAX_MESSAGE_FDS * sizeof(int))];
    } control;
    struct iovec part = {.iov_base = bytes, .iov_len = size};
    struct msghdr message = {.msg_iov = &part,
                             .msg_iovlen = 1,
                             .msg_control = &control,
                             .msg_controllen = sizeof control};
    ssize_t received = recvmsg(from, &message, MSG_DONTWAIT | MSG_CMSG_CLOEXEC);

    *ret_flags = message.msg_flags;
    for (struct cmsghdr *header = received < 0 ? NULL : CMSG_FIRSTHDR(&message); header != NULL;
         header = CMSG_NXTHDR(&message, header))
        if (header->cmsg_level == SOL_SOCKET && header->cmsg_type == SCM_RIGHTS) {
            size_t count = (header->cmsg_len - CMSG_LEN(0)) / sizeof(int);

            memcpy(&request->passed[request->passed_count], CMSG_DATA(header), count * sizeof(int));
            request->passed_count += count;
        }
    return received;
}

/* Replace the request's one descriptor, a socket, by those that wait in it: a message has room for
 * too few. Returns whether it got them all. */
static bool unpack_bundle(struct request *request)
{
    int bundle, flags = 0;
    ssize_t size = 1;
    char byte;

    if (request->passed_count != 1)
        return false;
    bundle = request->passed[--request->passed_count];
    while (size > 0 && (flags & MSG_CTRUNC) == 0 &&
           request->passed_count + MAX_MESSAGE_FDS <= MAX_PASSED_FDS)
        size = receive(bundle, request, &byte, 1, &flags);
    (void)close(bundle);
    return size == 0;
}

const char *option_value(const char *option, const char *key)
{
    size_t size = strlen(key);

    return strncmp(option, key, size) == 0 && option[size] == '=' ? option + size + 1 : NULL;
}

/* Parse a `start` request into `launch`; returns NULL or the unmet requirement. */
static const char *parse_launch(struct request *request, struct launch *launch)
{
    bool has_directory_fd = false, has_bundle = false;
    const char *missing;
    size_t i;

    if (request->count < 2 || !id_is_valid(request->fields[1]))
        return "a name of at most 64 letters, digits and dashes";
    *launch = (struct launch){
        .id = request->fields[1],
        .directory = "/",
        .directory_fd = -1,
        .options = &request->fields[2],
        .passed = request->passed,
    };
    for (i = 2; i < request->count && strcmp(request->fields[i], "--") != 0; i++) {
        const char *value;

        if ((value = option_value(request->fields[i], "ram")) != NULL)
            launch->ram = strtoull(value, NULL, 10);
        else if ((value = option_value(request->fields[i], "deadline")) != NULL)
            launch->deadline = strtoull(value, NULL, 10);
        else if ((value = option_value(request->fields[i], "bound")) != NULL)
            launch->bound = value[0] == '1';
        else if ((value = option_value(request->fields[i], "cover")) != NULL)
            launch->cover = value[0] == '1';
        else if ((value = option_value(request->fields[i], "preload")) != NULL)
            launch->preload = value[0] == '1';
        else if ((value = option_value(request->fields[i], "directory_fd")) != NULL)
            has_directory_fd = value[0] == '1';
        else if ((value = option_value(request->fields[i], "directory")) != NULL)
            launch->directory = value;
        else if ((value = option_value(request->fields[i], "memory_max")) != NULL)
            launch->memory_max = value;
        else if ((value = option_value(request->fields[i], "cpu_max")) != NULL)
            launch->cpu_max = value;
        else if ((value = option_value(request->fields[i], "bundle")) != NULL)
            has_bundle = value[0] == '1';
        else if (option_value(request->fields[i], "rw") == NULL &&
                 option_value(request->fields[i], "ro") == NULL &&
                 option_value(request->fields[i], "generation") == NULL &&
                 option_value(request->fields[i], "pool") == NULL)
            return "known options";
    }
    if ((missing = guard_parse(launch->options, i - 2, &launch->guard)) != NULL)
        return missing;
    if (launch->guard.active && !launch->bound)
        return "bound=1 for a guard";
    if (has_bundle && !unpack_bundle(request))
        return "fewer descriptors, or a higher limit of open files";
    launch->passed_count = request->passed_count;
    if (has_directory_fd && launch->passed_count == 0)
        return "a descriptor for directory_fd";
    if (has_directory_fd)
        launch->directory_fd = launch->passed[--launch->passed_count];
    launch->preload = launch->preload && launch->passed_count > 1;
    launch->options_count = i - 2;
    launch->argv = &request->fields[i + 1];
    return i + 1 < request->count ? NULL : "a program after --";
}

static void serve_start(struct request *request)
{
    struct launch launch;
    struct child *child;
    char text[MAX_TEXT_BYTES];
    const char *missing = parse_launch(request, &launch);

    if (missing != NULL) {
        request_fail(request->client, "invalid", "start requires %s", missing);
        return;
    }
    child = child_find(launch.id);
    if (child != NULL && !child->ended) {
        request_fail(request->client, "exists", "the process is already running (pid %d)",
                     (int)child->pid);
        return;
    }
    if (child != NULL)
        child_remove(child);
    child = child_start(&launch, text);
    if (child == NULL)
        request_fail(request->client, "failed", "%s", text);
    else
        child->client = request->client;
}

void request_finish_start(struct child *child)
{
    char text[MAX_TEXT_BYTES];
    int client = child->client;
    size_t size;

    child->client = -1;
    if (!child_finish_start(child, text)) {
        request_fail(client, "failed", "%s", text);
        return;
    }
    memcpy(text, "ok", 2);
    size = 2 + format_child(child, text + 2, sizeof text - 2);
    child_forget_output(child);
    request_respond(client, text, size, -1);
}

static void serve_upgrade(const struct request *request)
{
    const char *program = request->count > 1 ? request->fields[1] : launcher.program;
    pid_t pid;
    uid_t user = client_get_uid(request->client, &pid);

    /* A user who may only start guests must not replace the launcher's executable. */
    if (request->count > 1 && user != 0 && user != geteuid()) {
        request_fail(request->client, "denied",
                     "only root or the launcher's user may name a program");
        return;
    }
    (void)upgrade(program, request->client);
    request_fail(request->client, "failed", "cannot run %s: %s", program, strerror(errno));
}

/* Exit once no child needs the watchdog; responds with their count. An upgrade cancels this. */
static void serve_retire(const struct request *request)
{
    char text[32];
    int size = snprintf(text, sizeof text, "ok%c%zu", 0, children_count_bound());

    launcher.retiring = true;
    request_respond(request->client, text, (size_t)size, -1);
}

static void dispatch_request(struct request *request)
{
    const char *name = request->fields[0];

    if (strcmp(name, "hello") == 0)
        serve_hello(request);
    else if (strcmp(name, "start") == 0)
        serve_start(request);
    else if (strcmp(name, "list") == 0)
        serve_list(request);
    else if (strcmp(name, "memory") == 0)
        serve_memory(request);
    else if (strcmp(name, "root") == 0)
        serve_root(request);
    else if (strcmp(name, "proc") == 0)
        serve_proc(request);
    else if (strcmp(name, "kill") == 0)
        serve_kill(request);
    else if (strcmp(name, "watch") == 0)
        serve_watch(request);
    else if (strcmp(name, "guard") == 0)
        serve_guard(request);
    else if (strcmp(name, "guard_state") == 0)
        serve_guard_state(request);
    else if (strcmp(name, "cover") == 0)
        serve_cover(request);
    else if (strcmp(name, "device") == 0)
        serve_device(request);
    else if (strcmp(name, "limit") == 0)
        serve_limit(request);
    else if (strcmp(name, "cpu_limit") == 0)
        serve_cpu_limit(request);
    else if (strcmp(name, "schedule") == 0)
        serve_schedule(request);
    else if (strcmp(name, "forget") == 0)
        serve_forget(request);
    else if (strcmp(name, "upgrade") == 0)
        serve_upgrade(request);
    else if (strcmp(name, "retire") == 0)
        serve_retire(request);
    else
        request_fail(request->client, "invalid", "unknown launcher request");
}

void request_serve(int client)
{
    static char packet[MAX_PACKET_BYTES + 1];
    static struct request request;
    ssize_t size;
    int flags;

    request.passed_count = 0;
    size = receive(client, &request, packet, MAX_PACKET_BYTES, &flags);
    if (size <= 0) {
        if (size == 0 || errno != EAGAIN)
            client_close(client);
        return;
    }
    /* Reap first, so that the response agrees with an exit that the client already saw. */
    children_reap();
    request.client = client;
    request.count = 0;
    packet[size] = '\0';
    for (char *field = packet; field <= packet + size && request.count < MAX_FIELDS;
         field += strlen(field) + 1)
        request.fields[request.count++] = field;
    request.fields[request.count] = NULL;
    if ((flags & (MSG_TRUNC | MSG_CTRUNC)) != 0 || request.count == MAX_FIELDS)
        request_fail(client, "invalid",
                     "a request is limited to %d bytes, %d fields and %d descriptors",
                     MAX_PACKET_BYTES, MAX_FIELDS - 1, MAX_MESSAGE_FDS);
    else
        dispatch_request(&request);
    for (size_t i = 0; i < request.passed_count; i++)
        (void)close(request.passed[i]);
}
