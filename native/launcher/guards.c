#include "launcher.h"

#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>

/* A guarded child writes to a shared directory, and must outlive its last request there. On NFS,
 * SIGKILL ends the wait for a write but not the write: the process drops its locks, another host
 * takes them, and the kernel keeps resending. SIGSTOP takes effect in a thread only when its call
 * has returned. So such a child is stopped first, and killed once all its threads stand still. */

enum { RECHECK_MS = 500 };

static uint64_t pools_in_use(void)
{
    uint64_t used = barriers_pools();

    for (size_t i = 0; i < launcher.children_count; i++)
        if (!launcher.children[i].ended)
            used |= launcher.children[i].guard.pools;
    return used;
}

/* Return the slot of the pool at `root`, taking one outside `used` if it is new; -1 if none is. */
static int find_pool(const char *root, uint64_t used)
{
    for (int i = 0; i < MAX_POOLS; i++)
        if (strcmp(launcher.pools[i].root, root) == 0)
            return i;
    for (int i = 0; i < MAX_POOLS; i++)
        if ((used & POOL_BIT(i)) == 0 && launcher.pools[i].reader == 0 &&
            launcher.pools[i].barrier_helper == 0) {
            (void)strcpy(launcher.pools[i].root, root);
            return i;
        }
    return -1;
}

const char *guard_parse(char *const *options, size_t count, struct guard *ret_guard)
{
    struct guard guard = {0};

    for (size_t i = 0; i < count; i++) {
        const char *value;
        int slot;

        if ((value = option_value(options[i], "generation")) != NULL) {
            guard.active = true;
            guard.generation = strtoull(value, NULL, 10);
        } else if ((value = option_value(options[i], "pool")) != NULL) {
            if (value[0] != '/' || strlen(value) >= POOL_ROOT_SIZE)
                return "the absolute path of each pool";
            if ((slot = find_pool(value, pools_in_use() | guard.pools)) < 0)
                return "that this host's fail-over VMs use at most 64 shared directories";
            guard.pools |= POOL_BIT(slot);
        }
    }
    *ret_guard = guard;
    return guard.active || guard.pools == 0 ? NULL : "a generation with its pools";
}

/* The kernel reports a stop to the parent once the last thread has stopped. WNOWAIT leaves the
 * report in place until the next SIGCONT, also for the launcher after an upgrade. */
static bool is_stopped(const struct child *child)
{
    siginfo_t info = {0};

    return waitid(P_PID, (id_t)child->pid, &info, WSTOPPED | WNOHANG | WNOWAIT) == 0 &&
           info.si_pid == child->pid;
}

/* Before its exec, a child has opened no disk. It may hang in a pool, and then never stops. */
static bool is_before_exec(const struct child *child)
{
    struct pollfd report = {.fd = child->report, .events = POLLIN};

    return child->report >= 0 && poll(&report, 1, 0) == 0;
}

/* Keep a child stopped, whoever continues it. Returns whether none of its calls is under way. */
static bool hold_still(const struct child *child)
{
    if (is_stopped(child))
        return true;
    /* In this order: with the signal pending, it runs no instruction after an exec. */
    (void)kill(child->pid, SIGSTOP);
    return is_before_exec(child);
}

/* Hold a frozen or ending child, and kill the latter in time. Returns whether its writes ended. */
static bool advance(struct child *child)
{
    if (child->ending == KILLED)
        return true;
    if (!hold_still(child))
        return false;
    if (child->ending == STOPPING && kill(child->pid, SIGKILL) == 0)
        child->ending = KILLED;
    return true;
}

bool guard_signal(struct child *child, int number)
{
    if (child->guard.active && number == SIGKILL) {
        if (child->ending == NOT_ENDING)
            child->ending = STOPPING;
        (void)advance(child);
        return true;
    }
    if (child->guard.active && number == SIGCONT && (child->frozen || child->ending != NOT_ENDING))
        return true;
    return kill(child->pid, number) == 0;
}

size_t guards_count(void)
{
    size_t count = 0;

    for (size_t i = 0; i < launcher.children_count; i++)
        count += launcher.children[i].guard.active && !launcher.children[i].ended;
    return count;
}

static void note_writer(struct overdue *first, const char *id, uint64_t deadline)
{
    if (deadline != 0 && (first->deadline == 0 || deadline < first->deadline))
        *first = (struct overdue){deadline, id};
}

int guards_check(void)
{
    struct overdue first = {0};
    uint64_t awaited_pools = 0;
    int timeout = -1;

    for (size_t i = 0; i < launcher.children_count; i++) {
        struct child *child = &launcher.children[i];
        bool is_held, is_still;

        if (child->ended)
            continue;
        if (launcher.terminating && child->guard.active && child->ending == NOT_ENDING)
            child->ending = STOPPING;
        is_held = child->guard.active && (child->frozen || child->ending != NOT_ENDING);
        is_still = is_held && advance(child);
        lock_holder_update(child, is_held && !is_still);
        if (is_held)
            timeout = RECHECK_MS;
        if (child->frozen && child->ending == NOT_ENDING)
            awaited_pools |= child->guard.pools;
        if (child->covered && !is_still)
            note_writer(&first, child->id, child->deadline);
    }
    for (size_t i = 0; i < launcher.barriers_count; i++)
        note_writer(&first, launcher.barriers[i].id, launcher.barriers[i].deadline);
    if (launcher.ledger_is_stale)
        (void)ledger_write();
    timeout = sooner_timeout(timeout, host_watchdog_check(first));
    return sooner_timeout(timeout, sooner_timeout(notices_poll(awaited_pools), barriers_poll()));
}
