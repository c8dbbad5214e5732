#include "pages_pair.h"

#include <math.h>

#include "../src/pages/nc_pages_cache.h"
#include "../src/pages/nc_pages_pace.h"
#include "../src/pages/nc_pages_survey.h"

/* A guest that writes on while it moves: every page ends up as it was sent last. */
static void memory_arrives_as_it_was_last(size_t step, uint64_t budget)
{
    struct stream stream, got, expected = {.bytes = malloc(LONGEST)};
    uint8_t *memory = shared_memory();
    uint8_t *wanted = calloc(1, MEMORY);
    uint8_t content[PAGE];
    struct side sender = {.terms = {.budget = budget, .limit = SLOW_LINK}};
    struct side receiver = {.memory = memory};

    if (wanted == NULL || expected.bytes == NULL)
        abort();
    begin(&stream);
    put(&expected, stream.bytes, stream.size);
    for (unsigned int round = 0; round < 3; round++) {
        part(&stream);
        part(&expected);
        for (unsigned int i = 0; i < PAGES; i++) {
            uint8_t *place = wanted + (size_t)i * PAGE;
            const char *block = i == 0 || i == 33 ? "pc.ram" : NULL;

            if (i % 8 == 7) {
                zero(&stream, block, i, i == 15 ? 7 : 0);
                memset(place, i == 15 ? 7 : 0, PAGE);
                continue;
            }
            if (round == 0)
                fill(place, i);
            else if (i % 4 == 1)
                place[i * 8 + round] ^= 0xff; /* a little of it */
            else if (i % 4 == 2)
                fill(place, i + round * 1000);
            else if (i % 16 == 3 && round == 2)
                memset(place, 0, PAGE);
            if (i % 16 == 3 && round == 2)
                zero(&stream, block, i, 0);
            else
                page(&stream, block, i, place);
            if (i == 32) {
                /* Another block in between, which the other QEMU keeps itself. */
                fill(content, round);
                page(&stream, "vga.vram", 1, content);
                page(&expected, "vga.vram", 1, content);
                zero(&stream, NULL, 0, 0);
                zero(&expected, "vga.vram", 0, 0);
            }
        }
        end(&stream);
        end(&expected);
    }
    for (struct stream *each = &stream; each != NULL; each = each == &stream ? &expected : NULL) {
        put_number(each, 4, 1); /* a device's state: nobody knows how long it is */
        put(each, content, PAGE);
    }
    got = move(&stream, step, &sender, &receiver);
    CHECK(sender.code == NC_ERR_OK && receiver.code == NC_ERR_OK);
    CHECK_TEXT(sender.err.reason, "");
    CHECK_TEXT(receiver.err.reason, "");
    CHECK(memcmp(memory, wanted, MEMORY) == 0);
    CHECK(got.size == expected.size && memcmp(got.bytes, expected.bytes, got.size) == 0);
    CHECK(sender.counts.stream_bytes == stream.size);
    CHECK(sender.counts.wire_bytes == receiver.counts.wire_bytes);
    CHECK((sender.counts.changed_pages > 0) == (budget > 0));
    CHECK(sender.counts.resent_pages == 2 * 57 - 4);
    CHECK(sender.counts.resent_wire_bytes > 0 &&
          sender.counts.resent_wire_bytes < sender.counts.wire_bytes);
    CHECK(sender.counts.whole_pages == receiver.counts.whole_pages);
    free(got.bytes);
    free(expected.bytes);
    free(stream.bytes);
    free(wanted);
    (void)munmap(memory, MEMORY);
}

/* What a newer QEMU may say is passed on, and QEMU knows which block it goes on with. */
static void what_is_not_known_passes_through(void)
{
    struct stream stream, got;
    uint8_t *memory = shared_memory();
    uint8_t content[PAGE], later[PAGE];
    struct side sender = {.terms.budget = MEMORY}, receiver = {.memory = memory};
    struct stream expected = {.bytes = malloc(LONGEST)};

    if (expected.bytes == NULL)
        abort();
    fill(content, 1);
    fill(later, 2);
    begin(&stream);
    put(&expected, stream.bytes, stream.size);
    part(&stream);
    part(&expected);
    page(&stream, "pc.ram", 5, content);
    page(&expected, "pc.ram", 5, content);
    for (struct stream *each = &stream; each != NULL; each = each == &stream ? &expected : NULL) {
        put_number(each, 0x400, 8);
        page(each, NULL, 6, later);
        end(each);
    }
    got = move(&stream, 1000, &sender, &receiver);
    CHECK(sender.code == NC_ERR_OK && receiver.code == NC_ERR_OK);
    CHECK(got.size == expected.size && memcmp(got.bytes, expected.bytes, got.size) == 0);
    CHECK(memcmp(memory + 5 * PAGE, content, PAGE) == 0);
    free(got.bytes);
    free(stream.bytes);

    /* Nor has another program anything to fear. */
    stream = (struct stream){.bytes = malloc(LONGEST)};
    if (stream.bytes == NULL)
        abort();
    put(&stream, "QEVM and more", 13);
    got = move(&stream, 5, &sender, &receiver);
    CHECK(sender.code == NC_ERR_OK && receiver.code == NC_ERR_OK);
    CHECK(got.size == 13 && memcmp(got.bytes, stream.bytes, 13) == 0);
    free(got.bytes);
    free(stream.bytes);
    free(expected.bytes);
    (void)munmap(memory, MEMORY);
}

/* Cut anywhere, neither side hangs, and the waiting QEMU gets a beginning of what it was to get. */
static void a_stream_that_breaks_off_ends_both(void)
{
    struct stream whole;
    uint8_t *memory = shared_memory();
    uint8_t content[PAGE];

    fill(content, 3);
    begin(&whole);
    part(&whole);
    page(&whole, "pc.ram", 1, content);
    end(&whole);
    for (size_t size = 0; size < whole.size; size += size < 200 ? 7 : 531) {
        struct stream cut = {.bytes = whole.bytes, .size = size};
        struct side sender = {.terms.budget = MEMORY}, receiver = {.memory = memory};
        struct stream got = move(&cut, 100000, &sender, &receiver);

        CHECK(sender.code == NC_ERR_OK || sender.code == NC_ERR_CLOSED);
        CHECK(receiver.code == NC_ERR_OK);
        CHECK(got.size <= size);
        free(got.bytes);
    }
    free(whole.bytes);
    (void)munmap(memory, MEMORY);
}

static void a_peer_that_lies_is_refused(void)
{
    static const uint8_t lies[][32] = {
        {0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 9, 1, 0, 0, 0, 0, 0, 0, 0, 1},  /* another size */
        {0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 5, 2, 0, 0, 0, 0},              /* no size yet */
        {0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 5, 0, 0, 0, 0, 9},              /* more than there is */
        {0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 1, 9},                          /* no instruction */
        {0, 0, 0, 0, 0xff, 0, 0, 1, 0, 0, 0, 1, 9},                       /* too large */
        {0, 0, 0, 7, 0, 0, 0, 2, 0, 0, 0, 1, 9},                          /* no codec */
        {0, 0, 0, 0, 0, 0, 0, 14, 0, 0, 0, 14, 1, 0, 0, 0, 0, 0, 4, 0, 0, /* behind the end */
         2, 0, 0, 0, 64},
    };
    uint8_t *memory = shared_memory();

    for (size_t i = 0; i < sizeof lies / sizeof *lies; i++) {
        struct side receiver = {.memory = memory};
        int wire[2], target[2];

        if (socketpair(AF_UNIX, SOCK_STREAM, 0, wire) != 0 ||
            socketpair(AF_UNIX, SOCK_STREAM, 0, target) != 0)
            abort();
        CHECK(write(wire[0], lies[i], sizeof *lies) == sizeof *lies);
        (void)shutdown(wire[0], SHUT_WR);
        receiver.wires.socket = wire[1];
        receiver.qemu = target[0];
        (void)receive_side(&receiver);
        CHECK(receiver.code != NC_ERR_OK && receiver.code != NC_ERR_CLOSED);
        CHECK(receiver.err.reason[0] != '\0');
        for (int j = 0; j < 2; j++) {
            (void)close(wire[j]);
            (void)close(target[j]);
        }
    }
    (void)munmap(memory, MEMORY);
}

/* A sender, a link and 1 GB of pages, in steps of one batch; returns the mean rung's cost.
 * `ping_ns`: the round trip that the nodes report for this short path. */
static double simulate(double link_bytes_per_ns, double cores, uint64_t ping_ns,
                       double *ret_bytes_per_ns)
{
    /* The sockets and hand-overs take no more than `most_queued`, whatever the window. */
    const double batch = 700e3, other_ns = 1.5, most_queued = 5e6;
    double now = 0, queued = 0, arrived = 0, content = 0, cost = 0;
    struct pace pace;

    nc_pages_pace_open(&pace, (unsigned int)cores, (unsigned int)cores,
                       &(struct nc_pages_terms){.round_trip_ns = ping_ns}, 0);
    nc_pages_pace_set_path(&pace, 50000);
    for (; content < 1e9; content += batch) {
        struct windows windows = nc_pages_pace_windows(&pace, 0);
        double window = fmin((double)windows.wire_bytes, most_queued);
        double fill = queued / (double)windows.full_bytes, ns, left;
        const struct rung *rung = nc_pages_pace_choose(&pace, fill, false, false).rung;

        ns = batch * (rung->cost_ns + other_ns) / cores;
        ns = fmax(ns, (queued - window) / link_bytes_per_ns);
        pace.wire.held |= fill > 0.5;
        left = fmin(queued, ns * link_bytes_per_ns);
        queued += batch / (1 + log1p(rung->cost_ns)) - left;
        arrived += left;
        now += ns;
        cost += rung->cost_ns * batch;
        nc_pages_pace_learn(&pace, fill, (size_t)batch);
        nc_pages_pace_observe(&pace, (uint64_t)content, (uint64_t)arrived, (uint64_t)now);
    }
    *ret_bytes_per_ns = content / (now + queued / link_bytes_per_ns);
    return cost / content;
}

static void the_codec_follows_what_holds_the_move_up(void)
{
    static const double costs[] = {0, 2, 2.7, 4, 7}, links[] = {0.0125, 0.125, 0.3, 0.6, 12};
    double rate;

    for (size_t i = 0; i < sizeof links / sizeof *links; i++) {
        for (double cores = 2; cores <= 8; cores *= 4) {
            (void)simulate(links[i], cores, 0, &rate);
            for (size_t j = 0; j < sizeof costs / sizeof *costs; j++)
                CHECK(rate >
                      0.85 * fmin(links[i] * (1 + log1p(costs[j])), cores / (costs[j] + 1.5)));
        }
    }
    CHECK(simulate(12, 2, 0, &rate) < 0.2);    /* the CPUs are the limit: hardly any compression */
    CHECK(simulate(0.0125, 2, 0, &rate) > 15); /* the link is */
}

static void the_pings_of_busy_nodes_do_not_hide_a_full_link(void)
{
    double quick_rate, rate;

    (void)simulate(0.125, 2, 100000, &quick_rate);
    for (uint64_t ping_ns = 10000000; ping_ns <= 300000000; ping_ns *= 3) {
        (void)simulate(0.125, 2, ping_ns, &rate);
        CHECK(rate > 0.98 * quick_rate);
    }
}

/* Return the plan after a while at this rate, in bytes per second, and with this queue. */
static struct plan plan_at(uint64_t rate, double fill, bool recurs)
{
    struct pace pace;

    nc_pages_pace_open(&pace, 2, 2, &(struct nc_pages_terms){0}, 0);
    nc_pages_pace_observe(&pace, rate, rate, 1000000000);
    nc_pages_pace_learn(&pace, fill, 100 << 20);
    return nc_pages_pace_choose(&pace, fill, false, recurs);
}

static void images_and_the_cache_are_used_only_for_a_full_link(void)
{
    const struct plan busy_cpus = plan_at(200000000, 0, true);

    CHECK(busy_cpus.rung->cost_ns == 0 && !busy_cpus.looks_up && !busy_cpus.caches);
    CHECK(plan_at(125000000, 1, true).looks_up && plan_at(125000000, 1, true).caches);
    CHECK(!plan_at(125000000, 1, false).caches);
    CHECK(!plan_at(1250000000, 1, true).looks_up && plan_at(1250000000, 1, true).caches);
    /* On a slow link they cost next to nothing. */
    CHECK(plan_at(12500000, 0, false).looks_up && plan_at(12500000, 0, false).caches);
}

static void samples_tell_a_writing_guest_from_an_idle_one(void)
{
    FILE *file = tmpfile();
    struct nc_guest_ram ram = {.descriptor = fileno(file), .size = 4 * SURVEY_SAMPLES * PAGE};
    struct survey survey = {.ram = &ram};
    const uint64_t second = 1000000000;

    CHECK(ftruncate(ram.descriptor, (off_t)ram.size) == 0);
    CHECK(!nc_pages_survey_writes(&survey, second));
    CHECK(pwrite(ram.descriptor, "x", 1, 5) == 1);
    CHECK(!nc_pages_survey_writes(&survey, 2 * second));
    CHECK(nc_pages_survey_is_used(&survey, 0) && !nc_pages_survey_is_used(&survey, 1));
    for (off_t page = 100; page < 140; page++)
        CHECK(pwrite(ram.descriptor, "x", 1, page * PAGE) == 1);
    CHECK(nc_pages_survey_writes(&survey, 4 * second));
    (void)fclose(file);
    /* Of RAM that cannot be read, nothing is known. */
    survey = (struct survey){.ram = &(struct nc_guest_ram){0}};
    CHECK(nc_pages_survey_writes(&survey, second) && !nc_pages_survey_is_used(&survey, 0));
}

static void the_backlog_is_a_time(void)
{
    for (uint64_t rate = 100000000; rate <= 10000000000; rate *= 10) {
        struct pace pace;
        struct windows windows;

        nc_pages_pace_open(&pace, 4, 4, &(struct nc_pages_terms){0}, 0);
        pace.content.held = pace.wire.held = true;
        nc_pages_pace_observe(&pace, rate, rate / 2, 1000000000);
        /* A second in which QEMU had nothing to send says nothing about the link. */
        nc_pages_pace_observe(&pace, rate, rate / 2, 2000000000);
        windows = nc_pages_pace_windows(&pace, 20000000);
        CHECK(windows.content_bytes > rate / 51 && windows.content_bytes <= rate / 50);
        CHECK(windows.wire_bytes <= rate / 200);
        CHECK(nc_pages_pace_windows(&pace, 0).content_bytes > windows.content_bytes);
    }
}

static void the_cache_keeps_what_is_sent_again(void)
{
    uint32_t slot_of[PAGES] = {0};
    uint8_t content[PAGE];
    struct page_cache cache;

    fill(content, 1);
    nc_pages_cache_open(&cache, slot_of, 4 * PAGE, 2 * PAGE);
    for (uint32_t i = 0; i < PAGES; i++)
        nc_pages_cache_store(&cache, i, content, 0, true);
    CHECK(cache.used == 2);
    /* Six pages are written again and again: four stay, instead of each evicting the next. */
    for (uint32_t round = 1; round < 5; round++) {
        for (uint32_t i = 10; i < 16; i++) {
            CHECK((nc_pages_cache_find(&cache, i) != NULL) == (round > 1 && i < 14));
            nc_pages_cache_store(&cache, i, content, round, true);
        }
    }
    CHECK(nc_pages_cache_find(&cache, 0) == NULL);
    nc_pages_cache_close(&cache);
}

int main(void)
{
    the_codec_follows_what_holds_the_move_up();
    the_pings_of_busy_nodes_do_not_hide_a_full_link();
    images_and_the_cache_are_used_only_for_a_full_link();
    samples_tell_a_writing_guest_from_an_idle_one();
    the_backlog_is_a_time();
    the_cache_keeps_what_is_sent_again();
    for (lanes_in_use = 0; lanes_in_use <= 2; lanes_in_use += 2) {
        memory_arrives_as_it_was_last(1 << 20, MEMORY);
        memory_arrives_as_it_was_last(777, MEMORY);
        memory_arrives_as_it_was_last(1 << 20, 20 * PAGE);
        memory_arrives_as_it_was_last(1 << 20, 0);
        what_is_not_known_passes_through();
        a_stream_that_breaks_off_ends_both();
    }
    a_peer_that_lies_is_refused();
    return CHECK_RESULT;
}
