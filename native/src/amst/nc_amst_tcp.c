/* Frames over TCP. */
#define _GNU_SOURCE

#include <errno.h>
#include <fcntl.h>
#include <linux/inet_diag.h>
#include <limits.h>
#include <linux/sockios.h>
#include <linux/tcp.h>
#include <netinet/in.h>
#include <stddef.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <unistd.h>

#include "nc_amst_internal.h"

/* A peer whose kernel is silent this long is dead; keepalive covers idle connections.
 * TCP_USER_TIMEOUT would also drop a peer that is not reading because its disk is slow. */
#define DEAD_PEER_TIMEOUT_MS 10000u
/* Liveness check interval while data is unacknowledged, and once sending has gone idle. */
#define CHECK_INTERVAL_NS UINT64_C(10000000)
#define IDLE_CHECK_INTERVAL_MS 1000u
/* Read limit per turn, for fairness among a thread's streams. */
#define MAX_BYTES_PER_TURN (2u * 1024 * 1024)

static int set_int_option(int fd, int level, int name, int value)
{
    return setsockopt(fd, level, name, &value, sizeof value);
}

int nc_tcp_prepare(int fd, struct nc_err *err)
{
    int flags = fcntl(fd, F_GETFL);

    if (flags < 0 || fcntl(fd, F_SETFL, flags | O_NONBLOCK) != 0)
        return nc_err_set(err, NC_ERR_INVALID, errno, "invalid socket descriptor");
    if (set_int_option(fd, IPPROTO_TCP, TCP_NODELAY, 1) != 0)
        return nc_err_set(err, NC_ERR_INVALID, errno, "descriptor is not a TCP socket");
    if (set_int_option(fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, NC_TCP_LOWAT_BYTES) != 0 ||
        set_int_option(fd, SOL_SOCKET, SO_KEEPALIVE, 1) != 0 ||
        set_int_option(fd, IPPROTO_TCP, TCP_KEEPIDLE, 4) != 0 ||
        set_int_option(fd, IPPROTO_TCP, TCP_KEEPINTVL, 2) != 0 ||
        set_int_option(fd, IPPROTO_TCP, TCP_KEEPCNT, 3) != 0)
        return nc_err_set(err, NC_ERR_SYSTEM, errno, "cannot set socket options");
    return NC_ERR_OK;
}

bool nc_tcp_is_dead(const struct tcp_info *info, uint64_t now_ns, uint64_t *silent_ns)
{
    /* A zero-window probe, or data sent after the last ack. Probes and retransmissions back off, so
     * an old ack alone proves nothing. */
    bool awaits_ack =
        info->tcpi_probes > 0 ||
        (info->tcpi_unacked > 0 && info->tcpi_last_ack_recv > info->tcpi_last_data_sent);

    if (!awaits_ack)
        *silent_ns = 0;
    else if (*silent_ns == 0)
        *silent_ns = now_ns;
    /* A busy peer has data outstanding at every check, but its last ack is recent. */
    return awaits_ack && now_ns - *silent_ns >= DEAD_PEER_TIMEOUT_MS * UINT64_C(1000000) &&
           info->tcpi_last_ack_recv >= DEAD_PEER_TIMEOUT_MS;
}

void nc_tcp_check_liveness(struct nc_stream *stream, uint64_t now_ns)
{
    struct tcp_info info;
    socklen_t size = sizeof info;
    int queued_bytes = 0;

    stream->liveness_check_ns = 0;
    memset(&info, 0, sizeof info);
    if (getsockopt(stream->fd, IPPROTO_TCP, TCP_INFO, &info, &size) != 0 ||
        ioctl(stream->fd, SIOCOUTQ, &queued_bytes) != 0 || queued_bytes == 0) {
        stream->silent_ns = 0;
        return;
    }
    /* If a full local queue dropped a packet and no ack is due, Linux retries only after 200 ms,
     * stalling the byte stream on all connections. Setting TCP_NODELAY forces a push. */
    if (info.tcpi_notsent_bytes > 0 && info.tcpi_unacked <= 1)
        (void)set_int_option(stream->fd, IPPROTO_TCP, TCP_NODELAY, 1);
    stream->liveness_check_ns = now_ns + (info.tcpi_last_data_sent < IDLE_CHECK_INTERVAL_MS
                                              ? CHECK_INTERVAL_NS
                                              : IDLE_CHECK_INTERVAL_MS * UINT64_C(1000000));
    if (nc_tcp_is_dead(&info, now_ns, &stream->silent_ns))
        nc_stream_close(stream, NC_ERR_CLOSED, ETIMEDOUT);
}

bool nc_tcp_can_send(const struct nc_stream *stream)
{
    int unsent = 0;

    return ioctl(stream->fd, SIOCOUTQNSD, &unsent) != 0 ||
           unsent < (int)atomic_load(&stream->lowat);
}

size_t nc_tcp_link_backlog(const struct nc_stream *stream)
{
    struct tcp_info info;
    socklen_t size = sizeof info;
    int queued = 0;
    size_t sent;

    if (ioctl(stream->fd, SIOCOUTQ, &queued) != 0 || queued <= 0)
        return 0;
    /* Linux before 5.4 does not tell the receiver's window. */
    if (getsockopt(stream->fd, IPPROTO_TCP, TCP_INFO, &info, &size) != 0 ||
        size < offsetof(struct tcp_info, tcpi_snd_wnd) + sizeof info.tcpi_snd_wnd)
        return (size_t)queued;
    sent = (size_t)info.tcpi_unacked * info.tcpi_snd_mss;
    if (sent < (size_t)queued && sent + 2 * (size_t)info.tcpi_snd_mss >= info.tcpi_snd_wnd)
        return sent;
    return (size_t)queued;
}

void nc_tcp_pace(int fd, uint64_t rate, uint32_t lowat)
{
    /* The kernel takes an unsigned long; ULONG_MAX means unlimited. */
    unsigned long pace = rate == 0 || rate > ULONG_MAX ? ULONG_MAX : (unsigned long)rate;

    /* Errors are ignored: they occur only on a closing socket. */
    (void)setsockopt(fd, SOL_SOCKET, SO_MAX_PACING_RATE, &pace, sizeof pace);
    (void)set_int_option(fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, (int)lowat);
}

/* Send the pending frame with sendmsg. On loopback, sendfile from a memfd reached two thirds of the
 * throughput (one fragment per page), and MSG_ZEROCOPY copies anyway. */
static int send_parts(struct nc_stream *stream)
{
    struct nc_outgoing *out = &stream->out;
    int from = 0;

    for (;;) {
        struct msghdr message = {0};
        ssize_t sent;

        while (from < out->parts && out->part[from].iov_len == 0)
            from++;
        if (from == out->parts)
            return 1;
        message.msg_iov = &out->part[from];
        message.msg_iovlen = (size_t)(out->parts - from);
        sent = sendmsg(stream->fd, &message, MSG_NOSIGNAL | MSG_DONTWAIT);
        if (sent < 0) {
            if (errno == EINTR)
                continue;
            if (errno == EAGAIN || errno == EWOULDBLOCK)
                return 0;
            nc_stream_close(stream, NC_ERR_CLOSED, errno);
            return -1;
        }
        (void)atomic_fetch_add_explicit(&stream->wire_sent_bytes, (uint64_t)sent,
                                        memory_order_relaxed);
        for (int i = from; sent > 0; i++) {
            size_t part = out->part[i].iov_len < (size_t)sent ? out->part[i].iov_len : (size_t)sent;

            out->part[i].iov_base = (uint8_t *)out->part[i].iov_base + part;
            out->part[i].iov_len -= part;
            sent -= (ssize_t)part;
        }
    }
}

/* Copy an aborted object's unsent content into a slab, and release the object. */
static int detach_from_object(struct nc_stream *stream)
{
    struct nc_outgoing *out = &stream->out;
    struct nc_amst_object *object = out->pinned_object;

    out->slab = nc_slab_alloc(stream->thread);
    if (out->slab != NULL) {
        memcpy(out->slab, out->part[1].iov_base, out->part[1].iov_len);
        out->part[1].iov_base = out->slab;
    }
    out->pinned_object = NULL;
    (void)pthread_mutex_lock(&stream->link->lock);
    nc_object_release(object);
    (void)pthread_mutex_unlock(&stream->link->lock);
    if (out->slab == NULL) {
        nc_stream_close(stream, NC_ERR_MEMORY, ENOMEM);
        return -1;
    }
    return 1;
}

int nc_tcp_send(struct nc_stream *stream)
{
    struct nc_outgoing *out = &stream->out;
    bool aborted;
    int sent;

    if (out->pinned_object != NULL) {
        (void)pthread_mutex_lock(&stream->link->lock);
        aborted = out->pinned_object->aborted;
        (void)pthread_mutex_unlock(&stream->link->lock);
        if (aborted && detach_from_object(stream) < 0)
            return -1;
    }
    sent = send_parts(stream);
    if (stream->liveness_check_ns == 0) {
        stream->liveness_check_ns = nc_now_ns() + CHECK_INTERVAL_NS;
        nc_thread_set_timer(stream->thread, stream->liveness_check_ns);
    }
    if (sent == 1 && out->pinned_object != NULL) {
        (void)pthread_mutex_lock(&stream->link->lock);
        nc_object_release(out->pinned_object);
        (void)pthread_mutex_unlock(&stream->link->lock);
        out->pinned_object = NULL;
    }
    return sent;
}

static void handle_disconnect(struct nc_stream *stream, int os_errno)
{
    bool graceful = stream->bye_sent && stream->bye_received && os_errno == 0;

    nc_stream_close(stream, graceful ? NC_ERR_OK : NC_ERR_CLOSED, os_errno);
}

static uint8_t *payload_buffer(struct nc_incoming *in)
{
    return in->arrival != NULL ? in->arrival->payload : in->small;
}

/* Handle a fully received frame. Returns false if the stream failed. */
static bool finish_frame(struct nc_stream *stream, const uint8_t *next_header, size_t next_have)
{
    struct nc_incoming *in = &stream->in;
    int code = nc_stream_handle_frame(stream, in->header, payload_buffer(in));

    nc_pool_free(in->arrival);
    in->arrival = NULL;
    in->want = in->have = 0;
    in->header_have = next_have;
    memcpy(in->header, next_header, next_have);
    return code == NC_ERR_OK;
}

void nc_tcp_receive(struct nc_stream *stream)
{
    struct nc_incoming *in = &stream->in;
    uint8_t next[NC_FRAME_HEADER_BYTES];
    size_t budget = MAX_BYTES_PER_TURN;

    while (budget > 0 && !stream->broken && !nc_stream_full(stream)) {
        bool header = in->header_have < NC_FRAME_HEADER_BYTES;
        struct iovec parts[2] = {
            {.iov_base = header ? in->header + in->header_have : payload_buffer(in) + in->have,
             .iov_len = header ? NC_FRAME_HEADER_BYTES - in->header_have : in->want - in->have},
            {.iov_base = next, .iov_len = sizeof next},
        };
        struct msghdr message = {.msg_iov = parts, .msg_iovlen = header ? 1 : 2};
        ssize_t got = recvmsg(stream->fd, &message, MSG_DONTWAIT);
        size_t taken;

        if (got < 0 && errno == EINTR)
            continue;
        if (got < 0 && (errno == EAGAIN || errno == EWOULDBLOCK)) {
            stream->readable = false;
            return;
        }
        if (got <= 0) {
            handle_disconnect(stream, got < 0 ? errno : 0);
            return;
        }
        taken = (size_t)got;
        budget -= taken < budget ? taken : budget;
        (void)atomic_fetch_add_explicit(&stream->wire_received_bytes, taken, memory_order_relaxed);
        if (header) {
            in->header_have += taken;
        } else {
            size_t here = parts[0].iov_len < taken ? parts[0].iov_len : taken;

            in->have += here;
            if (in->have == in->want && !finish_frame(stream, next, taken - here))
                return;
        }
        while (in->header_have == NC_FRAME_HEADER_BYTES && in->have == in->want) {
            if (in->want == 0 && nc_stream_parse_header(stream) != NC_ERR_OK)
                return;
            if (in->want > sizeof in->small && in->arrival == NULL) {
                in->arrival = nc_arrival_alloc(in->want);
                if (in->arrival == NULL) {
                    nc_stream_close(stream, NC_ERR_MEMORY, ENOMEM);
                    return;
                }
            }
            if (in->want > 0)
                break;
            /* A frame without payload, on a link that does not encrypt. */
            if (!finish_frame(stream, next, 0))
                return;
        }
    }
}

/* --- Statistics --- */

/* Return BBR's RTT without queueing, or 0 for other algorithms. Only BBR measures it, by draining
 * its queue every ten seconds (draft-ietf-ccwg-bbr, 5.3.4). */
static uint32_t base_rtt_us(int fd, const char *congestion)
{
    union tcp_cc_info info;
    socklen_t size = sizeof info;

    memset(&info, 0, sizeof info);
    if (strcmp(congestion, "bbr") != 0 ||
        getsockopt(fd, IPPROTO_TCP, TCP_CC_INFO, &info, &size) != 0 || size < sizeof info.bbr)
        return 0;
    /* All ones before there is a sample. */
    return info.bbr.bbr_min_rtt == UINT32_MAX ? 0 : info.bbr.bbr_min_rtt;
}

static void fill_tcp_stats(struct nc_stream *stream, struct nc_amst_stream_info *ret_info)
{
    struct tcp_info info;
    socklen_t size = sizeof info;

    /* Fields unknown to an older kernel stay zero. */
    memset(&info, 0, sizeof info);
    if (getsockopt(stream->fd, IPPROTO_TCP, TCP_INFO, &info, &size) != 0)
        return;
    ret_info->rtt_us = info.tcpi_rtt;
    ret_info->rttvar_us = info.tcpi_rttvar;
    ret_info->min_rtt_us = info.tcpi_min_rtt;
    ret_info->snd_cwnd = info.tcpi_snd_cwnd;
    ret_info->snd_mss = info.tcpi_snd_mss;
    ret_info->unsent_bytes = info.tcpi_notsent_bytes;
    ret_info->total_retrans = info.tcpi_total_retrans;
    ret_info->segments_out = info.tcpi_data_segs_out;
    ret_info->needless_retrans = info.tcpi_dsack_dups;
    ret_info->delivered = info.tcpi_delivered;
    ret_info->delivered_ce = info.tcpi_delivered_ce;
    ret_info->ecn = (info.tcpi_options & TCPI_OPT_ECN) != 0;
    ret_info->app_limited = info.tcpi_delivery_rate_app_limited;
    ret_info->acked_bytes = info.tcpi_bytes_acked;
    ret_info->delivery_rate = info.tcpi_delivery_rate;
    ret_info->pacing_rate = info.tcpi_pacing_rate;
    ret_info->busy_us = info.tcpi_busy_time;
    ret_info->rwnd_limited_us = info.tcpi_rwnd_limited;
    ret_info->sndbuf_limited_us = info.tcpi_sndbuf_limited;
    size = sizeof ret_info->congestion;
    if (getsockopt(stream->fd, IPPROTO_TCP, TCP_CONGESTION, ret_info->congestion, &size) != 0)
        ret_info->congestion[0] = '\0';
    ret_info->base_rtt_us = base_rtt_us(stream->fd, ret_info->congestion);
}

void nc_amst_link_streams(struct nc_amst_link *link, struct nc_amst_stream_info *ret_streams,
                          size_t capacity, size_t *ret_count)
{
    size_t count = 0;

    (void)pthread_mutex_lock(&link->lock);
    for (struct nc_stream *stream = link->streams; stream != NULL; stream = stream->next_in_link) {
        struct nc_amst_stream_info *info = &ret_streams[count];

        if (count++ >= capacity)
            continue;
        memset(info, 0, sizeof *info);
        info->id = stream->id;
        info->state = atomic_load(&stream->retiring) ? (int)NC_AMST_STREAM_RETIRING : stream->state;
        info->mover = stream->channel != NULL ? NC_AMST_MOVER_RDMA : NC_AMST_MOVER_TCP;
        info->sent_bytes = stream->sent_bytes;
        info->received_bytes = stream->received_bytes;
        info->wire_sent_bytes = atomic_load(&stream->wire_sent_bytes);
        info->wire_received_bytes = atomic_load(&stream->wire_received_bytes);
        info->in_flight_bytes = stream->in_flight_bytes;
        if (stream->channel == NULL)
            fill_tcp_stats(stream, info);
    }
    *ret_count = count;
    (void)pthread_mutex_unlock(&link->lock);
}
