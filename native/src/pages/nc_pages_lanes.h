/* The sender's lanes. The parser's thread collects jobs (nc_pages_lanes.c); each lane's thread
 * turns its jobs into batches and sends them (nc_pages_outbox.c). */
#ifndef NC_PAGES_LANES_H
#define NC_PAGES_LANES_H

#include <pthread.h>

#include "nc_codec.h"
#include "nc_pages_coder.h"
#include "nc_pages_pace.h"
#include "nc_pages_survey.h"

/* An input buffer: large enough for any record of QEMU's stream. */
#define INPUT_BYTES ((size_t)1 << 19)
#define MAX_INPUTS 64
#define MAX_BARRIER_BYTES (2 + 8 * NC_PAGES_LANES)
/* Batches on one wire that are told apart; further ones count as landed together. */
#define MAX_FLIGHTS 64

/* What becomes one batch: a lane's pages, or the state lane's instructions. */
struct job {
    struct job *next;
    uint64_t number; /* in the order in which the jobs of all lanes were queued */
    uint64_t inputs; /* a bit for each input buffer that `records` point into */
    uint32_t round;
    bool recurs;  /* its pages may well be sent again */
    size_t count; /* of records, or of instruction bytes */
    struct page_record records[];
};

/* The totals of a wire up to the end of a batch. */
struct flight {
    uint64_t wire_bytes;
    uint64_t content_bytes;
    uint64_t found_pages;
};

struct wire {
    struct nc_handover *handover; /* NULL: the socket */
    pthread_mutex_t writing;
    uint64_t batches;
    struct flight sent;
    struct flight landed;
    struct flight flights[MAX_FLIGHTS];
    unsigned int first_flight;
    unsigned int flight_count;
};

struct lane {
    struct lanes *all;
    struct wire *wire;
    pthread_t thread;
    pthread_cond_t has_work;
    struct job *open;  /* the parser's */
    struct job *first; /* stays queued until it is sent */
    struct job *last;
    unsigned int queued;
    struct coder coder;
    struct nc_codec *codec;
    uint8_t *plain; /* BATCH_BYTES */
    uint8_t *coded; /* likewise, for the socket */
};

struct lanes {
    const struct nc_pages_terms *terms;
    const struct nc_pages_images *images;
    struct nc_pages_counts *counts;
    int socket;
    unsigned int count; /* of lanes for pages; the state lane follows them */
    unsigned int wire_count;
    unsigned int started;
    size_t batch_bytes; /* the most instructions that a wire takes at once */
    struct lane lane[NC_PAGES_LANES + 1];
    struct wire wires[NC_PAGES_LANES + 1];
    struct image_index *indexes[NC_PAGES_IMAGES];
    uint8_t *sent;
    uint32_t *slot_of;

    /* The parser's. */
    uint8_t *input;
    unsigned int input_count;
    unsigned int current_input;
    uint64_t pages;
    uint64_t next_page; /* the one after the last */
    uint32_t round;
    uint64_t skipped_pages; /* zeros that are not counted yet */
    size_t job_pages;
    size_t for_qemu; /* offset of the open state job's last instruction if FOR_QEMU, or SIZE_MAX */
    uint64_t state_since_ns;
    struct survey survey;
    uint64_t allocation_steps; /* see nc_pages_allocate_ahead */

    /* Guards what follows, the lanes' queues and the wires' totals. */
    pthread_mutex_t lock;
    pthread_cond_t progressed; /* for the parser */
    uint64_t jobs;
    uint64_t queued_bytes; /* content of all jobs so far */
    uint64_t landed_bytes;
    uint64_t arrived_bytes;
    uint64_t travelling_bytes; /* wire bytes that have not arrived */
    uint64_t link_bytes;       /* those of them that wait for the link rather than the receiver */
    uint64_t unread_pages;     /* found in an image, and not landed */
    unsigned int input_users[MAX_INPUTS];
    struct pace pace;
    struct windows windows;
    uint64_t free_ns; /* when the rate limit allows the next batch */
    bool closing_in;  /* the first pass is ending, so QEMU may stop the guest */
    bool closing;
    struct nc_err failure;
};

/* --- For the parser. Where nothing else is said, CLOSED means that nc_pages_lanes_close has the
 * error. ----------------------------------------------------------------------------------------
 */

int nc_pages_lanes_open(const struct nc_pages_wires *wires, const struct nc_pages_terms *terms,
                        const struct nc_pages_images *images, struct nc_pages_counts *counts,
                        struct lanes **ret_lanes, struct nc_err *err);
/* Send the queued jobs and end the wires. Accepts NULL. */
int nc_pages_lanes_close(struct lanes *all, struct nc_err *err);
/* Return an input buffer that no job uses, perhaps the current one; NULL after an error. */
uint8_t *nc_pages_next_input(struct lanes *all);
/* Wait until the windows allow more input. This is what holds QEMU back. */
int nc_pages_wait_for_room(struct lanes *all);
/* Have the destination allocate a little more of the RAM that is in use, if it has done the last
 * step. Only before the first page. False: there is nothing left to allocate, or an error. */
bool nc_pages_allocate_ahead(struct lanes *all);
/* Queue all open jobs. */
int nc_pages_flush(struct lanes *all);
/* Forward stream bytes to the destination QEMU, once all earlier pages have landed. */
int nc_pages_forward(struct lanes *all, const uint8_t *data, size_t size);
/* Announce the RAM size and the images' keys. Precedes the following. */
int nc_pages_set_ram_size(struct lanes *all, uint64_t size, struct nc_err *err);
/* The record's content lies in the current input buffer. */
int nc_pages_put_page(struct lanes *all, struct page_record record);
/* Have the receiver replay a page's record to the destination QEMU. */
int nc_pages_replay(struct lanes *all, uint32_t page);

/* --- nc_pages_outbox.c ------------------------------------------------------------------------ */

void *nc_pages_run_lane(void *lane);
/* Send a few instructions from the parser's thread, before any page: on one wire, or on all. */
int nc_pages_announce(struct lanes *all, struct wire *wire, const uint8_t *plain, size_t size);
int nc_pages_broadcast(struct lanes *all, const uint8_t *plain, size_t size);
/* The following need the lock. Record the first error and wake everyone; returns CLOSED. */
int nc_pages_fail(struct lanes *all, const struct nc_err *err);
/* Update what has arrived and landed, and the windows. False after an error or a cancellation. */
bool nc_pages_poll(struct lanes *all);
/* Wait for `condition`, at most `ns`. */
void nc_pages_nap(struct lanes *all, pthread_cond_t *condition, uint64_t ns);

static inline struct lane *state_lane(struct lanes *all)
{
    return &all->lane[all->count];
}

/* Return what a job counts in the content window. */
static inline uint64_t content_bytes(const struct lane *lane, const struct job *job)
{
    return lane == state_lane(lane->all) ? job->count : job->count * NC_PAGES_PAGE;
}

#endif
