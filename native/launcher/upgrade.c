#include "launcher.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

/* State is handed over as lines of text that later launchers must be able to read: lines keep their
 * meaning, new fields are appended, and unknown lines are skipped. */

static void set_inheritable(int descriptor, bool inheritable)
{
    if (descriptor >= 0)
        (void)fcntl(descriptor, F_SETFD, inheritable ? 0 : FD_CLOEXEC);
}

static void set_all_inheritable(bool inheritable)
{
    set_inheritable(launcher.listener, inheritable);
    set_inheritable(launcher.lock, inheritable);
    set_inheritable(launcher.device.fd, inheritable);
    for (size_t i = 0; i < launcher.clients_count; i++)
        set_inheritable(launcher.clients[i], inheritable);
    for (size_t i = 0; i < launcher.children_count; i++) {
        set_inheritable(launcher.children[i].memory, inheritable);
        set_inheritable(launcher.children[i].report, inheritable);
    }
}

static int write_state(int client)
{
    int state = memfd_create("launcher-state", 0);
    FILE *file = state < 0 ? NULL : fdopen(dup(state), "w");

    if (file == NULL)
        return -1;
    (void)fprintf(file, "listener %d\nlock %d\nlast %llu\n", launcher.listener, launcher.lock,
                  (unsigned long long)launcher.last_number);
    for (size_t i = 0; i < launcher.clients_count; i++)
        (void)fprintf(file, "client %d\n", launcher.clients[i]);
    for (size_t i = 0; i < launcher.children_count; i++) {
        const struct child *child = &launcher.children[i];

        (void)fprintf(file, "child %s %llu %d %llu %d %d %d %d %d %d %d %d %llu\n", child->id,
                      (unsigned long long)child->number, (int)child->pid,
                      (unsigned long long)child->started, child->status, child->ended,
                      child->limited, child->memory, child->report, child->client, child->bound,
                      child->frozen, (unsigned long long)child->deadline);
        if (child->guard.active)
            (void)fprintf(file, "guard %llu %llu %d %d %d\n",
                          (unsigned long long)child->guard.pools,
                          (unsigned long long)child->guard.generation, (int)child->ending,
                          child->covered, (int)child->lock_holder);
    }
    ledger_write_pools(file);
    ledger_write_barriers(file);
    (void)fprintf(file, "device %d %llu %d %d\n", launcher.device.fd,
                  (unsigned long long)launcher.device.fence_ms, launcher.device.wanted,
                  launcher.device.survives_close);
    if (launcher.terminating)
        (void)fputs("terminating\n", file);
    (void)fprintf(file, "asked %d\n", client);
    if (fclose(file) != 0 || lseek(state, 0, SEEK_SET) != 0) {
        (void)close(state);
        return -1;
    }
    return state;
}

int upgrade(const char *program, int client)
{
    int state = write_state(client), reason;
    char number[16];

    if (state < 0)
        return -1;
    (void)snprintf(number, sizeof number, "%d", state);
    (void)setenv("NOVACRON_LAUNCHER_STATE", number, 1);
    set_all_inheritable(true);
    (void)execv(program, launcher.argv);
    reason = errno;
    set_all_inheritable(false);
    (void)unsetenv("NOVACRON_LAUNCHER_STATE");
    (void)close(state);
    errno = reason;
    return -1;
}

static void parse_child_line(const char *line)
{
    struct child child = {.memory = -1, .report = -1, .client = -1};
    unsigned long long number, started, deadline = 0;
    int pid, ended, limited, bound = 0, frozen = 0;

    if (launcher.children_count == MAX_CHILDREN ||
        sscanf(line, "child %64s %llu %d %llu %d %d %d %d %d %d %d %d %llu", child.id, &number,
               &pid, &started, &child.status, &ended, &limited, &child.memory, &child.report,
               &child.client, &bound, &frozen, &deadline) < 10)
        return;
    child.number = number;
    child.pid = pid;
    child.started = started;
    child.ended = ended != 0;
    child.limited = limited != 0;
    child.bound = bound != 0;
    child.frozen = frozen != 0;
    child.deadline = deadline;
    launcher.children[launcher.children_count++] = child;
}

/* This line follows that of its child. */
static void parse_guard_line(const char *line)
{
    unsigned long long pools, generation;
    struct child *child;
    int ending, covered = 0, lock_holder = 0;

    if (launcher.children_count == 0 || sscanf(line, "guard %llu %llu %d %d %d", &pools,
                                               &generation, &ending, &covered, &lock_holder) < 3)
        return;
    child = &launcher.children[launcher.children_count - 1];
    child->guard = (struct guard){.active = true, .pools = pools, .generation = generation};
    child->ending = (enum ending)ending;
    child->covered = covered != 0;
    child->lock_holder = lock_holder;
}

static void parse_device_line(const char *line)
{
    unsigned long long fence_ms;
    int fd, wanted, survives_close;

    if (sscanf(line, "device %d %llu %d %d", &fd, &fence_ms, &wanted, &survives_close) == 4)
        launcher.device = (struct host_watchdog){.fd = fd,
                                                 .fence_ms = fence_ms,
                                                 .wanted = wanted != 0,
                                                 .survives_close = survives_close != 0};
}

bool upgrade_resume(int state)
{
    FILE *file = fdopen(state, "r");
    char line[MAX_LINE_BYTES];
    unsigned long long last;
    int client = -1, number;

    if (file == NULL)
        return false;
    while (fgets(line, sizeof line, file) != NULL) {
        (void)sscanf(line, "listener %d", &launcher.listener);
        (void)sscanf(line, "lock %d", &launcher.lock);
        if (sscanf(line, "last %llu", &last) == 1)
            launcher.last_number = last;
        (void)sscanf(line, "asked %d", &client);
        if (sscanf(line, "client %d", &number) == 1 && launcher.clients_count < MAX_CLIENTS)
            launcher.clients[launcher.clients_count++] = number;
        launcher.terminating |= strcmp(line, "terminating\n") == 0;
        parse_child_line(line);
        parse_guard_line(line);
        parse_device_line(line);
        ledger_parse_line(line);
    }
    (void)fclose(file);
    launcher.ledger_is_stale = true;
    set_all_inheritable(false);
    request_respond(client, "ok", 2, -1);
    return launcher.listener >= 0;
}
