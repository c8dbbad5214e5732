#include "launcher.h"

#include <sched.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

/* Once a process's deadline passes, another host may start its VM. The watchdog therefore freezes
 * it at the deadline, even if the node has died. The node later renews the deadline or kills it. */

uint64_t watchdog_now_ms(void)
{
    struct timespec now;

    /* CLOCK_BOOTTIME advances during suspend and cannot be set. */
    (void)clock_gettime(CLOCK_BOOTTIME, &now);
    return (uint64_t)now.tv_sec * 1000 + (uint64_t)now.tv_nsec / 1000000;
}

bool watchdog_prioritize(pid_t pid)
{
    const struct sched_param lowest = {.sched_priority = 1};

    /* It lasts across an upgrade's exec, but no child or thread inherits it. */
    return sched_setscheduler(pid, SCHED_RR | SCHED_RESET_ON_FORK, &lowest) == 0;
}

/* Lock memory and use real-time scheduling, if permitted, to meet deadlines on a loaded host. The
 * unit forbids the request, and grants the priority from outside. `novacron doctor` checks it. */
static void enable_realtime(void)
{
    (void)mlockall(MCL_CURRENT);
    (void)watchdog_prioritize(0);
}

static void arm_timer(uint64_t deadline)
{
    const struct itimerspec when = {.it_value = {.tv_sec = (time_t)(deadline / 1000),
                                                 .tv_nsec = (long)(deadline % 1000) * 1000000}};

    if (launcher.timer < 0) {
        launcher.timer = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
        enable_realtime();
    }
    (void)timerfd_settime(launcher.timer, TFD_TIMER_ABSTIME, &when, NULL);
}

void watchdog_check(void)
{
    uint64_t now = watchdog_now_ms(), next = 0, count;

    if (launcher.timer >= 0)
        (void)!read(launcher.timer, &count, sizeof count);
    for (size_t i = 0; i < launcher.children_count; i++) {
        struct child *child = &launcher.children[i];

        if (child->ended || child->deadline == 0 || child->frozen)
            continue;
        if (child->deadline <= now)
            child->frozen = kill(child->pid, SIGSTOP) == 0;
        else if (next == 0 || child->deadline < next)
            next = child->deadline;
    }
    if (next != 0)
        arm_timer(next);
}

bool watchdog_set(struct child *child, uint64_t deadline)
{
    if (child->ended || !child->bound)
        return false;
    child->deadline = deadline;
    if (child->frozen && (deadline == 0 || deadline > watchdog_now_ms())) {
        child->frozen = false;
        (void)guard_signal(child, SIGCONT);
    }
    return true;
}
