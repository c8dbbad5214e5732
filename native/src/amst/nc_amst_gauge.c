/* Measures a link's queue, rate and thread load for the codec chooser and for hedging. */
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
/* More raises no price, so the remaining streams need not be asked. */
#define MAX_QUEUE_BYTES (4 * 1024 * 1024)
/* A path without any queue holds at most so many of its shortest round trips, and a receiver may
 * wait with its acknowledgement of so many bytes. */
#define PATH_ROUND_TRIPS 2
#define DELAYED_ACK_BYTES (64 * 1024)
/* A probe lasts long enough for every stream of a full link to get a turn. */
#define PROBE_BYTES 512e3
#define MIN_PROBE_NS 20e6
#define MAX_PROBE_NS 250e6
#define MIN_RATE_BYTES 256e3
/* A link with this share of its best rate is full, and a stream with less than this share of its
 * bytes is slow for a reason of its own. */
#define FULL_LINK_SHARE 0.5
#define SLOW_STREAM_SHARE 0.04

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

uint64_t nc_gauge_round_trip_ns(struct nc_amst_link *link)
{
    uint32_t shortest_us = UINT32_MAX; /* as TCP has it without a sample */

    if (link->window.round_trip_ns != 0)
        return link->window.round_trip_ns;
    for (const struct nc_stream *stream = link->streams; stream != NULL;
         stream = stream->next_in_link) {
        struct tcp_info info;

        if (read_tcp_info(stream, &info) && info.tcpi_min_rtt < shortest_us)
            shortest_us = info.tcpi_min_rtt;
    }
    if (shortest_us != UINT32_MAX)
        link->window.round_trip_ns = shortest_us * UINT64_C(1000);
    return link->window.round_trip_ns;
}

/* --- The queue --- */

/* Return the bytes that wait for the link: unsent ones, and those in the queue of a shaper or a
 * switch, which are sent but more than the path holds. Unlike TCP_INFO, this takes no socket's
 * lock. RDMA counts as empty: it is faster than any codec. */
static double queued_bytes(struct nc_amst_link *link)
{
    double path_bytes =
        PATH_ROUND_TRIPS * link->chooser.link * (double)nc_gauge_round_trip_ns(link);
    double all_unsent = 0;
    double all_sent = 0;

    for (const struct nc_stream *stream = link->streams;
         stream != NULL && all_unsent < MAX_QUEUE_BYTES; stream = stream->next_in_link) {
        int queued = 0;
        int unsent = 0;

        if (stream->channel != NULL || stream->in_flight_bytes == 0 ||
            ioctl(stream->fd, SIOCOUTQ, &queued) != 0 || queued == 0 ||
            ioctl(stream->fd, SIOCOUTQNSD, &unsent) != 0)
            continue;
        all_unsent += unsent;
        all_sent += fmax(queued - unsent - DELAYED_ACK_BYTES, 0);
    }
    return all_unsent + fmax(all_sent - path_bytes, 0);
}

/* Return the bytes that are coded, and that their threads have yet to write. */
static double unwritten_bytes(const struct nc_amst_link *link)
{
    uint64_t total = 0;

    for (const struct nc_stream *stream = link->streams; stream != NULL;
         stream = stream->next_in_link) {
        uint64_t written = atomic_load_explicit(&stream->wire_sent_bytes, memory_order_relaxed);

        if (stream->channel == NULL && stream->coded_until > written)
            total += stream->coded_until - written;
    }
    return (double)total;
}

void nc_gauge_commit(struct nc_stream *stream, size_t wire)
{
    stream->coded_until =
        atomic_load_explicit(&stream->wire_sent_bytes, memory_order_relaxed) + wire;
}

/* Return the fill of the link's queue or of a rate limit, whichever is fuller. */
static double queue_fill(struct nc_amst_link *link, struct nc_amst_object *object, double queued,
                         uint64_t now_ns)
{
    double fill =
        fmax(nc_bucket_strain(&link->bucket, now_ns), nc_bucket_strain(&object->bucket, now_ns));

    (void)pthread_mutex_lock(&link->engine->lock);
    fill = fmax(fill, nc_bucket_strain(&link->engine->bucket, now_ns));
    (void)pthread_mutex_unlock(&link->engine->lock);
    fill = fmax(fill, nc_bucket_strain(&link->pace, now_ns));
    return fmin(fmax(fill, queued / FULL_QUEUE_BYTES), 1);
}

/* Set the queue's `idle` and `cores` from the time since the thread's last chunk of this link, and
 * add the time in which it neither waited nor ran to the window. */
static void end_turn(struct nc_stream *stream, uint64_t now_ns, struct nc_hde_queue *queue)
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
    double stalled_ns = fmax(ns - idle_ns - (double)(turn.cpu_ns - last->cpu_ns), 0);
    bool is_first = last->at_ns == 0;

    *last = turn;
    queue->idle = 1;
    if (is_first || ns <= 0)
        return;
    window->turn_ns += ns;
    window->stalled_ns += stalled_ns;
    /* A thread that is woken may wait for a CPU about as long as it did while it had work. */
    queue->idle = fmax(idle_ns - stalled_ns, 0) / ns;
    queue->cores = encoder_cores(stream->link) * (1 - stalled_ns / ns);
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
    window->round_trip_ns = 0; /* to be read again: the path may have changed */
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

/* --- Overdue chunks --- */

static void end_probe(struct nc_amst_link *link, uint64_t now_ns)
{
    uint64_t ns = now_ns - link->probe.ended_ns;

    link->probe = (struct nc_link_probe){.ended_ns = now_ns, .ns = ns < MAX_WINDOW_NS ? ns : 0};
    for (struct nc_stream *stream = link->streams; stream != NULL; stream = stream->next_in_link) {
        struct tcp_info info;

        if (!read_tcp_info(stream, &info))
            continue;
        stream->probed_bytes = info.tcpi_bytes_acked - stream->acked_bytes;
        stream->acked_bytes = info.tcpi_bytes_acked;
        link->probe.bytes += stream->probed_bytes;
    }
}

bool nc_probe_is_link_bound(const struct nc_link_probe *probe, uint64_t holder_bytes,
                            double best_rate)
{
    double bytes = (double)probe->bytes;

    return probe->ns == 0 || (bytes > FULL_LINK_SHARE * best_rate * (double)probe->ns &&
                              (double)holder_bytes > SLOW_STREAM_SHARE * bytes);
}

/* Return the highest rate that the link is known to reach, in bytes per nanosecond, or 0. TCP's own
 * estimate for a stream that sent little is that of a shaper's burst. */
static double best_rate(const struct nc_amst_link *link, const struct tcp_info *stream)
{
    double busy_ns = fmax((double)stream->tcpi_busy_time * 1e3, 1e6);
    double bytes = (double)stream->tcpi_bytes_acked;

    return fmax(link->chooser.link, bytes >= MIN_RATE_BYTES ? bytes / busy_ns : 0);
}

bool nc_gauge_is_link_bound(const struct nc_stream *holder, struct nc_stream *idle, uint64_t now_ns,
                            uint64_t *ret_wake_ns)
{
    struct nc_amst_link *link = idle->link;
    struct tcp_info info;
    uint64_t probe_ns;
    double rate;

    if (holder->channel != NULL || !read_tcp_info(idle, &info))
        return false;
    rate = best_rate(link, &info);
    probe_ns = (uint64_t)fmax(PROBE_BYTES / fmax(rate, PROBE_BYTES / MAX_PROBE_NS), MIN_PROBE_NS);
    if (now_ns >= link->probe.ended_ns + probe_ns)
        end_probe(link, now_ns);
    if (!nc_probe_is_link_bound(&link->probe, holder->probed_bytes, rate))
        return false;
    *ret_wake_ns = link->probe.ended_ns + probe_ns;
    return true;
}

/* --- Chunks --- */

/* Return the lowest rate limit on the object in bytes per second, or 0 if there is none. */
static double rate_limit(struct nc_amst_link *link, const struct nc_amst_object *object)
{
    uint64_t rates[] = {object->bucket.rate, link->bucket.rate, link->pace_bps, 0};
    uint64_t lowest = 0;

    (void)pthread_mutex_lock(&link->engine->lock);
    rates[3] = link->engine->bucket.rate;
    (void)pthread_mutex_unlock(&link->engine->lock);
    for (size_t i = 0; i < sizeof rates / sizeof *rates; i++) {
        if (rates[i] != 0 && (lowest == 0 || rates[i] < lowest))
            lowest = rates[i];
    }
    return (double)lowest;
}

/* Start a window with the link's first chunk, and tell the chooser what is known beforehand. */
static void begin_choosing(struct nc_amst_link *link, const struct nc_amst_object *object,
                           uint64_t now_ns)
{
    uint64_t round_trip_ns = nc_gauge_round_trip_ns(link);

    link->window.has_chosen = true;
    link->window.from_ns = 0;
    report_window(link, now_ns);
    if (round_trip_ns > 0)
        nc_hde_expect(&link->chooser, (double)round_trip_ns, rate_limit(link, object));
}

struct nc_hde_queue nc_gauge_before(struct nc_stream *stream, struct nc_amst_object *object,
                                    size_t size, uint64_t now_ns)
{
    struct nc_amst_link *link = stream->link;
    double queued = queued_bytes(link);
    struct nc_hde_queue queue = {.fill = queue_fill(link, object, queued, now_ns),
                                 .backlog = queued + unwritten_bytes(link),
                                 .size = size};
    struct tcp_info info;

    end_turn(stream, now_ns, &queue);
    if (!link->window.has_chosen)
        begin_choosing(link, object, now_ns);
    /* The kernel measures only while data is in flight, so this holds after the queue drained. */
    if (queue.fill <= 0 && queue.idle >= NC_HDE_MIN_IDLE && !nc_hde_is_off(&link->chooser) &&
        read_tcp_info(stream, &info))
        queue.burst = (double)info.tcpi_delivery_rate * 1e-9;
    return queue;
}

void nc_gauge_after(struct nc_amst_link *link, struct nc_amst_object *object,
                    struct nc_hde_queue *queue)
{
    queue->fill = queue_fill(link, object, queued_bytes(link), nc_now_ns());
}
