/* From QEMU's pages to coded batches on the wire: the sender's half that knows nothing of QEMU's
 * stream. */
#ifndef NC_PAGES_CODER_H
#define NC_PAGES_CODER_H

#include <pthread.h>
#include <stdbool.h>

#include "nc_codec.h"
#include "nc_pages_images.h"

#define MOST_CODERS 6
/* Between QEMU and the wire, beside those that coders work at. QEMU guesses the wire's rate from
 * how fast it is heard: more would mislead it about how long its guest has to stand still. */
#define SPARE_BATCHES 2

struct batch {
    uint8_t *plain; /* BATCH_BYTES */
    size_t filled;
    size_t resent; /* of these, for pages that were sent before */
    bool hurried;  /* the wire waited even for what was not coded when this one was begun */
};

/* Bytes a second. */
struct wire_rates {
    double recent;
    double peak;
    double most;   /* that it took when it was full; 0: it never was */
    double before; /* what the last, more thorough codec reached, in bytes of this one; or 0 */
};

/* What became of CODEC_LOOK batches. */
struct codec_look {
    unsigned int queued; /* found the wire busy */
    unsigned int coders;
    double coding; /* coders at work, on average */
    double rate;   /* bytes a second on the wire */
    double growth; /* of the bytes, with the next quicker codec */
};

/* Batches on their way to the wire. Threads of its own code them, each whole ones, and write them
 * in order, so that QEMU is listened to meanwhile. */
struct outbox {
    struct nc_pages_counts *counts;
    int to;
    uint64_t limit; /* bytes a second; 0: none */
    pthread_mutex_t lock;
    pthread_cond_t changed;
    pthread_t coders[MOST_CODERS];
    unsigned int started;
    struct batch *batches;
    unsigned int size;
    uint64_t made; /* batches, since the beginning */
    uint64_t taken;
    uint64_t sent;
    bool closing;
    int code; /* of the first write that failed */
    struct nc_err err;
    size_t rung; /* of the codecs */
    bool hurried;
    uint64_t looked;      /* batches that were sent when the codec was looked at */
    uint64_t looked_ns;   /* and when that was */
    unsigned int queued;  /* batches since then that found the wire busy */
    uint64_t coding_ns;   /* since then, with what coders waited for a processor */
    uint64_t free_ns;     /* when the limit lets the next byte go */
    uint64_t plain_bytes; /* since the codec was looked at */
    uint64_t coded_bytes;
    struct wire_rates wire;
};

struct coder {
    struct nc_pages_counts *counts;
    struct nc_err *err;
    struct outbox outbox;
    struct batch *batch;
    size_t for_qemu; /* where in the batch the last instruction begins, if it is that */
    uint8_t *held;   /* each page as the other side has it */
    uint8_t *known;
    uint64_t pages;
    uint64_t budget;
    bool resending;
    struct image_index *indexes[NC_PAGES_IMAGES];
    int images;
    const uint64_t *read_pages; /* see nc_pages.h */
    uint64_t named_pages;
    /* Pages that an image has, gathered for one instruction. What could depend on them, or could
     * change them again, puts them out first. */
    uint8_t found[FOUND_MOST * FOUND_BYTES];
    size_t found_count;
    int found_image;
};

/* Batches after which the codec is looked at. */
#define CODEC_LOOK 8

/* 1: a more thorough codec; -1: a quicker one. Learns the rates of the wire. */
int nc_pages_codec_step(struct wire_rates *wire, const struct codec_look *look);

int nc_pages_outbox_open(struct outbox *box, int to, uint64_t limit, struct nc_pages_counts *counts,
                         struct nc_err *err);
/* Everything is written then, or the wire is gone. Takes one that was not opened. */
int nc_pages_outbox_close(struct outbox *box, struct nc_err *err);
/* An empty batch, which the next call of _post sends; NULL where the wire is gone. */
struct batch *nc_pages_outbox_next(struct outbox *box);
void nc_pages_outbox_post(struct outbox *box);

int nc_pages_coder_open(struct coder *c, int to, const struct nc_pages_terms *terms,
                        const struct nc_pages_images *images, struct nc_pages_counts *counts,
                        struct nc_err *err);
int nc_pages_coder_close(struct coder *c);
/* All that follow are CLOSED where the wire is gone. */
int nc_pages_flush(struct coder *c);
/* For the waiting QEMU. */
int nc_pages_pass(struct coder *c, const uint8_t *data, size_t size);
/* The size of the shared memory. */
int nc_pages_begin(struct coder *c, uint64_t size);
int nc_pages_zero(struct coder *c, uint32_t page);
int nc_pages_page(struct coder *c, uint32_t page, const uint8_t *content);
/* The waiting QEMU is told of a page that it has. */
int nc_pages_again(struct coder *c, uint32_t page);

#endif
