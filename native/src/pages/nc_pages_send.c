/* Parses QEMU's migration stream in place, and passes its pages to the lanes (nc_pages_lanes.h). */
#define _GNU_SOURCE

#include "nc_pages_lanes.h"
#include "nc_pages_recheck.h"

#define MAGIC 0x5145564du /* "QEVM" */
#define VERSION 3u
/* At most this much is read ahead of the windows. */
#define READ_BYTES ((size_t)1 << 18)
/* Flush a partial batch after QEMU is idle this long. QEMU writes small pieces, which would
 * compress badly one by one. */
#define FLUSH_IDLE_MS 2
#define ALLOCATION_POLL_MS 1

/* Section types of QEMU's migration stream. */
enum section { START = 1, PART = 2, END = 3, CONFIGURATION = 7, COMMAND = 8, FOOTER = 0x7e };

struct sender {
    int from;
    struct nc_pages_counts *counts;
    struct nc_err *err;
    uint8_t *input; /* the lanes' current buffer */
    size_t at;
    size_t end;
    bool ended;
    bool passing; /* the rest of the stream is forwarded unparsed */
    struct lanes *lanes;
    const struct nc_guest_ram *ram;
    struct nc_ram_block main;          /* the only block of a guest without DIMMs */
    struct recheck *recheck;           /* NULL: not needed, or done */
    const struct nc_ram_block *in_ram; /* the current block, if it is guest RAM */
    bool sized;                        /* the lanes know the size of RAM */
    int64_t memory_id;                 /* id of the RAM section; -1: not seen yet */
    char block[256];                   /* name of the current RAM block */
    bool withheld; /* its last page was not forwarded, so QEMU has not seen the block name */
    uint32_t last;
    int code;
};

/* --- Input ----------------------------------------------------------------------------------- */

/* Read from a QEMU that is idle. Until its first page, and only while the stream is understood,
 * the destination's RAM is all zeros and can be allocated meanwhile. */
static int wait_for_input(struct sender *s, size_t room, size_t *ret_size)
{
    while (s->block[0] == '\0' && !s->passing && nc_pages_allocate_ahead(s->lanes)) {
        int code =
            nc_pages_read(s->from, s->input + s->end, room, ALLOCATION_POLL_MS, ret_size, s->err);

        if (code >= 0)
            return code;
    }
    return nc_pages_read(s->from, s->input + s->end, room, -1, ret_size, s->err);
}

/* Return the next `size` (at most INPUT_BYTES) stream bytes, valid until the next call. NULL at EOF
 * or on a socket error; leftover bytes then stay in the input buffer. */
static const uint8_t *consume_input(struct sender *s, size_t size)
{
    while (s->end - s->at < size) {
        size_t got = 0, room;
        int code;

        if (s->ended)
            return NULL;
        if (s->at + size > INPUT_BYTES) {
            uint8_t *input = nc_pages_next_input(s->lanes);

            if (input == NULL)
                return NULL;
            memmove(input, s->input + s->at, s->end - s->at);
            s->input = input;
            s->end -= s->at;
            s->at = 0;
        }
        if (nc_pages_wait_for_room(s->lanes) != NC_ERR_OK)
            return NULL;
        room = INPUT_BYTES - s->end < READ_BYTES ? INPUT_BYTES - s->end : READ_BYTES;
        code = nc_pages_read(s->from, s->input + s->end, room, s->passing ? 0 : FLUSH_IDLE_MS, &got,
                             s->err);
        if (code < 0) {
            /* QEMU is idle and may be waiting for a response. */
            if (nc_pages_flush(s->lanes) != NC_ERR_OK)
                return NULL;
            code = wait_for_input(s, room, &got);
        }
        if (code != NC_ERR_OK)
            return NULL;
        s->ended = got == 0;
        s->end += got;
        COUNT(s->counts->stream_bytes, got);
    }
    s->at += size;
    return s->input + s->at - size;
}

/* Consume `size` stream bytes and forward them to the destination QEMU. */
static const uint8_t *forward_input(struct sender *s, size_t size)
{
    const uint8_t *data = consume_input(s, size);

    return data != NULL && nc_pages_forward(s->lanes, data, size) == NC_ERR_OK ? data : NULL;
}

/* Forward the rest of the stream without parsing it. */
static int forward_rest(struct sender *s)
{
    if (s->recheck != NULL && !s->ended)
        return nc_err_set(s->err, NC_ERR_PROTOCOL, 0, "unknown record before the end of RAM");
    /* Normally the state of the devices: the guest is stopped. */
    s->passing = true;
    for (;;) {
        const uint8_t *data = s->input + s->at;
        size_t size = s->end - s->at;

        if (size > 0 && nc_pages_forward(s->lanes, data, size) != NC_ERR_OK)
            return NC_ERR_CLOSED;
        s->at = s->end;
        if (s->ended)
            return nc_pages_flush(s->lanes);
        if (consume_input(s, 1) == NULL) {
            if (s->ended && s->at == s->end)
                return nc_pages_flush(s->lanes);
            return NC_ERR_CLOSED;
        }
        s->at--;
    }
}

/* --- Memory ---------------------------------------------------------------------------------- */

/* Return the block of guest RAM with this name, or NULL. */
static const struct nc_ram_block *find_block(const struct sender *s, const char *name)
{
    for (size_t i = 0; i < s->ram->block_count; i++)
        if (strcmp(name, s->ram->blocks[i].name) == 0)
            return &s->ram->blocks[i];
    return strcmp(name, NC_MAIN_BLOCK) == 0 ? &s->main : NULL;
}

static int note_block_size(struct sender *s, const char *name, uint64_t size)
{
    const struct nc_ram_block *block = find_block(s, name);

    if (block == &s->main)
        s->main.size = size;
    if (block != NULL && block->size != size)
        return nc_err_set(s->err, NC_ERR_PROTOCOL, 0, "RAM block %s has changed its size", name);
    if (strcmp(name, NC_MAIN_BLOCK) != 0)
        return NC_ERR_OK;
    s->sized = true;
    return nc_pages_set_ram_size(s->lanes, block == &s->main ? size : s->ram->size, s->err);
}

/* Read the names and sizes of the RAM blocks until they add up to `total`. */
static int read_ram_block_sizes(struct sender *s, uint64_t total)
{
    while (total > 0) {
        const uint8_t *data = forward_input(s, 1);
        char name[256] = "";
        uint64_t size;
        size_t length;
        int code;

        if (data == NULL)
            return NC_ERR_CLOSED;
        length = *data;
        data = forward_input(s, length + 8);
        if (data == NULL)
            return NC_ERR_CLOSED;
        memcpy(name, data, length);
        size = load64(data + length);
        if (size > total)
            return nc_err_set(s->err, NC_ERR_PROTOCOL, 0,
                              "RAM block sizes exceed the total RAM size");
        total -= size;
        code = note_block_size(s, name, size);
        if (code != NC_ERR_OK)
            return code;
    }
    return NC_ERR_OK;
}

/* Forward a page of another RAM block. Always name the block: the destination QEMU has not
 * seen all earlier records. */
static int forward_page(struct sender *s, uint64_t word, const uint8_t *content, size_t size)
{
    uint8_t head[9];
    int code;

    store64(head, word & ~(uint64_t)QEMU_SAME_BLOCK);
    head[8] = (uint8_t)strlen(s->block);
    code = nc_pages_forward(s->lanes, head, sizeof head);
    if (code == NC_ERR_OK)
        code = nc_pages_forward(s->lanes, (const uint8_t *)s->block, head[8]);
    return code == NC_ERR_OK ? nc_pages_forward(s->lanes, content, size) : code;
}

static int read_page(struct sender *s, uint64_t word)
{
    uint64_t page = word / NC_PAGES_PAGE;
    bool zero = word & QEMU_ZERO;
    const uint8_t *data;

    if (!(word & QEMU_SAME_BLOCK)) {
        size_t length;

        data = consume_input(s, 1);
        if (data == NULL)
            return NC_ERR_CLOSED;
        length = *data;
        data = consume_input(s, length);
        if (data == NULL)
            return NC_ERR_CLOSED;
        memcpy(s->block, data, length);
        s->block[length] = '\0';
        s->in_ram = s->sized ? find_block(s, s->block) : NULL;
    }
    data = consume_input(s, zero ? 1 : NC_PAGES_PAGE);
    if (data == NULL)
        return NC_ERR_CLOSED;
    s->withheld = s->in_ram != NULL;
    if (s->in_ram == NULL)
        return forward_page(s, word, data, zero ? 1 : NC_PAGES_PAGE);
    if (page >= s->in_ram->size / NC_PAGES_PAGE)
        return nc_err_set(s->err, NC_ERR_PROTOCOL, 0, "page is beyond the end of guest RAM");
    s->last = (uint32_t)(s->in_ram->offset / NC_PAGES_PAGE + page);
    if (s->recheck != NULL && strcmp(s->block, NC_MAIN_BLOCK) != 0)
        nc_pages_recheck_note(s->recheck, s->last, zero ? NULL : data, *data);
    return nc_pages_put_page(s->lanes, (struct page_record){zero ? NULL : data, s->last, *data});
}

/* Forward the stream from an unknown record on. It may refer to the previous page's RAM block, so
 * replay that page first. */
static int forward_unknown(struct sender *s)
{
    if (s->withheld && nc_pages_replay(s->lanes, s->last) != NC_ERR_OK)
        return NC_ERR_CLOSED;
    return forward_rest(s);
}

static int forward_stale_page(void *sender, const struct nc_ram_block *block, uint64_t offset,
                              const uint8_t *content)
{
    struct sender *s = sender;

    memcpy(s->block, block->name, sizeof block->name);
    return forward_page(s, offset | QEMU_PAGE, content, NC_PAGES_PAGE);
}

/* Add the pages that QEMU has missed to its last RAM section. */
static int forward_stale_pages(struct sender *s)
{
    /* The last pages travel meanwhile. */
    int code = nc_pages_flush(s->lanes);

    if (code == NC_ERR_OK)
        code = nc_pages_recheck_run(s->recheck, forward_stale_page, s, s->err);
    nc_pages_recheck_close(s->recheck);
    s->recheck = NULL;
    return code;
}

/* Parse the records of a RAM section; *ret_rest: the whole remaining stream was forwarded. */
static int read_ram_section(struct sender *s, bool is_last, bool *ret_rest)
{
    for (;;) {
        const uint8_t *data = consume_input(s, 8);
        uint64_t word;
        unsigned int flags;
        int code;

        if (data == NULL)
            return NC_ERR_CLOSED;
        word = load64(data);
        flags = (unsigned int)(word % NC_PAGES_PAGE) & ~QEMU_SAME_BLOCK;
        if (flags == QEMU_ZERO || flags == QEMU_PAGE) {
            code = read_page(s, word);
        } else if (word % NC_PAGES_PAGE == QEMU_SIZES) {
            code = nc_pages_forward(s->lanes, data, 8);
            if (code == NC_ERR_OK)
                code = read_ram_block_sizes(s, word - QEMU_SIZES);
        } else if (word == QEMU_END) {
            code = is_last && s->recheck != NULL ? forward_stale_pages(s) : NC_ERR_OK;
            return code == NC_ERR_OK ? nc_pages_forward(s->lanes, data, 8) : code;
        } else {
            s->at -= 8;
            *ret_rest = true;
            return forward_unknown(s);
        }
        if (code != NC_ERR_OK)
            return code;
    }
}

/* --- The stream ------------------------------------------------------------------------------ */

/* Parse a section header; *ret_memory: RAM records follow. */
static int read_section_header(struct sender *s, bool *ret_memory)
{
    const uint8_t *data = forward_input(s, 5);
    uint32_t id;
    size_t length;

    if (data == NULL)
        return NC_ERR_CLOSED;
    id = load32(data);
    length = data[4];
    data = forward_input(s, length + 8);
    if (data == NULL)
        return NC_ERR_CLOSED;
    *ret_memory = length == 3 && memcmp(data, "ram", 3) == 0 && load32(data + length + 4) == 4;
    if (*ret_memory)
        s->memory_id = id;
    return NC_ERR_OK;
}

static int read_section(struct sender *s, uint8_t kind, bool *ret_rest)
{
    const uint8_t *data;
    bool memory = false;
    int code = NC_ERR_OK;

    switch (kind) {
    case START:
        code = read_section_header(s, &memory);
        break;
    case PART:
    case END:
        data = forward_input(s, 4);
        if (data == NULL)
            return NC_ERR_CLOSED;
        memory = load32(data) == s->memory_id;
        break;
    case FOOTER:
        return forward_input(s, 4) != NULL ? NC_ERR_OK : NC_ERR_CLOSED;
    case CONFIGURATION:
        data = forward_input(s, 4);
        if (data == NULL || load32(data) > 255)
            return NC_ERR_CLOSED;
        return forward_input(s, load32(data)) != NULL ? NC_ERR_OK : NC_ERR_CLOSED;
    case COMMAND:
        data = forward_input(s, 4);
        if (data == NULL)
            return NC_ERR_CLOSED;
        return forward_input(s, (size_t)data[2] << 8 | data[3]) != NULL ? NC_ERR_OK : NC_ERR_CLOSED;
    default:
        break;
    }
    if (code != NC_ERR_OK)
        return code;
    if (memory)
        return read_ram_section(s, kind == END, ret_rest);
    *ret_rest = true;
    return forward_rest(s);
}

static int read_stream(struct sender *s)
{
    const uint8_t *data = forward_input(s, 8);
    bool rest = false;

    if (data == NULL)
        return forward_rest(s);
    if (load32(data) != MAGIC || load32(data + 4) != VERSION)
        return forward_rest(s);
    while (!rest) {
        int code;

        data = forward_input(s, 1);
        if (data == NULL)
            return s->ended ? nc_pages_flush(s->lanes) : NC_ERR_CLOSED;
        code = read_section(s, *data, &rest);
        if (code != NC_ERR_OK)
            return code;
    }
    return NC_ERR_OK;
}

static void *run_parser(void *argument)
{
    struct sender *s = argument;

    (void)pthread_setname_np(pthread_self(), "nc-parser");
    s->input = nc_pages_next_input(s->lanes);
    s->code = s->input != NULL ? read_stream(s) : NC_ERR_CLOSED;
    return NULL;
}

int nc_pages_send(int from, const struct nc_pages_wires *wires, const struct nc_pages_terms *terms,
                  const struct nc_pages_images *images, struct nc_pages_counts *counts,
                  struct nc_err *err)
{
    struct nc_err own = {0};
    struct sender s = {
        .from = from,
        .counts = counts,
        .err = err != NULL ? err : &own,
        .ram = &terms->ram,
        .memory_id = -1,
    };
    int code = nc_pages_lanes_open(wires, terms, images, counts, &s.lanes, s.err);
    pthread_t parser;
    int written;

    if (code == NC_ERR_OK && terms->recheck)
        code = nc_pages_recheck_open(s.ram, &s.recheck, s.err);
    if (code == NC_ERR_OK && pthread_create(&parser, NULL, run_parser, &s) != 0) {
        code = nc_err_set(s.err, NC_ERR_MEMORY, 0, "cannot start a thread for parsing pages");
    } else if (code == NC_ERR_OK) {
        (void)pthread_join(parser, NULL);
        code = s.code;
    }
    nc_pages_recheck_close(s.recheck);
    written = nc_pages_lanes_close(s.lanes, s.err);
    code = written != NC_ERR_OK ? written : code;
    if (code == NC_ERR_CLOSED && s.err->code != NC_ERR_CLOSED)
        (void)nc_err_set(s.err, NC_ERR_CLOSED, 0, "the migration stream ended unexpectedly");
    return code;
}
