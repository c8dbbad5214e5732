/* RDMA transport. Each frame is one message, built in its send slot and copied out of its receive
 * slot before it is unsealed. */
#include <errno.h>
#include <string.h>

#include "nc_amst_internal.h"
#include "nc_rdma.h"

#define MAX_MESSAGES_PER_TURN 4

bool nc_amst_rdma_acquire_slot(struct nc_stream *stream)
{
    if (stream->out.slab == NULL)
        stream->out.slab = nc_rdma_channel_acquire(stream->channel, &stream->slot);
    return stream->out.slab != NULL;
}

static void handle_channel_error(struct nc_stream *stream, const struct nc_err *err)
{
    /* After both BYEs, an error only means that the peer closed first. */
    if (stream->bye_sent && stream->bye_received) {
        nc_stream_close(stream, NC_ERR_OK, 0);
        return;
    }
    (void)pthread_mutex_lock(&stream->link->lock);
    nc_link_kill(stream, err->code, err->reason);
    (void)pthread_mutex_unlock(&stream->link->lock);
    nc_stream_close(stream, err->code, err->os_errno);
}

int nc_amst_rdma_send(struct nc_stream *stream)
{
    struct nc_outgoing *out = &stream->out;
    size_t size = out->part[0].iov_len;
    struct nc_err err;

    if (!nc_amst_rdma_acquire_slot(stream))
        return 0;
    if (out->part[0].iov_base != out->slab)
        memcpy(out->slab, out->part[0].iov_base, size);
    out->slab = NULL;
    if (nc_rdma_channel_post(stream->channel, stream->slot, (uint32_t)size, &err) != NC_ERR_OK) {
        handle_channel_error(stream, &err);
        return -1;
    }
    (void)atomic_fetch_add_explicit(&stream->wire_sent_bytes, size, memory_order_relaxed);
    return 1;
}

static int handle_message(struct nc_stream *stream, const struct nc_rdma_message *message)
{
    struct nc_incoming *in = &stream->in;
    uint8_t *payload;
    int code;

    if (message->size < NC_FRAME_HEADER_BYTES) {
        nc_stream_close(stream, NC_ERR_PROTOCOL, 0);
        return NC_ERR_PROTOCOL;
    }
    memcpy(in->header, message->data, NC_FRAME_HEADER_BYTES);
    code = nc_stream_parse_header(stream);
    if (code != NC_ERR_OK)
        return code;
    if (message->size != NC_FRAME_HEADER_BYTES + in->want) {
        nc_stream_close(stream, NC_ERR_PROTOCOL, 0);
        return NC_ERR_PROTOCOL;
    }
    (void)atomic_fetch_add_explicit(&stream->wire_received_bytes, message->size,
                                    memory_order_relaxed);
    /* Anyone with the slot's key, which is sent in clear, can overwrite the slot at any time:
     * verify and write a private copy. */
    payload = in->small;
    if (in->want > sizeof in->small) {
        in->arrival = nc_arrival_alloc(in->want);
        if (in->arrival == NULL) {
            nc_stream_close(stream, NC_ERR_MEMORY, ENOMEM);
            return NC_ERR_MEMORY;
        }
        payload = in->arrival->payload;
    }
    memcpy(payload, message->data + NC_FRAME_HEADER_BYTES, in->want);
    code = nc_stream_handle_frame(stream, in->header, payload);
    nc_pool_free(in->arrival);
    in->arrival = NULL;
    return code;
}

void nc_amst_rdma_receive(struct nc_stream *stream)
{
    struct nc_rdma_message messages[MAX_MESSAGES_PER_TURN];
    size_t count = 0;
    int room = 0;
    struct nc_err err;

    if (nc_rdma_channel_poll(stream->channel, messages, MAX_MESSAGES_PER_TURN, &count, &room,
                             &err) != NC_ERR_OK) {
        handle_channel_error(stream, &err);
        return;
    }
    if (room != 0)
        stream->blocked = false;
    if (count < MAX_MESSAGES_PER_TURN)
        stream->readable = false;
    for (size_t i = 0; i < count && !stream->broken; i++) {
        if (handle_message(stream, &messages[i]) != NC_ERR_OK)
            return;
        if (nc_rdma_channel_release(stream->channel, messages[i].slot, &err) != NC_ERR_OK)
            handle_channel_error(stream, &err);
    }
    /* RDMA has no EOF, so close after both BYEs. Wait for delivery first: closing a queue pair
     * discards its pending sends. */
    if (stream->bye_sent && stream->bye_received && !stream->out.active &&
        nc_rdma_channel_delivered(stream->channel))
        nc_stream_close(stream, NC_ERR_OK, 0);
}
