/* A transfer, simulated in small steps of time around the real chooser: threads that encode for
 * their streams, sockets that the link drains, and a receiver that may need the same CPUs. */
#ifndef HDE_WORLD_H
#define HDE_WORLD_H

#include <math.h>

#include "nc_hde.h"

#define MIB 1048576.0
#define ALL_RUNGS ((1u << NC_HDE_RUNGS) - 1)
#define ADAPTIVE (-1)
#define MAX_STREAMS 8
/* As in the engine: a socket takes so many unsent bytes, and wakes its thread at half of them. */
#define SOCKET_BYTES (MIB / 4)
#define FULL_QUEUE_BYTES (MIB / 2)
/* After a pause, a shaped link passes this much of its time at once. */
#define BURST_NS 4e6
#define RECEIVE_BYTES (16 * MIB)
/* Measured CPU time: per chunk for reading and for writing, per wire byte on each side. */
#define READ_NS (0.45 * MIB)
#define WRITE_NS (0.9 * MIB)
#define SAMPLE_NS 30e3
#define WIRE_NS 0.55

struct content {
    int class;
    double size; /* of the codec's input, as a share of the chunk: less than 1 for a delta */
    double encode_ns[NC_HDE_RUNGS];
    double decode_ns[NC_HDE_RUNGS];
    double ratio[NC_HDE_RUNGS];
};

struct setting {
    double link; /* bytes per nanosecond */
    int threads;
    int streams;
    double cores;         /* left for the transfer */
    bool shared;          /* the receiver needs the same ones */
    double hint;          /* bytes per second */
    double source_ns;     /* between two chunks; 0: all are there */
    double slowdown;      /* further CPU time for the same work, as a share */
    double round_trip_ns; /* that the first guess sees; 0: unknown */
    double path_bytes;    /* of each stream, that wait in a shaper or a switch, not in its socket */
};

struct worker {
    double work_ns; /* left of the chunk in hand; 0: waits */
    int stream;
    int rung;
    const struct content *content;
    double wire;
    double encode_ns;
    double turn_at;
    double idle_ns; /* since then */
    double stalled_ns;
    struct nc_hde_queue queue;
};

struct world {
    struct setting setting;
    struct nc_hde_chooser chooser;
    int fixed; /* a rung, or ADAPTIVE */
    struct worker workers[MAX_STREAMS];
    double unsent[MAX_STREAMS];  /* in the socket */
    double pending[MAX_STREAMS]; /* the rest of the frame */
    double tokens;               /* bytes that the link passes at once */
    double unread;               /* wire bytes at the receiver */
    double receiver_work_ns;     /* for these and all that are on their way */
    double on_the_way;
    double now;
    double source_at;
    struct nc_hde_window window;
    double stalled_ns;
    double unread_ns;
    unsigned random;
    int chunks[NC_HDE_RUNGS];
    int samples;
};

static struct world open_world(struct setting setting, int fixed)
{
    struct world world = {.setting = setting, .fixed = fixed, .tokens = MIB, .now = 1, .random = 1};

    nc_hde_open(&world.chooser, ALL_RUNGS, setting.hint);
    if (setting.round_trip_ns > 0)
        nc_hde_expect(&world.chooser, setting.round_trip_ns, 0);
    return world;
}

/* Return a factor around 1: chunks of one kind differ. */
static double scatter(struct world *world)
{
    world->random = world->random * 1103515245u + 12345u;
    return 0.75 + 0.5 * (world->random >> 16 & 1023) / 1023;
}

static double sum_of_streams(const struct world *world, const double *bytes)
{
    double total = 0;

    for (int i = 0; i < world->setting.streams; i++)
        total += bytes[i];
    return total;
}

static double queue_fill(const struct world *world)
{
    return fmin(sum_of_streams(world, world->unsent) / FULL_QUEUE_BYTES, 1);
}

/* A chunk counts from when it is coded, while its thread still seals it. */
static double backlog(const struct world *world)
{
    double total = sum_of_streams(world, world->unsent) + sum_of_streams(world, world->pending);

    for (int i = 0; i < world->setting.threads; i++) {
        const struct worker *worker = &world->workers[i];

        if (worker->work_ns > 0 && worker->work_ns <= WIRE_NS * worker->wire + READ_NS)
            total += worker->wire;
    }
    return total;
}

static void begin_chunk(struct world *world, struct worker *worker, const struct content *content)
{
    double size = content->size * MIB;
    enum nc_hde_why why;

    worker->content = content;
    worker->rung = world->fixed;
    worker->work_ns = READ_NS * (content->size < 1 ? 2 : 1);
    if (world->fixed == ADAPTIVE) {
        worker->queue = (struct nc_hde_queue){
            .fill = queue_fill(world),
            .idle = worker->turn_at > 0 ? fmax(worker->idle_ns - worker->stalled_ns, 0) /
                                              (world->now - worker->turn_at)
                                        : 1,
            .burst = queue_fill(world) <= 0 ? world->setting.link : 0,
            .cores =
                world->setting.threads * (1 - worker->stalled_ns / (world->now - worker->turn_at)),
            .backlog = backlog(world),
            .size = (size_t)size};
        nc_hde_begin_chunk(&world->chooser, &worker->queue);
        if (!nc_hde_is_off(&world->chooser)) {
            world->samples++;
            worker->work_ns += SAMPLE_NS;
        }
        worker->rung = nc_hde_decide(&world->chooser, content->class, &why);
    }
    world->chunks[worker->rung]++;
    worker->turn_at = world->now;
    worker->idle_ns = worker->stalled_ns = 0;
    worker->wire = size / pow(content->ratio[worker->rung], scatter(world));
    worker->encode_ns = size * content->encode_ns[worker->rung] * scatter(world);
    worker->work_ns += worker->encode_ns + WIRE_NS * worker->wire;
}

static void end_chunk(struct world *world, struct worker *worker)
{
    const struct content *content = worker->content;

    if (world->fixed == ADAPTIVE) {
        nc_hde_learn(&world->chooser, content->class, worker->rung, worker->queue.size,
                     (size_t)worker->wire, worker->encode_ns * (1 + world->setting.slowdown));
        worker->queue.fill = queue_fill(world);
        nc_hde_end_chunk(&world->chooser, &worker->queue, (size_t)worker->wire);
    }
    worker->work_ns = 0;
    world->pending[worker->stream] = worker->wire;
    world->on_the_way += worker->wire;
    world->receiver_work_ns +=
        WRITE_NS + WIRE_NS * worker->wire + content->size * MIB * content->decode_ns[worker->rung];
}

/* Fill the sockets of an unoccupied thread, and return one that wants a chunk, or -1. */
static int serve_streams(struct world *world, int thread)
{
    double room = SOCKET_BYTES + world->setting.path_bytes;
    int wanting = -1;

    for (int i = thread; i < world->setting.streams; i += world->setting.threads) {
        bool had_frame = world->pending[i] > 0;

        if (world->unsent[i] >= room - SOCKET_BYTES / 2 && world->workers[thread].idle_ns > 0)
            continue;
        if (had_frame) {
            double taken = fmin(world->pending[i], room - world->unsent[i]);

            world->pending[i] -= taken;
            world->unsent[i] += taken;
        } else if (world->unsent[i] < room &&
                   (wanting < 0 || wanting == world->workers[thread].stream)) {
            wanting = i;
        }
    }
    return wanting;
}

static void drain_sockets(struct world *world, double ns)
{
    double burst = fmin(world->setting.link * BURST_NS, MIB / 2);
    double tokens = fmin(world->tokens, burst) + world->setting.link * ns;
    double room = fmin(tokens, RECEIVE_BYTES - world->unread);
    double total = sum_of_streams(world, world->unsent);

    if (room < fmin(total, tokens))
        world->unread_ns += ns;
    for (int i = 0; i < world->setting.streams; i++)
        world->unsent[i] = total <= room ? 0 : world->unsent[i] * (1 - room / total);
    world->tokens = tokens - fmin(room, total);
    world->unread += fmin(room, total);
    world->window.wire += fmin(room, total);
}

static void run_receiver(struct world *world, double cpu_ns)
{
    double share = fmin(cpu_ns / world->receiver_work_ns, world->unread / world->on_the_way);

    world->unread = fmax(world->unread - share * world->on_the_way, 0);
    world->receiver_work_ns *= 1 - share;
    world->on_the_way *= 1 - share;
}

static void end_window(struct world *world)
{
    world->window.threads = world->setting.threads;
    world->window.stalled = world->stalled_ns / world->window.ns / world->setting.threads;
    world->window.receiver_bound = 2 * world->unread_ns > world->window.ns;
    nc_hde_observe(&world->chooser, &world->window);
    world->window = (struct nc_hde_window){0};
    world->stalled_ns = world->unread_ns = 0;
}

/* Advance by `ns`, and return how many threads had work. */
static int advance(struct world *world, double ns)
{
    const struct setting *setting = &world->setting;
    int receivers = world->unread > 1 ? setting->threads + 1 : 0;
    int busy = 0;
    double speed;

    for (int i = 0; i < setting->threads; i++)
        busy += world->workers[i].work_ns > 0;
    speed = fmin(setting->cores / fmax(busy + (setting->shared ? receivers : 0), 1), 1);
    drain_sockets(world, ns);
    if (receivers > 0)
        run_receiver(world,
                     ns * receivers * (setting->shared ? speed : 4) / (1 + setting->slowdown));
    world->now += ns;
    for (int i = 0; i < setting->threads; i++) {
        struct worker *worker = &world->workers[i];

        if (worker->work_ns <= 0) {
            worker->idle_ns += ns;
            continue;
        }
        world->stalled_ns += ns * (1 - speed);
        worker->stalled_ns += ns * (1 - speed);
        worker->work_ns -= ns * speed / (1 + setting->slowdown);
        if (worker->work_ns <= 0)
            end_chunk(world, worker);
    }
    world->window.ns += ns;
    if (world->window.ns >= (double)nc_hde_window_ns(&world->chooser) &&
        (world->window.wire >= MIB || world->window.ns >= 1e9))
        end_window(world);
    return busy;
}

/* Send `count` chunks, whose content changes every `run` chunks to the next of a list that ends
 * with NULL. Returns the nanoseconds until the last is written. */
static double transfer(struct world *world, const struct content *const *contents, int run,
                       int count)
{
    double began = world->now;
    int kinds = 0;
    int next = 0;
    int busy = 0;

    while (contents[kinds] != NULL)
        kinds++;
    while (next < count || busy > 0 || world->on_the_way > 16) {
        for (int i = 0; i < world->setting.threads; i++) {
            struct worker *worker = &world->workers[i];
            int stream = worker->work_ns > 0 ? -1 : serve_streams(world, i);

            if (stream >= 0 && next < count && world->now >= world->source_at) {
                world->source_at = world->now + world->setting.source_ns;
                worker->stream = stream;
                drain_sockets(world, 0); /* a write hands the link what it takes at once */
                begin_chunk(world, worker, contents[next++ / run % kinds]);
            }
        }
        /* While no thread works, only the link sets the pace. */
        busy = advance(world, busy > 0 ? 50e3 : fmax(50e3, fmin(4e3 / world->setting.link, 1e6)));
    }
    return world->now - began;
}

#endif
