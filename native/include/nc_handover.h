/* A hand-over: an ordered, bounded queue of whole buffers, passed on without a copy.
 *
 * A producer acquires, fills and submits buffers; a consumer takes and releases them. One of the
 * two may be a pipe of the AMST engine (nc_amst.h): buffers then keep their boundaries and their
 * order across the link. All functions are thread-safe. */
#ifndef NC_HANDOVER_H
#define NC_HANDOVER_H

#include <stddef.h>
#include <stdint.h>

struct nc_err;
struct nc_handover;

#define NC_HANDOVER_MAX_BYTES (1024u * 1024)

struct nc_buffer {
    uint8_t *data; /* at any alignment; NULL: no buffer */
    size_t size;
    void *block; /* private: the allocation */
};

/* Create a queue for buffers of up to `buffer_bytes`, which is full at `depth_bytes`. */
int nc_handover_open(size_t buffer_bytes, size_t depth_bytes, struct nc_handover **ret_handover,
                     struct nc_err *err);
/* Drop the caller's reference, once none of its threads is in a call. Accepts NULL. */
void nc_handover_close(struct nc_handover *handover);
/* Return the size of the largest buffer. */
size_t nc_handover_buffer_bytes(const struct nc_handover *handover);
/* Return the bytes submitted and not yet taken. */
size_t nc_handover_queued_bytes(struct nc_handover *handover);
/* Return two totals of a hand-over that feeds a pipe: the bytes that have arrived at the peer, and
 * those that its consumer has finished with, which it shows by calling nc_handover_take again. Once
 * the end has arrived, everything counts as consumed. Without a pipe: submitted, and consumed. */
void nc_handover_progress(struct nc_handover *handover, uint64_t *ret_arrived_bytes,
                          uint64_t *ret_consumed_bytes);
/* Return whether the pipe's link had little to send at the peer's last acknowledgement: buffers
 * that wait then wait for a CPU. 0 without a pipe, and where the engine cannot tell. */
int nc_handover_link_keeps_up(struct nc_handover *handover);
/* Return the shortest round trip that TCP has seen on the pipe's link, or 0 if it is not known. */
uint64_t nc_handover_round_trip_ns(struct nc_handover *handover);
/* Discard what is queued, and fail all waiting and later calls with CLOSED. Idempotent. */
void nc_handover_abort(struct nc_handover *handover);

/* Wait until the queue has room, and return a buffer of `size` bytes to submit or release. */
int nc_handover_acquire(struct nc_handover *handover, size_t size, struct nc_buffer *ret_buffer,
                        struct nc_err *err);
/* Queue the first `size` bytes, at least one. Never waits. Takes the buffer, even on error. */
int nc_handover_submit(struct nc_handover *handover, struct nc_buffer *buffer, size_t size,
                       struct nc_err *err);
/* Mark the end: the consumer sees EOF after the last buffer. Idempotent. */
void nc_handover_finish(struct nc_handover *handover);
/* Abort, unless the end was marked. For a producer that is torn down. */
void nc_handover_abandon(struct nc_handover *handover);

/* Wait for the next buffer, which the caller may modify and must release. At EOF its data is NULL.
 * Returns TIMEOUT after `timeout_ms` (negative: never), CLOSED after an abort or a lost link. */
int nc_handover_take(struct nc_handover *handover, int timeout_ms, struct nc_buffer *ret_buffer,
                     struct nc_err *err);
/* Free a buffer and clear *buffer: in any order, also after the close. Accepts a cleared one. */
void nc_handover_release(struct nc_buffer *buffer);

#endif
