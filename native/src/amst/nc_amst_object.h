/* Objects, pipes and notices of the AMST engine. See nc_amst_internal.h for the locking rules. */
#ifndef NC_AMST_OBJECT_H
#define NC_AMST_OBJECT_H

#include <stdatomic.h>
#include <stdbool.h>
#include <sys/types.h>

#include "nc_amst.h"
#include "nc_err.h"

struct nc_arrival;
struct nc_stream;
struct nc_thread;

/* --- Notices: pending events of a link, stream or object --- */

enum nc_subject { NC_SUBJECT_LINK, NC_SUBJECT_STREAM, NC_SUBJECT_OBJECT };

struct nc_notice {
    struct nc_notice *next;
    enum nc_subject subject;
    bool queued;
    uint32_t mask; /* bit per nc_amst_event_kind */
    int code;      /* of STREAM_LOST or OBJECT_FAILED */
    int os_errno;
};

/* Queue an event for nc_amst_poll. Takes the engine lock. */
void nc_notice_post(struct nc_amst *engine, struct nc_notice *notice, int kind, int code,
                    int os_errno);

/* --- Token buckets --- */

struct nc_bucket {
    uint64_t rate; /* bytes/s; 0: unlimited */
    double tokens;
    uint64_t last_ns;
};

void nc_bucket_set(struct nc_bucket *bucket, uint64_t rate, uint64_t now_ns);
void nc_bucket_adjust(struct nc_bucket *bucket, uint64_t rate, uint64_t now_ns);
/* Return the nanoseconds until sending is allowed; 0 means now. */
uint64_t nc_bucket_delay_ns(struct nc_bucket *bucket, uint64_t now_ns);
/* Return how much the limit binds: 0 while half of its burst is unused, 1 once all is spent. */
double nc_bucket_strain(struct nc_bucket *bucket, uint64_t now_ns);
/* Consume tokens. May go into debt, so that a chunk larger than the burst can pass. */
void nc_bucket_take(struct nc_bucket *bucket, int64_t bytes);

/* --- Objects and pipes --- */

/* Part of a byte stream, buffered until it is acknowledged (sender) or written (receiver). */
struct nc_segment {
    struct nc_segment *next;
    uint64_t offset;
    size_t size;
    size_t taken; /* receiver: bytes already written */
    uint8_t *data;
    void *block; /* from nc_pool_alloc; holds the data */
};

struct nc_watch {
    enum { NC_WATCH_WAKE, NC_WATCH_STREAM, NC_WATCH_PIPE } kind;
    void *subject;
};

struct nc_pipe {
    struct nc_watch watch;
    int fd; /* our own duplicate, or the eventfd that `handover` signals */
    struct nc_handover *handover;
    uint32_t lane;
    uint64_t window;
    struct nc_thread *home; /* whose epoll watches fd */
    struct nc_amst_object *next_closing;
    struct nc_segment *segments; /* sender: to send again; receiver: by offset, not yet written */
    bool busy;                   /* a thread reads from or writes to fd */
    bool registered;
    bool socket;
    bool waiting;  /* for epoll to report fd ready */
    bool precedes; /* sender: see nc_amst_pipe_precedence */
    bool backlog;  /* sender: it encodes, and its last read was large */
    bool reset;    /* sender: the producer aborted, which the END will say */
    bool end_known;
    bool end_sent;
    bool end_acked;
    uint64_t end;
    uint64_t next; /* next offset to read (sender) or write (receiver) */
    uint64_t read; /* bytes that the receiver has reported as delivered */
};

enum nc_object_role { NC_OBJECT_SEND, NC_OBJECT_RECEIVE };

struct nc_amst_object {
    struct nc_notice notice; /* first: a notice is cast back to its subject */
    struct nc_amst_link *link;
    struct nc_amst_object *next; /* in the link's list of its role */
    enum nc_object_role role;
    uint64_t tag;
    uint32_t number;
    uint32_t generation;
    uint32_t chunk;
    uint32_t class; /* enum nc_amst_class */
    int fd;
    const uint8_t *source;
    uint8_t *target;
    uint64_t size;
    uint64_t chunks;
    bool sparse;
    bool stable;
    bool paused;
    bool finished;
    _Atomic bool refused;
    bool aborted;
    unsigned users; /* reference count; see nc_amst_internal.h */
    uint64_t *todo; /* sender: to be sent; receiver: being written, by one thread at a time */
    struct nc_arrival *waiting; /* receiver: duplicates of chunks being written */
    uint64_t *done;
    uint64_t cursor; /* sender: no word before this one has a bit in todo */
    uint32_t *leaves;
    uint32_t zero_leaf;
    struct nc_bucket bucket;
    struct nc_pipe *pipe;
    struct nc_amst_object_info info;
    struct nc_amst_coding coding;
    bool used; /* receiver: the target may already contain data (its base) */
    uint32_t base_id;
    int base_fd;
    const uint8_t *base;
    struct nc_amst_range *held;
    size_t held_count;
    uint64_t *whole;    /* sender: chunks whose delta was rejected */
    double saved_share; /* recent fraction of bytes saved by encoding */
    int rung;           /* of the last chunk, ignoring probes */
    struct nc_amst_coding_info coded;
};

/* Return bit i of a bitmap. */
static inline bool nc_bit(const uint64_t *bits, uint64_t i)
{
    return (bits[i / 64] >> (i % 64) & 1) != 0;
}
static inline void nc_bit_set(uint64_t *bits, uint64_t i)
{
    bits[i / 64] |= UINT64_C(1) << (i % 64);
}
static inline void nc_bit_clear(uint64_t *bits, uint64_t i)
{
    bits[i / 64] &= ~(UINT64_C(1) << (i % 64));
}

static inline uint32_t nc_class_of(uint32_t priority)
{
    return priority < NC_AMST_CLASSES ? priority : NC_AMST_CLASSES - 1;
}
uint32_t nc_object_chunk_size(const struct nc_amst_object *object, uint64_t index);
/* Call these with the link lock held. */
void nc_object_finish(struct nc_amst_object *object, int code, int os_errno);
void nc_object_chunks_done(struct nc_amst_object *object, uint64_t first, uint64_t count,
                           uint64_t bytes);
void nc_object_release(struct nc_amst_object *object); /* drops a reference */
/* Validate and set a sender's codec policy. Call before the object is registered. */
int nc_object_set_coding(struct nc_amst_object *object, const struct nc_amst_coding *coding,
                         struct nc_err *err);
/* Insert the object into the link's outgoing list, last in its class. */
void nc_object_insert_by_class(struct nc_amst_link *link, struct nc_amst_object *object);
/* Add an initialised object to its link. Call unlocked. */
int nc_object_register(struct nc_amst_object *object, struct nc_err *err);
struct nc_amst_object *nc_object_find(struct nc_amst_object *list, uint32_t number,
                                      uint32_t generation);

/* Read a range of the source into `area`. Call unlocked. */
int nc_object_read(const struct nc_amst_object *object, uint64_t offset, size_t size, uint8_t *area,
                   struct nc_err *err);
int nc_object_write(const struct nc_amst_object *object, uint64_t offset, size_t size,
                    const uint8_t *data, struct nc_err *err);
/* Zero a range of the target, skipping the write where it is already a hole. */
int nc_object_zero_range(const struct nc_amst_object *object, uint64_t offset, uint64_t length,
                         struct nc_err *err);
/* Return the offset of the next data at or after `offset`, or the object's size if none. */
uint64_t nc_object_next_data(const struct nc_amst_object *object, uint64_t offset);

#endif
