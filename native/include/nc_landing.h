/* Writes pages into the RAM of a QEMU that waits for a migration, from outside that QEMU.
 *
 * Private RAM is written with process_vm_writev where that is permitted, and otherwise through
 * /proc/PID/mem. Shared RAM is mapped. Several threads may land at once, each with a landing of its
 * own; a page belongs to one of them at a time.
 *
 * Errors: PROTOCOL: the page is beyond the end of RAM. CLOSED: QEMU has exited. MEMORY: the kernel
 * refused, as when QEMU's memory limit is reached. After an error the guest is unusable. */
#ifndef NC_LANDING_H
#define NC_LANDING_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "nc_err.h"

#define NC_BLOCK_NAME_BYTES 32

/* One of QEMU's RAM blocks: the main one, or a DIMM. */
struct nc_ram_block {
    char name[NC_BLOCK_NAME_BYTES]; /* as in the migration stream */
    uint64_t offset;                /* in the numbering of all pages, times 4096 */
    uint64_t address;               /* in QEMU's process */
    uint64_t size;
};

struct nc_guest_ram {
    uint8_t *memory;  /* mapped shared RAM; if NULL, the next four describe private RAM */
    int descriptor;   /* of /proc/PID/mem: it stays with that process even if the pid is reused */
    int page_map;     /* descriptor of /proc/PID/pagemap */
    int pid;          /* 0: use only the descriptor */
    uint64_t address; /* in that process */
    uint64_t size;    /* up to the end of the last block */
    /* Private RAM with DIMMs: all blocks, with gaps between them. None: only the main block. */
    const struct nc_ram_block *blocks;
    size_t block_count;
};

#ifndef NC_HIDE_FROM_PYTHON
#define NC_MAIN_BLOCK "pc.ram"

struct nc_landing;

/* Return the entry of `blocks` that has `page`, or NULL. */
const struct nc_ram_block *nc_guest_ram_block(const struct nc_guest_ram *ram, uint64_t page);
/* Find a page in QEMU's process; false if it is in a gap or beyond the end. */
bool nc_guest_ram_locate(const struct nc_guest_ram *ram, uint64_t page, uint64_t *ret_address);

/* Zero whatever QEMU has written, allocating nothing. Call once, before any landing is opened. */
int nc_guest_ram_clear(const struct nc_guest_ram *ram, struct nc_err *err);

int nc_landing_open(const struct nc_guest_ram *ram, struct nc_landing **ret_landing,
                    struct nc_err *err);
/* Drops what was not flushed. Accepts NULL. */
void nc_landing_close(struct nc_landing *landing);
/* Write a page of 4096 bytes. Writes are deferred and stay in order; `data` must stay unchanged
 * until the next flush or get. */
int nc_landing_put(struct nc_landing *landing, uint32_t page, const uint8_t *data,
                   struct nc_err *err);
/* Likewise with zeros. This allocates the page: omit it for one that was never written. */
int nc_landing_zero(struct nc_landing *landing, uint32_t page, struct nc_err *err);
/* Flush, then read `count` pages into `ret_data`. Each call is a system call: ask for many. */
int nc_landing_get(struct nc_landing *landing, const uint32_t *pages, size_t count,
                   uint8_t *ret_data, struct nc_err *err);
/* Complete all writes. Call before QEMU gets anything that follows them in the stream. */
int nc_landing_flush(struct nc_landing *landing, struct nc_err *err);
#endif

#endif
