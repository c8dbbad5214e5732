/* What a real engine measures of its link, for the choice of codecs and for hedging. */
#include "../src/amst/nc_amst_internal.h"
#include "amst_pair.h"

#define SIZE (96 * CHUNK)
#define LIMIT_BPS 2000000

enum limited { OBJECT, LINK, ENGINE };

/* The sockets stay empty here, as on a link that is faster than any codec. */
static void a_rate_limit_turns_compression_on(enum limited what)
{
    static uint8_t memory[2 * SIZE];
    struct nc_amst_source source = {
        .number = 1,
        .fd = -1,
        .memory = memory,
        .size = SIZE,
        .chunk = CHUNK,
        .priority = NC_AMST_CLASS_STATE,
        .limit_bps = what == OBJECT ? LIMIT_BPS : 0,
        .coding = {.policy = NC_AMST_CODING_ADAPTIVE, .level_min = -5, .level_max = 3}};
    struct nc_amst_target target = {
        .number = 1, .fd = -1, .memory = memory + SIZE, .size = SIZE, .chunk = CHUNK};
    struct nc_amst_object *sent;
    struct nc_amst_object *received;
    struct nc_amst_coding_info info;
    struct engines pair;

    for (size_t i = 0; i < 2 * SIZE; i++)
        memory[i] = i < SIZE ? (uint8_t)(i / 64) : 0;
    open_engines(&pair, 1, 1);
    nc_hde_open(&pair.a.link->chooser, 0, 4e9); /* as for a peer on the same host */
    (void)add_stream(&pair, 1);
    CHECK(await(&pair.a, NC_AMST_STREAM_UP, 1));
    nc_amst_link_limit(pair.a.link, what == LINK ? LIMIT_BPS : 0);
    nc_amst_limit(pair.a.engine, what == ENGINE ? LIMIT_BPS : 0);
    CHECK(nc_amst_receive(pair.b.link, &target, &received, NULL) == NC_ERR_OK);
    CHECK(nc_amst_send(pair.a.link, &source, &sent, NULL) == NC_ERR_OK);
    CHECK(await(&pair.a, NC_AMST_OBJECT_DONE, 1));
    nc_amst_object_coding(sent, &info);
    CHECK(info.chunks[NC_CODEC_RAW] > 0);
    CHECK(info.chunks[NC_CODEC_LZ4] + info.chunks[NC_CODEC_ZSTD] > 0);
    end_object(&pair.a, sent);
    end_object(&pair.b, received);
    close_engines(&pair);
    CHECK(memcmp(memory, memory + SIZE, SIZE) == 0);
}

static void an_overdue_chunk_is_sent_again_unless_the_link_is_full(void)
{
    const double rate = 0.0125;
    const struct nc_link_probe full = {.ns = 20000000, .bytes = 240000};
    const struct nc_link_probe nearly_idle = {.ns = 20000000, .bytes = 24000};

    CHECK(nc_probe_is_link_bound(&full, full.bytes / 4, rate));
    CHECK(!nc_probe_is_link_bound(&nearly_idle, nearly_idle.bytes, rate));
    /* Other data fills the link, while the chunk's own stream is stuck. */
    CHECK(!nc_probe_is_link_bound(&full, 0, rate));
    CHECK(!nc_probe_is_link_bound(&(struct nc_link_probe){.ns = 20000000}, 0, 0));
}

static void the_chunks_of_a_crawling_stream_go_over_another(void)
{
    static uint8_t memory[2 * SIZE];
    struct nc_amst_source source = {.number = 1,
                                    .fd = -1,
                                    .memory = memory,
                                    .size = SIZE,
                                    .chunk = CHUNK,
                                    .priority = NC_AMST_CLASS_STATE};
    struct nc_amst_target target = {
        .number = 1, .fd = -1, .memory = memory + SIZE, .size = SIZE, .chunk = CHUNK};
    struct nc_amst_object *sent;
    struct nc_amst_object *received;
    struct nc_amst_link_info info;
    struct engines pair;

    fill(memory, SIZE, 1);
    open_engines(&pair, 1, 1);
    (void)add_stream(&pair, 1);
    (void)add_stream(&pair, 2);
    CHECK(await(&pair.a, NC_AMST_STREAM_UP, 2));
    (void)pthread_mutex_lock(&pair.a.link->lock);
    nc_tcp_pace(pair.a.link->streams->fd, 1000, NC_TCP_LOWAT_BYTES);
    (void)pthread_mutex_unlock(&pair.a.link->lock);
    CHECK(nc_amst_receive(pair.b.link, &target, &received, NULL) == NC_ERR_OK);
    CHECK(nc_amst_send(pair.a.link, &source, &sent, NULL) == NC_ERR_OK);
    CHECK(await(&pair.a, NC_AMST_OBJECT_DONE, 1));
    nc_amst_link_info(pair.a.link, &info);
    CHECK(info.hedged_chunks > 0);
    end_object(&pair.a, sent);
    end_object(&pair.b, received);
    close_engines(&pair);
    CHECK(memcmp(memory, memory + SIZE, SIZE) == 0);
}

int main(void)
{
    the_chunks_of_a_crawling_stream_go_over_another();
    an_overdue_chunk_is_sent_again_unless_the_link_is_full();
    if (nc_codec_available() == 1u << NC_CODEC_RAW)
        return 0;
    for (int what = OBJECT; what <= ENGINE; what++)
        a_rate_limit_turns_compression_on((enum limited)what);
    return CHECK_RESULT;
}
