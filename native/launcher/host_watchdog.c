#include "launcher.h"

#include <linux/watchdog.h>
#include <poll.h>
#include <stdio.h>
#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>

/* The host's watchdog device, which the node opens. It ends writes that nothing else can, by
 * resetting the host. It is fed only while each covered child is within its deadline, or has no
 * write under way. */

enum { WANTED_TIMEOUT_SECONDS = 10, FEED_INTERVAL_MS = 1000, MIN_TIMEOUT_SECONDS = 4 };

static struct host_watchdog *const device = &launcher.device;

/* Return the longest time from a feed to the reset. Intel's TCO timer, for one, counts down twice,
 * and its driver makes up for that only on the oldest chipsets. Two drivers are known to be exact.
 */
static uint64_t longest_reset_ms(const char *identity, int timeout_seconds)
{
    bool exact =
        strcmp(identity, "Software Watchdog") == 0 || strcmp(identity, "i6300ESB timer") == 0;

    return (uint64_t)timeout_seconds * (exact ? 1000 : 2000) + 1000;
}

static const char *set_up(void)
{
    struct watchdog_info info = {0};
    int seconds = WANTED_TIMEOUT_SECONDS;

    if (ioctl(device->fd, WDIOC_GETSUPPORT, &info) != 0)
        return "it is not a watchdog device";
    info.identity[sizeof info.identity - 1] = '\0';
    if ((info.options & WDIOF_ALARMONLY) != 0)
        return "it raises an alarm, and does not reset the host";
    /* That includes ipmi_watchdog, whose feed waits for the BMC and would delay a freeze. */
    if ((info.options & WDIOF_MAGICCLOSE) == 0)
        return "its driver does not state that it runs on after a crash of the launcher";
    (void)ioctl(device->fd, WDIOC_SETTIMEOUT, &seconds);
    if (ioctl(device->fd, WDIOC_GETTIMEOUT, &seconds) != 0 || seconds < MIN_TIMEOUT_SECONDS)
        return "its timeout is unknown, or below 4 seconds";
    /* Twice: if the launcher dies while it withholds the feed, the kernel feeds the device once
     * more as it closes the descriptor. */
    device->fence_ms = 2 * longest_reset_ms((const char *)info.identity, seconds);
    return NULL;
}

/* After a V, closing the device stops it. So a crash resets only a host with something to fence. */
static bool feed(bool has_writers)
{
    device->fed_at = watchdog_now_ms();
    if (write(device->fd, has_writers ? "." : "V", 1) != 1)
        return false;
    device->survives_close = has_writers;
    return true;
}

const char *host_watchdog_take(int descriptor)
{
    const char *refusal;

    *device = (struct host_watchdog){.fd = descriptor};
    refusal = set_up();
    /* One that is refused but cannot be stopped has to be fed all the same. */
    device->wanted = refusal == NULL;
    return refusal;
}

bool host_watchdog_cover(struct child *child)
{
    if (child->covered)
        return true;
    if (device->fd < 0 || !device->wanted || !child->guard.active || child->frozen ||
        child->ending != NOT_ENDING || launcher.barriers_count >= MAX_CHILDREN)
        return false;
    child->covered = true;
    /* The last feed was a V only if nothing was covered, so this one is not being withheld. */
    child->covered = ledger_write() && (device->survives_close || feed(true));
    launcher.ledger_is_stale |= !child->covered;
    return child->covered;
}

size_t host_watchdog_count_writers(void)
{
    size_t count = launcher.barriers_count;

    for (size_t i = 0; i < launcher.children_count; i++)
        count += launcher.children[i].covered;
    return count;
}

bool host_watchdog_release(void)
{
    int option = WDIOS_DISABLECARD;

    if (device->fd < 0)
        return true;
    if (device->unstoppable || host_watchdog_count_writers() > 0)
        return false;
    /* Unlike the close, this tells whether the device has stopped. */
    if (ioctl(device->fd, WDIOC_SETOPTIONS, &option) != 0) {
        device->unstoppable = true;
        return false;
    }
    (void)feed(false);
    (void)close(device->fd);
    *device = (struct host_watchdog){.fd = -1};
    return true;
}

void host_watchdog_abandon(void)
{
    /* Time for the next launcher, or for the rest of a shutdown. Drivers differ in their maximum.
     */
    for (int seconds = 600; !host_watchdog_release() && seconds > WANTED_TIMEOUT_SECONDS;
         seconds /= 2) {
        int wanted = seconds;

        if (ioctl(device->fd, WDIOC_SETTIMEOUT, &wanted) == 0)
            return;
    }
}

/* A log that nobody reads must not stop the launcher. */
static void log_withheld(const char *id)
{
    struct pollfd output = {.fd = STDERR_FILENO, .events = POLLOUT};

    if (poll(&output, 1, 0) != 1 || output.revents != POLLOUT)
        return;
    if (id == NULL)
        (void)fputs("novacron-launcher: the host's watchdog is being fed again\n", stderr);
    else
        (void)fprintf(
            stderr,
            "novacron-launcher: the host's watchdog will reset this host: the lease of VM "
            "%s has lapsed, and its writes have not ended\n",
            id);
}

int host_watchdog_check(struct overdue first)
{
    uint64_t now = watchdog_now_ms();
    bool has_writers, withheld = first.deadline != 0 && first.deadline <= now;

    if (device->fd < 0 || (!device->wanted && host_watchdog_release()))
        return -1;
    has_writers = host_watchdog_count_writers() > 0;
    if (withheld) {
        if (device->withheld_at == 0)
            device->withheld_at = now;
        /* Not at once: with working storage, a frozen child stands still within milliseconds. */
        if (!device->has_warned && now >= device->withheld_at + FEED_INTERVAL_MS) {
            device->has_warned = true;
            log_withheld(first.id);
        }
        return FEED_INTERVAL_MS;
    }
    /* The clock is read right before the feed, which must not come after a deadline. */
    if ((now >= device->fed_at + FEED_INTERVAL_MS || (device->survives_close && !has_writers)) &&
        (first.deadline == 0 || watchdog_now_ms() < first.deadline))
        (void)feed(has_writers);
    if (device->has_warned)
        log_withheld(NULL);
    device->has_warned = false;
    device->withheld_at = 0;
    return now >= device->fed_at + FEED_INTERVAL_MS
               ? 0
               : (int)(device->fed_at + FEED_INTERVAL_MS - now);
}
