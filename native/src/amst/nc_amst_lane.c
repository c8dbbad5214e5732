/* Lanes: which streams carry a pipe.
 *
 * Lane n is at home on the link's n-th sending stream, counted by ID and modulo their number, so
 * both ends agree and the lanes spread over streams and threads. A pipe spills over to the
 * following streams only when those before are loaded: ordered data waits for the slowest stream,
 * so a short path is best served by a single one. Call everything here with the link lock held. */
#include "nc_amst_internal.h"

/* Bytes in flight on one stream before the next is used. */
#define SPILLOVER_BYTES ((uint64_t)1 << 20)
/* More than a delayed acknowledgement leaves in a socket. */
#define BACKED_UP_BYTES (96 * 1024)

static bool is_usable(const struct nc_stream *stream)
{
    return stream->state == NC_AMST_STREAM_OPEN && !atomic_load(&stream->retiring);
}

struct nc_stream *nc_lane_home(const struct nc_amst_object *object)
{
    const struct nc_amst_link *link = object->link;
    struct nc_stream *stream;
    struct nc_stream *retiring = NULL;
    uint32_t rank = object->pipe->lane;
    uint32_t count = 0;

    if (link->senders != 0)
        rank %= link->senders;
    for (stream = link->streams; stream != NULL; stream = stream->next_in_link) {
        if (is_usable(stream) && count++ == rank)
            return stream;
        if (stream->state == NC_AMST_STREAM_OPEN)
            retiring = stream;
    }
    if (count == 0)
        return retiring; /* it still carries acknowledgements */
    rank %= count;
    for (stream = link->streams; stream != NULL; stream = stream->next_in_link) {
        if (is_usable(stream) && rank-- == 0)
            break;
    }
    return stream;
}

/* Return the first stream that may carry the pipe now and is `wanted`, or (NULL) is idle. */
static struct nc_stream *find_carrier(const struct nc_amst_object *object,
                                      const struct nc_stream *wanted)
{
    struct nc_stream *home = nc_lane_home(object);
    struct nc_stream *stream = home;
    /* Encoding is spread over all threads, as that of objects is. */
    uint32_t spread = !object->pipe->backlog       ? 1
                      : object->link->senders != 0 ? object->link->senders
                                                   : UINT32_MAX;

    while (stream != NULL) {
        if (is_usable(stream)) {
            if (wanted != NULL ? stream == wanted : stream->idle)
                return stream;
            if (spread > 1)
                spread--;
            else if (stream->in_flight_bytes < SPILLOVER_BYTES)
                break;
        }
        stream = stream->next_in_link != NULL ? stream->next_in_link : object->link->streams;
        if (stream == home)
            break;
    }
    return NULL;
}

bool nc_lane_may_send(const struct nc_amst_object *object, const struct nc_stream *stream)
{
    return find_carrier(object, stream) != NULL;
}

void nc_lane_wake(const struct nc_amst_object *object)
{
    struct nc_stream *stream = find_carrier(object, NULL);

    if (stream != NULL) {
        nc_link_mark_busy(stream, 0);
        nc_link_kick(stream);
    }
}

static bool has_rate_limit(struct nc_amst *engine)
{
    bool limited;

    (void)pthread_mutex_lock(&engine->lock);
    limited = engine->bucket.rate != 0;
    (void)pthread_mutex_unlock(&engine->lock);
    return limited;
}

bool nc_lane_link_keeps_up(const struct nc_amst_object *object)
{
    const struct nc_amst_link *link = object->link;
    size_t total = 0;

    /* A rate limit holds data back before it reaches a socket. */
    if (object->bucket.rate != 0 || link->bucket.rate != 0 || has_rate_limit(link->engine))
        return false;
    /* The kernel empties the sockets at the link's rate, however long the threads wait for a CPU.
     */
    for (const struct nc_stream *stream = link->streams; stream != NULL;
         stream = stream->next_in_link) {
        if (stream->channel != NULL || total >= BACKED_UP_BYTES)
            return false;
        if (stream->in_flight_bytes > 0)
            total += nc_tcp_link_backlog(stream);
    }
    return total < BACKED_UP_BYTES;
}
