#define _GNU_SOURCE

#include "nc_landing.h"

#include <errno.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/uio.h>
#include <unistd.h>

#ifndef MADV_COLLAPSE
#define MADV_COLLAPSE 25
#endif

#define PAGE_BYTES ((size_t)4096)
#define HUGE_BYTES ((size_t)2 << 20)
#define HUGE_PAGES (HUGE_BYTES / PAGE_BYTES)
/* Collapse a huge page once this many of its pages are written, so unused RAM stays free. */
#define COLLAPSE_MIN_PAGES 16
/* Consecutive failures after which to stop: the host has no huge pages, and trying is slow. */
#define MAX_COLLAPSE_FAILURES 4
/* Pages per system call; at most IOV_MAX. */
#define MAX_QUEUED_PAGES 512
/* An entry of /proc/PID/pagemap has one of these if the page is in memory or in swap. */
#define PAGE_MAP_USED ((uint64_t)3 << 62)
#define PAGE_MAP_ENTRIES 4096

/* Consecutive pages of the guest, and the end of their buffers in `local`. */
struct run {
    uint64_t address;
    size_t size;
    size_t local_end;
};

struct nc_landing {
    struct nc_guest_ram ram;
    /* Private RAM: the queued transfer. */
    struct iovec local[MAX_QUEUED_PAGES];
    struct run runs[MAX_QUEUED_PAGES];
    size_t local_count;
    size_t runs_count;
    size_t queued_pages;
    /* Shared RAM. */
    uint8_t *room; /* reserved address range that contains the mapping */
    uint64_t huge; /* index of the last huge page written */
    uint64_t seen; /* pages written in it */
    unsigned int failures;
};

static const uint8_t zeros[PAGE_BYTES];

/* --- Shared RAM ---------------------------------------------------------------------------------
 *
 * Faulting it in page by page costs up to six times as much as huge pages. Few hosts use those for
 * it by default, but since Linux 6.1 each can be requested with MADV_COLLAPSE. */

static void map_aligned(struct nc_landing *l)
{
    uint8_t *room =
        mmap(NULL, l->ram.size + HUGE_BYTES, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    void *aligned;

    if (room == MAP_FAILED)
        return;
    l->room = room;
    /* An old size of 0 creates a second mapping of the same memory. */
    aligned = mremap(l->ram.memory, 0, l->ram.size, MREMAP_MAYMOVE | MREMAP_FIXED,
                     room + (-(uintptr_t)room & (HUGE_BYTES - 1)));
    if (aligned != MAP_FAILED)
        l->ram.memory = aligned;
}

static void collapse_if_used(struct nc_landing *l, uint32_t page)
{
    uint64_t huge = page / HUGE_PAGES;

    /* The first pass ascends; later passes find their pages present. */
    if (huge < l->huge || huge >= l->ram.size / HUGE_BYTES || l->failures == MAX_COLLAPSE_FAILURES)
        return;
    if (huge > l->huge) {
        l->huge = huge;
        l->seen = 0;
    }
    if (++l->seen != COLLAPSE_MIN_PAGES)
        return;
    if (madvise(l->ram.memory + huge * HUGE_BYTES, HUGE_BYTES, MADV_COLLAPSE) == 0)
        l->failures = 0;
    else
        l->failures++;
}

/* --- Private RAM ------------------------------------------------------------------------------ */

/* /proc/PID/mem and pagemap transfer nothing once the process is gone. */
static int transfer_error(ssize_t done, struct nc_err *err)
{
    if (done == 0)
        return nc_err_set(err, NC_ERR_CLOSED, 0, "the destination QEMU has exited");
    /* Not SYSTEM, which the receiver takes for an unreadable image. */
    return nc_err_set(err, NC_ERR_MEMORY, done < 0 ? errno : EFAULT, "cannot access guest RAM");
}

static void queue_page(struct nc_landing *l, uint64_t address, const uint8_t *data)
{
    struct run *run = l->runs_count > 0 ? &l->runs[l->runs_count - 1] : NULL;
    struct iovec *last = NULL;

    if (run != NULL && run->address + run->size == address) {
        last = &l->local[l->local_count - 1];
    } else {
        run = &l->runs[l->runs_count++];
        *run = (struct run){.address = address};
    }
    if (last != NULL && (uintptr_t)last->iov_base + last->iov_len == (uintptr_t)data)
        last->iov_len += PAGE_BYTES;
    else
        l->local[l->local_count++] = (struct iovec){(void *)(uintptr_t)data, PAGE_BYTES};
    run->size += PAGE_BYTES;
    run->local_end = l->local_count;
    l->queued_pages++;
}

/* One system call and one copy, where /proc/PID/mem takes a call for each run and two copies. */
static bool transfer_by_pid(const struct nc_landing *l, bool write)
{
    struct iovec remote[MAX_QUEUED_PAGES];
    uint8_t byte;

    for (size_t i = 0; i < l->runs_count; i++)
        remote[i] = (struct iovec){(void *)(uintptr_t)l->runs[i].address, l->runs[i].size};
    /* The pid is QEMU's as long as the descriptor can be read. */
    if (pread(l->ram.descriptor, &byte, 1, (off_t)l->ram.address) != 1)
        return false;
    return (write ? process_vm_writev : process_vm_readv)(l->ram.pid, l->local, l->local_count,
                                                          remote, l->runs_count, 0) ==
           (ssize_t)(l->queued_pages * PAGE_BYTES);
}

static int transfer_by_descriptor(const struct nc_landing *l, bool write, struct nc_err *err)
{
    size_t first = 0;

    for (size_t i = 0; i < l->runs_count; i++) {
        const struct run *run = &l->runs[i];
        ssize_t done =
            (write ? pwritev : preadv)(l->ram.descriptor, &l->local[first],
                                       (int)(run->local_end - first), (off_t)run->address);

        if (done != (ssize_t)run->size)
            return transfer_error(done, err);
        first = run->local_end;
    }
    return NC_ERR_OK;
}

static int transfer_queue(struct nc_landing *l, bool write, struct nc_err *err)
{
    int code = NC_ERR_OK;

    if (l->queued_pages > 0 && (l->ram.pid <= 0 || !transfer_by_pid(l, write))) {
        /* Repeating a partial transfer does no harm, and the descriptor tells what is wrong. */
        l->ram.pid = 0;
        code = transfer_by_descriptor(l, write, err);
    }
    l->local_count = l->runs_count = l->queued_pages = 0;
    return code;
}

static int clear_range(const struct nc_guest_ram *ram, uint64_t from, uint64_t to,
                       struct nc_err *err)
{
    uint8_t content[PAGE_BYTES];

    for (uint64_t at = from; at < to; at += PAGE_BYTES) {
        ssize_t done = pread(ram->descriptor, content, PAGE_BYTES, (off_t)at);

        /* A page that was only read is the kernel's zero page, which a write would allocate. */
        if (done == (ssize_t)PAGE_BYTES && memcmp(content, zeros, PAGE_BYTES) != 0)
            done = pwrite(ram->descriptor, zeros, PAGE_BYTES, (off_t)at);
        if (done != (ssize_t)PAGE_BYTES)
            return transfer_error(done, err);
    }
    return NC_ERR_OK;
}

static int clear_private(const struct nc_guest_ram *ram, uint64_t address, uint64_t size,
                         struct nc_err *err)
{
    const uint64_t step = (uint64_t)sysconf(_SC_PAGESIZE), end = address + size;
    uint64_t entries[PAGE_MAP_ENTRIES];
    int code = NC_ERR_OK;

    for (uint64_t at = address; code == NC_ERR_OK && at < end;) {
        ssize_t done =
            pread(ram->page_map, entries, sizeof entries, (off_t)(at / step * sizeof *entries));

        if (done < (ssize_t)sizeof *entries)
            return transfer_error(done, err);
        for (size_t i = 0; code == NC_ERR_OK && i < (size_t)done / sizeof *entries && at < end;
             i++, at += step)
            if ((entries[i] & PAGE_MAP_USED) != 0)
                code = clear_range(ram, at, at + step < end ? at + step : end, err);
    }
    return code;
}

/* --- Both ------------------------------------------------------------------------------------- */

const struct nc_ram_block *nc_guest_ram_block(const struct nc_guest_ram *ram, uint64_t page)
{
    for (size_t i = 0; i < ram->block_count; i++)
        if (page * PAGE_BYTES - ram->blocks[i].offset < ram->blocks[i].size)
            return &ram->blocks[i];
    return NULL;
}

bool nc_guest_ram_locate(const struct nc_guest_ram *ram, uint64_t page, uint64_t *ret_address)
{
    const struct nc_ram_block *block = nc_guest_ram_block(ram, page);

    *ret_address = page * PAGE_BYTES + (block ? block->address - block->offset : ram->address);
    return block != NULL || (ram->block_count == 0 && page < ram->size / PAGE_BYTES);
}

int nc_guest_ram_clear(const struct nc_guest_ram *ram, struct nc_err *err)
{
    int code = NC_ERR_OK;

    for (size_t i = 0; code == NC_ERR_OK && i < ram->block_count; i++)
        code = clear_private(ram, ram->blocks[i].address, ram->blocks[i].size, err);
    if (ram->block_count > 0)
        return code;
    if (ram->memory == NULL)
        return clear_private(ram, ram->address, ram->size, err);
    if (madvise(ram->memory, ram->size, MADV_REMOVE) != 0)
        memset(ram->memory, 0, ram->size);
    return NC_ERR_OK;
}

int nc_landing_open(const struct nc_guest_ram *ram, struct nc_landing **ret_landing,
                    struct nc_err *err)
{
    struct nc_landing *l = calloc(1, sizeof *l);

    *ret_landing = l;
    if (l == NULL)
        return nc_err_set(err, NC_ERR_MEMORY, 0, "out of memory for landing pages");
    l->ram = *ram;
    if (ram->memory != NULL)
        map_aligned(l);
    return NC_ERR_OK;
}

void nc_landing_close(struct nc_landing *l)
{
    if (l != NULL && l->room != NULL)
        (void)munmap(l->room, l->ram.size + HUGE_BYTES);
    free(l);
}

static int locate(const struct nc_landing *l, uint32_t page, uint64_t *ret_address,
                  struct nc_err *err)
{
    if (!nc_guest_ram_locate(&l->ram, page, ret_address))
        return nc_err_set(err, NC_ERR_PROTOCOL, 0, "page is beyond the end of guest RAM");
    return NC_ERR_OK;
}

int nc_landing_put(struct nc_landing *l, uint32_t page, const uint8_t *data, struct nc_err *err)
{
    uint64_t address;
    int code = locate(l, page, &address, err);

    if (code != NC_ERR_OK)
        return code;
    if (l->ram.memory != NULL) {
        memcpy(l->ram.memory + (uint64_t)page * PAGE_BYTES, data, PAGE_BYTES);
        collapse_if_used(l, page);
        return NC_ERR_OK;
    }
    queue_page(l, address, data);
    return l->queued_pages == MAX_QUEUED_PAGES ? nc_landing_flush(l, err) : NC_ERR_OK;
}

int nc_landing_zero(struct nc_landing *l, uint32_t page, struct nc_err *err)
{
    if (l->ram.memory == NULL || page >= l->ram.size / PAGE_BYTES)
        return nc_landing_put(l, page, zeros, err);
    /* Zeros may run ahead of the first pass, which collapse_if_used follows. */
    memset(l->ram.memory + (uint64_t)page * PAGE_BYTES, 0, PAGE_BYTES);
    return NC_ERR_OK;
}

int nc_landing_get(struct nc_landing *l, const uint32_t *pages, size_t count, uint8_t *ret_data,
                   struct nc_err *err)
{
    int code = nc_landing_flush(l, err);
    uint64_t address;

    for (size_t i = 0; code == NC_ERR_OK && i < count; i++)
        code = locate(l, pages[i], &address, err);
    for (size_t i = 0; code == NC_ERR_OK && i < count; i++) {
        uint8_t *place = ret_data + i * PAGE_BYTES;

        if (l->ram.memory != NULL) {
            memcpy(place, l->ram.memory + (uint64_t)pages[i] * PAGE_BYTES, PAGE_BYTES);
            continue;
        }
        (void)nc_guest_ram_locate(&l->ram, pages[i], &address);
        queue_page(l, address, place);
        if (l->queued_pages == MAX_QUEUED_PAGES || i + 1 == count)
            code = transfer_queue(l, false, err);
    }
    return code;
}

int nc_landing_flush(struct nc_landing *l, struct nc_err *err)
{
    return transfer_queue(l, true, err);
}
