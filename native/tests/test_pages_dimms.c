/* A guest with DIMMs: their pages travel like those of the main RAM block. */
#include <fcntl.h>

#include "pages_pair.h"

#define REGION ((uint64_t)512 * PAGE)
#define BLOCKS 3u

/* In QEMU's order, the largest first. Gaps follow the first two. */
static const struct nc_ram_block layout[BLOCKS] = {
    {"dimm1.ram", 0, 0, 70 * PAGE},
    {"pc.ram", REGION, 0, MEMORY},
    {"dimm0.ram", 2 * REGION, 0, 8 * PAGE},
};

struct guest {
    struct nc_ram_block blocks[BLOCKS];
    struct nc_guest_ram ram;
};

static void open_guest(struct guest *g)
{
    for (size_t i = 0; i < BLOCKS; i++) {
        void *memory =
            mmap(NULL, layout[i].size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);

        if (memory == MAP_FAILED)
            abort();
        g->blocks[i] = layout[i];
        g->blocks[i].address = (uintptr_t)memory;
    }
    g->ram = (struct nc_guest_ram){.descriptor = open("/proc/self/mem", O_RDWR),
                                   .page_map = open("/proc/self/pagemap", O_RDONLY),
                                   .address = g->blocks[0].address,
                                   .size = layout[BLOCKS - 1].offset + layout[BLOCKS - 1].size,
                                   .blocks = g->blocks,
                                   .block_count = BLOCKS};
}

static uint8_t *page_of(const struct guest *g, size_t block, size_t number)
{
    return (uint8_t *)(uintptr_t)g->blocks[block].address + number * PAGE;
}

static void close_guest(struct guest *g)
{
    for (size_t i = 0; i < BLOCKS; i++)
        (void)munmap(page_of(g, i, 0), layout[i].size);
    (void)close(g->ram.descriptor);
    (void)close(g->ram.page_map);
}

static void begin_with_dimms(struct stream *stream)
{
    *stream = (struct stream){.bytes = malloc(LONGEST)};
    if (stream->bytes == NULL)
        abort();
    put(stream, "QEVM\0\0\0\3\1\0\0\0\0\3ram\0\0\0\0\0\0\0\4", 25);
    put_number(stream, layout[0].size + layout[1].size + layout[2].size + 4, 8);
    for (size_t i = 0; i < BLOCKS; i++) {
        put_name(stream, layout[i].name);
        put_number(stream, layout[i].size, 8);
    }
    end(stream);
}

/* Write and send a round, in which every fourth page stays unused. */
static void send_round(struct stream *stream, struct guest *g, unsigned int round)
{
    part(stream);
    for (unsigned int b = 0; b < BLOCKS; b++) {
        for (unsigned int i = 0; i < layout[b].size / PAGE; i++) {
            const char *name = i == 0 ? layout[b].name : NULL;

            if (i % 4 == 3) {
                zero(stream, name, i, 0);
                continue;
            }
            if (round == 0)
                fill(page_of(g, b, i), 1000 * b + i);
            page_of(g, b, i)[round] ^= 0xff;
            page(stream, name, i, page_of(g, b, i));
        }
    }
    end(stream);
}

static void last_part(struct stream *stream)
{
    put_number(stream, 3, 1);
    put_number(stream, 0, 4);
}

struct trial {
    struct guest source, target;
    struct stream stream, expected;
    struct side sender, receiver;
};

/* Both rounds of a migration, but not its end. */
static void start(struct trial *t, int recheck)
{
    open_guest(&t->source);
    open_guest(&t->target);
    *page_of(&t->target, 2, 3) = 0x5a; /* as a QEMU may have left it */
    t->sender = (struct side){
        .terms = {
            .budget = 8 * REGION, .limit = SLOW_LINK, .ram = t->source.ram, .recheck = recheck}};
    t->receiver = (struct side){.ram = &t->target.ram};
    begin_with_dimms(&t->stream);
    begin_with_dimms(&t->expected);
    for (unsigned int round = 0; round < 2; round++) {
        send_round(&t->stream, &t->source, round);
        part(&t->expected);
        end(&t->expected);
    }
}

static void finish(struct trial *t, int code)
{
    struct stream got = move(&t->stream, 100000, &t->sender, &t->receiver);

    CHECK(t->sender.code == code);
    if (code == NC_ERR_OK) {
        CHECK_TEXT(t->receiver.err.reason, "");
        CHECK(got.size == t->expected.size && memcmp(got.bytes, t->expected.bytes, got.size) == 0);
    }
    free(got.bytes);
    free(t->stream.bytes);
    free(t->expected.bytes);
}

static void close_trial(struct trial *t)
{
    close_guest(&t->source);
    close_guest(&t->target);
}

static void pages_of_dimms_land_and_travel_as_deltas(void)
{
    const uint64_t used = 53 + 48 + 6;
    struct trial t;

    start(&t, 0);
    finish(&t, NC_ERR_OK);
    for (size_t i = 0; i < BLOCKS; i++)
        CHECK(memcmp(page_of(&t.source, i, 0), page_of(&t.target, i, 0), layout[i].size) == 0);
    CHECK(t.sender.counts.whole_pages == used && t.sender.counts.changed_pages == used);
    close_trial(&t);
}

static void an_unknown_record_follows_the_name_of_its_dimm(void)
{
    struct trial t;

    start(&t, 0);
    for (int i = 0; i < 2; i++) {
        struct stream *each = i == 0 ? &t.stream : &t.expected;

        part(each);
        page(each, "dimm0.ram", 5, page_of(&t.source, 2, 5));
        put_number(each, 0x400, 8);
    }
    finish(&t, NC_ERR_OK);
    close_trial(&t);
}

static void writes_that_qemu_missed_follow_its_last_pages(void)
{
    struct trial t;

    start(&t, 1);
    page_of(&t.source, 0, 69)[7] ^= 1;
    memset(page_of(&t.source, 2, 0), 0, PAGE);
    *page_of(&t.source, 2, 7) = 1; /* was sent as zeros */
    last_part(&t.stream);
    last_part(&t.expected);
    page(&t.expected, "dimm1.ram", 69, page_of(&t.source, 0, 69));
    page(&t.expected, "dimm0.ram", 0, page_of(&t.source, 2, 0));
    page(&t.expected, "dimm0.ram", 7, page_of(&t.source, 2, 7));
    end(&t.stream);
    end(&t.expected);
    finish(&t, NC_ERR_OK);
    close_trial(&t);
}

static void a_stream_that_cannot_be_rechecked_fails(void)
{
    struct trial t;

    start(&t, 1);
    part(&t.stream);
    put_number(&t.stream, 0x400, 8);
    finish(&t, NC_ERR_PROTOCOL);
    close_trial(&t);
}

static void a_page_beyond_its_dimm_is_refused(void)
{
    struct trial t;

    start(&t, 0);
    part(&t.stream);
    zero(&t.stream, "dimm1.ram", 70, 0);
    finish(&t, NC_ERR_PROTOCOL);
    close_trial(&t);
}

int main(void)
{
    for (lanes_in_use = 0; lanes_in_use <= 2; lanes_in_use += 2) {
        pages_of_dimms_land_and_travel_as_deltas();
        an_unknown_record_follows_the_name_of_its_dimm();
        writes_that_qemu_missed_follow_its_last_pages();
        a_stream_that_cannot_be_rechecked_fails();
        a_page_beyond_its_dimm_is_refused();
    }
    return CHECK_RESULT;
}
