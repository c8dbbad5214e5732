/* Finds the writes to DIMMs that QEMU's dirty log has missed.
 *
 * Under TCG, QEMU misses writes to a RAM block whose size is a multiple of 256 KiB; 9.0 fixed that
 * only for the main block. A guest refuses a DIMM that is padded against it. So the sender keeps a
 * checksum of each page of a DIMM as it was sent, and compares it once the guest has stopped. */
#ifndef NC_PAGES_RECHECK_H
#define NC_PAGES_RECHECK_H

#include "nc_pages_private.h"

struct recheck;

/* Called with each page that differs; `offset` is in bytes from the start of `block`. */
typedef int (*stale_page_fn)(void *context, const struct nc_ram_block *block, uint64_t offset,
                             const uint8_t *content);

int nc_pages_recheck_open(const struct nc_guest_ram *ram, struct recheck **ret_recheck,
                          struct nc_err *err);
/* Accepts NULL. */
void nc_pages_recheck_close(struct recheck *recheck);
/* Note what was sent for a page: `content`, or if that is NULL, bytes of `fill`. */
void nc_pages_recheck_note(struct recheck *recheck, uint32_t page, const uint8_t *content,
                           uint8_t fill);
/* Compare the DIMMs with what was noted. MEMORY, CLOSED: they cannot be read. */
int nc_pages_recheck_run(struct recheck *recheck, stale_page_fn on_stale, void *context,
                         struct nc_err *err);

#endif
