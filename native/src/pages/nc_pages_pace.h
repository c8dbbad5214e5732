/* How much the sender keeps in flight, and how hard it compresses. Pure: no clock, lock or codec.
 *
 * Whatever is in flight when QEMU stops the guest adds to the downtime, so both windows are a time,
 * multiplied by a measured rate. The codec follows the link's queue: a queue that fills leaves time
 * to compress harder, and one that runs dry means that the CPUs are the limit. Images and the cache
 * cost CPU time too, and follow it likewise. */
#ifndef NC_PAGES_PACE_H
#define NC_PAGES_PACE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "nc_pages.h"

/* A moving average of progress. */
struct meter {
    uint64_t total; /* at the last sample */
    double bytes;
    double ns;
    bool held; /* since then, the sender has waited for this progress */
};

struct pace {
    struct meter content; /* guest bytes that have landed */
    struct meter wire;    /* coded bytes that have arrived */
    uint64_t sampled_ns;
    double round_trip_ns;      /* as the nodes see it, with their waits for a CPU */
    double path_round_trip_ns; /* without any wait or queue, once that is known */
    double limit;              /* bytes per nanosecond */
    unsigned int lanes;
    unsigned int cores; /* that can compress at once */
    double effort;      /* a position on the codec ladder */
};

struct windows {
    uint64_t content_bytes; /* read from QEMU and not yet landed */
    uint64_t wire_bytes;    /* submitted and not yet arrived */
    uint64_t full_bytes;    /* of those, as many as show that the link is the limit */
    uint64_t poll_ns;       /* how long to wait while one is full */
};

struct rung {
    int codec;
    int level;
    double cost_ns; /* typical CPU time per byte */
};

/* What one batch is worth spending CPU time on. */
struct plan {
    const struct rung *rung;
    bool looks_up;  /* in the images */
    bool caches;    /* pages that have no copy yet */
    bool slow_link; /* any saving pays, whatever it costs */
};

void nc_pages_pace_open(struct pace *pace, unsigned int lanes, unsigned int cpus,
                        const struct nc_pages_terms *terms, uint64_t now_ns);
void nc_pages_pace_observe(struct pace *pace, uint64_t landed_bytes, uint64_t arrived_bytes,
                           uint64_t now_ns);
/* Record the shortest round trip that the link has seen; 0 is ignored. */
void nc_pages_pace_set_path(struct pace *pace, uint64_t round_trip_ns);
/* Return the windows for a backlog of `backlog_ns`; 0 while QEMU cannot stop the guest yet. */
struct windows nc_pages_pace_windows(const struct pace *pace, uint64_t backlog_ns);
/* Plan a batch. `fill`: the link's queue in full_bytes. `urgent`: the guest may be stopped.
 * `recurs`: its pages may well be sent again. */
struct plan nc_pages_pace_choose(struct pace *pace, double fill, bool urgent, bool recurs);
/* Record that a batch of `size` bytes was coded at that `fill`. */
void nc_pages_pace_learn(struct pace *pace, double fill, size_t size);

#endif
