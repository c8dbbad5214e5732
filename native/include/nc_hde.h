/* HDE (hybrid data encoding) selects a codec for each chunk. Pure: no clock, allocation or codec
 * calls; the caller reports timings and receives decisions.
 *
 * Throughput is limited by the encoder threads and by the link, which carries fewer bytes at a
 * higher compression ratio. For each rung c of a ladder of codecs
 *
 *     goodput(c) = min(cores / (encode_ns(c) + shrink * content_ns + wire_ns / ratio(c)),
 *                      link * ratio(c))
 *
 * is predicted from measurements, and the largest wins. Speed and ratio are tracked per content
 * class, determined by how well a small sample of the chunk compresses, so that a change of content
 * immediately uses the estimates for that kind of content. */
#ifndef NC_HDE_H
#define NC_HDE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* The codec ladder, in order of CPU cost. */
enum nc_hde_rung {
    NC_HDE_RAW,
    NC_HDE_LZ4,
    NC_HDE_ZSTD_FAST, /* level -5 */
    NC_HDE_ZSTD_1,
    NC_HDE_ZSTD_3,
    NC_HDE_ZSTD_6,
    NC_HDE_ZSTD_9,
    NC_HDE_RUNGS
};

/* Return a rung's enum nc_codec_id and compression level. */
int nc_hde_codec(int rung);
int nc_hde_level(int rung);

#define NC_HDE_CLASSES 8

/* Why the rung of a class changed. */
enum nc_hde_why {
    NC_HDE_WHY_START,   /* no measurements yet */
    NC_HDE_WHY_LINK,    /* link-bound: compress more */
    NC_HDE_WHY_ENCODER, /* encoder-bound (the link's queue ran dry): compress less */
    NC_HDE_WHY_CONTENT, /* the content changed */
    NC_HDE_WHY_CPU,     /* the CPU budget for encoding is exhausted */
    NC_HDE_WHY_MAX
};

/* Whether data waits for the link as a chunk is decided. It settles the choice while the link's
 * rate is only guessed. */
enum nc_hde_queue { NC_HDE_QUEUE_UNKNOWN, NC_HDE_QUEUE_EMPTY, NC_HDE_QUEUE_LONG };

struct nc_hde_known {
    double encode_ns; /* CPU time per content byte */
    double ratio;     /* content bytes per wire byte */
    double weight;    /* bytes behind both moving averages */
    uint32_t count;   /* chunks measured; 0: initial estimate */
    uint32_t age;     /* chunks of this class since the last measurement */
    bool trying;      /* the first trial chunk is being encoded */
};

/* Exponentially weighted cost per byte. */
struct nc_hde_cost {
    double bytes;
    double ns;
};

struct nc_hde_chooser {
    uint32_t allowed; /* bit per rung; RAW always */
    double cores;     /* threads that encode for the link now */
    double shrink;    /* content bytes per byte of the next codec input; above 1 for a delta */
    double link;      /* estimated wire bytes per nanosecond */
    bool link_known;
    bool provisional;   /* `link` is a provisional estimate from nc_hde_glimpse */
    bool encoder_bound; /* in the last window */
    bool raised;        /* `link` was raised above the measured rate as a probe */
    double raised_to;
    double proven; /* while raised: the rate before, or the highest seen since */
    enum nc_hde_queue queue;
    double unqueued_bytes; /* sent since the threads last waited for the link, or it was raised */
    uint64_t hold_ns;      /* back-off after a failed probe */
    uint64_t hold_until_ns;
    struct nc_hde_cost content;    /* per content byte: reading, checksum, delta */
    struct nc_hde_cost wire;       /* per wire byte: sealing, sending */
    struct nc_hde_cost contention; /* wall time per CPU time: contention */
    double cpu_factor;             /* this host's encoding time relative to the defaults */
    double calibration;            /* observed goodput / predicted goodput */
    double window_bytes;
    double window_queued_bytes; /* of these, decided behind a long queue */
    double window_predicted_ns;
    uint32_t windows;
    struct nc_hde_known known[NC_HDE_CLASSES][NC_HDE_RUNGS];
    uint8_t best[NC_HDE_CLASSES];
    uint32_t explored[NC_HDE_CLASSES]; /* chunks since another rung was tried */
};

/* Initialise a chooser. link: expected bytes per second; 0 if unknown. */
void nc_hde_open(struct nc_hde_chooser *chooser, uint32_t allowed, double link);
/* Return the rung mask for `codecs` (bit per nc_codec_id) within the given zstd levels. */
uint32_t nc_hde_ladder(unsigned codecs, int level_min, int level_max);
/* Classify content whose `size`-byte sample compressed to `coded` bytes (0: incompressible). */
int nc_hde_class(size_t size, size_t coded);
/* Choose the rung for the next chunk of `size` bytes; sets `ret_why` if the class's rung
 * changed. */
int nc_hde_decide(struct nc_hde_chooser *chooser, int content_class, size_t size,
                  enum nc_hde_why *ret_why);
/* Return the predicted goodput in content bytes per nanosecond. */
double nc_hde_goodput(const struct nc_hde_chooser *chooser, int content_class, int rung);
/* Record that `size` bytes compressed to `wire` in `encode_ns` of CPU time (0 for RAW) and
 * `took_ns` of wall time. */
void nc_hde_learn(struct nc_hde_chooser *chooser, int content_class, int rung, size_t size,
                  size_t wire, double encode_ns, double took_ns);
/* Record a chunk's costs other than encoding. */
void nc_hde_learn_rest(struct nc_hde_chooser *chooser, size_t size, double content_ns, size_t wire,
                       double wire_ns);

/* Estimate the link rate from kernel counters: `wire` bytes delivered in `busy_ns` with data in
 * flight. For short transfers, which end before their first measurement window. */
void nc_hde_glimpse(struct nc_hde_chooser *chooser, double wire, double busy_ns);

struct nc_hde_window {
    double ns;
    double wire;    /* wire bytes acknowledged */
    double content; /* the same, before encoding */
    double cores;   /* threads that serve the link */
    double idle;    /* fraction of their time spent waiting, 0 to 1 */
    double burst;   /* peak delivery rate of a stream in bytes per nanosecond; 0: unknown */
    bool held;      /* limited by the source or flow control, not by link or encoder */
    uint64_t now_ns;
};
/* Return the next measurement window's length; early ones are short to correct estimates fast. */
uint64_t nc_hde_window_ns(const struct nc_hde_chooser *chooser);
void nc_hde_observe(struct nc_hde_chooser *chooser, const struct nc_hde_window *window);

/* The encoder threads are the bottleneck if their idle fraction is below this. */
#define NC_HDE_BUSY_IDLE 0.15

#endif
