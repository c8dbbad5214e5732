/* QEMU's stream for tests, and both ends of nc_pages.h with a socket or lanes between them. */
#ifndef PAGES_PAIR_H
#define PAGES_PAIR_H

#include <pthread.h>
#include <stdbool.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <unistd.h>

#include "check.h"
#include "nc_pages.h"

#define PAGE NC_PAGES_PAGE
#ifndef PAGES
#define PAGES 64u
#define LONGEST ((size_t)4 << 20)
#endif
#define MEMORY (PAGES * PAGE)
#define SLOW_LINK 20000000u /* a rate limit at which everything that saves bytes pays */
#define OTHER 2u            /* pages of a block that is not shared */

/* A stream as QEMU writes it, and what the waiting QEMU is to make of it. */
struct stream {
    uint8_t *bytes;
    size_t size;
};

static inline void put(struct stream *stream, const void *data, size_t size)
{
    memcpy(stream->bytes + stream->size, data, size);
    stream->size += size;
}

static inline void put_number(struct stream *stream, uint64_t number, unsigned int bytes)
{
    while (bytes-- > 0) {
        uint8_t byte = (uint8_t)(number >> 8 * bytes);

        put(stream, &byte, 1);
    }
}

static inline void put_name(struct stream *stream, const char *name)
{
    put_number(stream, strlen(name), 1);
    put(stream, name, strlen(name));
}

static inline void begin(struct stream *stream)
{
    stream->bytes = malloc(LONGEST);
    stream->size = 0;
    if (stream->bytes == NULL)
        abort();
    put(stream, "QEVM", 4);
    put_number(stream, 3, 4);
    put_number(stream, 7, 1);
    put_number(stream, 5, 4);
    put(stream, "pc-i4", 5);
    put_number(stream, 8, 1); /* a command with one byte of data */
    put_number(stream, 1, 2);
    put_number(stream, 1, 2);
    put_number(stream, 9, 1);
    put_number(stream, 1, 1);
    put_number(stream, 0, 4); /* the section's id */
    put_name(stream, "ram");
    put_number(stream, 0, 4);
    put_number(stream, 4, 4);
    put_number(stream, MEMORY + OTHER * PAGE + 4, 8);
    put_name(stream, "pc.ram");
    put_number(stream, MEMORY, 8);
    put_name(stream, "vga.vram");
    put_number(stream, OTHER * PAGE, 8);
    put_number(stream, 0x10, 8);
    put_number(stream, 0x7e, 1);
    put_number(stream, 0, 4);
}

static inline void part(struct stream *stream)
{
    put_number(stream, 2, 1);
    put_number(stream, 0, 4);
}

static inline void page(struct stream *stream, const char *block, uint64_t number,
                        const uint8_t *content)
{
    put_number(stream, number * PAGE + 8 + (block == NULL ? 0x20 : 0), 8);
    if (block != NULL)
        put_name(stream, block);
    put(stream, content, PAGE);
}

static inline void zero(struct stream *stream, const char *block, uint64_t number, uint8_t filled)
{
    put_number(stream, number * PAGE + 2 + (block == NULL ? 0x20 : 0), 8);
    if (block != NULL)
        put_name(stream, block);
    put(stream, &filled, 1);
}

static inline void end(struct stream *stream)
{
    put_number(stream, 0x10, 8);
    put_number(stream, 0x7e, 1);
    put_number(stream, 0, 4);
}

struct side {
    int qemu;
    struct nc_pages_wires wires;
    uint8_t *memory;
    const struct nc_guest_ram *ram; /* instead of `memory` */
    struct nc_pages_terms terms;
    struct nc_pages_images images;
    struct nc_pages_counts counts;
    struct nc_err err;
    int code;
    struct side *peer;
};

/* Return the place of lane `i`, or after the last that of the state lane. */
static inline struct nc_handover **lane_of(struct side *side, int i)
{
    return i < side->wires.lanes ? &side->wires.pages[i] : &side->wires.state;
}

/* What a node does when its call has returned. */
static inline void hang_up(struct side *side)
{
    (void)shutdown(side->qemu, SHUT_RDWR);
    if (side->wires.socket >= 0)
        (void)shutdown(side->wires.socket, SHUT_RDWR);
    for (int i = 0; side->wires.socket < 0 && i <= side->wires.lanes; i++)
        nc_handover_abandon(*lane_of(side, i));
}

static inline void open_lanes(struct side *side, int lanes, size_t buffer_bytes)
{
    side->wires = (struct nc_pages_wires){.socket = -1, .lanes = lanes};
    for (int i = 0; i <= lanes; i++)
        if (nc_handover_open(buffer_bytes, buffer_bytes, lane_of(side, i), NULL) != NC_ERR_OK)
            abort();
}

static inline void close_lanes(struct side *side)
{
    for (int i = 0; side->wires.socket < 0 && i <= side->wires.lanes; i++)
        nc_handover_close(*lane_of(side, i));
}

static inline void *send_side(void *argument)
{
    struct side *side = argument;

    side->code = nc_pages_send(side->qemu, &side->wires, &side->terms, &side->images, &side->counts,
                               &side->err);
    hang_up(side);
    return NULL;
}

static inline void *receive_side(void *argument)
{
    struct side *side = argument;
    const struct nc_guest_ram ram =
        side->ram ? *side->ram : (struct nc_guest_ram){.memory = side->memory, .size = MEMORY};

    side->code =
        nc_pages_receive(&side->wires, side->qemu, &ram, &side->images, &side->counts, &side->err);
    hang_up(side);
    if (side->code != NC_ERR_OK && side->peer != NULL)
        __atomic_store_n(&side->peer->terms.cancelled, 1, __ATOMIC_RELAXED);
    return NULL;
}

struct feed {
    int socket;
    const struct stream *stream;
    size_t step;
};

static inline void *feed(void *argument)
{
    const struct feed *feed = argument;
    size_t at = 0;

    while (at < feed->stream->size) {
        size_t size = feed->stream->size - at;
        ssize_t sent = send(feed->socket, feed->stream->bytes + at,
                            size < feed->step ? size : feed->step, MSG_NOSIGNAL);

        if (sent <= 0)
            break;
        at += (size_t)sent;
    }
    (void)shutdown(feed->socket, SHUT_WR);
    return NULL;
}

/* How move() connects the ends; 0: by a socket. */
static int lanes_in_use;

/* Run both ends; returns what the waiting QEMU got. */
static inline struct stream move(const struct stream *stream, size_t step, struct side *sender,
                                 struct side *receiver)
{
    struct stream got = {.bytes = malloc(LONGEST * 2)};
    int source[2], wire[2], target[2];
    struct feed feeding;
    pthread_t threads[3];
    ssize_t size;

    if (got.bytes == NULL || socketpair(AF_UNIX, SOCK_STREAM, 0, source) != 0 ||
        socketpair(AF_UNIX, SOCK_STREAM, 0, wire) != 0 ||
        socketpair(AF_UNIX, SOCK_STREAM, 0, target) != 0)
        abort();
    feeding = (struct feed){.socket = source[0], .stream = stream, .step = step};
    sender->qemu = source[1];
    sender->wires = (struct nc_pages_wires){.socket = wire[0], .lanes = 2};
    receiver->qemu = target[0];
    receiver->wires = (struct nc_pages_wires){.socket = wire[1]};
    receiver->peer = sender;
    if (lanes_in_use > 0) {
        open_lanes(sender, lanes_in_use, NC_HANDOVER_MAX_BYTES);
        receiver->wires = sender->wires;
    }
    if (pthread_create(&threads[0], NULL, feed, &feeding) != 0 ||
        pthread_create(&threads[1], NULL, send_side, sender) != 0 ||
        pthread_create(&threads[2], NULL, receive_side, receiver) != 0)
        abort();
    while ((size = read(target[1], got.bytes + got.size, LONGEST * 2 - got.size)) > 0)
        got.size += (size_t)size;
    for (int i = 0; i < 3; i++)
        (void)pthread_join(threads[i], NULL);
    close_lanes(sender);
    for (int i = 0; i < 2; i++) {
        (void)close(source[i]);
        (void)close(wire[i]);
        (void)close(target[i]);
    }
    return got;
}

static inline uint8_t *shared_memory(void)
{
    uint8_t *memory = mmap(NULL, MEMORY, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);

    if (memory == MAP_FAILED)
        abort();
    memset(memory, 0x5a, MEMORY); /* as a QEMU may have left it */
    return memory;
}

static inline void fill(uint8_t *content, unsigned int seed)
{
    for (size_t i = 0; i < PAGE; i++) {
        seed = seed * 1103515245u + 12345u;
        content[i] = (uint8_t)(seed >> 16);
    }
}

#endif
