/* Lanes of whole buffers from the first engine to the second, each with a thread at both ends. */
#ifndef AMST_LANES_H
#define AMST_LANES_H

#include <pthread.h>
#include <stdatomic.h>

#include "amst_pair.h"
#include "nc_handover.h"

#define LANES 4
#define LANE_BUFFERS 60u
#define LANE_BUFFER_BYTES (40u * 1024)
#define LANE_WINDOW_BYTES (4 * LANE_BUFFER_BYTES)

struct lane {
    uint32_t number;
    struct nc_handover *from;
    struct nc_handover *to;
    struct nc_amst_object *sent;
    struct nc_amst_object *received;
    pthread_t producer;
    pthread_t consumer;
    _Atomic unsigned taken;
    _Atomic unsigned allowed; /* the consumer stops before this buffer */
    uint64_t bytes;
};

/* Noise, zeros and one repeated byte, in thirds. Returns the size. */
static inline size_t lane_content(const struct lane *lane, unsigned index, uint8_t *ret_data)
{
    size_t size = index % 3 == 0 ? 1 + index : LANE_BUFFER_BYTES - 97 * index;

    memset(ret_data, 'a', size);
    memset(ret_data + size / 3, 0, size / 3);
    fill(ret_data, size / 3, lane->number * 1000 + index);
    return size;
}

static inline void *produce(void *argument)
{
    struct lane *lane = argument;

    for (unsigned i = 0; i < LANE_BUFFERS; i++) {
        struct nc_buffer buffer;
        size_t size;

        if (nc_handover_acquire(lane->from, LANE_BUFFER_BYTES, &buffer, NULL) != NC_ERR_OK)
            return NULL;
        size = lane_content(lane, i, buffer.data);
        lane->bytes += size;
        (void)nc_handover_submit(lane->from, &buffer, size, NULL);
    }
    nc_handover_finish(lane->from);
    return NULL;
}

/* Returns non-NULL if exactly the expected buffers came, and then the end. */
static inline void *consume(void *argument)
{
    struct lane *lane = argument;
    uint8_t *expected = malloc(LANE_BUFFER_BYTES);
    struct nc_buffer buffer;
    int same = 1;
    int code;

    for (;;) {
        while (lane->taken == lane->allowed)
            (void)usleep(1000);
        code = nc_handover_take(lane->to, PATIENCE_MS, &buffer, NULL);
        if (buffer.data == NULL)
            break;
        same &= buffer.size == lane_content(lane, lane->taken++, expected) &&
                memcmp(buffer.data, expected, buffer.size) == 0;
        nc_handover_release(&buffer);
    }
    free(expected);
    return code == NC_ERR_OK && same && lane->taken == LANE_BUFFERS ? lane : NULL;
}

/* Start the lanes, and wait until each has delivered a third. They stop there until finish_lanes.
 */
static inline void start_lanes(struct engines *pair, struct lane *lanes,
                               struct nc_amst_coding coding)
{
    for (uint32_t i = 0; i < LANES; i++) {
        struct lane *lane = &lanes[i];
        struct nc_amst_pipe pipe = {.number = 1 + i,
                                    .lane = i,
                                    .window = LANE_WINDOW_BYTES,
                                    .chunk = CHUNK,
                                    .coding = coding};

        *lane = (struct lane){.number = i, .allowed = LANE_BUFFERS / 3};
        CHECK(nc_handover_open(LANE_BUFFER_BYTES, 2 * LANE_BUFFER_BYTES, &lane->from, NULL) ==
              NC_ERR_OK);
        CHECK(nc_handover_open(LANE_BUFFER_BYTES, 2 * LANE_BUFFER_BYTES, &lane->to, NULL) ==
              NC_ERR_OK);
        pipe.handover = lane->to;
        CHECK(nc_amst_pipe_receive(pair->b.link, &pipe, &lane->received, NULL) == NC_ERR_OK);
        pipe.handover = lane->from;
        CHECK(nc_amst_pipe_send(pair->a.link, &pipe, &lane->sent, NULL) == NC_ERR_OK);
        CHECK(pthread_create(&lane->producer, NULL, produce, lane) == 0);
        CHECK(pthread_create(&lane->consumer, NULL, consume, lane) == 0);
    }
    for (uint32_t i = 0; i < LANES; i++) {
        for (int waited = 0; lanes[i].taken < lanes[i].allowed && waited < PATIENCE_MS; waited++)
            (void)usleep(1000);
        CHECK(lanes[i].taken == lanes[i].allowed);
    }
}

static inline void resume_lanes(struct lane *lanes)
{
    for (uint32_t i = 0; i < LANES; i++)
        lanes[i].allowed = LANE_BUFFERS + 1;
}

/* Let the lanes run to their end, which is `complete` or an error at both ends. */
static inline void finish_lanes(struct engines *pair, struct lane *lanes, int complete)
{
    resume_lanes(lanes);
    CHECK(await(&pair->a, complete ? NC_AMST_OBJECT_DONE : NC_AMST_OBJECT_FAILED, LANES));
    for (uint32_t i = 0; i < LANES; i++) {
        void *result;

        CHECK(pthread_join(lanes[i].producer, NULL) == 0);
        CHECK(pthread_join(lanes[i].consumer, &result) == 0 && (result != NULL) == complete);
        end_object(&pair->a, lanes[i].sent);
        end_object(&pair->b, lanes[i].received);
        nc_handover_close(lanes[i].from);
        nc_handover_close(lanes[i].to);
    }
}

/* With a stream for each, every lane has kept to its own. */
static inline void check_lanes_kept_apart(struct engines *pair, const struct lane *lanes)
{
    struct nc_amst_stream_info streams[LANES];
    size_t count;

    nc_amst_link_streams(pair->a.link, streams, LANES, &count);
    CHECK(count == LANES);
    for (uint32_t i = 0; i < LANES; i++)
        CHECK(streams[i].sent_bytes == lanes[i].bytes);
}

#endif
