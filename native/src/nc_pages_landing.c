/* The waiting guest's memory, as the receiver writes to it.
 *
 * Shared memory that comes into being page by page costs up to six times what huge pages do, and
 * unmapping it takes 0.2 s a GiB. Few hosts give it huge pages by themselves, but from Linux 6.1 on
 * each can be asked for. */
#define _GNU_SOURCE

#include "nc_pages_private.h"

#include <sys/mman.h>

#ifndef MADV_COLLAPSE
#define MADV_COLLAPSE 25
#endif

#define HUGE_BYTES ((size_t)2 << 20)
#define HUGE_PAGES (HUGE_BYTES / NC_PAGES_PAGE)
/* Pages of a huge one that show that the guest uses it. What it does not use takes no memory. */
#define IN_USE 16
/* In a row: the host has no huge pages, and looking for one takes time. */
#define MOST_REFUSALS 4

void nc_pages_landing_open(struct landing *landing, uint8_t *memory, uint64_t size)
{
    uint8_t *room;
    void *aligned;

    *landing = (struct landing){.memory = memory, .size = size};
    /* What QEMU may have touched there: of zeros the sender says nothing. */
    if (madvise(memory, size, MADV_REMOVE) != 0)
        memset(memory, 0, size);
    room = mmap(NULL, size + HUGE_BYTES, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (room == MAP_FAILED)
        return;
    landing->room = room;
    /* An old size of 0 maps the same memory once more. */
    aligned = mremap(memory, 0, size, MREMAP_MAYMOVE | MREMAP_FIXED,
                     room + (-(uintptr_t)room & (HUGE_BYTES - 1)));
    if (aligned != MAP_FAILED)
        landing->memory = aligned;
}

void nc_pages_landing_close(struct landing *landing)
{
    if (landing->room != NULL)
        (void)munmap(landing->room, landing->size + HUGE_BYTES);
}

void nc_pages_landing_expect(struct landing *landing, uint32_t page)
{
    uint64_t huge = page / HUGE_PAGES;
    uint8_t *place;

    /* The first round goes upwards; the others find their pages there. */
    if (huge < landing->huge || huge >= landing->size / HUGE_BYTES ||
        landing->refusals == MOST_REFUSALS)
        return;
    if (huge > landing->huge) {
        landing->huge = huge;
        landing->seen = 0;
    }
    if (++landing->seen != IN_USE)
        return;
    place = landing->memory + huge * HUGE_BYTES;
    /* The kernel makes none of nothing but holes. */
    (void)*(volatile uint8_t *)place;
    landing->refusals = madvise(place, HUGE_BYTES, MADV_COLLAPSE) == 0 ? 0 : landing->refusals + 1;
}
