/* The sender's page encoder and batch queue, independent of QEMU's stream format. */
#ifndef NC_PAGES_CODER_H
#define NC_PAGES_CODER_H

#include <pthread.h>
#include <stdbool.h>

#include "nc_codec.h"
#include "nc_pages_images.h"

#define MAX_CODERS 6
/* Queued batches beyond one per coder thread. QEMU estimates bandwidth from how fast its stream is
 * read, so more buffering would make it underestimate the downtime. */
#define SPARE_BATCHES 2

struct batch {
    uint8_t *plain; /* BATCH_BYTES */
    size_t filled;
    size_t resent;  /* bytes of `filled` for resent pages */
    bool cpu_bound; /* started while the link outran even uncompressed batches */
};

/* Link rates in bytes per second. */
struct wire_rates {
    double recent;
    double peak;
    double most;   /* rate when saturated; 0: never saturated */
    double before; /* rate of the last stronger codec, in this codec's bytes; or 0 */
};

/* Measurements over CODEC_SAMPLE_BATCHES batches. */
struct codec_sample {
    unsigned int queued; /* batches that found the link busy */
    unsigned int coders;
    double coding; /* average number of busy coder threads */
    double rate;   /* wire bytes per second */
    double growth; /* size factor of the next faster codec */
};

/* The queue of outgoing batches. Its threads each compress whole batches and write them in order,
 * so that reading from QEMU continues meanwhile. */
struct outbox {
    struct nc_pages_counts *counts;
    int to;
    uint64_t limit; /* bytes per second; 0: none */
    pthread_mutex_t lock;
    pthread_cond_t changed;
    pthread_t coders[MAX_CODERS];
    unsigned int started;
    struct batch *batches;
    unsigned int size;
    uint64_t made; /* batches submitted so far */
    uint64_t taken;
    uint64_t sent;
    bool closing;
    int code; /* error of the first failed write */
    struct nc_err err;
    size_t rung; /* index into the codec ladder */
    bool cpu_bound;
    uint64_t sampled;     /* `sent` at the last codec decision */
    uint64_t sampled_ns;  /* time of that decision */
    unsigned int queued;  /* batches since then that found the link busy */
    uint64_t coding_ns;   /* compression time since then, including CPU waits */
    uint64_t free_ns;     /* when the rate limit allows the next byte */
    uint64_t plain_bytes; /* since the last codec decision */
    uint64_t coded_bytes;
    struct wire_rates wire;
};

struct coder {
    struct nc_pages_counts *counts;
    struct nc_err *err;
    struct outbox outbox;
    struct batch *batch;
    size_t for_qemu; /* offset of the last instruction if it is FOR_QEMU, else SIZE_MAX */
    uint8_t *cache;  /* cache of pages as the destination has them */
    uint8_t *state;
    uint64_t pages;
    uint64_t budget;
    bool resending;
    struct image_index *indexes[NC_PAGES_IMAGES];
    int images;
    const uint64_t *read_pages; /* see nc_pages.h */
    uint64_t named_pages;
    /* Image references collected for one instruction; flushed before any instruction that could
     * depend on or change those pages. */
    uint8_t found[MAX_FOUND_PAGES * FOUND_BYTES];
    size_t found_count;
    int found_image;
};

/* Batches between codec decisions. */
#define CODEC_SAMPLE_BATCHES 8

/* Update the link rates and return 1 for a stronger codec, -1 for a faster one, or 0. */
int nc_pages_codec_step(struct wire_rates *wire, const struct codec_sample *sample);

int nc_pages_outbox_open(struct outbox *box, int to, uint64_t limit, struct nc_pages_counts *counts,
                         struct nc_err *err);
/* Write all queued batches (unless the connection failed) and free the outbox, even if unopened. */
int nc_pages_outbox_close(struct outbox *box, struct nc_err *err);
/* Return an empty batch for nc_pages_outbox_post; NULL if the connection failed. */
struct batch *nc_pages_outbox_next(struct outbox *box);
void nc_pages_outbox_post(struct outbox *box);

int nc_pages_coder_open(struct coder *c, int to, const struct nc_pages_terms *terms,
                        const struct nc_pages_images *images, struct nc_pages_counts *counts,
                        struct nc_err *err);
int nc_pages_coder_close(struct coder *c);
/* Submit the pending instructions. This and the following return CLOSED if the connection
 * failed. */
int nc_pages_flush(struct coder *c);
/* Forward raw stream bytes to the destination QEMU. */
int nc_pages_forward(struct coder *c, const uint8_t *data, size_t size);
/* Announce the RAM size and allocate the page cache. */
int nc_pages_set_ram_size(struct coder *c, uint64_t size);
int nc_pages_put_zero(struct coder *c, uint32_t page);
int nc_pages_put_page(struct coder *c, uint32_t page, const uint8_t *content);
/* Have the receiver replay a page's record to the destination QEMU. */
int nc_pages_replay(struct coder *c, uint32_t page);

#endif
