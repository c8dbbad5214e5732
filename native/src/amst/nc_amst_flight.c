/* Tracks unacknowledged frames (flights), and requeues them when a stream fails. */
#include <stdlib.h>

#include "nc_amst_internal.h"

void nc_flight_end(struct nc_stream *stream, struct nc_flight *flight)
{
    struct nc_amst_link *link = stream->link;
    struct nc_amst_object *object = flight->object;

    if (flight->previous != NULL)
        flight->previous->next = flight->next;
    else
        stream->first_flight = flight->next;
    if (flight->next != NULL)
        flight->next->previous = flight->previous;
    else
        stream->last_flight = flight->previous;
    link->in_flight -= flight->credit;
    stream->in_flight_bytes -= flight->credit;
    if (flight->weighted)
        nc_schedule_weighted_ended(link, flight);
    nc_segment_free(flight->segment);
    free(flight);
    nc_object_release(object);
}

bool nc_flight_keep_or_drop(struct nc_stream *stream, struct nc_flight *flight)
{
    if (!flight->object->aborted)
        return true;
    nc_flight_end(stream, flight);
    return false;
}

void nc_flight_mark_built(struct nc_stream *stream, struct nc_flight *flight)
{
    flight->building = false;
    (void)nc_flight_keep_or_drop(stream, flight);
}

static struct nc_flight *find_flight(struct nc_stream *stream, const struct nc_frame_ack *ack)
{
    for (struct nc_flight *flight = stream->first_flight; flight != NULL; flight = flight->next) {
        if (flight->offset == ack->offset && flight->object->number == ack->object &&
            flight->object->generation == ack->generation)
            return flight;
    }
    return NULL;
}

static void requeue_chunks(struct nc_amst_object *object, const struct nc_flight *flight)
{
    for (uint64_t i = flight->first; i < flight->first + flight->count; i++) {
        if (nc_bit(object->done, i))
            continue;
        nc_bit_set(object->todo, i);
        if (i / 64 < object->cursor)
            object->cursor = i / 64;
    }
}

/* Requeue a chunk to be sent whole after the receiver rejected its delta. */
static void handle_base_mismatch(const struct nc_flight *flight)
{
    struct nc_amst_object *object = flight->object;

    if (!flight->delta) {
        /* Otherwise a peer could request the same chunk forever. */
        nc_object_finish(object, NC_ERR_PROTOCOL, 0);
    } else {
        object->coded.refused_bases++;
        nc_bit_set(object->whole, flight->first);
        requeue_chunks(object, flight);
    }
}

/* Account for a flight that the peer has acknowledged. */
static void record_delivery(struct nc_stream *stream, struct nc_flight *flight, uint64_t now_ns)
{
    struct nc_amst_link *link = stream->link;
    struct nc_amst_object *object = flight->object;

    if (flight->frame == NC_FRAME_DATA && now_ns > flight->sent_ns) {
        double took = (double)(now_ns - flight->sent_ns);

        link->ack_ns = link->ack_ns == 0 ? took : link->ack_ns * 0.9 + took * 0.1;
    }
    switch (flight->frame) {
    case NC_FRAME_DATA:
        stream->sent_bytes += flight->bytes;
        link->info.sent_bytes += flight->bytes;
        nc_object_chunks_done(object, flight->first, 1, flight->bytes);
        nc_encode_record_ack(link, flight, now_ns);
        break;
    case NC_FRAME_ZERO:
        object->info.zero_bytes += flight->bytes;
        nc_object_chunks_done(object, flight->first, flight->count, 0);
        break;
    case NC_FRAME_SEGMENT:
        stream->sent_bytes += flight->bytes;
        link->info.sent_bytes += flight->bytes;
        object->info.moved_bytes += flight->bytes;
        nc_pipe_update_progress(object);
        if (object->coding.policy != NC_AMST_CODING_OFF)
            nc_encode_record_ack(link, flight, now_ns);
        break;
    default:
        object->pipe->end_acked = true;
        nc_pipe_update_progress(object);
        break;
    }
}

void nc_link_acknowledge(struct nc_stream *stream, const struct nc_frame_ack *ack, uint64_t now_ns)
{
    struct nc_amst_link *link = stream->link;
    struct nc_amst_object *object;
    struct nc_flight *flight;

    if (ack->kind == NC_ACK_READ || ack->kind == NC_ACK_REFUSED) {
        object = nc_object_find(link->outgoing, ack->object, ack->generation);
        if (object == NULL)
            return;
        if (ack->kind == NC_ACK_REFUSED) {
            if (!object->finished)
                atomic_store(&object->refused, true);
            nc_object_finish(object, nc_frame_error_code(ack->value), (int)ack->offset);
        } else if (object->pipe != NULL && ack->offset > object->pipe->read &&
                   ack->offset <= object->pipe->next) {
            object->pipe->read = ack->offset;
            nc_pipe_update_progress(object);
            nc_lane_wake(object);
        }
        return;
    }
    /* The flight is gone if its object was aborted. */
    flight = find_flight(stream, ack);
    if (flight == NULL)
        return;
    if (ack->kind == NC_ACK_BASE)
        handle_base_mismatch(flight);
    else
        record_delivery(stream, flight, now_ns);
    /* Most streams cannot take the next segment: wake them only if the window was full. */
    if (flight->frame == NC_FRAME_SEGMENT &&
        link->in_flight + link->options.max_chunk <= link->options.send_window)
        nc_lane_wake(flight->object);
    else
        nc_link_wake(link, 1);
    nc_flight_end(stream, flight);
}

void nc_flight_requeue(struct nc_stream *stream)
{
    struct nc_amst_link *link = stream->link;

    while (stream->first_flight != NULL) {
        struct nc_flight *flight = stream->first_flight;
        struct nc_amst_object *object = flight->object;

        if (flight->segment != NULL) {
            flight->segment->next = object->pipe->segments;
            object->pipe->segments = flight->segment;
            flight->segment = NULL;
        } else if (flight->frame == NC_FRAME_END) {
            object->pipe->end_sent = false;
        }
        requeue_chunks(object, flight);
        object->info.resent_bytes += flight->frame == NC_FRAME_ZERO ? 0 : flight->bytes;
        link->info.resent_bytes += flight->frame == NC_FRAME_ZERO ? 0 : flight->bytes;
        nc_flight_end(stream, flight);
    }
}
