/* The engine's side of a hand-over. None of these calls waits. */
#ifndef NC_HANDOVER_PRIVATE_H
#define NC_HANDOVER_PRIVATE_H

#include <stdbool.h>

#include "nc_handover.h"

/* Take a reference. The eventfd `signal_fd` is written when a pull that returned TIMEOUT, or
 * a call of nc_handover_consumed, is worth repeating. Returns INVALID if a pipe is already
 * attached. */
int nc_handover_attach(struct nc_handover *handover, int signal_fd);
/* Stop signalling, and drop the reference. */
void nc_handover_detach(struct nc_handover *handover);
/* Take the next buffer, as nc_handover_take does. */
int nc_handover_pull(struct nc_handover *handover, struct nc_buffer *ret_buffer);
/* Publish a sending pipe's totals for nc_handover_progress, and the state of its link. */
void nc_handover_report(struct nc_handover *handover, uint64_t arrived_bytes,
                        uint64_t consumed_bytes, bool link_keeps_up, uint64_t round_trip_ns);
/* Fetch the bytes that the consumer has finished with. CLOSED after an abort. */
int nc_handover_consumed(struct nc_handover *handover, uint64_t *ret_bytes);
/* Queue a buffer from nc_pool_alloc, which is taken only on success. The pipe's window is the
 * bound. */
int nc_handover_push(struct nc_handover *handover, const struct nc_buffer *buffer);

#endif
