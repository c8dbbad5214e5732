/* Transfer of guest RAM between two QEMUs: a filter on QEMU's migration stream that sends pages as
 * deltas against their previous version and writes them directly into the destination's RAM.
 *
 * The sender parses the stream and sends batches of instructions; the receiver writes pages to the
 * destination QEMU's RAM (nc_landing.h) and forwards the rest. From the first unrecognised record
 * on, the stream is passed through: parsing affects savings, not correctness. Encryption is left to
 * the link (nc_amst_encryption.c).
 *
 * Region r of 2 MiB belongs to lane r % lanes, which has a thread at each end, so the versions of a
 * page stay in order. Each lane has a hand-over (nc_handover.h) with one batch in each buffer. One
 * more, the state lane, has instructions 0, 5 and 8, and all begin with 1 and 6. Older nodes know
 * neither lanes nor instruction 8: for them all batches share one socket.
 *
 * The pages of the main RAM block and of all DIMMs share one numbering, which both ends get from
 * their callers (struct nc_guest_ram). It should follow the order of QEMU's stream: a page that
 * does not ascend begins a round. Other blocks, such as video memory, are forwarded.
 *
 * A batch, big-endian: codec (4, enum nc_codec_id), size of the instructions (4), size of the
 * encoded payload (4), payload. Instructions:
 *
 *     0 count(4) bytes       forward to the destination QEMU
 *     1 size(8)              RAM size; precedes all of the following
 *     2 page(4)              zero the page
 *     3 page(4) 4096 bytes
 *     4 page(4) count(2) delta against the current content (nc_delta.h)
 *     5 page(4)              announce the page to QEMU again: later records are relative to it
 *     6 image(1) key(32)     key of an image that both sides have; precedes the following
 *     7 image(1) count(2)    pages found in the image, each page(4) block(4) tag(8)
 *     8 lanes(1) batches(8)... barrier: wait until each lane has landed so many batches
 *
 * A tag is the AES-256-GCM tag of 4096 bytes under that key with a zero nonce; both sides verify
 * it. The key is private to the index, so a guest cannot forge a colliding page.
 *
 * Both calls block for the whole migration: run each in its own thread, and stop it by shutting
 * down its sockets, aborting its hand-overs and setting `cancelled`. Neither handles the
 * destination QEMU's return path. */
#ifndef NC_PAGES_H
#define NC_PAGES_H

#include <stddef.h>
#include <stdint.h>

#include "nc_err.h"
#include "nc_handover.h"
#include "nc_landing.h"

#define NC_PAGES_PAGE 4096

/* Monotonic counters; other threads may read them concurrently. */
struct nc_pages_counts {
    uint64_t stream_bytes;  /* of QEMU's stream */
    uint64_t wire_bytes;    /* after encoding */
    uint64_t zero_pages;    /* no content sent */
    uint64_t whole_pages;   /* sent in full */
    uint64_t changed_pages; /* sent as deltas */
    uint64_t equal_pages;   /* resent by QEMU but unchanged */
    uint64_t passed_bytes;  /* forwarded to the destination QEMU */
    uint64_t resent_bytes;  /* of resent pages, before encoding */
    uint64_t made_batches;
    uint64_t written_batches; /* of made_batches */
    uint64_t found_pages;     /* found in an image that the peer has */
    uint64_t resent_pages;
    uint64_t resent_wire_bytes; /* resent pages' share of their batches */
};

#define NC_PAGES_IMAGES 8

/* Images that both sides have. The sender holds their index files (nc_pages_index), the receiver
 * one NBD socket for each, with exports "image/0", "image/1" and so on. */
struct nc_pages_images {
    int count;
    int files[NC_PAGES_IMAGES];
    /* Sender on one socket only, set by other threads: the receiver's found_pages. The sender stays
     * only a little ahead of it, or QEMU would pause the guest while many pages are still to be
     * read from images. */
    uint64_t read_pages;
    int damaged; /* 1-based index of an unreadable or mismatching image; 0: none */
};

struct nc_pages_terms {
    uint64_t budget; /* maximum bytes of pages cached as delta bases */
    uint64_t limit;  /* rate limit in bytes per second; 0: none */
    uint64_t round_trip_ns;
    /* The source guest's RAM, of which samples are read through the descriptor; size 0: none. */
    struct nc_guest_ram ram;
    int recheck; /* whether QEMU may miss writes to DIMMs (nc_pages_recheck.h) */
    /* Other threads may change the following. */
    uint64_t backlog_ns; /* how long the data in flight may take after the first pass */
    int cancelled;
};

#define NC_PAGES_LANES 16

struct nc_pages_wires {
    int socket; /* the single stream; -1: the hand-overs */
    int lanes;  /* 1 to NC_PAGES_LANES; on a socket, the number of the sender's coders */
    struct nc_handover *state;
    struct nc_handover *pages[NC_PAGES_LANES];
};

/* Encode the migration stream from socket `from` to the wires until EOF. CLOSED: the peer
 * disconnected. PROTOCOL: the stream is inconsistent. */
int nc_pages_send(int from, const struct nc_pages_wires *wires, const struct nc_pages_terms *terms,
                  const struct nc_pages_images *images, struct nc_pages_counts *counts,
                  struct nc_err *err);
/* Decode batches into the guest's `ram`, which is cleared first. PROTOCOL, INTEGRITY:
 * invalid input or a corrupt image; the guest is then unusable. */
int nc_pages_receive(const struct nc_pages_wires *wires, int to, const struct nc_guest_ram *ram,
                     struct nc_pages_images *images, struct nc_pages_counts *counts,
                     struct nc_err *err);
/* Write an index of an image's 4096-byte blocks to the empty `file`. The image is the NBD export
 * "image/0" on `socket`; `ranges` holds `count` (offset, size) pairs of its allocated data.
 * Shutting down the socket cancels the call. */
int nc_pages_index(int socket, const uint64_t *ranges, size_t count, int file, struct nc_err *err);

#endif
