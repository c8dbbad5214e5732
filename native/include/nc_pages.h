/* A guest's memory on its way between two QEMUs: QEMU's own migration stream, of which pages travel
 * as what differs from their last version and are written straight into the other guest's memory.
 *
 * The sender reads the stream and sends batches of instructions; the receiver writes pages to the
 * shared memory that the waiting QEMU runs on, and gives it the rest of the stream. What is not
 * known of the stream is passed through, with all that follows: savings rest on understanding it,
 * the result does not. Nothing is encrypted here: the batches go into a byte stream of a link,
 * which nc_amst_encryption.c encrypts.
 *
 * A batch, numbers big-endian: codec (4, enum nc_codec_id), bytes of the instructions (4), bytes
 * that follow (4), and these, coded. An instruction:
 *
 *     0 count(4) bytes       for the waiting QEMU
 *     1 size(8)              of the memory; before all of the following
 *     2 page(4)              is zeros from now on
 *     3 page(4) 4096 bytes
 *     4 page(4) count(2) difference from what it holds, as of nc_delta.h
 *     5 page(4)              tell QEMU of this page again: what follows counts from there
 *     6 image(1) key(32)     of an image that both sides have; before the following
 *     7 image(1) count(2)    pages that hold what the image has: of each page(4) block(4) tag(8)
 *
 * A tag is what AES-256-GCM makes of 4096 bytes with that key and a nonce of zeros, and both sides
 * check it. The key is the index's own, so that nobody who writes to a guest's memory can make a
 * page that passes for another.
 *
 * Both calls wait, for as long as the guest moves: each has a thread of its own, and ends when its
 * sockets are shut down. What comes back from the waiting QEMU is no business of theirs. */
#ifndef NC_PAGES_H
#define NC_PAGES_H

#include <stddef.h>
#include <stdint.h>

#include "nc_err.h"

#define NC_PAGES_PAGE 4096

/* Only grow, and may be read by other threads meanwhile. */
struct nc_pages_counts {
    uint64_t stream_bytes;  /* of QEMU's stream */
    uint64_t wire_bytes;    /* that it became */
    uint64_t zero_pages;    /* of which nothing was sent */
    uint64_t whole_pages;   /* sent as they are */
    uint64_t changed_pages; /* sent as differences */
    uint64_t equal_pages;   /* that QEMU sent again, and were the same */
    uint64_t passed_bytes;  /* for the waiting QEMU */
    uint64_t resent_bytes;  /* before coding, of pages that were sent before */
    uint64_t made_batches;
    uint64_t written_batches; /* of these */
    uint64_t found_pages;     /* that the other side has in an image */
    uint64_t resent_pages;
    uint64_t resent_wire_bytes; /* their share of the batches that they went in */
};

#define NC_PAGES_IMAGES 8

/* Images that both sides have. The sender has the files that nc_pages_index made of them, the
 * receiver a socket for each to an NBD server with the exports "image/0", "image/1" and so on. */
struct nc_pages_images {
    int count;
    int files[NC_PAGES_IMAGES];
    /* For the sender, by other threads: pages that the other side has read so far, as its
     * found_pages says. It names only some more than these: else QEMU would believe that a guest is
     * over there whose pages are still to be unpacked, and stop it too early. */
    uint64_t read_pages;
    int damaged; /* 1 and up: the one that could not be read, or holds something else */
};

struct nc_pages_terms {
    uint64_t budget; /* most bytes of pages that are kept to compare with */
    uint64_t limit;  /* most bytes a second that are written; 0: no limit */
};

/* Sends what comes from the socket `from` to the socket `to`, up to its end. CLOSED: the other side
 * went away. PROTOCOL: the stream contradicts itself. */
int nc_pages_send(int from, int to, const struct nc_pages_terms *terms,
                  const struct nc_pages_images *images, struct nc_pages_counts *counts,
                  struct nc_err *err);
/* The other end: `memory` is the guest's, all of it, and is zeros at first. PROTOCOL, INTEGRITY:
 * what came is not what nc_pages_send makes, or an image is damaged; the guest is of no use then.
 */
int nc_pages_receive(int from, int to, uint8_t *memory, uint64_t size,
                     struct nc_pages_images *images, struct nc_pages_counts *counts,
                     struct nc_err *err);
/* Writes to `file`, which is empty, where in an image each block of 4096 bytes lies. The image is
 * the export "image/0" of the NBD server behind `socket`; `ranges` are offsets and sizes in turn,
 * `count` of both, of what it has data in. Ends early when the socket is shut down. */
int nc_pages_index(int socket, const uint64_t *ranges, size_t count, int file, struct nc_err *err);

#endif
