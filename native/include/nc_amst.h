/* The AMST engine: transfers objects and byte streams over many connections with a few threads.
 *
 * A link joins two nodes and owns streams (connections), objects and pipes. All functions are
 * thread-safe. Only the engine's threads touch payload; the caller gets events through one
 * descriptor and nc_amst_poll. The caller owns source and target descriptors, and must keep them
 * open until the object's ENDED event. */
#ifndef NC_AMST_H
#define NC_AMST_H

#include <stddef.h>
#include <stdint.h>

struct nc_err;
struct nc_amst;
struct nc_amst_link;
struct nc_amst_object;
struct nc_handover;

/* --- Engine -------------------------------------------------------------------------------- */

struct nc_amst_options {
    uint32_t threads;    /* 1 to 16 */
    uint64_t limit_bps;  /* bytes/s over all links; 0: unlimited */
    uint32_t encode_cpu; /* percent of a core for encoding; 0: unlimited */
};

int nc_amst_open(const struct nc_amst_options *options, struct nc_amst **ret_engine,
                 struct nc_err *err);
/* Close all links, join the threads and free the engine. Accepts NULL. */
void nc_amst_close(struct nc_amst *engine);
/* Return a descriptor that is readable when nc_amst_poll has events. */
int nc_amst_event_fd(const struct nc_amst *engine);
void nc_amst_limit(struct nc_amst *engine, uint64_t limit_bps);

enum nc_amst_event_kind {
    NC_AMST_STREAM_UP = 1, /* authenticated at both ends */
    NC_AMST_STREAM_LOST,   /* failed with code and os_errno; its chunks were requeued */
    NC_AMST_STREAM_CLOSED, /* closed cleanly after nc_amst_link_retire at either end */
    NC_AMST_OBJECT_DONE,   /* sent: everything acknowledged; received: everything written */
    NC_AMST_OBJECT_FAILED, /* failed permanently with code and os_errno */
    NC_AMST_OBJECT_ENDED,  /* after nc_amst_object_abort: no thread touches it any more */
    NC_AMST_LINK_ENDED,    /* after nc_amst_link_abort: no thread touches it any more */
    NC_AMST_EVENT_MAX
};

#define NC_AMST_WHY_BYTES 160

struct nc_amst_event {
    int kind;
    int code;
    int os_errno;
    int refused;     /* OBJECT_FAILED: the peer rejected it, with this code */
    uint32_t stream; /* of STREAM_ events */
    uint64_t link;   /* the tag given when it was opened */
    uint64_t object; /* likewise; 0 for link and stream events */
    /* STREAM_LOST: details such as the RDMA error; empty if the code suffices. */
    char why[NC_AMST_WHY_BYTES];
};

/* Fetch up to `capacity` events. None is lost, yet the queue is bounded: each is a bit on its link,
 * stream or object. */
size_t nc_amst_poll(struct nc_amst *engine, struct nc_amst_event *ret_events, size_t capacity);

/* --- Links --------------------------------------------------------------------------------- */

/* Traffic classes. Control has strict priority; the others share content bytes by weight. Objects
 * within a class are served round-robin. */
enum nc_amst_class {
    NC_AMST_CLASS_CONTROL,
    NC_AMST_CLASS_STATE,
    NC_AMST_CLASS_MIGRATION,
    NC_AMST_CLASS_BULK,
    NC_AMST_CLASSES
};
#define NC_AMST_WEIGHT_MAX 1000

struct nc_amst_link_options {
    uint64_t tag;
    uint8_t id[16];
    uint8_t secret[32]; /* wiped by the caller after the call */
    uint8_t context[32];
    int initiator;
    int encrypt;
    uint32_t max_chunk;      /* largest raw_size either side sends */
    uint64_t send_window;    /* maximum bytes in flight: the peer's receive_window */
    uint64_t receive_window; /* maximum payload bytes buffered locally */
    uint32_t codecs;   /* bit per nc_codec_id both sides have, and NC_AMST_DELTA; raw always */
    uint64_t link_bps; /* expected path rate in bytes/s; 0: unknown */
};

/* Flag in nc_amst_link_options.codecs: both sides support deltas. */
#define NC_AMST_DELTA (1u << 8)
/* Flag in codecs: encrypt byte streams (guest memory) even if `encrypt` is 0. */
#define NC_AMST_SEALED (1u << 9)
/* Flag in codecs: both sides support encoded segments and hand-overs. */
#define NC_AMST_LANES (1u << 10)

int nc_amst_link_open(struct nc_amst *engine, const struct nc_amst_link_options *options,
                      struct nc_amst_link **ret_link, struct nc_err *err);
/* Add a connected non-blocking TCP socket as the initiator, which sends HELLO. The engine owns fd,
 * even on error. stream_id must be new on this link. */
int nc_amst_link_dialled(struct nc_amst_link *link, int fd, uint32_t stream_id, struct nc_err *err);
/* Add an accepted socket; `hello` holds the NC_FRAME_HELLO_BYTES read from fd. Returns DENIED and
 * closes fd if authentication fails or the stream ID was already used. */
int nc_amst_link_accepted(struct nc_amst_link *link, int fd, const uint8_t *hello, size_t size,
                          struct nc_err *err);
struct nc_rdma_channel;
/* Add a connected RDMA channel, at either end; the handshake runs over it. Its slots must fit the
 * link's largest frame. The engine owns the channel, even on error. */
int nc_amst_link_rdma(struct nc_amst_link *link, struct nc_rdma_channel *channel,
                      uint32_t stream_id, struct nc_err *err);
/* Drain a stream, then close it. Returns NOT_FOUND for an unknown ID. */
int nc_amst_link_retire(struct nc_amst_link *link, uint32_t stream_id, struct nc_err *err);
/* Close a stream at once, as if it were lost: for a network that is known to be down, on which a
 * stream cannot drain. Ignores an unknown ID. */
void nc_amst_link_drop(struct nc_amst_link *link, uint32_t stream_id);
void nc_amst_link_limit(struct nc_amst_link *link, uint64_t limit_bps);
/* Pace sending at `pace_bps` bytes/s (0: off), in addition to the rate limit. The kernel paces each
 * sending TCP stream at its share, and a token bucket bounds the total. RDMA is not paced. */
void nc_amst_link_pace(struct nc_amst_link *link, uint64_t pace_bps);
/* Send content only on the `max_senders` TCP streams with the lowest IDs (0: all). The others stay
 * open for acknowledgements and control traffic. */
void nc_amst_link_senders(struct nc_amst_link *link, uint32_t max_senders);
/* Set a class's sending weight (defaults: 16, 4 and 1). Returns INVALID for the control class or a
 * weight outside 1 to 1000. */
int nc_amst_link_weight(struct nc_amst_link *link, uint32_t class, uint32_t weight,
                        struct nc_err *err);
/* Set and verify a live TCP stream's congestion control. Fails as nc_tcp_set does, or with
 * NOT_FOUND for an unknown stream. */
int nc_amst_link_congestion(struct nc_amst_link *link, uint32_t stream_id, const char *name,
                            struct nc_err *err);
/* Close all streams and fail all objects, then post LINK_ENDED. Idempotent. */
void nc_amst_link_abort(struct nc_amst_link *link);
/* Free a link and wipe its keys, after LINK_ENDED and after freeing all its objects. */
void nc_amst_link_free(struct nc_amst_link *link);

struct nc_amst_link_info {
    uint64_t sent_bytes;      /* payload acknowledged, over all objects */
    uint64_t received_bytes;  /* payload written */
    uint64_t wire_sent_bytes; /* including headers, tags and retransmissions */
    uint64_t wire_received_bytes;
    uint64_t resent_bytes;
    uint64_t duplicate_bytes; /* received twice and dropped */
    uint64_t in_flight_bytes;
    uint64_t hedged_chunks;
    uint64_t bad_frames; /* failed authentication or validation; each closed its stream */
    uint64_t limited_ns; /* stream time spent waiting for a rate limit */
    uint64_t starved_ns; /* stream time spent with nothing to send */
    uint64_t window_ns;  /* stream time spent waiting for the receiver's window */
    uint32_t streams;
    uint32_t rekeys;
};
void nc_amst_link_info(struct nc_amst_link *link, struct nc_amst_link_info *ret_info);

struct nc_amst_stream_info {
    uint32_t id;
    int state; /* enum nc_amst_stream_state */
    int mover; /* enum nc_amst_mover */
    uint32_t epoch_sent;
    uint64_t sent_bytes; /* payload acknowledged that this stream carried */
    uint64_t received_bytes;
    uint64_t wire_sent_bytes;
    uint64_t wire_received_bytes;
    uint64_t in_flight_bytes;
    /* TCP_INFO; zero on RDMA */
    uint32_t rtt_us;
    uint32_t rttvar_us;
    uint32_t min_rtt_us;
    uint32_t base_rtt_us; /* without queueing, over ten seconds; 0 unless BBR */
    uint32_t snd_cwnd;
    uint32_t snd_mss;
    uint32_t unsent_bytes;
    uint32_t total_retrans;
    uint32_t segments_out;     /* data segments, including retransmissions */
    uint32_t needless_retrans; /* spurious retransmissions (DSACK) */
    uint32_t delivered;        /* segments acknowledged */
    uint32_t delivered_ce;
    int ecn; /* negotiated */
    int app_limited;
    uint64_t acked_bytes;   /* by the peer's kernel */
    uint64_t delivery_rate; /* bytes/s */
    uint64_t pacing_rate;
    uint64_t busy_us;
    uint64_t rwnd_limited_us;
    uint64_t sndbuf_limited_us;
    char congestion[16];
};

enum nc_amst_stream_state {
    NC_AMST_STREAM_GREETING = 1,
    NC_AMST_STREAM_OPEN,
    NC_AMST_STREAM_RETIRING,
};
enum nc_amst_mover { NC_AMST_MOVER_TCP = 1, NC_AMST_MOVER_RDMA };

/* Describe up to `capacity` streams; *ret_count is the total number. */
void nc_amst_link_streams(struct nc_amst_link *link, struct nc_amst_stream_info *ret_streams,
                          size_t capacity, size_t *ret_count);

/* --- Objects: known size, any order ---------------------------------------------------------- */

enum nc_amst_policy {
    NC_AMST_CODING_OFF = 0,  /* unencoded; holes are detected, zeros are not */
    NC_AMST_CODING_ADAPTIVE, /* the fastest codec for each chunk; see nc_hde.h */
    NC_AMST_CODING_FIXED,    /* one codec, used if it shrinks the chunk */
};

struct nc_amst_coding {
    int policy;
    int codec; /* of FIXED: enum nc_codec_id */
    int level;
    int level_min; /* of ADAPTIVE: range of allowed zstd levels */
    int level_max;
};

struct nc_amst_range {
    uint64_t offset;
    uint64_t size;
};

struct nc_amst_source {
    uint64_t tag;
    uint32_t number;     /* unique on the link in this direction; not 0 */
    uint32_t generation; /* must match the receiver's */
    int fd;              /* read with pread; -1 where memory is given */
    const void *memory;  /* must stay valid until ENDED */
    uint64_t size;
    uint32_t chunk;      /* bytes; a multiple of 4096, at most max_chunk of the link */
    uint32_t priority;   /* enum nc_amst_class; larger values mean the last class */
    int sparse;          /* find holes with SEEK_DATA and send them as ZERO */
    int stable;          /* immutable during the transfer, which allows zero-copy */
    uint64_t limit_bps;  /* 0: none */
    const uint8_t *have; /* bitmap of chunks the receiver holds already, or NULL; copied */
    const uint32_t
        *leaves; /* checksums of those chunks, one for each chunk of the object; copied */
    struct nc_amst_coding coding;
    /* The delta base that the receiver holds (base_id 0: none). Either a file or memory of the
     * object's size, valid as long as the source; or, with neither, the content itself in the
     * `held` ranges (sorted, disjoint; copied) and zeros elsewhere. A receiver with a different
     * base rejects each delta and gets the whole chunk. */
    uint32_t base_id;
    int base_fd;
    const void *base_memory;
    const struct nc_amst_range *held;
    size_t held_count;
};
struct nc_amst_target {
    uint64_t tag;
    uint32_t number;
    uint32_t generation;
    int fd; /* written with pwrite; -1 where memory is given */
    void *memory;
    uint64_t size;
    uint32_t chunk;
    int sparse; /* unwritten ranges read as zero, so 4 KiB blocks of zeros are skipped */
    const uint8_t *have;
    const uint32_t *leaves;
    /* The delta base, of the object's size; may be the target itself. */
    uint32_t base_id;
    int base_fd;
    const void *base_memory;
};

int nc_amst_send(struct nc_amst_link *link, const struct nc_amst_source *source,
                 struct nc_amst_object **ret_object, struct nc_err *err);
int nc_amst_receive(struct nc_amst_link *link, const struct nc_amst_target *target,
                    struct nc_amst_object **ret_object, struct nc_err *err);
void nc_amst_object_pause(struct nc_amst_object *object, int paused);
void nc_amst_object_limit(struct nc_amst_object *object, uint64_t limit_bps);
void nc_amst_object_priority(struct nc_amst_object *object, uint32_t priority);
/* Abort an object in any state; ENDED is posted exactly once. Idempotent. */
void nc_amst_object_abort(struct nc_amst_object *object);
/* Free an object after its ENDED event. */
void nc_amst_object_free(struct nc_amst_object *object);

struct nc_amst_object_info {
    uint64_t done_bytes;  /* acknowledged or written, including zeros and resumed chunks */
    uint64_t moved_bytes; /* of those, payload that crossed the link */
    uint64_t zero_bytes;
    uint64_t resent_bytes;
    uint64_t done_chunks;
    uint64_t chunks;
    int finished; /* DONE or FAILED happened */
    int code;     /* of FAILED */
    int os_errno;
};
void nc_amst_object_info(struct nc_amst_object *object, struct nc_amst_object_info *ret_info);

enum nc_amst_stage {
    NC_AMST_STAGE_READ, /* the source, and the base; with the checksum */
    NC_AMST_STAGE_ZERO,
    NC_AMST_STAGE_SAMPLE,
    NC_AMST_STAGE_DELTA,
    NC_AMST_STAGE_ENCODE,
    NC_AMST_STAGE_SEAL,
    NC_AMST_STAGE_DECODE, /* of what is received: codec, delta, checksum */
    NC_AMST_STAGES
};

#define NC_AMST_CHANGES 16

/* A change of codec or level (a rung in nc_hde.h). */
struct nc_amst_change {
    uint64_t at_ns; /* of the monotonic clock */
    int from;       /* enum nc_hde_rung */
    int to;
    int why; /* enum nc_hde_why */
    int content_class;
    uint64_t link_bps;   /* estimated link rate in bytes/s */
    uint64_t encode_bps; /* of one thread, with the new rung */
    double ratio;        /* likewise */
};

/* An object's encoding or decoding statistics. Retransmissions count again. */
struct nc_amst_coding_info {
    uint64_t zero_chunks;
    uint64_t zero_bytes;
    uint64_t delta_chunks; /* also counted under their codec */
    uint64_t delta_bytes;  /* of content */
    uint64_t delta_wire_bytes;
    uint64_t chunks[3]; /* by codec */
    uint64_t bytes[3];  /* of content */
    uint64_t wire_bytes[3];
    uint64_t refused_bases; /* chunks resent whole because the peer's base differed */
    uint64_t budget_chunks; /* chunks left uncompressed for lack of CPU budget */
    uint64_t cpu_ns[NC_AMST_STAGES];
    uint64_t change_count; /* total; only the last NC_AMST_CHANGES are kept */
    struct nc_amst_change changes[NC_AMST_CHANGES]; /* change i is at i % NC_AMST_CHANGES */
};
void nc_amst_object_coding(struct nc_amst_object *object, struct nc_amst_coding_info *ret_info);
/* Copy the bitmap of acknowledged or written chunks, least significant bit first. */
int nc_amst_object_bitmap(struct nc_amst_object *object, uint8_t *ret_bits, size_t size,
                          struct nc_err *err);
/* Copy the checksums of `count` chunks from `first`; only those of done chunks are valid. */
int nc_amst_object_leaves(struct nc_amst_object *object, uint64_t first, size_t count,
                          uint32_t *ret_leaves, struct nc_err *err);

/* --- Pipes: unknown length, in order --- */

struct nc_amst_pipe {
    uint64_t tag;
    uint32_t number;
    int fd; /* a stream socket or pipe, which is duplicated and made non-blocking */
    /* In place of fd, at both ends; needs NC_AMST_LANES. Each buffer travels as one segment. It is
     * aborted if the pipe fails, and its abort fails the pipe at both ends. */
    struct nc_handover *handover;
    uint64_t window; /* most bytes undelivered; the same at both ends */
    uint32_t lane;   /* different lanes prefer different streams; the same at both ends */
    /* The sender's: */
    uint32_t chunk; /* largest read from fd */
    uint32_t priority;
    struct nc_amst_coding coding; /* ignored without NC_AMST_LANES */
};

/* Send until EOF. Posts DONE once the receiver has delivered all data and the EOF. */
int nc_amst_pipe_send(struct nc_amst_link *link, const struct nc_amst_pipe *options,
                      struct nc_amst_object **ret_object, struct nc_err *err);
/* While a pipe of the control class has precedence and is unfinished, the other classes get about a
 * twentieth of the link's time, so that its data finds the queues empty. */
void nc_amst_pipe_precedence(struct nc_amst_object *object, int precedes);
/* Deliver received data in order. At EOF, shuts a socket down for writing and posts DONE. */
int nc_amst_pipe_receive(struct nc_amst_link *link, const struct nc_amst_pipe *options,
                         struct nc_amst_object **ret_object, struct nc_err *err);

#endif
