/* The receiver's mapping of the destination guest's RAM.
 *
 * Faulting in shared memory page by page costs up to six times as much as huge pages, and unmapping
 * it takes 0.2 s per GiB. Few hosts use huge pages for it by default, but since Linux 6.1 each can
 * be requested with MADV_COLLAPSE. */
#define _GNU_SOURCE

#include "nc_pages_private.h"

#include <sys/mman.h>

#ifndef MADV_COLLAPSE
#define MADV_COLLAPSE 25
#endif

#define HUGE_BYTES ((size_t)2 << 20)
#define HUGE_PAGES (HUGE_BYTES / NC_PAGES_PAGE)
/* Collapse a huge page once this many of its pages are written, so unused RAM stays free. */
#define COLLAPSE_MIN_PAGES 16
/* Consecutive failures after which to stop: the host has no huge pages, and trying is slow. */
#define MAX_COLLAPSE_FAILURES 4

void nc_pages_ram_open(struct guest_ram *ram, uint8_t *memory, uint64_t size)
{
    uint8_t *room;
    void *aligned;

    *ram = (struct guest_ram){.memory = memory, .size = size};
    /* Clear anything QEMU wrote: the sender omits zero pages. */
    if (madvise(memory, size, MADV_REMOVE) != 0)
        memset(memory, 0, size);
    room = mmap(NULL, size + HUGE_BYTES, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (room == MAP_FAILED)
        return;
    ram->room = room;
    /* An old size of 0 creates a second mapping of the same memory. */
    aligned = mremap(memory, 0, size, MREMAP_MAYMOVE | MREMAP_FIXED,
                     room + (-(uintptr_t)room & (HUGE_BYTES - 1)));
    if (aligned != MAP_FAILED)
        ram->memory = aligned;
}

void nc_pages_ram_close(struct guest_ram *ram)
{
    if (ram->room != NULL)
        (void)munmap(ram->room, ram->size + HUGE_BYTES);
}

void nc_pages_ram_prepare(struct guest_ram *ram, uint32_t page)
{
    uint64_t huge = page / HUGE_PAGES;
    uint8_t *place;

    /* The first pass ascends; later passes find their pages present. */
    if (huge < ram->huge || huge >= ram->size / HUGE_BYTES ||
        ram->failures == MAX_COLLAPSE_FAILURES)
        return;
    if (huge > ram->huge) {
        ram->huge = huge;
        ram->seen = 0;
    }
    if (++ram->seen != COLLAPSE_MIN_PAGES)
        return;
    place = ram->memory + huge * HUGE_BYTES;
    /* The kernel does not collapse a range that has only holes. */
    (void)*(volatile uint8_t *)place;
    ram->failures = madvise(place, HUGE_BYTES, MADV_COLLAPSE) == 0 ? 0 : ram->failures + 1;
}
