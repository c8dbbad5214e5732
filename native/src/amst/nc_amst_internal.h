/* Internal declarations of the AMST engine.
 *
 * Locks, in acquisition order: the link lock guards the link, its objects and its stream lists; the
 * engine lock guards notices, the rate limit and the write queue; a thread's lock guards what other
 * threads hand to it. Reading, sealing, sending, receiving and unsealing run unlocked in the
 * stream's thread. Disk writes run in writer threads, which own no stream.
 *
 * Lifetimes: `users` counts the references to an object. A flight holds one while on its stream's
 * list, an arrival until it is acknowledged, and a zero-copy frame until the kernel has its last
 * byte. Releasing the last one ends an aborted object, and the owner may free it at once: never
 * touch an object after releasing it. */
#ifndef NC_AMST_INTERNAL_H
#define NC_AMST_INTERNAL_H

#include <endian.h>
#include <pthread.h>
#include <string.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <sys/types.h>
#include <sys/uio.h>

#include "nc_amst.h"
#include "nc_amst_object.h"
#include "nc_err.h"
#include "nc_frame.h"
#include "nc_hde.h"
#include "nc_pool.h"

struct nc_codec;
struct nc_thread;
struct nc_stream;
struct nc_rdma_channel;

/* --- Flights: frames sent but not yet acknowledged --- */

enum nc_work_kind {
    NC_WORK_NONE,
    NC_WORK_CHUNK,   /* sent as DATA, or merged with the following chunks as ZERO */
    NC_WORK_SEGMENT, /* a resend, or (segment NULL) new data from the pipe */
    NC_WORK_END,
    NC_WORK_BYE,
};

struct nc_flight {
    struct nc_flight *next;
    struct nc_flight *previous;
    struct nc_amst_object *object; /* holds a reference */
    uint8_t frame;                 /* enum nc_frame_type */
    bool hedged;                   /* duplicated on another stream */
    bool building; /* being built outside the lock; only its own thread may end it */
    bool weighted; /* not of the control class */
    bool delta;    /* sent as a delta against a base */
    uint64_t offset;
    uint64_t bytes;   /* of content */
    uint64_t credit;  /* of the receiver's window */
    uint64_t wire;    /* payload bytes as sent; 0 until built */
    uint64_t charged; /* to the rate limits */
    uint64_t first;   /* chunk index */
    uint64_t count;
    uint64_t sent_ns;
    struct nc_segment *segment;
};

struct nc_work {
    enum nc_work_kind kind;
    struct nc_amst_object *object;
    struct nc_flight *flight; /* already on the stream's list */
};

/* --- Streams --- */

#define NC_MAX_ACKS_PER_FRAME (NC_FRAME_MAX_CONTROL / NC_FRAME_ACK_BYTES - 1)
#define NC_MAX_QUEUED_ACKS 1024

/* An outgoing frame: header, content and trailer, possibly in separate buffers. */
struct nc_outgoing {
    bool active;
    struct iovec part[3];
    int parts;
    uint8_t *slab;
    struct nc_amst_object *pinned_object; /* referenced while its memory is being sent */
    uint8_t small[NC_FRAME_HEADER_BYTES + NC_FRAME_MAX_CONTROL + NC_CRYPTO_TAG_BYTES];
};

/* A received frame, until it is acknowledged. It stays encoded while it waits for the disk, so that
 * the window bounds memory use: the content may be many times larger. */
struct nc_arrival {
    struct nc_arrival *next;
    struct nc_amst_object *object; /* holds a reference */
    uint32_t stream;               /* ID of the stream to acknowledge on; it may have closed */
    struct nc_frame frame;
    uint32_t held; /* bytes of the receive window */
    uint8_t payload[];
};

struct nc_incoming {
    uint8_t header[NC_FRAME_HEADER_BYTES];
    size_t header_have;
    struct nc_frame frame;
    struct nc_arrival *arrival; /* NULL: the payload is in `small` */
    size_t want;                /* payload and tag */
    size_t have;
    uint8_t small[NC_FRAME_MAX_CONTROL + NC_CRYPTO_TAG_BYTES];
};

struct nc_direction {
    struct nc_aead *aead;
    uint32_t epoch;
    uint64_t sequence;
    uint64_t bytes;
};

struct nc_stream {
    struct nc_notice notice; /* first */
    struct nc_watch watch;
    struct nc_amst_link *link;
    struct nc_thread *thread;
    struct nc_stream *next_in_thread;
    struct nc_stream *next_in_link;
    struct nc_stream *next_ready;
    struct nc_stream *next_kicked;
    struct nc_stream *next_idle;
    struct nc_stream *previous_idle;
    uint32_t id;
    int state;
    int fd; /* the socket, or the channel's completion descriptor */
    struct nc_rdma_channel *channel;
    uint32_t slot; /* the RDMA slot that out.slab points to */

    /* Private to the stream's thread. */
    bool ready; /* in the thread's queue */
    bool readable;
    bool full;        /* reading is paused: see nc_stream_full */
    bool blocked;     /* wait for the socket, or a slot, before sending */
    uint32_t watched; /* current epoll event mask */
    bool bye_sent;
    bool bye_received;
    bool broken;
    uint64_t deadline_ns;       /* of the handshake; 0: none */
    uint64_t liveness_check_ns; /* next liveness check; 0: nothing sent since the last */
    uint64_t silent_ns;         /* when the peer stopped responding; 0: responsive */
    uint64_t wake_ns;           /* when to poll for work again; 0: never */
    struct nc_outgoing out;
    struct nc_incoming in;
    struct nc_direction sending;
    struct nc_direction receiving;

    /* Under the link's lock. */
    bool kicked; /* in the thread's list of kicked ones (thread's lock) */
    bool idle;   /* in the link's idle list */
    _Atomic bool retiring;
    _Atomic int killed; /* nc_err_code with which its thread must close it */
    int lost_code;
    int lost_errno;
    char lost_why[NC_AMST_WHY_BYTES]; /* the first reason recorded */
    struct nc_flight *first_flight;   /* oldest first */
    struct nc_flight *last_flight;
    struct nc_frame_ack acks[NC_MAX_QUEUED_ACKS];
    size_t ack_count;
    size_t unanswered; /* arrivals not yet acknowledged */
    uint64_t in_flight_bytes;
    uint64_t sent_bytes;
    uint64_t received_bytes;
    uint64_t idle_since_ns;
    int idle_why;          /* enum nc_idle */
    uint64_t share_bps;    /* kernel pacing rate in bytes/s; 0: unpaced */
    uint64_t paced_bytes;  /* part of wire_sent_bytes already charged to the pacing bucket */
    uint64_t coded_until;  /* wire_sent_bytes once the last adaptively coded chunk is written */
    uint64_t acked_bytes;  /* by TCP, at the link's last probe */
    uint64_t probed_bytes; /* of those, during it */

    _Atomic uint32_t lowat; /* request more work when fewer bytes are unsent */

    _Atomic uint64_t wire_sent_bytes;
    _Atomic uint64_t wire_received_bytes;
};

enum nc_idle { NC_IDLE_EMPTY, NC_IDLE_LIMITED, NC_IDLE_WINDOW };

/* Replay window for stream IDs: several times the maximum streams per link. */
#define NC_REPLAY_WINDOW_IDS 1024

/* Sums of TCP_INFO over a link's streams. */
struct nc_tcp_totals {
    uint64_t bytes; /* acknowledged */
    uint64_t busy_us;
    uint64_t unread_us; /* of that, limited by the receiver's window */
    unsigned streams;   /* 0: unknown */
};

/* A thread's clocks when it last chose a codec for a link. */
struct nc_turn {
    uint64_t at_ns;
    uint64_t cpu_ns;
    uint64_t idle_ns;
};

/* Data acknowledged since the last report to the codec chooser. */
struct nc_link_window {
    uint64_t from_ns;
    uint64_t wire;
    unsigned chunks;
    struct nc_tcp_totals tcp; /* at from_ns */
    uint64_t round_trip_ns;   /* see nc_gauge_round_trip_ns */
    bool has_chosen;          /* a codec, at any time */
    double turn_ns;           /* of the threads' turns that ended since */
    double stalled_ns;        /* of that, with work but without a CPU */
    struct nc_turn turns[16];
};

/* What a link carried in a short time, while a chunk was overdue. */
struct nc_link_probe {
    uint64_t ended_ns;
    uint64_t ns; /* 0: the first one is under way */
    uint64_t bytes;
};

struct nc_amst_link {
    struct nc_notice notice; /* first */
    pthread_mutex_t lock;
    struct nc_amst *engine;
    struct nc_amst_link *next;
    struct nc_amst_link_options options;
    uint32_t seed;
    struct nc_stream *streams; /* by ID */
    unsigned stream_count;
    uint32_t last_stream;                    /* acceptor: the highest authenticated stream ID */
    uint64_t ids[NC_REPLAY_WINDOW_IDS / 64]; /* acceptor: bitmap of recently used IDs */
    struct nc_amst_object *outgoing;         /* by class, then round-robin */
    struct nc_amst_object *incoming;
    struct nc_stream *idle_first;
    struct nc_stream *idle_last;
    struct nc_bucket bucket;
    uint64_t pace_bps; /* bytes/s; 0: unpaced */
    struct nc_bucket pace;
    uint32_t senders; /* maximum streams that carry content; 0: all */
    uint32_t weights[NC_AMST_CLASSES];
    double served[NC_AMST_CLASSES]; /* bytes by weight: a class's virtual time */
    double virtual_now;
    uint32_t backlogged; /* bit per class that had data at the last poll */
    uint64_t borrowed;   /* control bytes sent while rate-limited */
    uint64_t in_flight;
    uint32_t weighted_flights;
    uint64_t trickle_ns; /* when the next may start, if a pipe has precedence */
    uint64_t held;       /* payload of the arrivals */
    double ack_ns;       /* smoothed chunk acknowledgement latency */
    struct nc_hde_chooser chooser;
    struct nc_link_window window;
    struct nc_link_probe probe;
    bool aborted;
    bool ended;
    struct nc_amst_link_info info;
};

/* Per-thread codec state and scratch buffers. */
enum nc_work_area { NC_WORK_CONTENT, NC_WORK_BASE, NC_WORK_DELTA, NC_WORK_CODED, NC_WORKS };
struct nc_scratch {
    struct nc_codec *codec;
    uint8_t *work[NC_WORKS]; /* allocated on first use */
};

/* A disk writer thread, so that a slow or hung disk does not block streams. */
struct nc_writer {
    struct nc_amst *engine;
    pthread_t thread;
    bool started;
    struct nc_scratch scratch;
};

struct nc_thread {
    struct nc_amst *engine;
    pthread_t thread;
    bool started;
    int epoll_fd;
    int wake_fd;
    struct nc_watch wake_watch;
    pthread_mutex_t lock;
    struct nc_stream *added;        /* under lock */
    struct nc_stream *kicked;       /* under lock */
    struct nc_amst_object *closing; /* under lock: aborted pipes */
    _Atomic unsigned streams;       /* for placing new ones */
    /* Private to the thread. */
    struct nc_stream *all;
    struct nc_stream *ready_first;
    struct nc_stream *ready_last;
    uint64_t next_timer_ns;
    bool skip_sleep; /* it kicked one of its own streams, so must not sleep */
    uint8_t *spare[8];
    unsigned spares;
    struct nc_scratch scratch;
    _Atomic uint64_t idle_ns; /* total time waiting in epoll */
};

struct nc_amst {
    pthread_mutex_t lock;
    struct nc_notice *first_notice;
    struct nc_notice *last_notice;
    int event_fd;
    struct nc_bucket bucket;
    struct nc_amst_link *links;
    struct nc_arrival *first_arrival; /* the write queue */
    struct nc_arrival *last_arrival;
    pthread_cond_t arrived;
    _Atomic bool closing;
    _Atomic unsigned next_thread;
    uint32_t thread_count;
    uint32_t encode_cpu; /* percent of a core; 0: unlimited */
    double encode_ns;    /* remaining CPU budget; under lock */
    uint64_t encode_at_ns;
    struct nc_thread threads[16];
    struct nc_writer writers[16]; /* as many as threads */
};

uint64_t nc_now_ns(void);
uint64_t nc_cpu_ns(void); /* of this thread */

/* --- Threads --- */
void *nc_thread_run(void *thread);
/* Fits a header, a chunk, its checksum and a tag, rounded up to whole pages. */
#define NC_SLAB_BYTES                                                                              \
    ((NC_FRAME_HEADER_BYTES + NC_FRAME_MAX_CHUNK + NC_FRAME_CHECKSUM_BYTES + NC_CRYPTO_TAG_BYTES + \
      4095u) &                                                                                     \
     ~4095u)
uint8_t *nc_slab_alloc(struct nc_thread *thread); /* NULL: no memory */
void nc_slab_free(struct nc_thread *thread, uint8_t *slab);
uint8_t *nc_scratch_buffer(struct nc_scratch *scratch,
                           enum nc_work_area area);            /* NULL: no memory */
struct nc_codec *nc_scratch_codec(struct nc_scratch *scratch); /* likewise */
void nc_scratch_free(struct nc_scratch *scratch);
/* Return the thread with the fewest streams of the link, then of all links. Link lock held. */
struct nc_thread *nc_thread_choose(const struct nc_amst_link *link);
void nc_thread_wake(struct nc_thread *thread);
void nc_thread_mark_ready(struct nc_stream *stream); /* own thread only */
void nc_thread_set_timer(struct nc_thread *thread, uint64_t at_ns);

/* --- Links; call with the link lock held --- */
/* Schedule the stream on its thread. */
void nc_link_kick(struct nc_stream *stream);
/* Make the stream's thread close it. `why` may be empty if the code suffices. */
void nc_link_kill(struct nc_stream *stream, int code, const char *why);
struct nc_stream *nc_link_find_stream(struct nc_amst_link *link, uint32_t id); /* NULL: not found */
void nc_link_wake(struct nc_amst_link *link, unsigned count);
void nc_link_mark_idle(struct nc_stream *stream, enum nc_idle why, uint64_t now_ns);
void nc_link_mark_busy(struct nc_stream *stream, uint64_t now_ns);
void nc_flight_charge(struct nc_stream *stream, struct nc_flight *flight);
/* Correct the flight's charges to its actual `wire` size. The initial charge is estimated from
 * recent savings: charging the full size would stall other encoders under a rate limit. */
void nc_flight_shrink(struct nc_stream *stream, struct nc_flight *flight, uint64_t wire);
/* Record an encoded chunk's size, update the savings estimate and correct the charges. */
void nc_flight_set_wire_size(struct nc_stream *stream, struct nc_flight *flight, uint64_t wire);
/* Unlink and free a flight and its segment. This may release the object's last reference. */
void nc_flight_end(struct nc_stream *stream, struct nc_flight *flight);
/* Requeue all of a stream's flights for retransmission. */
void nc_flight_requeue(struct nc_stream *stream);
void nc_link_acknowledge(struct nc_stream *stream, const struct nc_frame_ack *ack, uint64_t now_ns);

/* Return whether the stream is among those selected to carry content. */
bool nc_pace_is_sender(const struct nc_stream *stream);
/* Divide the pacing rate among the link's current streams. */
void nc_pace_rebalance(struct nc_amst_link *link);
/* Charge the bytes sent since the last call to the link's pacing bucket. */
void nc_pace_charge(struct nc_stream *stream);
void nc_pace_init(struct nc_amst_link *link);

/* Remove a closed stream and requeue its flights. Call unlocked; invalidates the stream. */
void nc_link_remove_stream(struct nc_stream *stream);
/* Free the link's remaining objects after all threads have stopped. */
void nc_link_drop_objects(struct nc_amst_link *link);

/* Account for the end of a flight of a weighted class. Link lock held. */
void nc_schedule_weighted_ended(struct nc_amst_link *link, const struct nc_flight *flight);
/* Pick the stream's next work item and add its flight; link lock held. If there is none, returns
 * the reason and sets when to retry (0: when woken). */
enum nc_idle nc_schedule(struct nc_stream *stream, uint64_t now_ns, struct nc_work *ret_work,
                         uint64_t *ret_wake_ns);

/* --- Streams; own thread only --- */
void nc_stream_start(struct nc_stream *stream);
void nc_stream_close(struct nc_stream *stream, int code, int os_errno);
void nc_stream_transmit(struct nc_stream *stream);
/* Return whether reading must pause, and store that in stream->full. Bounds the pending acks and
 * writes, which cannot be dropped. The thread that frees space kicks the stream. */
bool nc_stream_full(struct nc_stream *stream);
void nc_stream_receive(struct nc_stream *stream);
void nc_stream_free(struct nc_stream *stream);
/* Handle the frame in stream->in.frame. May overwrite the payload. */
int nc_stream_handle_frame(struct nc_stream *stream, const uint8_t *header, uint8_t *payload);
int nc_stream_parse_header(struct nc_stream *stream);
bool nc_stream_next_frame(struct nc_stream *stream);
/* Return the buffer for the next frame (a slab or an RDMA slot), or NULL. */
uint8_t *nc_stream_get_buffer(struct nc_stream *stream);
void nc_stream_release_buffer(struct nc_stream *stream);
int nc_stream_build_hello(struct nc_stream *stream, uint8_t type, uint8_t *ret_frame);
int nc_stream_verify_hello(struct nc_stream *stream, const uint8_t *bytes, uint8_t type,
                           struct nc_err *err);
int nc_stream_init_keys(struct nc_stream *stream, struct nc_err *err);
/* Return whether frames of this type are encrypted on the link. */
bool nc_stream_encrypts(const struct nc_stream *stream, const struct nc_frame *frame);
/* Return whether a segment's checksum is in use; beside a tag it only guards the decoder. */
bool nc_stream_checksums(const struct nc_stream *stream, const struct nc_frame *frame);

/* --- Transports; own thread only. Sending stream->out returns 1 done, 0 blocked, -1 failed --- */
int nc_tcp_send(struct nc_stream *stream);
void nc_tcp_receive(struct nc_stream *stream);
int nc_tcp_prepare(int fd, struct nc_err *err);
/* A stream requests work when fewer bytes are unsent: late enough that a slow stream does not hoard
 * work, early enough that the socket does not drain. */
#define NC_TCP_LOWAT_BYTES (256u * 1024)
/* Set the kernel pacing rate in bytes/s (0: unlimited) and the unsent low-water mark. */
void nc_tcp_pace(int fd, uint64_t rate, uint32_t lowat);
bool nc_tcp_can_send(const struct nc_stream *stream);
/* Return the socket's bytes that travel or wait for the link, but not those that wait for the
 * receiver to read. Any thread, with the link's lock. */
size_t nc_tcp_link_backlog(const struct nc_stream *stream);
/* Close the stream if its peer has stopped responding. */
void nc_tcp_check_liveness(struct nc_stream *stream, uint64_t now_ns);
struct tcp_info;
/* Return whether the peer has left data or probes unacknowledged for too long. *silent_ns carries
 * state between calls and starts at 0. */
bool nc_tcp_is_dead(const struct tcp_info *info, uint64_t now_ns, uint64_t *silent_ns);

bool nc_amst_rdma_acquire_slot(struct nc_stream *stream);
int nc_amst_rdma_send(struct nc_stream *stream);
void nc_amst_rdma_receive(struct nc_stream *stream);

/* Big-endian, at any alignment. */
static inline uint32_t get32(const uint8_t *at)
{
    uint32_t value;

    memcpy(&value, at, sizeof value);
    return be32toh(value);
}

static inline void put32(uint8_t *at, uint32_t value)
{
    value = htobe32(value);
    memcpy(at, &value, sizeof value);
}

/* Build a frame in `area` from `content` (which may already be in place) and `tail`, and encrypt or
 * checksum it. Own thread only. */
int nc_stream_seal(struct nc_stream *stream, struct nc_frame *frame, uint8_t *area,
                   const uint8_t *content, size_t size, const uint8_t *tail, size_t tail_size);
/* Verifies and decrypts the payload of stream->in.frame in place. */
int nc_stream_unseal(struct nc_stream *stream, const uint8_t *header, uint8_t *payload);
/* Return true, or end the flight and return false if its object was aborted. Call before sealing,
 * since a sealed frame must be sent. Link lock held. */
bool nc_flight_keep_or_drop(struct nc_stream *stream, struct nc_flight *flight);
/* Mark the flight as built, so that an abort or ack may end it. Link lock held. */
void nc_flight_mark_built(struct nc_stream *stream, struct nc_flight *flight);
bool nc_stream_build_chunk(struct nc_stream *stream, struct nc_flight *flight);

/* --- Encoding; own thread only --- */
struct nc_coded {
    const uint8_t *data; /* NULL: send the content unencoded */
    size_t size;
    size_t head; /* bytes at the start of `data` that are never compressed */
    uint8_t codec;
    uint8_t flags;
    uint32_t base;
    bool zero; /* all zeros: no content is sent */
};
/* Encode a chunk for the wire. The result's `data` points into the thread's scratch buffers. */
void nc_encode(struct nc_stream *stream, struct nc_flight *flight, const uint8_t *content,
               size_t size, struct nc_coded *ret_coded);
/* Encode a segment likewise: omit its blocks of zeros, and compress the rest. */
void nc_encode_segment(struct nc_stream *stream, struct nc_amst_object *object,
                       const struct nc_segment *segment, struct nc_coded *ret_coded);
/* Add `ns` of CPU time to the object's total for `stage`. Link lock held. */
void nc_encode_charge(struct nc_amst_object *object, enum nc_amst_stage stage, uint64_t ns);
/* Look at the link's queue before a chunk is encoded, and again afterwards. Link lock held. */
struct nc_hde_queue nc_gauge_before(struct nc_stream *stream, struct nc_amst_object *object,
                                    size_t size, uint64_t now_ns);
void nc_gauge_after(struct nc_amst_link *link, struct nc_amst_object *object,
                    struct nc_hde_queue *queue);
/* Return the shortest round trip that TCP has seen, or 0 if it is not known. Link lock held. */
uint64_t nc_gauge_round_trip_ns(struct nc_amst_link *link);
/* Count a chunk of `wire` bytes as backlog until the stream has written it. Link lock held. */
void nc_gauge_commit(struct nc_stream *stream, size_t wire);
/* Return whether the holder of an overdue chunk only waits for a full link, so that a copy on the
 * idle stream would delay it. If so, ask again at `ret_wake_ns`. Link lock held. */
bool nc_gauge_is_link_bound(const struct nc_stream *holder, struct nc_stream *idle, uint64_t now_ns,
                            uint64_t *ret_wake_ns);
/* That rule, for a holder with `holder_bytes` of a probe, and a link that has reached `best_rate`
 * bytes per nanosecond. */
bool nc_probe_is_link_bound(const struct nc_link_probe *probe, uint64_t holder_bytes,
                            double best_rate);
/* Add an acknowledged flight to the measurement window. Link lock held. */
void nc_encode_record_ack(struct nc_amst_link *link, const struct nc_flight *flight,
                          uint64_t now_ns);

/* The decompressed payload of a DATA frame. */
struct nc_decoded {
    const uint8_t *data; /* the content, or the delta stream */
    size_t size;
    uint32_t checksum; /* of the content */
    uint32_t base_checksum;
    uint64_t cpu_ns;
};
/* Decompress a chunk with one of `codecs`, and verify its checksum unless it is a delta. */
int nc_decode(struct nc_scratch *scratch, unsigned codecs, const struct nc_frame *frame,
              const uint8_t *payload, struct nc_decoded *ret_decoded, struct nc_err *err);
/* Apply a delta to the object's base in a scratch buffer, and verify the result. Returns
 * NC_ERR_NOT_FOUND if the base differs. Call unlocked. */
int nc_decode_delta(struct nc_scratch *scratch, const struct nc_amst_object *object,
                    const struct nc_frame *frame, struct nc_decoded *decoded, struct nc_err *err);

/* Decode the payload of an encoded SEGMENT into raw_size bytes at `ret_content`. */
int nc_decode_segment(struct nc_scratch *scratch, unsigned codecs, const struct nc_frame *frame,
                      const uint8_t *payload, uint8_t *ret_content, struct nc_err *err);

/* --- Receiving --- */
/* Take the DATA or ZERO frame in stream->in; this thread or a writer writes and acks it. */
void nc_receive(struct nc_stream *stream, const uint8_t *payload);
/* Write an arrival to its target and acknowledge it. Call unlocked. */
void nc_receive_write(struct nc_arrival *arrival, struct nc_scratch *scratch);
/* Reject an aborted object's arrivals that are not yet being written. Link lock held. */
void nc_receive_cancel(struct nc_amst_object *object);

/* --- Arrivals --- */
/* Allocate an arrival for `size` payload bytes; NULL if out of memory. See nc_pool_free. */
struct nc_arrival *nc_arrival_alloc(size_t size);
/* Queue an arrival for a writer thread. */
void nc_arrival_queue(struct nc_amst *engine, struct nc_arrival *arrival);
/* Remove the object's arrivals from the write queue and return them as a list. */
struct nc_arrival *nc_arrival_dequeue_object(const struct nc_amst_object *object);
/* Free all queued arrivals after all threads have stopped. */
void nc_arrival_free_all(struct nc_amst *engine);
void *nc_writer_run(void *writer);
/* Return the frame's object, or reject the frame and return NULL. */
struct nc_amst_object *nc_object_of_frame(struct nc_stream *stream, const struct nc_frame *frame);
/* Take the SEGMENT or END frame in stream->in. */
int nc_receive_segment(struct nc_stream *stream, const uint8_t *payload);
void nc_ack_queue(struct nc_stream *stream, int kind, const struct nc_frame *frame, uint64_t offset,
                  uint64_t value); /* link's lock held */

/* --- Lanes; link lock held --- */
/* Return the stream that a pipe prefers, or NULL if none is open. */
struct nc_stream *nc_lane_home(const struct nc_amst_object *object);
/* Return whether the stream may carry the pipe's next segment. */
bool nc_lane_may_send(const struct nc_amst_object *object, const struct nc_stream *stream);
/* Wake an idle stream that may. */
void nc_lane_wake(const struct nc_amst_object *object);
/* Return whether the link takes the data as fast as the threads bring it; false if unknown. */
bool nc_lane_link_keeps_up(const struct nc_amst_object *object);

/* --- Pipes --- */
void nc_segment_free(struct nc_segment *segment); /* takes NULL */
void nc_pipe_free(struct nc_pipe *pipe);          /* likewise */
/* Read the next segment, or return NULL. Call unlocked, with pipe->busy set. */
struct nc_segment *nc_pipe_read(struct nc_amst_object *object);
/* Write the received segments that are in order. Link lock held, but released for writes. */
void nc_pipe_pump(struct nc_amst_object *object);
void nc_pipe_handle_event(struct nc_amst_object *object);    /* home thread */
void nc_pipe_resend_acks(struct nc_amst_link *link);         /* link's lock held */
void nc_pipe_update_progress(struct nc_amst_object *object); /* link's lock held */
void nc_pipe_close(struct nc_amst_object *object);

#endif
