/* The choice of codecs, in simulated transfers with measured costs: no clock, no codec. */
#include "check.h"
#include "hde_world.h"
#include "nc_codec.h"

#define EVERYTHING 0x106u /* lz4, zstd, delta */
#define COUNT(array) (sizeof(array) / sizeof *(array))
#define ONLY(kind) ((const struct content *const[]){kind, NULL})
#define MBIT 0.000125
#define GBIT 0.125

static const struct content LIBRARIES = {3,
                                         1,
                                         {0, 2, 2.25, 3.2, 6.4, 16, 29},
                                         {0, 0.5, 0.65, 1.1, 1.2, 1.1, 1.2},
                                         {1, 2.12, 1.99, 2.87, 3.11, 3.27, 3.3}};
static const struct content LOGS = {5,
                                    1,
                                    {0, 1.67, 2, 2.55, 4.3, 15, 26},
                                    {0, 0.35, 0.7, 0.8, 0.8, 0.9, 0.8},
                                    {1, 3.48, 3.3, 5.73, 5.51, 6.2, 6.57}};
static const struct content NOISE = {
    0, 1, {0, 0.1, 0.2, 0.25, 0.6, 2, 5}, {0}, {1, 1, 1, 1, 1, 1, 1}};
/* A delta with 64 random words per page: only entropy coding gains anything. */
static const struct content DIRTY = {0,
                                     0.155,
                                     {0, 0.15, 0.3, 1.5, 2, 6, 12},
                                     {0, 0, 0, 1, 1, 1, 1},
                                     {1, 1, 1, 1.05, 1.05, 1.05, 1.05}};
/* The delta of a chunk that hardly changed. */
static const struct content UNCHANGED = {
    4, 0.001, {0, 5, 12, 20, 25, 40, 60}, {0, 1, 3, 6, 6, 6, 6}, {1, 2, 2, 2.5, 2.5, 2.5, 2.5}};
/* A guest's kernel, and memory that is nearly all zeros. */
static const struct content KERNEL = {6,
                                      1,
                                      {0, 0.8, 1, 1.4, 2.2, 7, 12},
                                      {0, 0.3, 0.4, 0.5, 0.5, 0.5, 0.5},
                                      {1, 6, 6, 9, 10, 11, 11}};
static const struct content THIN = {7,
                                    1,
                                    {0, 0.15, 0.3, 0.4, 0.8, 3, 5},
                                    {0, 0.2, 0.2, 0.2, 0.2, 0.2, 0.2},
                                    {1, 60, 70, 100, 100, 100, 100}};

static const struct content *const GUEST[] = {&KERNEL,    &THIN, &LOGS,   &LIBRARIES, &LIBRARIES,
                                              &LIBRARIES, &LOGS, &KERNEL, &THIN,      &THIN,
                                              &NOISE,     &THIN, NULL};
static const struct content *const PHASES[] = {&LOGS, &NOISE, &LIBRARIES, NULL};
static const struct content *const IMAGE[] = {&UNCHANGED, &UNCHANGED, &UNCHANGED,
                                              &UNCHANGED, &UNCHANGED, &UNCHANGED,
                                              &UNCHANGED, &LIBRARIES, NULL};

/* Both ends on two cores, as in the benchmark. */
static struct setting one_host(double link)
{
    return (struct setting){.link = link, .threads = 2, .streams = 4, .cores = 2, .shared = true};
}

static struct setting two_hosts(double link, int threads)
{
    return (struct setting){.link = link, .threads = threads, .streams = 4, .cores = threads};
}

static double best_fixed_ns(struct setting setting, const struct content *const *contents, int run,
                            int count)
{
    static const int rungs[] = {NC_HDE_RAW, NC_HDE_LZ4, NC_HDE_ZSTD_1, NC_HDE_ZSTD_3};
    double best = INFINITY;

    for (size_t i = 0; i < COUNT(rungs); i++) {
        struct world world = open_world(setting, rungs[i]);

        best = fmin(best, transfer(&world, contents, run, count));
    }
    return best;
}

/* Check the time of the best fixed codec as a share of the chooser's, and return it. */
static double check_share(struct world *world, const struct content *const *contents, int run,
                          int count, double least)
{
    const struct setting *setting = &world->setting;
    double share =
        best_fixed_ns(*setting, contents, run, count) / transfer(world, contents, run, count);

    if (share < least) {
        (void)fprintf(stderr, "class %d, %g Gbit/s, %d threads, %g cores, %d chunks: %.3f; by rung",
                      contents[0]->class, setting->link / GBIT, setting->threads, setting->cores,
                      count, share);
        for (int rung = 0; rung < NC_HDE_RUNGS; rung++)
            (void)fprintf(stderr, " %d", world->chunks[rung]);
        (void)fprintf(stderr, "\n");
    }
    CHECK(share >= least);
    return share;
}

static double check_first_transfer(struct setting setting, const struct content *const *contents,
                                   int run, int count, double least)
{
    struct world world = open_world(setting, ADAPTIVE);

    return check_share(&world, contents, run, count, least);
}

static void it_reaches_the_best_fixed_codec_in_the_cells_of_the_benchmark(void)
{
    static const struct content *const contents[] = {&LIBRARIES, &LOGS, &NOISE, &DIRTY};
    const struct {
        struct setting setting;
        int chunks;
    } links[] = {
        {one_host(10 * MBIT), 6},
        {one_host(100 * MBIT), 48},
        {one_host(GBIT), 256},
        {{.link = 4, .threads = 1, .streams = 1, .cores = 2, .shared = true, .hint = 4e9}, 256},
    };
    double log_sum = 0;

    for (size_t l = 0; l < COUNT(links); l++) {
        int chunks = links[l].chunks;

        for (size_t c = 0; c < COUNT(contents); c++)
            log_sum +=
                log(check_first_transfer(links[l].setting, ONLY(contents[c]), 1, chunks, 0.93));
        log_sum += log(check_first_transfer(links[l].setting, PHASES, chunks / 3, chunks, 0.93));
        log_sum +=
            log(check_first_transfer(links[l].setting, IMAGE, 2, chunks < 16 ? 16 : chunks, 0.93));
    }
    CHECK(exp(log_sum / (double)(COUNT(links) * (COUNT(contents) + 2))) >= 0.99);
}

static void it_is_close_to_the_best_between_two_hosts(void)
{
    static const double links[] = {300 * MBIT, GBIT, 2.5 * GBIT, 10 * GBIT, 40 * GBIT};

    for (size_t l = 0; l < COUNT(links); l++) {
        for (int threads = 1; threads <= 4; threads *= 2) {
            check_first_transfer(two_hosts(links[l], threads), ONLY(&LIBRARIES), 1, 400, 0.9);
            check_first_transfer(two_hosts(links[l], threads), ONLY(&LOGS), 1, 400, 0.9);
        }
    }
}

static void it_is_close_to_the_best_on_a_busy_host(void)
{
    for (double cores = 0.25; cores < 2; cores *= 2) {
        /* On a quarter of a core, no codec wins, and the first chunks weigh more. */
        double least = cores < 0.5 ? 0.8 : 0.9;
        struct setting setting = one_host(GBIT);

        setting.cores = cores;
        check_first_transfer(setting, ONLY(&LIBRARIES), 1, 128, least);
        check_first_transfer(setting, ONLY(&LOGS), 1, 128, least);
    }
}

/* The cells of `bench hde --brief` at 1 Gbit/s: most last less than a third of a second. */
static void short_transfers_find_their_codec_on_slow_cpus(void)
{
    for (double cores = 1; cores <= 2; cores++) {
        struct setting setting = one_host(GBIT);

        setting.cores = cores;
        setting.slowdown = 0.3;
        setting.round_trip_ns = 30e3;
        setting.path_bytes = 200e3;
        check_first_transfer(setting, ONLY(&LIBRARIES), 1, 16, 0.9);
        check_first_transfer(setting, ONLY(&LIBRARIES), 1, 64, 0.95);
        check_first_transfer(setting, ONLY(&LOGS), 1, 64, 0.9);
        check_first_transfer(setting, ONLY(&DIRTY), 1, 64, 0.95);
        check_first_transfer(setting, GUEST, 4, 48, 0.9);
        check_first_transfer(setting, IMAGE, 2, 64, 0.88);
        check_first_transfer(setting, PHASES, 64, 192, 0.95);
    }
}

static int first_rung(double hint, double round_trip_ns, double limit)
{
    struct nc_hde_chooser chooser;
    enum nc_hde_why why;

    nc_hde_open(&chooser, ALL_RUNGS, hint);
    nc_hde_expect(&chooser, round_trip_ns, limit);
    return nc_hde_decide(&chooser, LOGS.class, &why);
}

static void only_a_short_path_without_a_limit_starts_with_a_light_codec(void)
{
    CHECK(first_rung(0, 30e3, 0) <= NC_HDE_ZSTD_1);
    CHECK(first_rung(0, 300e3, 0) == NC_HDE_ZSTD_1);
    CHECK(first_rung(0, 2e6, 0) == NC_HDE_ZSTD_3);
    CHECK(first_rung(0, 30e3, 1e6) == NC_HDE_ZSTD_3);
    CHECK(first_rung(1e6, 30e3, 0) == NC_HDE_ZSTD_3);
    CHECK(first_rung(4e9, 2e6, 0) == NC_HDE_RAW);
}

static void a_slow_link_with_a_short_path_costs_only_the_first_chunks(void)
{
    for (double link = 10 * MBIT; link < GBIT; link *= 10) {
        struct setting setting = one_host(link);

        setting.round_trip_ns = 30e3;
        check_first_transfer(setting, ONLY(&LIBRARIES), 1, 48, 0.97);
    }
}

static void chunks_that_shrink_to_little_do_not_turn_compression_off(void)
{
    const struct nc_hde_queue dry = {.size = (size_t)MIB};
    struct nc_hde_chooser chooser;

    nc_hde_open(&chooser, ALL_RUNGS, 0);
    for (int i = 0; i < 100; i++)
        nc_hde_end_chunk(&chooser, &dry, dry.size / 60);
    CHECK(!nc_hde_is_off(&chooser));
    for (int i = 0; i < 10; i++)
        nc_hde_end_chunk(&chooser, &dry, dry.size);
    CHECK(nc_hde_is_off(&chooser));
}

/* Return the rung for a backlog, after a window in which the queue was full but no thread waited,
 * and as many empty queues as take the price to its lowest. */
static int rung_for_backlog(double link, double backlog)
{
    const struct nc_hde_queue full = {.fill = 1, .cores = 1, .size = (size_t)MIB};
    const struct nc_hde_queue dry = {.cores = 1, .size = (size_t)MIB};
    struct nc_hde_queue now = full;
    struct nc_hde_chooser chooser;
    enum nc_hde_why why;

    nc_hde_open(&chooser, ALL_RUNGS, 0);
    nc_hde_end_chunk(&chooser, &full, full.size);
    nc_hde_observe(&chooser, &(struct nc_hde_window){
                                 .ns = 20e6, .wire = link * 20e6, .threads = 2, .stalled = 0.7});
    for (int i = 0; i < 100; i++)
        nc_hde_end_chunk(&chooser, &dry, dry.size);
    now.backlog = backlog;
    nc_hde_begin_chunk(&chooser, &now);
    return nc_hde_decide(&chooser, LIBRARIES.class, &why);
}

static void a_backlog_brings_a_codec_back_at_once(void)
{
    CHECK(rung_for_backlog(GBIT, 0) == NC_HDE_RAW);
    CHECK(rung_for_backlog(GBIT, 1.5 * MIB) == NC_HDE_LZ4);
    CHECK(rung_for_backlog(10 * GBIT, 1.5 * MIB) == NC_HDE_RAW);
}

static void one_stream_is_enough(void)
{
    static const double links[] = {10 * MBIT, 100 * MBIT, GBIT};

    for (size_t l = 0; l < COUNT(links); l++) {
        struct setting setting = two_hosts(links[l], 1);

        setting.streams = 1;
        check_first_transfer(setting, ONLY(&LIBRARIES), 1, 48, 0.9);
    }
}

static void a_short_transfer_survives_the_first_guess(void)
{
    check_first_transfer(one_host(GBIT), ONLY(&LIBRARIES), 1, 32, 0.9);
    check_first_transfer(one_host(GBIT), ONLY(&LOGS), 1, 32, 0.9);
}

/* Run a while, then check that `count` more chunks need neither a codec nor a sample. */
static void check_that_it_stays_off(struct setting setting, int count)
{
    struct world world = open_world(setting, ADAPTIVE);
    int samples;

    (void)transfer(&world, ONLY(&LOGS), 1, 24);
    samples = world.samples;
    world.chunks[NC_HDE_RAW] = 0;
    (void)transfer(&world, ONLY(&LOGS), 1, count);
    CHECK(world.chunks[NC_HDE_RAW] == count);
    CHECK(world.samples == samples);
}

static void nothing_runs_where_the_cpus_are_the_limit(void)
{
    struct setting setting = one_host(40 * GBIT);

    check_that_it_stays_off(setting, 500);
    setting.cores = 0.5; /* guests take the rest */
    check_that_it_stays_off(setting, 500);
    setting.source_ns = 10e6; /* and the source cannot keep up */
    check_that_it_stays_off(setting, 100);
}

static void a_slow_link_stays_compressed_while_the_source_trickles(void)
{
    struct setting setting = two_hosts(100 * MBIT, 2);
    struct world world;

    setting.source_ns = 200e6;
    world = open_world(setting, ADAPTIVE);
    (void)transfer(&world, ONLY(&LIBRARIES), 1, 50);
    CHECK(world.chunks[NC_HDE_RAW] + world.chunks[NC_HDE_LZ4] + world.chunks[NC_HDE_ZSTD_FAST] ==
          0);
}

static void it_follows_a_link_that_changes(void)
{
    struct world world = open_world(two_hosts(10 * MBIT, 2), ADAPTIVE);

    (void)transfer(&world, ONLY(&LIBRARIES), 1, 30);
    CHECK(world.chunks[NC_HDE_ZSTD_6] + world.chunks[NC_HDE_ZSTD_9] >= 20);
    world.setting.link = 10 * GBIT;
    (void)transfer(&world, ONLY(&LIBRARIES), 1, 20);
    check_share(&world, ONLY(&LIBRARIES), 1, 300, 0.87);
    world.setting.link = 100 * MBIT;
    (void)transfer(&world, ONLY(&LIBRARIES), 1, 20);
    check_share(&world, ONLY(&LIBRARIES), 1, 50, 0.95);
}

static void a_wrong_hint_costs_only_the_first_chunks(void)
{
    struct setting slow = two_hosts(100 * MBIT, 2);
    struct setting fast = two_hosts(10 * GBIT, 2);

    slow.hint = 4e9;
    fast.hint = 1e5;
    check_first_transfer(slow, ONLY(&LIBRARIES), 1, 200, 0.93);
    check_first_transfer(fast, ONLY(&LIBRARIES), 1, 400, 0.9);
}

static void content_that_did_not_compress_is_tried_only_now_and_then(void)
{
    struct world world = open_world(two_hosts(100 * MBIT, 2), ADAPTIVE);

    (void)transfer(&world, ONLY(&NOISE), 1, 160);
    CHECK(world.chunks[NC_HDE_RAW] >= 128);
    check_share(&world, ONLY(&DIRTY), 1, 200, 0.99);
}

static void one_slow_chunk_does_not_exclude_its_rung(void)
{
    struct world world = open_world(two_hosts(100 * MBIT, 2), ADAPTIVE);

    nc_hde_learn(&world.chooser, LOGS.class, NC_HDE_ZSTD_1, 600, 400, 600 * 100);
    nc_hde_learn(&world.chooser, LOGS.class, NC_HDE_ZSTD_1, 1000000, 999000, 1e9);
    world.setting = one_host(GBIT);
    check_share(&world, ONLY(&LOGS), 1, 256, 0.95);
}

static void a_change_names_its_reason(void)
{
    struct nc_hde_queue dry = {.size = (size_t)MIB};
    struct nc_hde_queue full = {.fill = 1, .idle = 0.9, .size = (size_t)MIB};
    struct nc_hde_chooser chooser;
    enum nc_hde_why why = NC_HDE_WHY_CONTENT;

    nc_hde_open(&chooser, ALL_RUNGS, 0);
    CHECK(nc_hde_decide(&chooser, LOGS.class, &why) != NC_HDE_RAW && why == NC_HDE_WHY_START);
    for (int i = 0; i < 40; i++)
        nc_hde_end_chunk(&chooser, &dry, dry.size);
    CHECK(nc_hde_decide(&chooser, LOGS.class, &why) == NC_HDE_RAW && why == NC_HDE_WHY_ENCODER);
    for (int i = 0; i < 40; i++)
        nc_hde_begin_chunk(&chooser, &full);
    CHECK(nc_hde_decide(&chooser, LOGS.class, &why) != NC_HDE_RAW && why == NC_HDE_WHY_LINK);
}

static void only_what_is_allowed_is_chosen(void)
{
    struct world world = open_world(two_hosts(100 * MBIT, 2), ADAPTIVE);

    nc_hde_open(&world.chooser, nc_hde_ladder(EVERYTHING, -5, 1), 0);
    (void)transfer(&world, ONLY(&LIBRARIES), 1, 50);
    CHECK(world.chunks[NC_HDE_ZSTD_1] == 50);
    nc_hde_open(&world.chooser, 0, 0);
    (void)transfer(&world, ONLY(&LIBRARIES), 1, 20);
    CHECK(world.chunks[NC_HDE_RAW] == 20);
}

static void the_ladder_is_what_both_sides_can_and_may(void)
{
    CHECK(nc_hde_ladder(1, -7, 19) == 1u << NC_HDE_RAW);
    CHECK(nc_hde_ladder(EVERYTHING, -7, 19) == ALL_RUNGS);
    CHECK(nc_hde_ladder(1u << NC_CODEC_LZ4, -7, 19) == (1u << NC_HDE_RAW | 1u << NC_HDE_LZ4));
    CHECK((nc_hde_ladder(EVERYTHING, -7, 3) & 1u << NC_HDE_ZSTD_6) == 0);
    CHECK((nc_hde_ladder(EVERYTHING, 1, 19) & 1u << NC_HDE_ZSTD_FAST) == 0);
    for (int rung = 0; rung < NC_HDE_RUNGS; rung++) {
        CHECK(nc_hde_level(rung) >= NC_CODEC_LEVEL_MIN && nc_hde_level(rung) <= 9);
        CHECK(nc_hde_codec(rung) < NC_CODEC_COUNT);
    }
}

static void samples_tell_classes_apart(void)
{
    CHECK(nc_hde_class(65536, 0) == 0);
    CHECK(nc_hde_class(65536, 65536) == 0);
    CHECK(nc_hde_class(65536, 65536 / 2) == 4);
    CHECK(nc_hde_class(65536, 1) == NC_HDE_CLASSES - 1);
    for (size_t coded = 1; coded < 65536; coded += 7)
        CHECK(nc_hde_class(65536, coded) >= nc_hde_class(65536, coded + 1));
}

int main(void)
{
    it_reaches_the_best_fixed_codec_in_the_cells_of_the_benchmark();
    it_is_close_to_the_best_between_two_hosts();
    it_is_close_to_the_best_on_a_busy_host();
    short_transfers_find_their_codec_on_slow_cpus();
    only_a_short_path_without_a_limit_starts_with_a_light_codec();
    a_slow_link_with_a_short_path_costs_only_the_first_chunks();
    chunks_that_shrink_to_little_do_not_turn_compression_off();
    a_backlog_brings_a_codec_back_at_once();
    one_stream_is_enough();
    a_short_transfer_survives_the_first_guess();
    nothing_runs_where_the_cpus_are_the_limit();
    a_slow_link_stays_compressed_while_the_source_trickles();
    it_follows_a_link_that_changes();
    a_wrong_hint_costs_only_the_first_chunks();
    content_that_did_not_compress_is_tried_only_now_and_then();
    one_slow_chunk_does_not_exclude_its_rung();
    a_change_names_its_reason();
    only_what_is_allowed_is_chosen();
    the_ladder_is_what_both_sides_can_and_may();
    samples_tell_classes_apart();
    return CHECK_RESULT;
}
