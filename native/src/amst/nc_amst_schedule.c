/* Chooses what a stream sends next.
 *
 * Streams pull the most urgent work when they have room, so a slow stream takes less. An idle
 * stream may resend (hedge) a chunk that is overdue on another; frames carry their offset, so
 * duplicates are harmless. It does not while the link is full, where the copy would only compete.
 */
#include <stdlib.h>

#include "nc_amst_internal.h"

/* Hedge a chunk after this multiple of the usual ack latency. Below the floor, a duplicate costs
 * more than it gains. */
#define HEDGE_FACTOR 2.0
#define HEDGE_FLOOR_NS UINT64_C(20000000)
/* Control traffic may exceed a rate limit by this much; other classes repay the debt. */
#define CONTROL_OVERDRAFT_BYTES (64u * 1024)
/* Window credit used by a frame without content. */
#define MIN_CREDIT_BYTES 64
/* Smoothing factor of an object's estimated encoding savings. */
#define SAVINGS_ALPHA 0.25
/* Beside a pipe with precedence, one frame of the weighted classes is in flight at a time, and is
 * followed by a pause of this multiple of its duration. */
#define TRICKLE_PAUSE_FACTOR 20
#define MAX_TRICKLE_PAUSE_NS UINT64_C(5000000000)
#define TRICKLE_POLL_NS UINT64_C(50000000)

static struct nc_flight *new_flight(struct nc_stream *stream, struct nc_amst_object *object,
                                    uint8_t frame, uint64_t now_ns)
{
    struct nc_flight *flight = calloc(1, sizeof *flight);

    if (flight == NULL)
        return NULL; /* the work stays queued for a later turn */
    flight->object = object;
    object->users++;
    flight->frame = frame;
    flight->credit = MIN_CREDIT_BYTES;
    flight->sent_ns = now_ns;
    flight->building = true;
    flight->weighted = object->class != NC_AMST_CLASS_CONTROL;
    stream->link->weighted_flights += flight->weighted;
    flight->previous = stream->last_flight;
    if (stream->last_flight != NULL)
        stream->last_flight->next = flight;
    else
        stream->first_flight = flight;
    stream->last_flight = flight;
    return flight;
}

static void charge_rate_limits(struct nc_stream *stream, struct nc_amst_object *object,
                               int64_t bytes)
{
    struct nc_amst *engine = stream->link->engine;

    nc_bucket_take(&object->bucket, bytes);
    nc_bucket_take(&stream->link->bucket, bytes);
    stream->link->served[object->class] +=
        (double)bytes / (double)stream->link->weights[object->class];
    (void)pthread_mutex_lock(&engine->lock);
    nc_bucket_take(&engine->bucket, bytes);
    (void)pthread_mutex_unlock(&engine->lock);
}

void nc_flight_charge(struct nc_stream *stream, struct nc_flight *flight)
{
    stream->link->in_flight += flight->credit;
    stream->in_flight_bytes += flight->credit;
    flight->charged = (uint64_t)((double)flight->bytes * (1 - flight->object->saved_share));
    charge_rate_limits(stream, flight->object, (int64_t)flight->charged);
}

void nc_flight_shrink(struct nc_stream *stream, struct nc_flight *flight, uint64_t wire)
{
    uint64_t credit = wire > MIN_CREDIT_BYTES ? wire : MIN_CREDIT_BYTES;

    if (credit < flight->credit) {
        stream->link->in_flight -= flight->credit - credit;
        stream->in_flight_bytes -= flight->credit - credit;
        flight->credit = credit;
    }
    charge_rate_limits(stream, flight->object, (int64_t)wire - (int64_t)flight->charged);
    flight->charged = wire;
}

void nc_flight_set_wire_size(struct nc_stream *stream, struct nc_flight *flight, uint64_t wire)
{
    struct nc_amst_object *object = flight->object;
    double saved = wire < flight->bytes ? 1 - (double)wire / (double)flight->bytes : 0;

    flight->wire = wire;
    object->saved_share += (saved - object->saved_share) * SAVINGS_ALPHA;
    nc_flight_shrink(stream, flight, wire);
}

static bool next_unsent_chunk(struct nc_amst_object *object, uint64_t *ret_index)
{
    uint64_t words = (object->chunks + 63) / 64;

    for (; object->cursor < words; object->cursor++) {
        uint64_t word = object->todo[object->cursor];

        if (word != 0) {
            *ret_index = object->cursor * 64 + (uint64_t)__builtin_ctzll(word);
            return true;
        }
    }
    return false;
}

static bool pick_chunk(struct nc_stream *stream, struct nc_amst_object *object, uint64_t now_ns,
                       struct nc_work *ret_work)
{
    struct nc_flight *flight;
    uint64_t index;

    if (!next_unsent_chunk(object, &index))
        return false;
    flight = new_flight(stream, object, NC_FRAME_DATA, now_ns);
    if (flight == NULL)
        return false;
    nc_bit_clear(object->todo, index);
    flight->first = index;
    flight->count = 1;
    flight->offset = index * object->chunk;
    flight->bytes = nc_object_chunk_size(object, index);
    flight->credit = flight->bytes;
    nc_flight_charge(stream, flight);
    *ret_work = (struct nc_work){NC_WORK_CHUNK, object, flight};
    return true;
}

static bool pick_pipe(struct nc_stream *stream, struct nc_amst_object *object, uint64_t now_ns,
                      struct nc_work *ret_work)
{
    struct nc_pipe *pipe = object->pipe;
    struct nc_segment *resend = pipe->segments;
    struct nc_flight *flight;

    if (resend == NULL && pipe->end_known) {
        if (pipe->end_sent)
            return false;
        flight = new_flight(stream, object, NC_FRAME_END, now_ns);
        if (flight == NULL)
            return false;
        pipe->end_sent = true;
        flight->offset = pipe->end;
        nc_flight_charge(stream, flight);
        *ret_work = (struct nc_work){NC_WORK_END, object, flight};
        return true;
    }
    if (resend == NULL && (pipe->busy || pipe->waiting || pipe->next - pipe->read >= pipe->window ||
                           !nc_lane_may_send(object, stream)))
        return false;
    flight = new_flight(stream, object, NC_FRAME_SEGMENT, now_ns);
    if (flight == NULL)
        return false;
    if (resend != NULL) {
        pipe->segments = resend->next;
        resend->next = NULL;
        flight->segment = resend;
        flight->offset = resend->offset;
        flight->bytes = flight->credit = resend->size;
        nc_flight_charge(stream, flight);
    } else {
        flight->credit = 0;
        pipe->busy = true; /* the flight is charged once its size is known */
    }
    *ret_work = (struct nc_work){NC_WORK_SEGMENT, object, flight};
    return true;
}

/* Move the object to the end of its class, for round-robin. */
static void rotate_in_class(struct nc_amst_link *link, struct nc_amst_object *object)
{
    struct nc_amst_object **at = &link->outgoing;

    if (object->next == NULL || object->next->class != object->class)
        return;
    while (*at != object)
        at = &(*at)->next;
    *at = object->next;
    while (*at != NULL && (*at)->class == object->class)
        at = &(*at)->next;
    object->next = *at;
    *at = object;
}

static bool pick_hedge(struct nc_stream *stream, uint64_t now_ns, struct nc_work *ret_work,
                       uint64_t *ret_wake_ns)
{
    struct nc_amst_link *link = stream->link;
    struct nc_flight *oldest = NULL;
    struct nc_stream *holder = NULL;
    struct nc_flight *copy;
    uint64_t hedge_delay_ns = (uint64_t)(link->ack_ns * HEDGE_FACTOR);

    if (link->ack_ns == 0)
        return false;
    if (hedge_delay_ns < HEDGE_FLOOR_NS)
        hedge_delay_ns = HEDGE_FLOOR_NS;
    for (struct nc_stream *other = link->streams; other != NULL; other = other->next_in_link) {
        struct nc_flight *flight = other->first_flight;

        if (other == stream)
            continue;
        while (flight != NULL &&
               (flight->hedged || flight->frame != NC_FRAME_DATA || flight->object->finished ||
                flight->object->paused || nc_bit(flight->object->done, flight->first)))
            flight = flight->next;
        if (flight != NULL && (oldest == NULL || flight->sent_ns < oldest->sent_ns)) {
            oldest = flight;
            holder = other;
        }
    }
    if (oldest == NULL || holder == NULL)
        return false;
    if (now_ns < oldest->sent_ns + hedge_delay_ns) {
        *ret_wake_ns = oldest->sent_ns + hedge_delay_ns;
        return false;
    }
    if (nc_gauge_is_link_bound(holder, stream, now_ns, ret_wake_ns))
        return false;
    copy = new_flight(stream, oldest->object, NC_FRAME_DATA, now_ns);
    if (copy == NULL)
        return false;
    oldest->hedged = copy->hedged = true;
    copy->first = oldest->first;
    copy->count = 1;
    copy->offset = oldest->offset;
    copy->bytes = copy->credit = oldest->bytes;
    copy->object->info.resent_bytes += copy->bytes;
    link->info.resent_bytes += copy->bytes;
    link->info.hedged_chunks++;
    nc_flight_charge(stream, copy);
    *ret_work = (struct nc_work){NC_WORK_CHUNK, copy->object, copy};
    return true;
}

static uint64_t rate_limit_delay_ns(struct nc_amst_link *link, uint64_t now_ns)
{
    struct nc_amst *engine = link->engine;
    uint64_t wait = nc_bucket_delay_ns(&link->bucket, now_ns);
    uint64_t pace_wait = nc_bucket_delay_ns(&link->pace, now_ns);
    uint64_t engine_wait;

    (void)pthread_mutex_lock(&engine->lock);
    engine_wait = nc_bucket_delay_ns(&engine->bucket, now_ns);
    (void)pthread_mutex_unlock(&engine->lock);
    wait = wait > pace_wait ? wait : pace_wait;
    return wait > engine_wait ? wait : engine_wait;
}

/* State of one search for work. */
struct search {
    struct nc_stream *stream;
    uint64_t now_ns;
    struct nc_work *work;
    uint64_t wake_ns; /* 0: when woken */
    enum nc_idle why;
};

static void wait_until(struct search *search, uint64_t at_ns)
{
    if (search->wake_ns == 0 || at_ns < search->wake_ns)
        search->wake_ns = at_ns;
    search->why = NC_IDLE_LIMITED;
}

static bool pick_from_class(struct search *search, uint32_t class)
{
    struct nc_amst_link *link = search->stream->link;
    struct nc_amst_object *object = link->outgoing;

    while (object != NULL && object->class < class)
        object = object->next;
    for (; object != NULL && object->class == class; object = object->next) {
        uint64_t wait;

        if (object->paused || object->finished || object->aborted)
            continue;
        wait = nc_bucket_delay_ns(&object->bucket, search->now_ns);
        if (wait != 0) {
            wait_until(search, search->now_ns + wait);
            continue;
        }
        if (object->pipe != NULL
                ? pick_pipe(search->stream, object, search->now_ns, search->work)
                : pick_chunk(search->stream, object, search->now_ns, search->work)) {
            rotate_in_class(link, object);
            return true;
        }
    }
    return false;
}

/* Pick work by start-time fair queueing (Goyal, Vin and Cheng, SIGCOMM 1996): the class with the
 * least weighted service goes first, and idle classes earn no credit. Deficit round-robin would
 * give the same shares, but in longer bursts. */
static bool pick_by_weight(struct search *search)
{
    struct nc_amst_link *link = search->stream->link;
    uint32_t left = 0;

    for (uint32_t class = NC_AMST_CLASS_CONTROL + 1; class < NC_AMST_CLASSES; class++) {
        left |= 1u << class;
        if ((link->backlogged >> class & 1) == 0 && link->served[class] < link->virtual_now)
            link->served[class] = link->virtual_now;
    }
    while (left != 0) {
        uint32_t first = NC_AMST_CLASSES;
        double start;

        for (uint32_t class = 0; class < NC_AMST_CLASSES; class++) {
            if ((left >> class & 1) != 0 &&
                (first == NC_AMST_CLASSES || link->served[class] < link->served[first]))
                first = class;
        }
        start = link->served[first];
        if (pick_from_class(search, first)) {
            link->backlogged |= 1u << first;
            link->virtual_now = start;
            return true;
        }
        link->backlogged &= ~(1u << first);
        left &= ~(1u << first);
    }
    return false;
}

/* Pick control work, which does not wait for other classes' rate-limit debt. */
static bool pick_control(struct search *search, bool held)
{
    struct nc_amst_link *link = search->stream->link;

    if (!held)
        link->borrowed = 0;
    else if (link->borrowed >= CONTROL_OVERDRAFT_BYTES)
        return false;
    if (!pick_from_class(search, NC_AMST_CLASS_CONTROL))
        return false;
    if (held) /* a pipe's size is not known yet: assume the maximum */
        link->borrowed += search->work->flight->bytes != 0 ? search->work->flight->bytes
                                                           : search->work->object->chunk;
    return true;
}

/* Return whether a pipe has precedence, and there is something that it precedes. */
static bool is_preceded(const struct nc_amst_link *link)
{
    const struct nc_amst_object *object = link->outgoing;
    bool precedes = false;

    for (; object != NULL && object->class == NC_AMST_CLASS_CONTROL; object = object->next)
        precedes |= object->pipe != NULL && object->pipe->precedes && !object->finished;
    return precedes && object != NULL;
}

void nc_schedule_weighted_ended(struct nc_amst_link *link, const struct nc_flight *flight)
{
    uint64_t now_ns;
    uint64_t pause_ns;

    link->weighted_flights--;
    if (!is_preceded(link))
        return;
    now_ns = nc_now_ns();
    pause_ns = (now_ns - flight->sent_ns) * TRICKLE_PAUSE_FACTOR;
    link->trickle_ns = now_ns + (pause_ns < MAX_TRICKLE_PAUSE_NS ? pause_ns : MAX_TRICKLE_PAUSE_NS);
}

/* Return whether the weighted classes must wait for a pipe with precedence. */
static bool must_yield(struct search *search)
{
    const struct nc_amst_link *link = search->stream->link;
    uint64_t at_ns = search->now_ns + TRICKLE_POLL_NS;

    if (!is_preceded(link) || (link->weighted_flights == 0 && search->now_ns >= link->trickle_ns))
        return false;
    if (link->weighted_flights == 0 && link->trickle_ns < at_ns)
        at_ns = link->trickle_ns;
    /* Not counted as a rate limit: the codec chooser would take the trickle for the link's rate. */
    if (search->wake_ns == 0 || at_ns < search->wake_ns)
        search->wake_ns = at_ns;
    return true;
}

static enum nc_idle find_work(struct search *search)
{
    uint64_t held = rate_limit_delay_ns(search->stream->link, search->now_ns);

    if (pick_control(search, held != 0))
        return NC_IDLE_EMPTY;
    if (held != 0) {
        wait_until(search, search->now_ns + held);
        return NC_IDLE_LIMITED;
    }
    if (!nc_pace_is_sender(search->stream) || must_yield(search))
        return search->why;
    if (pick_by_weight(search))
        return NC_IDLE_EMPTY;
    if (search->why == NC_IDLE_EMPTY)
        (void)pick_hedge(search->stream, search->now_ns, search->work, &search->wake_ns);
    return search->why;
}

enum nc_idle nc_schedule(struct nc_stream *stream, uint64_t now_ns, struct nc_work *ret_work,
                         uint64_t *ret_wake_ns)
{
    struct nc_amst_link *link = stream->link;
    struct search search = {
        .stream = stream, .now_ns = now_ns, .work = ret_work, .why = NC_IDLE_EMPTY};
    enum nc_idle why;

    *ret_work = (struct nc_work){NC_WORK_NONE, NULL, NULL};
    *ret_wake_ns = 0;
    nc_pace_charge(stream);
    if (atomic_load(&stream->retiring)) {
        if (stream->first_flight == NULL && !stream->bye_sent)
            ret_work->kind = NC_WORK_BYE;
        return NC_IDLE_EMPTY;
    }
    if (link->in_flight > 0 &&
        link->in_flight + link->options.max_chunk > link->options.send_window)
        return NC_IDLE_WINDOW;
    why = find_work(&search);
    *ret_wake_ns = search.wake_ns;
    return why;
}
