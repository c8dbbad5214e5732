/* Measures a link's queue, rate and thread load for the codec chooser. */
#include <linux/sockios.h>
#include <linux/tcp.h>
#include <math.h>
#include <netinet/in.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/socket.h>

#include "nc_amst_internal.h"

/* A measurement window needs WINDOW_CHUNKS chunks, unless it has lasted MAX_WINDOW_NS. */
#define MAX_WINDOW_NS UINT64_C(1000000000)
#define WINDOW_CHUNKS 4
/* This much unsent data is a full queue: 1 Gbit/s sends it while zstd 1 encodes a chunk. */
#define FULL_QUEUE_BYTES (512 * 1024)

/* Return a bitmask of the threads that serve the link's streams. */
static uint32_t link_thread_mask(const struct nc_amst_link *link)
{
    uint32_t threads = 0;

    for (const struct nc_stream *stream = link->streams; stream != NULL;
         stream = stream->next_in_link)
        threads |= 1u << (stream->thread - link->engine->threads);
    return threads;
}

/* Return the number of cores available to encode for the link. */
static double encoder_cores(const struct nc_amst_link *link)
{
    double cores = __builtin_popcount(link_thread_mask(link));
    double most = link->engine->encode_cpu / 100.0;

    return most > 0 && cores > most ? most : cores;
}

static bool read_tcp_info(const struct nc_stream *stream, struct tcp_info *ret_info)
{
    socklen_t size = sizeof *ret_info;

    memset(ret_info, 0, sizeof *ret_info);
    return stream->channel == NULL &&
           getsockopt(stream->fd, IPPROTO_TCP, TCP_INFO, ret_info, &size) == 0;
}

/* --- The queue --- */

/* Return how full the sockets are. Unlike TCP_INFO, this takes no socket's lock. RDMA counts as
 * empty: it is faster than any codec. */
static double socket_fill(const struct nc_amst_link *link)
{
    int64_t total = 0;

    for (const struct nc_stream *stream = link->streams; stream != NULL && total < FULL_QUEUE_BYTES;
         stream = stream->next_in_link) {
        int unsent = 0;

        if (stream->channel == NULL && stream->in_flight_bytes > 0 &&
            ioctl(stream->fd, SIOCOUTQNSD, &unsent) == 0)
            total += unsent;
    }
    return fmin((double)total / FULL_QUEUE_BYTES, 1);
}

/* Return the fill of the sockets or of a rate limit, whichever is fuller. */
static double queue_fill(struct nc_amst_link *link, struct nc_amst_object *object, uint64_t now_ns)
{
    double fill =
        fmax(nc_bucket_strain(&link->bucket, now_ns), nc_bucket_strain(&object->bucket, now_ns));

    (void)pthread_mutex_lock(&link->engine->lock);
    fill = fmax(fill, nc_bucket_strain(&link->engine->bucket, now_ns));
    (void)pthread_mutex_unlock(&link->engine->lock);
    fill = fmax(fill, nc_bucket_strain(&link->pace, now_ns));
    return fill >= 1 ? 1 : fmax(fill, socket_fill(link));
}

/* Return the share of its time that the stream's thread waited since its last chunk of this link,
 * and add the time in which it neither waited nor ran to the window. */
static double end_turn(struct nc_stream *stream, uint64_t now_ns)
{
    struct nc_link_window *window = &stream->link->window;
    struct nc_turn *last = &window->turns[stream->thread - stream->link->engine->threads];
    struct nc_turn turn = {
        .at_ns = now_ns,
        .cpu_ns = nc_cpu_ns(),
        .idle_ns = atomic_load_explicit(&stream->thread->idle_ns, memory_order_relaxed),
    };
    double ns = (double)(turn.at_ns - last->at_ns);
    double idle_ns = (double)(turn.idle_ns - last->idle_ns);
    double stalled_ns = ns - idle_ns - (double)(turn.cpu_ns - last->cpu_ns);
    bool is_first = last->at_ns == 0;

    *last = turn;
    if (is_first || ns <= 0)
        return 1;
    window->turn_ns += ns;
    window->stalled_ns += fmax(stalled_ns, 0);
    return idle_ns / ns;
}

struct nc_hde_queue nc_gauge_before(struct nc_stream *stream, struct nc_amst_object *object,
                                    size_t size, uint64_t now_ns)
{
    struct nc_hde_queue queue = {.fill = queue_fill(stream->link, object, now_ns),
                                 .idle = end_turn(stream, now_ns),
                                 .size = size};
    struct tcp_info info;

    /* The kernel measures only while data is in flight, so this holds after the queue drained. */
    if (queue.fill <= 0 && queue.idle >= NC_HDE_MIN_IDLE &&
        !nc_hde_is_off(&stream->link->chooser) && read_tcp_info(stream, &info))
        queue.burst = (double)info.tcpi_delivery_rate * 1e-9;
    return queue;
}

void nc_gauge_after(struct nc_amst_link *link, struct nc_amst_object *object,
                    struct nc_hde_queue *queue)
{
    queue->fill = queue_fill(link, object, nc_now_ns());
}

/* --- Windows --- */

/* Correct the window's wire bytes by TCP's count: a short window ends only a few chunks, and each
 * stream may have sent most of another. */
static void read_tcp_window(struct nc_amst_link *link, struct nc_hde_window *seen)
{
    struct nc_tcp_totals before = link->window.tcp;
    struct nc_tcp_totals now = {0};

    link->window.tcp = now;
    for (const struct nc_stream *stream = link->streams; stream != NULL;
         stream = stream->next_in_link) {
        struct tcp_info info;

        if (!read_tcp_info(stream, &info))
            return;
        now.bytes += info.tcpi_bytes_acked;
        now.busy_us += info.tcpi_busy_time;
        now.unread_us += info.tcpi_rwnd_limited;
        now.streams++;
    }
    link->window.tcp = now;
    if (now.streams != before.streams || now.bytes <= before.bytes ||
        now.busy_us < before.busy_us || now.unread_us < before.unread_us)
        return;
    seen->wire = (double)(now.bytes - before.bytes);
    seen->receiver_bound = 2 * (now.unread_us - before.unread_us) > now.busy_us - before.busy_us;
}

static void report_window(struct nc_amst_link *link, uint64_t now_ns)
{
    struct nc_link_window *window = &link->window;
    struct nc_hde_window seen = {
        .ns = (double)(now_ns - window->from_ns),
        .wire = (double)window->wire,
        .threads = encoder_cores(link),
        .stalled = window->turn_ns > 0 ? window->stalled_ns / window->turn_ns : 0,
    };

    read_tcp_window(link, &seen);
    if (seen.threads > 0 && window->from_ns != 0)
        nc_hde_observe(&link->chooser, &seen);
    window->from_ns = now_ns;
    window->wire = 0;
    window->chunks = 0;
    window->turn_ns = window->stalled_ns = 0;
}

void nc_encode_record_ack(struct nc_amst_link *link, const struct nc_flight *flight,
                          uint64_t now_ns)
{
    struct nc_link_window *window = &link->window;

    window->wire += flight->wire;
    window->chunks++;
    if (now_ns - window->from_ns >= MAX_WINDOW_NS ||
        (now_ns - window->from_ns >= nc_hde_window_ns(&link->chooser) &&
         window->chunks >= WINDOW_CHUNKS))
        report_window(link, now_ns);
}
