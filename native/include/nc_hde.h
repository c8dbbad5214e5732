/* HDE (hybrid data encoding) selects a codec for each chunk. Pure: no clock, allocation or codec
 * calls; the caller reports what it sees and receives decisions.
 *
 * A byte on the wire has a price in CPU time, and each chunk takes the rung c of a ladder of codecs
 * with the lowest
 *
 *     encode_ns(c) + price / ratio(c)
 *
 * The price rises while the threads wait for the link, and falls while the link waits for them. It
 * settles where both are busy, which usually mixes two rungs. A backlog on a link of known
 * capacity raises it at once. See docs/internals/encoding.md.
 *
 * Speed and ratio are tracked per content class, determined by how well a small sample of the chunk
 * compresses, so that a change of content immediately uses the estimates for that kind. */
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

/* What is known of a content class. Chunks differ more than neighbouring rungs do, so a measurement
 * mostly corrects the whole class, and only slowly its own rung. */
struct nc_hde_content {
    double slowness; /* logarithm of the encoding time relative to the defaults */
    double gain;     /* logarithm of the ratio of zstd 1 */
    double weight;   /* bytes behind both averages; 0: not measured */
    double rung_slowness[NC_HDE_RUNGS];
    double rung_gain[NC_HDE_RUNGS]; /* relative to the class's */
    uint32_t uncoded;               /* chunks since one was compressed */
    uint8_t rung;                   /* of the last chunk, ignoring probes */
};

struct nc_hde_chooser {
    uint32_t allowed; /* bit per rung; RAW always */
    double price;     /* nanoseconds of CPU time that saving one wire byte may cost */
    double min_price;
    double max_price;
    double fill;         /* of the link's queue, with the last chunk that became ready */
    double run;          /* chunks in a row that found it full, or if negative, empty */
    enum nc_hde_why why; /* what last moved the price */
    bool was_full;       /* the queue, at any time */
    double backlog;      /* before the last chunk, as in nc_hde_queue */
    double cores;        /* a moving average of nc_hde_queue's */
    bool has_hint;       /* the link's rate was known beforehand */
    double link;         /* wire bytes per nanosecond, or a lower bound; 0: not measured */
    double slowness;     /* of this host, as in nc_hde_content */
    double capacity;     /* `link` when it was last full; 0 if that is long ago */
    double load;         /* the last window's rate as a share of that; 0: unknown */
    uint32_t windows_since_full;
    bool had_backlog;   /* for most of a window, since the capacity has been known */
    bool cpu_bound;     /* in the last window, whatever the queue shows */
    bool window_dry;    /* the queue was empty during this window */
    int window_lead;    /* its chunks that found a full queue afterwards, less the others */
    bool window_waited; /* a thread waited for the link during it */
    uint32_t windows;
    struct nc_hde_content contents[NC_HDE_CLASSES];
};

/* Initialise a chooser. link: expected bytes per second; 0 if unknown. */
void nc_hde_open(struct nc_hde_chooser *chooser, uint32_t allowed, double link);
/* Improve the first guess, before the first chunk. limit: bytes per second; 0 for none. */
void nc_hde_expect(struct nc_hde_chooser *chooser, double round_trip_ns, double limit);
/* Return the rung mask for `codecs` (bit per nc_codec_id) within the given zstd levels. */
uint32_t nc_hde_ladder(unsigned codecs, int level_min, int level_max);
/* Classify content whose `size`-byte sample compressed to `coded` bytes (0: incompressible). */
int nc_hde_class(size_t size, size_t coded);

/* What a thread sees before it encodes a chunk, and again afterwards. */
struct nc_hde_queue {
    double fill;  /* data that waits for the link: 0 for none, 1 for plenty */
    double idle;  /* share of the time since its last chunk that it had to spare; 1 at first */
    double burst; /* if idle with an empty queue: the delivery rate in bytes per nanosecond, or 0 */
    double cores; /* that the link's threads could have used in that time */
    double backlog; /* the bytes behind `fill`, and those coded but not yet given to the link */
    size_t size;    /* of the codec's input */
};
/* Before: a thread that waited for the link raises the price. */
void nc_hde_begin_chunk(struct nc_hde_chooser *chooser, const struct nc_hde_queue *queue);
/* Afterwards: a queue that ran empty meanwhile lowers it. `wire`: the chunk's encoded size. */
void nc_hde_end_chunk(struct nc_hde_chooser *chooser, const struct nc_hde_queue *queue,
                      size_t wire);
/* A thread with a smaller idle share has no time to spare. */
#define NC_HDE_MIN_IDLE 0.1

/* Return whether the CPUs are the limit: no codec pays, so chunks need not even be sampled. */
bool nc_hde_is_off(const struct nc_hde_chooser *chooser);
/* Choose the rung for the next chunk; sets `ret_why` if the class's rung changed. */
int nc_hde_decide(struct nc_hde_chooser *chooser, int content_class, enum nc_hde_why *ret_why);

struct nc_hde_estimate {
    double encode_ns; /* CPU time per content byte */
    double ratio;     /* content bytes per wire byte */
};
struct nc_hde_estimate nc_hde_estimate(const struct nc_hde_chooser *chooser, int content_class,
                                       int rung);
/* Record that `size` bytes compressed to `wire` in `encode_ns` of CPU time. */
void nc_hde_learn(struct nc_hde_chooser *chooser, int content_class, int rung, size_t size,
                  size_t wire, double encode_ns);

/* A measurement of the link. It bounds the price, and tells whether an empty queue means an idle
 * link. */
struct nc_hde_window {
    double ns;
    double wire;         /* wire bytes acknowledged */
    double threads;      /* that serve the link, within the CPU budget */
    double stalled;      /* share of their time in which they had work but no CPU, 0 to 1 */
    bool receiver_bound; /* TCP mostly waited for the receiver to read */
};
/* Return the next measurement window's length; early ones are short to correct estimates fast. */
uint64_t nc_hde_window_ns(const struct nc_hde_chooser *chooser);
void nc_hde_observe(struct nc_hde_chooser *chooser, const struct nc_hde_window *window);

#endif
