/* Preloaded into a launcher, this makes a FIFO answer the ioctls of a watchdog driver. The FIFO's
 * reader sees each feed, "S" for a stop and "L" for a longer timeout. The environment variable
 * DRIVER chooses the driver's ways. */
#define _GNU_SOURCE

#include <errno.h>
#include <linux/watchdog.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/syscall.h>
#include <unistd.h>

static int timeout_seconds = 60;

static bool is(const char *way)
{
    return getenv("DRIVER") != NULL && strstr(getenv("DRIVER"), way) != NULL;
}

static int fail(int reason)
{
    errno = reason;
    return -1;
}

int ioctl(int descriptor, unsigned long request, ...)
{
    va_list arguments;
    void *argument;

    va_start(arguments, request);
    argument = va_arg(arguments, void *);
    va_end(arguments);
    if (request == WDIOC_GETSUPPORT) {
        struct watchdog_info *info = argument;

        info->options =
            (is("no-magic") ? 0 : WDIOF_MAGICCLOSE) | (is("alarm") ? WDIOF_ALARMONLY : 0);
        strcpy((char *)info->identity, is("tco") ? "iTCO_wdt" : "Software Watchdog");
        return 0;
    }
    if (request == WDIOC_SETTIMEOUT) {
        if (is("fixed") || *(int *)argument > 255)
            return fail(EINVAL);
        timeout_seconds = *(int *)argument;
        return timeout_seconds > 10 && write(descriptor, "L", 1) != 1 ? -1 : 0;
    }
    if (request == WDIOC_GETTIMEOUT) {
        *(int *)argument = timeout_seconds;
        return is("unknown") ? fail(EOPNOTSUPP) : 0;
    }
    if (request == WDIOC_SETOPTIONS)
        return is("nowayout") ? fail(EBUSY) : write(descriptor, "S", 1) != 1;
    return (int)syscall(SYS_ioctl, descriptor, request, argument);
}
