/* The receiver: a thread for each lane (nc_pages_receive.c) applies its batches (nc_pages_apply.c).
 */
#ifndef NC_PAGES_RECEIVER_H
#define NC_PAGES_RECEIVER_H

#include <pthread.h>

#include "nc_codec.h"
#include "nc_pages_images.h"

/* Deltas whose bases are read with one system call. */
#define MAX_DELTAS 64

struct lander {
    struct receiver *all;
    struct nc_handover *handover; /* NULL: the socket */
    bool for_qemu;                /* the state lane, or the single stream */
    pthread_t thread;
    struct nc_landing *landing;
    struct nc_codec *codec;
    uint8_t *plain;
    uint8_t *bases;
    uint64_t pages; /* 0 until the SIZE instruction arrives */
    /* Deltas that wait for their bases, by ascending page. */
    uint32_t delta_pages[MAX_DELTAS];
    const uint8_t *deltas[MAX_DELTAS];
    size_t delta_count;
    struct nc_pages_counts counts; /* of the current batch */
    struct nc_err err;
    /* Under the receiver's lock. */
    uint64_t landed; /* batches */
    bool ended;
};

struct receiver {
    int from;
    int to;
    const struct nc_guest_ram *ram;
    struct nc_pages_counts *counts;
    /* The lanes share each image's connection and its cache of clusters. */
    pthread_mutex_t reading;
    struct nc_pages_images *images;
    struct image_source *sources[NC_PAGES_IMAGES];
    unsigned int count; /* of lanes for pages; the lander that feeds QEMU follows them */
    struct lander landers[NC_PAGES_LANES + 1];
    pthread_mutex_t lock;
    pthread_cond_t progressed;
    struct nc_err failure;
};

/* Apply a batch's instructions; its pages are in the guest's RAM afterwards. Errors go to l->err.
 */
int nc_pages_apply(struct lander *l, const uint8_t *data, size_t left);

/* Record l->err if it is the first error, and stop all lanes. */
void nc_pages_receiver_fail(struct lander *l);

#endif
