#include "launcher.h"

#include <stdio.h>
#include <string.h>
#include <sys/stat.h>

/* The requests about guards and the host's watchdog. */

void serve_guard(struct request *request)
{
    struct child *child = request_require_child(request);
    struct guard guard;
    const char *missing;

    if (child == NULL)
        return;
    if (child->ended || !child->bound) {
        request_fail(request->client, "unknown", "the process has exited or is not bound");
        return;
    }
    if ((missing = guard_parse(&request->fields[2], request->count - 2, &guard)) != NULL) {
        request_fail(request->client, "invalid", "guard requires %s", missing);
        return;
    }
    /* A kill is never called off. */
    if (child->ending == NOT_ENDING) {
        bool changes_ledger =
            child->covered && (!guard.active || guard.pools != child->guard.pools);

        child->guard = guard;
        child->covered = child->covered && guard.active;
        if (changes_ledger && !ledger_write() && child->covered) {
            request_fail(request->client, "failed", "cannot write a file beside its socket");
            return;
        }
    }
    request_respond(request->client, "ok", 2, -1);
}

void serve_guard_state(struct request *request)
{
    const struct child *child = request_require_child(request);
    char text[96];
    int size;

    if (child == NULL)
        return;
    size = snprintf(text, sizeof text, "ok%c%d%c%d%c%llu", 0,
                    !child->ended && child->ending == STOPPING, 0, child->ended ? 0 : child->pid, 0,
                    (unsigned long long)(child->covered ? launcher.device.fence_ms : 0));
    request_respond(request->client, text, (size_t)size, -1);
}

void serve_cover(struct request *request)
{
    struct child *child = request->count > 1 ? child_find(request->fields[1]) : NULL;

    /* One whose deadline has passed is frozen first, and then gets no promise. */
    watchdog_check();
    if (child != NULL && !child->ended)
        (void)host_watchdog_cover(child);
    serve_guard_state(request);
}

static const char *take_device(struct request *request)
{
    if (request->passed_count != 1)
        return "the request has no descriptor";
    if (launcher.device.fd >= 0 || launcher.barriers_count > 0 || launcher.terminating)
        return "the launcher cannot take a device now";
    request->passed_count = 0;
    return host_watchdog_take(request->passed[0]);
}

void serve_device(struct request *request)
{
    struct host_watchdog *device = &launcher.device;
    const char *action = request->count > 1 ? request->fields[1] : "", *refusal = NULL;
    struct stat status = {0};
    char text[128];
    int size;

    if (strcmp(action, "take") == 0)
        refusal = take_device(request);
    else if (strcmp(action, "keep") == 0)
        device->wanted = device->fence_ms > 0;
    else if (strcmp(action, "release") == 0)
        device->wanted = false;
    else
        refusal = "device requires take, keep or release";
    if (!device->wanted)
        (void)host_watchdog_release();
    if (refusal != NULL) {
        request_fail(request->client, "failed", "%s", refusal);
        return;
    }
    (void)fstat(device->fd, &status);
    size = snprintf(text, sizeof text, "ok%c%d%c%llu%c%llu%c%zu", 0, device->fd >= 0, 0,
                    (unsigned long long)device->fence_ms, 0, (unsigned long long)status.st_rdev, 0,
                    host_watchdog_count_writers());
    request_respond(request->client, text, (size_t)size, -1);
}
