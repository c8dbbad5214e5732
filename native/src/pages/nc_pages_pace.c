#include "nc_pages_pace.h"

#include <math.h>

#include "nc_codec.h"

#define MIB 1048576.0
#define SAMPLE_NS 10000000u
#define AVERAGE_NS 150e6
/* The first pass: deep enough to keep all lanes busy and to ride out a lost packet. */
#define DEEP_CONTENT_NS 300e6
#define DEEP_WIRE_NS 60e6
#define DEEP_ROUND_TRIPS 4
#define DEEP_MIN_BYTES (2 * MIB)
#define LANE_WIRE_BYTES (3 * MIB)
/* One lane's queue may be all there is: when it lags, the others run out of input. */
#define FULL_BYTES (2.5 * MIB)
#define ROUND_TRIPS 1.5
/* Rates assumed at least, in bytes per nanosecond: a small window must not starve its own meter. */
#define MIN_CONTENT_RATE 0.025
#define MIN_WIRE_RATE 0.012
#define MIN_CONTENT_BYTES (MIB / 16)
#define MIN_POLL_NS 250e3
#define MAX_POLL_NS 4e6

/* From fastest to strongest. */
static const struct rung ladder[] = {
    {NC_CODEC_RAW, 1, 0},  {NC_CODEC_LZ4, 1, 2},   {NC_CODEC_ZSTD, -3, 2.7}, {NC_CODEC_ZSTD, 1, 4},
    {NC_CODEC_ZSTD, 3, 7}, {NC_CODEC_ZSTD, 6, 18}, {NC_CODEC_ZSTD, 9, 30},
};
#define RUNGS (sizeof ladder / sizeof *ladder)
#define FIRST_RUNG 3
/* Stronger rungs save a few per cent: they get neither many cores nor any of the downtime. */
#define LAST_QUICK_RUNG 4
#define SLOW_RUNG_CORES 2
/* Cores for coding at the wire's rate: so few always pay, and more than this share never do. */
#define FREE_CORES 0.1
#define MAX_CORE_SHARE 0.5
/* Rungs by which the difference between an empty and a full window moves the choice at once, and
 * with each MiB. */
#define PROPORTIONAL_RUNGS 1.5
#define INTEGRAL_RUNGS 0.4
/* The queue from which images and the cache are used: they save more for their cost than codecs. */
#define THRIFTY_FILL 0.25
/* A link that carries more bytes per nanosecond is faster than the destination reads an image. */
#define MAX_IMAGE_RATE 0.35

static double rate(const struct meter *meter)
{
    return meter->ns > 0 ? meter->bytes / meter->ns : 0;
}

static double clamp(double value, double min, double max)
{
    return fmin(fmax(value, min), max);
}

void nc_pages_pace_open(struct pace *pace, unsigned int lanes, unsigned int cpus,
                        const struct nc_pages_terms *terms, uint64_t now_ns)
{
    *pace = (struct pace){
        .sampled_ns = now_ns,
        .round_trip_ns = (double)terms->round_trip_ns,
        .path_round_trip_ns = (double)terms->round_trip_ns,
        .limit = terms->limit > 0 ? (double)terms->limit / 1e9 : INFINITY,
        .lanes = lanes,
        .cores = lanes < cpus ? lanes : cpus,
        .effort = FIRST_RUNG,
    };
}

static void sample(struct meter *meter, uint64_t total, double ns)
{
    double bytes = (double)(total - meter->total), kept = exp(-ns / AVERAGE_NS);

    /* A sender with little to send learns only that the path is at least this fast. */
    if (meter->held || bytes > rate(meter) * ns) {
        meter->bytes = meter->bytes * kept + bytes;
        meter->ns = meter->ns * kept + ns;
    }
    meter->total = total;
    meter->held = false;
}

void nc_pages_pace_observe(struct pace *pace, uint64_t landed_bytes, uint64_t arrived_bytes,
                           uint64_t now_ns)
{
    if (now_ns < pace->sampled_ns + SAMPLE_NS)
        return;
    sample(&pace->content, landed_bytes, (double)(now_ns - pace->sampled_ns));
    sample(&pace->wire, arrived_bytes, (double)(now_ns - pace->sampled_ns));
    pace->sampled_ns = now_ns;
}

void nc_pages_pace_set_path(struct pace *pace, uint64_t round_trip_ns)
{
    if (round_trip_ns > 0)
        pace->path_round_trip_ns = fmin((double)round_trip_ns, pace->round_trip_ns);
}

struct windows nc_pages_pace_windows(const struct pace *pace, uint64_t backlog_ns)
{
    double content = fmax(rate(&pace->content), fmin(MIN_CONTENT_RATE, pace->limit));
    double wire = fmax(rate(&pace->wire), fmin(MIN_WIRE_RATE, pace->limit));
    double path_ns = pace->round_trip_ns * (backlog_ns > 0 ? ROUND_TRIPS : DEEP_ROUND_TRIPS);
    double wire_ns = backlog_ns > 0 ? (double)backlog_ns / 2 : DEEP_WIRE_NS;
    double content_bytes =
        content * (path_ns + (backlog_ns > 0 ? (double)backlog_ns : DEEP_CONTENT_NS));
    double wire_bytes = wire * path_ns + fmin(wire * wire_ns, pace->lanes * LANE_WIRE_BYTES);

    if (backlog_ns == 0)
        wire_bytes = fmax(wire_bytes, DEEP_MIN_BYTES);
    return (struct windows){
        .content_bytes = (uint64_t)fmax(content_bytes, MIN_CONTENT_BYTES),
        .wire_bytes = (uint64_t)wire_bytes,
        /* Only what the path really holds: the queues before it take a few MiB, so with a longer
         * round trip a full link would never look full. */
        .full_bytes = (uint64_t)fmin(wire_bytes, 2 * wire * pace->path_round_trip_ns + FULL_BYTES),
        .poll_ns = (uint64_t)clamp(wire_bytes / wire / 8, MIN_POLL_NS, MAX_POLL_NS),
    };
}

struct plan nc_pages_pace_choose(struct pace *pace, double fill, bool urgent, bool recurs)
{
    double wire = fmin(rate(&pace->wire), pace->limit), lowest = 0, highest = 0, wanted;
    const struct rung *rung;
    bool slow;

    for (unsigned int i = 1; i < RUNGS; i++) {
        double cores = i > LAST_QUICK_RUNG ? fmin(pace->cores, SLOW_RUNG_CORES) : pace->cores;

        if (i <= FIRST_RUNG && ladder[i].cost_ns * wire <= FREE_CORES)
            lowest = i;
        if (ladder[i].cost_ns * wire <= MAX_CORE_SHARE * cores && !(urgent && i > LAST_QUICK_RUNG))
            highest = i;
    }
    pace->effort = clamp(pace->effort, lowest, highest);
    wanted = pace->effort + PROPORTIONAL_RUNGS * (clamp(fill, 0, 1) - 0.5);
    rung = &ladder[lround(clamp(wanted, lowest, highest))];
    slow = lowest == FIRST_RUNG;
    return (struct plan){
        .rung = rung,
        .looks_up = slow || (fill > THRIFTY_FILL && wire <= MAX_IMAGE_RATE),
        .slow_link = slow,
        .caches = slow || (recurs && (fill > THRIFTY_FILL || rung->codec != NC_CODEC_RAW)),
    };
}

void nc_pages_pace_learn(struct pace *pace, double fill, size_t size)
{
    pace->effort += INTEGRAL_RUNGS * (clamp(fill, 0, 1) - 0.5) * (double)size / MIB;
}
