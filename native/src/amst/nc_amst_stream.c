/* Stream handshake and frame dispatch. nc_amst_tcp.c and nc_amst_rdma.c are the transports. */
#define _GNU_SOURCE

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "nc_amst_internal.h"
#include "nc_rdma.h"

/* --- Lifecycle --- */

void nc_stream_close(struct nc_stream *stream, int code, int os_errno)
{
    if (stream->broken)
        return;
    stream->broken = true;
    stream->lost_code = code;
    stream->lost_errno = os_errno;
    nc_thread_mark_ready(stream);
}

void nc_stream_free(struct nc_stream *stream)
{
    if (stream->channel != NULL)
        nc_rdma_channel_close(stream->channel);
    else if (stream->fd >= 0)
        (void)close(stream->fd);
    nc_aead_close(stream->sending.aead);
    nc_aead_close(stream->receiving.aead);
    free(stream);
}

static void mark_open(struct nc_stream *stream)
{
    struct nc_amst_link *link = stream->link;

    stream->deadline_ns = 0;
    (void)pthread_mutex_lock(&link->lock);
    stream->state = NC_AMST_STREAM_OPEN;
    nc_pace_rebalance(link);
    nc_notice_post(link->engine, &stream->notice, NC_AMST_STREAM_UP, NC_ERR_OK, 0);
    nc_pipe_resend_acks(link);
    nc_link_wake(link, link->stream_count); /* lanes may have a new home */
    (void)pthread_mutex_unlock(&link->lock);
}

/* Return whether HELLO is still due. Only on RDMA: on TCP it is read before the stream exists. */
static bool awaits_hello(const struct nc_stream *stream)
{
    return stream->channel != NULL && stream->link->options.initiator == 0 &&
           stream->receiving.sequence == 0;
}

void nc_stream_start(struct nc_stream *stream)
{
    bool initiator = stream->link->options.initiator != 0;

    nc_thread_set_timer(stream->thread, stream->deadline_ns);
    if (awaits_hello(stream))
        return;
    if (nc_stream_build_hello(stream, initiator ? NC_FRAME_HELLO : NC_FRAME_HELLO_ACK,
                              stream->out.small) != NC_ERR_OK) {
        nc_stream_close(stream, NC_ERR_SYSTEM, EIO);
        return;
    }
    stream->out.part[0] =
        (struct iovec){.iov_base = stream->out.small, .iov_len = NC_FRAME_HELLO_BYTES};
    stream->out.parts = 1;
    stream->out.active = true;
    if (!initiator)
        mark_open(stream);
}

/* --- Incoming frames --- */

bool nc_stream_full(struct nc_stream *stream)
{
    const struct nc_amst_link *link = stream->link;
    size_t owed;

    (void)pthread_mutex_lock(&stream->link->lock);
    /* Queued acks do not count on RDMA, where only reading reveals room to send them. */
    owed = stream->unanswered + (stream->channel == NULL ? stream->ack_count : 0);
    stream->full = owed > NC_MAX_QUEUED_ACKS - NC_MAX_ACKS_PER_FRAME ||
                   link->held > link->options.receive_window;
    (void)pthread_mutex_unlock(&stream->link->lock);
    return stream->full;
}

void nc_stream_receive(struct nc_stream *stream)
{
    if (nc_stream_full(stream))
        return;
    if (stream->channel != NULL)
        nc_amst_rdma_receive(stream);
    else
        nc_tcp_receive(stream);
}

static int fail_on_bad_frame(struct nc_stream *stream, int code)
{
    (void)pthread_mutex_lock(&stream->link->lock);
    stream->link->info.bad_frames++;
    (void)pthread_mutex_unlock(&stream->link->lock);
    nc_stream_close(stream, code, 0);
    return code;
}

/* Parse stream->in.header and check its type and sequence. Sets in.frame and in.want. */
int nc_stream_parse_header(struct nc_stream *stream)
{
    struct nc_incoming *in = &stream->in;
    const struct nc_direction *receiving = &stream->receiving;
    bool greeting = stream->state == NC_AMST_STREAM_GREETING;
    bool encrypted;
    struct nc_err err;

    if (nc_frame_read(in->header, stream->link->seed, stream->link->options.max_chunk, &in->frame,
                      &err) != NC_ERR_OK)
        return fail_on_bad_frame(stream, NC_ERR_PROTOCOL);
    encrypted = nc_stream_encrypts(stream, &in->frame);
    in->want = in->frame.wire_size + nc_frame_trailer_bytes(&in->frame, encrypted);
    if (greeting != (in->frame.type == NC_FRAME_HELLO_ACK || in->frame.type == NC_FRAME_HELLO) ||
        (in->frame.type == NC_FRAME_HELLO) != awaits_hello(stream) ||
        in->frame.stream != stream->id)
        return fail_on_bad_frame(stream, NC_ERR_PROTOCOL);
    /* Reject a sender that uses a key beyond its limits. */
    if (in->frame.epoch == receiving->epoch && in->frame.sequence == receiving->sequence &&
        (!encrypted ||
         (receiving->sequence < NC_FRAME_EPOCH_FRAMES && receiving->bytes < NC_FRAME_EPOCH_BYTES)))
        return NC_ERR_OK;
    if (encrypted && in->frame.epoch == receiving->epoch + 1 && in->frame.sequence == 0 &&
        receiving->sequence > 0)
        return NC_ERR_OK;
    return fail_on_bad_frame(stream, NC_ERR_PROTOCOL);
}

static int handle_acks(struct nc_stream *stream, const uint8_t *payload)
{
    size_t count = stream->in.frame.wire_size / NC_FRAME_ACK_BYTES;
    uint64_t now = nc_now_ns();
    int code = NC_ERR_OK;
    struct nc_err err;

    (void)pthread_mutex_lock(&stream->link->lock);
    for (size_t i = 0; i < count && code == NC_ERR_OK; i++) {
        struct nc_frame_ack ack;

        code = nc_frame_ack_read(payload + i * NC_FRAME_ACK_BYTES, &ack, &err);
        if (code == NC_ERR_OK)
            nc_link_acknowledge(stream, &ack, now);
    }
    (void)pthread_mutex_unlock(&stream->link->lock);
    return code == NC_ERR_OK ? code : fail_on_bad_frame(stream, NC_ERR_PROTOCOL);
}

int nc_stream_handle_frame(struct nc_stream *stream, const uint8_t *header, uint8_t *payload)
{
    const struct nc_frame *frame = &stream->in.frame;
    uint8_t greeting[NC_FRAME_HELLO_BYTES];
    int code;

    if (frame->type == NC_FRAME_HELLO || frame->type == NC_FRAME_HELLO_ACK) {
        memcpy(greeting, header, NC_FRAME_HEADER_BYTES);
        memcpy(greeting + NC_FRAME_HEADER_BYTES, payload,
               NC_FRAME_HELLO_PAYLOAD_BYTES + NC_CRYPTO_TAG_BYTES);
        if (nc_stream_verify_hello(stream, greeting, frame->type, NULL) != NC_ERR_OK)
            return fail_on_bad_frame(stream, NC_ERR_DENIED);
        if (frame->type == NC_FRAME_HELLO)
            nc_stream_start(stream);
        else
            mark_open(stream);
        return NC_ERR_OK;
    }
    code = nc_stream_unseal(stream, header, payload);
    if (code != NC_ERR_OK)
        return fail_on_bad_frame(stream, code);
    switch (frame->type) {
    case NC_FRAME_DATA:
    case NC_FRAME_ZERO:
        nc_receive(stream, payload);
        return atomic_load(&stream->killed);
    case NC_FRAME_SEGMENT:
    case NC_FRAME_END:
        code = nc_receive_segment(stream, payload);
        return code == NC_ERR_OK ? code : fail_on_bad_frame(stream, code);
    case NC_FRAME_ACK:
        return handle_acks(stream, payload);
    case NC_FRAME_BYE:
        stream->bye_received = true;
        (void)pthread_mutex_lock(&stream->link->lock);
        atomic_store(&stream->retiring, true);
        nc_link_wake(stream->link, stream->link->stream_count); /* lanes may have a new home */
        (void)pthread_mutex_unlock(&stream->link->lock);
        return NC_ERR_OK;
    default:
        return fail_on_bad_frame(stream, NC_ERR_PROTOCOL);
    }
}
