/* Measures a link's rate and thread load for the codec chooser. */
#include <linux/sockios.h>
#include <linux/tcp.h>
#include <netinet/in.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/socket.h>

#include "nc_amst_internal.h"

/* A measurement window needs WINDOW_CHUNKS chunks, unless it has lasted MAX_WINDOW_NS. */
#define MAX_WINDOW_NS UINT64_C(1000000000)
#define WINDOW_CHUNKS 4
/* For this many windows, an unknown link rate is estimated from TCP_INFO. */
#define ESTIMATE_WINDOWS 4
/* Share of stream time spent waiting for the source or receiver that marks a window as held. */
#define HELD_SHARE 0.2
/* More than TCP's first flights or a small token bucket, and less than one uncoded chunk. */
#define QUEUE_BYTES (128 * 1024)
/* A link whose streams had data in flight for less than this share of a window was not full. */
#define MIN_BUSY_SHARE 0.5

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
static double encoder_cores(const struct nc_amst_link *link, uint32_t threads)
{
    double cores = __builtin_popcount(threads);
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

/* Estimate the link rate from TCP_INFO. Needs queued data, or it would measure round trips. */
static void estimate_link_rate(struct nc_amst_link *link)
{
    uint64_t wire = 0;
    uint64_t busy_us = 0;
    bool queued = false;

    for (const struct nc_stream *stream = link->streams; stream != NULL;
         stream = stream->next_in_link) {
        struct tcp_info info;

        if (!read_tcp_info(stream, &info))
            return;
        wire += info.tcpi_bytes_acked;
        busy_us = info.tcpi_busy_time > busy_us ? info.tcpi_busy_time : busy_us;
        queued |= info.tcpi_notsent_bytes > 0;
    }
    if (queued)
        nc_hde_glimpse(&link->chooser, (double)wire, (double)busy_us * 1e3);
    else if (wire >= QUEUE_BYTES)
        link->chooser.queue = NC_HDE_QUEUE_EMPTY;
}

/* Return whether much data waits in the sockets. Unlike TCP_INFO, this takes no socket's lock. */
static bool has_long_queue(const struct nc_amst_link *link)
{
    int64_t total = 0;

    for (const struct nc_stream *stream = link->streams; stream != NULL;
         stream = stream->next_in_link) {
        int unsent = 0;

        if (stream->channel == NULL && ioctl(stream->fd, SIOCOUTQNSD, &unsent) == 0)
            total += unsent;
    }
    return total >= QUEUE_BYTES;
}

void nc_encode_seed_estimates(struct nc_amst_link *link)
{
    struct nc_hde_chooser *chooser = &link->chooser;

    if (chooser->windows == 0)
        chooser->cores = encoder_cores(link, link_thread_mask(link));
    chooser->queue =
        chooser->raised && has_long_queue(link) ? NC_HDE_QUEUE_LONG : NC_HDE_QUEUE_UNKNOWN;
    if (!chooser->link_known && chooser->windows < ESTIMATE_WINDOWS)
        estimate_link_rate(link);
}

/* Return the streams' highest kernel delivery rate, in bytes per nanosecond. It is valid even after
 * a queue drains, because the kernel measures only while data is in flight. */
static double peak_delivery_rate(const struct nc_amst_link *link)
{
    uint64_t most = 0;
    unsigned waiting = 0;

    for (const struct nc_stream *stream = link->streams; stream != NULL;
         stream = stream->next_in_link) {
        struct tcp_info info;

        if (!read_tcp_info(stream, &info))
            continue;
        if (info.tcpi_notsent_bytes > 0)
            waiting++;
        if (info.tcpi_delivery_rate > most)
            most = info.tcpi_delivery_rate;
    }
    /* If every encoder has a chunk queued, the link is saturated, whatever burst a token bucket
     * allowed. */
    if (waiting > 1 && waiting >= link->chooser.cores)
        return 0;
    /* Cap at the rate limits. */
    if (link->bucket.rate != 0 && most > link->bucket.rate)
        most = link->bucket.rate;
    if (link->engine->bucket.rate != 0 && most > link->engine->bucket.rate)
        most = link->engine->bucket.rate;
    return (double)most * 1e-9;
}

/* Correct the window's wire bytes by TCP's count: a short window ends only a few chunks, and each
 * stream may have sent most of another. Returns whether TCP mostly had nothing to send. */
static bool read_tcp_window(struct nc_amst_link *link, struct nc_hde_window *seen)
{
    struct nc_tcp_totals before = link->window.tcp;
    struct nc_tcp_totals now = {0};

    link->window.tcp = now;
    for (const struct nc_stream *stream = link->streams; stream != NULL;
         stream = stream->next_in_link) {
        struct tcp_info info;

        if (!read_tcp_info(stream, &info))
            return false;
        now.bytes += info.tcpi_bytes_acked;
        now.busy_us += info.tcpi_busy_time;
        now.streams++;
    }
    link->window.tcp = now;
    if (now.streams != before.streams || now.bytes <= before.bytes || now.busy_us < before.busy_us)
        return false;
    seen->wire = (double)(now.bytes - before.bytes);
    return (double)(now.busy_us - before.busy_us) * 1e3 < MIN_BUSY_SHARE * seen->ns;
}

static void report_window(struct nc_amst_link *link, uint64_t now_ns)
{
    struct nc_link_window *window = &link->window;
    struct nc_amst *engine = link->engine;
    uint64_t held_ns = link->info.starved_ns + link->info.window_ns;
    double ns = (double)(now_ns - window->from_ns);
    struct nc_hde_window seen = {.ns = ns,
                                 .wire = (double)window->wire,
                                 .content = (double)window->content,
                                 .now_ns = now_ns};
    uint32_t serving = link_thread_mask(link);
    bool underused = read_tcp_window(link, &seen);
    double idle = 0;

    for (uint32_t i = 0; i < engine->thread_count; i++) {
        uint64_t total = atomic_load_explicit(&engine->threads[i].idle_ns, memory_order_relaxed);

        if ((serving >> i & 1) != 0)
            idle += (double)(total - window->idle_ns[i]) / ns;
        window->idle_ns[i] = total;
    }
    if (serving != 0 && window->from_ns != 0) {
        seen.cores = encoder_cores(link, serving);
        seen.idle = idle / __builtin_popcount(serving);
        seen.held = (double)(held_ns - window->held_ns) > HELD_SHARE * ns * link->stream_count;
        if (seen.idle < NC_HDE_BUSY_IDLE)
            seen.burst = peak_delivery_rate(link);
        else if (underused && link->bucket.rate == 0 && engine->bucket.rate == 0)
            seen.held = true;
        nc_hde_observe(&link->chooser, &seen);
    }
    window->held_ns = held_ns;
    window->from_ns = now_ns;
    window->wire = window->content = 0;
    window->chunks = 0;
}

void nc_encode_record_ack(struct nc_amst_link *link, const struct nc_flight *flight,
                          uint64_t now_ns)
{
    struct nc_link_window *window = &link->window;

    window->wire += flight->wire;
    window->content += flight->bytes;
    window->chunks++;
    if (now_ns - window->from_ns >= MAX_WINDOW_NS ||
        (now_ns - window->from_ns >= nc_hde_window_ns(&link->chooser) &&
         window->chunks >= WINDOW_CHUNKS))
        report_window(link, now_ns);
}
