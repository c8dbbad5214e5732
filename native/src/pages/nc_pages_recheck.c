#include "nc_pages_recheck.h"

#include <errno.h>
#include <stdlib.h>
#include <unistd.h>

#include "nc_crc.h"

/* Pages that are read at once: they stay in the CPU's cache for their checksums. */
#define STEP_PAGES 64
/* An entry of /proc/PID/pagemap has one of these if the page is in swap, or mapped by QEMU alone.
 * QEMU's first pass maps the kernel's zero page everywhere else. */
#define PAGE_MAP_WRITTEN ((uint64_t)1 << 62 | (uint64_t)1 << 56)

struct recheck {
    const struct nc_guest_ram *ram;
    struct nc_landing *reader;
    uint32_t sum_of_zeros;
    uint32_t *sums; /* by page; 0 for a page of zeros */
    uint8_t content[STEP_PAGES * NC_PAGES_PAGE];
};

static uint32_t sum_of(const struct recheck *r, const uint8_t *content)
{
    return nc_crc32(0, content, NC_PAGES_PAGE) ^ r->sum_of_zeros;
}

int nc_pages_recheck_open(const struct nc_guest_ram *ram, struct recheck **ret_recheck,
                          struct nc_err *err)
{
    struct recheck *r = calloc(1, sizeof *r);

    *ret_recheck = r;
    if (r != NULL)
        r->sums = calloc(ram->size / NC_PAGES_PAGE + 1, sizeof *r->sums);
    if (r == NULL || r->sums == NULL)
        return nc_err_set(err, NC_ERR_MEMORY, 0, "out of memory for page checksums");
    r->ram = ram;
    r->sum_of_zeros = nc_crc32(0, r->content, NC_PAGES_PAGE);
    return nc_landing_open(ram, &r->reader, err);
}

void nc_pages_recheck_close(struct recheck *r)
{
    if (r == NULL)
        return;
    nc_landing_close(r->reader);
    free(r->sums);
    free(r);
}

void nc_pages_recheck_note(struct recheck *r, uint32_t page, const uint8_t *content, uint8_t fill)
{
    if (content == NULL && fill != 0)
        content = memset(r->content, fill, NC_PAGES_PAGE);
    r->sums[page] = content != NULL ? sum_of(r, content) : 0;
}

/* List the pages of a step that may have other content than zeros, or had when they were sent. */
static int list_pages(const struct recheck *r, const struct nc_ram_block *block, uint64_t offset,
                      uint32_t *ret_pages, size_t *ret_count, struct nc_err *err)
{
    const uint64_t left = (block->size - offset) / NC_PAGES_PAGE;
    const size_t count = left < STEP_PAGES ? (size_t)left : STEP_PAGES;
    const uint64_t first = (block->offset + offset) / NC_PAGES_PAGE;
    uint64_t entries[STEP_PAGES];

    /* The page map has the host's page size. */
    if (sysconf(_SC_PAGESIZE) != NC_PAGES_PAGE)
        memset(entries, 0xff, sizeof entries);
    else if (pread(r->ram->page_map, entries, count * sizeof *entries,
                   (off_t)((block->address + offset) / NC_PAGES_PAGE * sizeof *entries)) !=
             (ssize_t)(count * sizeof *entries))
        return nc_err_set(err, NC_ERR_MEMORY, errno, "cannot read the page map of guest RAM");
    *ret_count = 0;
    for (size_t i = 0; i < count; i++)
        if ((entries[i] & PAGE_MAP_WRITTEN) != 0 || r->sums[first + i] != 0)
            ret_pages[(*ret_count)++] = (uint32_t)(first + i);
    return NC_ERR_OK;
}

static int recheck_block(struct recheck *r, const struct nc_ram_block *block,
                         stale_page_fn on_stale, void *context, struct nc_err *err)
{
    int code = NC_ERR_OK;

    for (uint64_t at = 0; code == NC_ERR_OK && at < block->size; at += sizeof r->content) {
        uint32_t pages[STEP_PAGES];
        size_t count = 0;

        code = list_pages(r, block, at, pages, &count, err);
        if (code == NC_ERR_OK)
            code = nc_landing_get(r->reader, pages, count, r->content, err);
        for (size_t i = 0; code == NC_ERR_OK && i < count; i++) {
            const uint8_t *content = r->content + i * NC_PAGES_PAGE;

            if (sum_of(r, content) != r->sums[pages[i]])
                code = on_stale(context, block, (uint64_t)pages[i] * NC_PAGES_PAGE - block->offset,
                                content);
        }
    }
    return code;
}

int nc_pages_recheck_run(struct recheck *r, stale_page_fn on_stale, void *context,
                         struct nc_err *err)
{
    int code = NC_ERR_OK;

    for (size_t i = 0; code == NC_ERR_OK && i < r->ram->block_count; i++)
        if (strcmp(r->ram->blocks[i].name, NC_MAIN_BLOCK) != 0)
            code = recheck_block(r, &r->ram->blocks[i], on_stale, context, err);
    return code;
}
