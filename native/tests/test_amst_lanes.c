/* Lanes, hand-overs, encoded segments and precedence. */
#include "amst_lanes.h"

#include "../src/amst/nc_amst_internal.h"
#include "nc_codec.h"
#include "nc_sparse.h"

static const struct nc_amst_coding PLAIN = {.policy = NC_AMST_CODING_OFF};

static void open_streams(struct engines *pair, int encrypt, int *ret_sockets)
{
    open_engines(pair, encrypt, LANES);
    /* Connections come up in any order. */
    for (uint32_t i = LANES; i-- > 0;)
        ret_sockets[i] = add_stream(pair, 1 + i);
    CHECK(await(&pair->a, NC_AMST_STREAM_UP, LANES) && await(&pair->b, NC_AMST_STREAM_UP, LANES));
}

static void a_local_queue_keeps_order_and_tells_an_end_from_an_abort(void)
{
    struct lane lane = {.allowed = LANE_BUFFERS + 1};
    struct nc_buffer buffer;
    uint64_t arrived;
    uint64_t consumed;

    CHECK(nc_handover_open(NC_HANDOVER_MAX_BYTES + 1, 1, &lane.from, NULL) == NC_ERR_INVALID);
    CHECK(nc_handover_open(LANE_BUFFER_BYTES, 1, &lane.from, NULL) == NC_ERR_OK);
    lane.to = lane.from;
    CHECK(nc_handover_take(lane.to, 1, &buffer, NULL) == NC_ERR_TIMEOUT);
    CHECK(nc_handover_acquire(lane.from, LANE_BUFFER_BYTES + 1, &buffer, NULL) == NC_ERR_INVALID);
    CHECK(nc_handover_acquire(lane.from, 5, &buffer, NULL) == NC_ERR_OK);
    CHECK(nc_handover_submit(lane.from, &buffer, 6, NULL) == NC_ERR_INVALID);
    CHECK(pthread_create(&lane.producer, NULL, produce, &lane) == 0);
    CHECK(consume(&lane) != NULL && pthread_join(lane.producer, NULL) == 0);
    nc_handover_progress(lane.from, &arrived, &consumed);
    CHECK(arrived == lane.bytes && consumed == lane.bytes);
    nc_handover_abandon(lane.from);
    CHECK(nc_handover_take(lane.to, -1, &buffer, NULL) == NC_ERR_OK && buffer.data == NULL);
    nc_handover_close(lane.from);

    CHECK(nc_handover_open(LANE_BUFFER_BYTES, 1, &lane.from, NULL) == NC_ERR_OK);
    CHECK(pthread_create(&lane.producer, NULL, produce, &lane) == 0);
    while (nc_handover_queued_bytes(lane.from) == 0)
        (void)usleep(1000);
    nc_handover_abandon(lane.from);
    CHECK(pthread_join(lane.producer, NULL) == 0);
    CHECK(nc_handover_take(lane.from, -1, &buffer, NULL) == NC_ERR_CLOSED);
    nc_handover_close(lane.from);
}

static void zeros_are_omitted_and_restored_in_place(void)
{
    uint8_t content[9 * NC_SPARSE_BLOCK_BYTES + 7];
    uint8_t packed[sizeof content];
    uint8_t map[2];

    fill(content, sizeof content, 1);
    memset(content + 1, 0, 3 * NC_SPARSE_BLOCK_BYTES);
    memset(content + 8 * NC_SPARSE_BLOCK_BYTES, 0, NC_SPARSE_BLOCK_BYTES + 6);
    CHECK(nc_sparse_map(content, sizeof content, map) == 3 * NC_SPARSE_BLOCK_BYTES);
    CHECK(map[0] == 6 && map[1] == 1);
    CHECK(nc_sparse_packed_bytes(map, sizeof content) == 6 * NC_SPARSE_BLOCK_BYTES + 7);
    nc_sparse_pack(map, content, sizeof content, packed);
    nc_sparse_unpack(map, packed, packed, sizeof content);
    CHECK(memcmp(content, packed, sizeof content) == 0);
}

static void each_lane_has_its_stream_and_thread_and_waits_for_its_consumer(int encrypt)
{
    struct engines pair;
    struct lane lanes[LANES];
    int sockets[LANES];
    uint32_t threads = 0;
    uint64_t arrived = 0;
    uint64_t consumed = 0;

    open_streams(&pair, encrypt, sockets);
    for (struct nc_stream *one = pair.b.link->streams; one != NULL; one = one->next_in_link)
        threads |= 1u << (one->thread - pair.b.engine->threads);
    CHECK(threads == (1u << LANES) - 1);
    start_lanes(&pair, lanes, PLAIN);
    for (int waited = 0; arrived < consumed + LANE_WINDOW_BYTES && waited < PATIENCE_MS; waited++) {
        (void)usleep(1000);
        nc_handover_progress(lanes[0].from, &arrived, &consumed);
    }
    CHECK(arrived >= consumed + LANE_WINDOW_BYTES &&
          arrived < consumed + LANE_WINDOW_BYTES + LANE_BUFFER_BYTES);
    finish_lanes(&pair, lanes, 1);
    check_lanes_kept_apart(&pair, lanes);
    close_engines(&pair);
}

static void lost_and_retired_streams_lose_nothing(int encrypt, struct nc_amst_coding coding,
                                                  double most_wire_share)
{
    struct engines pair;
    struct lane lanes[LANES];
    struct nc_amst_link_info info;
    int sockets[LANES];

    open_streams(&pair, encrypt, sockets);
    start_lanes(&pair, lanes, coding);
    resume_lanes(lanes);
    (void)shutdown(sockets[0], SHUT_RDWR);
    CHECK(nc_amst_link_retire(pair.b.link, 2, NULL) == NC_ERR_OK);
    (void)shutdown(sockets[3], SHUT_RDWR);
    (void)add_stream(&pair, LANES + 1);
    finish_lanes(&pair, lanes, 1);
    nc_amst_link_info(pair.a.link, &info);
    CHECK((double)info.wire_sent_bytes <
          most_wire_share * (double)(info.sent_bytes + info.resent_bytes));
    close_engines(&pair);
}

static bool link_keeps_up(struct engines *pair, const struct lane *lane)
{
    bool keeps_up;

    (void)pthread_mutex_lock(&pair->a.link->lock);
    keeps_up = nc_lane_link_keeps_up(lane->sent);
    (void)pthread_mutex_unlock(&pair->a.link->lock);
    return keeps_up;
}

static void a_slow_consumer_is_not_taken_for_a_slow_link(void)
{
    struct engines pair;
    struct lane lanes[LANES];
    int sockets[LANES];
    bool kept_up = false;

    open_streams(&pair, 1, sockets);
    start_lanes(&pair, lanes, PLAIN);
    for (int waited = 0; !kept_up && waited < PATIENCE_MS; waited++) {
        (void)usleep(1000);
        kept_up = link_keeps_up(&pair, lanes);
    }
    CHECK(kept_up);
    nc_amst_link_pace(pair.a.link, 1000000000);
    CHECK(!link_keeps_up(&pair, lanes));
    nc_amst_link_pace(pair.a.link, 0);
    nc_amst_link_limit(pair.a.link, 1000000000);
    CHECK(!link_keeps_up(&pair, lanes));
    finish_lanes(&pair, lanes, 1);
    close_engines(&pair);
}

static void a_producer_learns_the_links_round_trip(void)
{
    struct engines pair;
    struct lane lanes[LANES];
    int sockets[LANES];

    open_streams(&pair, 1, sockets);
    start_lanes(&pair, lanes, PLAIN);
    for (int waited = 0; nc_handover_round_trip_ns(lanes->from) == 0 && waited < PATIENCE_MS;
         waited++)
        (void)usleep(1000);
    CHECK(nc_handover_round_trip_ns(lanes->from) > 0);
    finish_lanes(&pair, lanes, 1);
    close_engines(&pair);
}

enum cause { PRODUCER, CONSUMER, LINK };

static void an_abort_is_an_error_at_both_ends(enum cause cause)
{
    struct engines pair;
    struct lane lanes[LANES];
    int sockets[LANES];

    open_streams(&pair, 0, sockets);
    start_lanes(&pair, lanes, PLAIN);
    for (uint32_t i = 0; i < LANES && cause != LINK; i++)
        nc_handover_abort(cause == PRODUCER ? lanes[i].from : lanes[i].to);
    if (cause == LINK) {
        nc_amst_link_abort(pair.a.link);
        nc_amst_link_abort(pair.b.link);
    }
    finish_lanes(&pair, lanes, 0);
    CHECK(await(&pair.b, NC_AMST_OBJECT_FAILED, LANES));
    close_engines(&pair);
}

static void an_object_trickles_while_a_pipe_has_precedence(void)
{
    struct engines pair;
    struct lane lanes[LANES];
    int sockets[LANES];
    size_t size = 40 * CHUNK;
    uint8_t *memory = calloc(2, size);
    struct nc_amst_source source = {.number = 9,
                                    .fd = -1,
                                    .memory = memory,
                                    .size = size,
                                    .chunk = CHUNK,
                                    .priority = NC_AMST_CLASS_STATE};
    struct nc_amst_target target = {
        .number = 9, .fd = -1, .memory = memory + size, .size = size, .chunk = CHUNK};
    struct nc_amst_object *sent;
    struct nc_amst_object *received;
    struct nc_amst_object_info info = {0};
    unsigned most = 0;

    open_streams(&pair, 1, sockets);
    start_lanes(&pair, lanes, PLAIN);
    nc_amst_pipe_precedence(lanes[0].sent, 1);
    CHECK(nc_amst_receive(pair.b.link, &target, &received, NULL) == NC_ERR_OK);
    CHECK(nc_amst_send(pair.a.link, &source, &sent, NULL) == NC_ERR_OK);
    for (int waited = 0; info.done_chunks < 2 && waited < PATIENCE_MS * 10; waited++) {
        (void)pthread_mutex_lock(&pair.a.link->lock);
        most = sent->users > most ? sent->users : most;
        info = sent->info;
        (void)pthread_mutex_unlock(&pair.a.link->lock);
        (void)usleep(100);
    }
    CHECK(info.done_chunks >= 2 && most <= 1);
    /* First, or finish_lanes could count the object's end as that of a lane, and abort the lane. */
    resume_lanes(lanes);
    CHECK(await(&pair.a, NC_AMST_OBJECT_DONE, LANES + 1));
    finish_lanes(&pair, lanes, 1);
    end_object(&pair.a, sent);
    end_object(&pair.b, received);
    close_engines(&pair);
    free(memory);
}

int main(void)
{
    struct nc_amst_coding zeros = {.policy = NC_AMST_CODING_FIXED, .codec = NC_CODEC_RAW};
    struct nc_amst_coding lz4 = {.policy = NC_AMST_CODING_FIXED, .codec = NC_CODEC_LZ4, .level = 1};
    struct nc_amst_coding adaptive = {
        .policy = NC_AMST_CODING_ADAPTIVE, .level_min = -5, .level_max = 3};

    a_local_queue_keeps_order_and_tells_an_end_from_an_abort();
    zeros_are_omitted_and_restored_in_place();
    for (int encrypt = 0; encrypt <= BYTE_STREAMS_ONLY; encrypt++)
        each_lane_has_its_stream_and_thread_and_waits_for_its_consumer(encrypt);
    lost_and_retired_streams_lose_nothing(1, PLAIN, 1.05);
    lost_and_retired_streams_lose_nothing(0, zeros, 0.75);
    lost_and_retired_streams_lose_nothing(BYTE_STREAMS_ONLY, lz4, 0.42);
    lost_and_retired_streams_lose_nothing(1, adaptive, 0.75);
    for (int cause = PRODUCER; cause <= LINK; cause++)
        an_abort_is_an_error_at_both_ends((enum cause)cause);
    a_slow_consumer_is_not_taken_for_a_slow_link();
    a_producer_learns_the_links_round_trip();
    an_object_trickles_while_a_pipe_has_precedence();
    return CHECK_RESULT;
}
