/* Pages that the other side has in an image, with an NBD server that may lie. */
#include <endian.h>
#include <fcntl.h>

#include "pages_pair.h"

#define BLOCKS 100u /* not a whole number of what is read at once */
#define HOLE 40u    /* the first of 16 without data */
#define REQUEST 28u

enum manner {
    HONEST,
    BACKWARDS, /* answers in the order that nobody expects */
    DAMAGED,
    BROKEN,   /* cannot read its disk */
    INVENTED, /* answers what nobody asked */
    MISSING,  /* has no such export */
    GONE,     /* ends in the middle */
};

struct server {
    int socket;
    enum manner manner;
    uint8_t *image;
};

static bool get(int socket, void *data, size_t size)
{
    return recv(socket, data, size, MSG_WAITALL) == (ssize_t)size;
}

static void say(int socket, const void *data, size_t size)
{
    (void)!send(socket, data, size, MSG_NOSIGNAL);
}

static uint64_t number(const uint8_t *data, size_t bytes)
{
    uint64_t found = 0;

    while (bytes-- > 0)
        found = found << 8 | *data++;
    return found;
}

static void answer(const struct server *server, const uint8_t *request)
{
    uint64_t offset = number(request + 16, 8);
    size_t size = (size_t)number(request + 24, 4);
    uint8_t head[16] = {0x67, 0x44, 0x66, 0x98};

    CHECK(offset + size <= (uint64_t)BLOCKS * PAGE);
    memcpy(head + 8, request + 8, 8);
    if (server->manner == INVENTED)
        head[15] ^= 0x55;
    if (server->manner == BROKEN)
        head[7] = 5;
    say(server->socket, head, sizeof head);
    if (server->manner == BROKEN)
        return;
    if (server->manner == GONE)
        size /= 2;
    say(server->socket, server->image + offset, size);
    if (server->manner == GONE)
        (void)shutdown(server->socket, SHUT_RDWR);
}

static void *serve(void *argument)
{
    const struct server *server = argument;
    uint8_t hello[18] = "NBDMAGICIHAVEOPT";
    uint8_t asked[27];
    uint64_t size = htobe64((uint64_t)BLOCKS * PAGE);
    uint8_t requests[64][REQUEST];
    size_t count = 0;

    hello[17] = 3;
    say(server->socket, hello, sizeof hello);
    if (!get(server->socket, asked, 20 + 7) || server->manner == MISSING) {
        (void)shutdown(server->socket, SHUT_RDWR);
        return NULL;
    }
    CHECK(memcmp(asked + 20, "image/0", 7) == 0);
    say(server->socket, &size, 8);
    say(server->socket, "\0\3", 2);
    while (get(server->socket, requests[count], REQUEST)) {
        uint8_t next;

        count++;
        /* Whoever asks for several at once has said so within that time. */
        if (server->manner == BACKWARDS && count < 64 &&
            (usleep(2000), recv(server->socket, &next, 1, MSG_PEEK | MSG_DONTWAIT) == 1))
            continue;
        while (count > 0)
            answer(server, requests[--count]);
    }
    return NULL;
}

struct served {
    struct server server;
    pthread_t thread;
    int client;
};

static void begin_server(struct served *served, enum manner manner, uint8_t *image)
{
    int ends[2];

    if (socketpair(AF_UNIX, SOCK_STREAM, 0, ends) != 0)
        abort();
    served->client = ends[0];
    served->server = (struct server){.socket = ends[1], .manner = manner, .image = image};
    if (pthread_create(&served->thread, NULL, serve, &served->server) != 0)
        abort();
}

static void end_server(struct served *served)
{
    (void)shutdown(served->client, SHUT_RDWR);
    (void)pthread_join(served->thread, NULL);
    (void)close(served->client);
    (void)close(served->server.socket);
}

static uint8_t *make_image(void)
{
    uint8_t *image = calloc(BLOCKS, PAGE);

    if (image == NULL)
        abort();
    for (unsigned int i = 0; i < BLOCKS; i++)
        if (i < HOLE || i >= HOLE + 16)
            fill(image + (size_t)i * PAGE, i % 50); /* some twice */
    return image;
}

static int make_index(uint8_t *image, enum manner manner, int *ret_code)
{
    /* They share a block, and the last one reaches behind the end. */
    static const uint64_t ranges[] = {
        0, 10 * PAGE + 100, 10 * PAGE + 100, 30 * PAGE - 100, (HOLE + 16) * PAGE, 99 * PAGE};
    char path[] = "/tmp/novacron-index-XXXXXX";
    int file = mkstemp(path);
    struct served served;
    struct nc_err err = {0};

    if (file < 0)
        abort();
    (void)unlink(path);
    begin_server(&served, manner, image);
    *ret_code = nc_pages_index(served.client, ranges, 3, file, &err);
    CHECK((*ret_code == NC_ERR_OK) == (err.reason[0] == '\0'));
    end_server(&served);
    return file;
}

/* A guest with every page of the image in its memory, and others; some change while it moves. */
static void put_guest(struct stream *stream, const uint8_t *image, uint8_t *wanted)
{
    begin(stream);
    for (unsigned int round = 0; round < 2; round++) {
        part(stream);
        for (unsigned int i = 0; i < PAGES; i++) {
            uint8_t *place = wanted + (size_t)i * PAGE;

            if (round == 1 && i % 3 != 0)
                continue;
            if (round == 1 && i % 2 == 0)
                memcpy(place, image + (size_t)(i + 1) % HOLE * PAGE, PAGE);
            else if (round == 1)
                place[i] ^= 1;
            else if (i % 5 == 4)
                fill(place, 1000 + i);
            else
                memcpy(place, image + (size_t)(i * 37 % HOLE) * PAGE, PAGE);
            page(stream, "pc.ram", i, place);
        }
        end(stream);
    }
}

static void move_guest(enum manner manner, int index, struct side *sender, struct side *receiver)
{
    uint8_t *image = make_image();
    uint8_t *wanted = calloc(1, MEMORY);
    struct served served;
    struct stream stream, got;

    if (wanted == NULL)
        abort();
    *receiver = (struct side){.memory = shared_memory(), .images.count = 1};
    *sender = (struct side){.terms = {.budget = MEMORY, .limit = SLOW_LINK},
                            .images = {.count = 1, .files = {index}}};
    put_guest(&stream, image, wanted);
    if (manner == DAMAGED)
        image[37 * PAGE + 5] ^= 1;
    begin_server(&served, manner, image);
    receiver->images.files[0] = served.client;
    got = move(&stream, 1 << 20, sender, receiver);
    end_server(&served);
    if (receiver->code == NC_ERR_OK)
        CHECK(memcmp(receiver->memory, wanted, MEMORY) == 0);
    free(got.bytes);
    free(stream.bytes);
    free(wanted);
    free(image);
    (void)munmap(receiver->memory, MEMORY);
}

static void pages_that_an_image_has_are_not_sent(void)
{
    static const struct {
        enum manner manner;
        int code;
        int damaged;
    } cases[] = {
        {HONEST, NC_ERR_OK, 0},     {BACKWARDS, NC_ERR_OK, 0},      {DAMAGED, NC_ERR_INTEGRITY, 1},
        {BROKEN, NC_ERR_SYSTEM, 1}, {INVENTED, NC_ERR_PROTOCOL, 0}, {MISSING, NC_ERR_CLOSED, 0},
        {GONE, NC_ERR_CLOSED, 0},
    };
    uint8_t *image = make_image();
    int code;
    int index = make_index(image, HONEST, &code);

    CHECK(code == NC_ERR_OK);
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct side sender, receiver;

        move_guest(cases[i].manner, index, &sender, &receiver);
        CHECK(receiver.code == cases[i].code);
        CHECK(receiver.images.damaged == cases[i].damaged);
        if (cases[i].code != NC_ERR_OK) {
            CHECK(receiver.err.reason[0] != '\0');
            continue;
        }
        CHECK_TEXT(receiver.err.reason, "");
        CHECK(sender.code == NC_ERR_OK);
        CHECK(sender.counts.found_pages == PAGES - PAGES / 5);
        CHECK(receiver.counts.found_pages == sender.counts.found_pages);
        /* The codec follows the link's speed, so all other pages may travel uncompressed. The
         * references and all headers fit into one more. */
        CHECK(sender.counts.resent_pages == (PAGES + 2) / 3);
        CHECK(sender.counts.wire_bytes < (PAGES / 5 + sender.counts.resent_pages + 1) * PAGE);
    }
    (void)close(index);
    free(image);
}

static void an_image_that_cannot_be_read_gets_no_index(void)
{
    static const enum manner manners[] = {BROKEN, MISSING, GONE};
    uint8_t *image = make_image();

    for (size_t i = 0; i < sizeof manners / sizeof *manners; i++) {
        int code;
        int file = make_index(image, manners[i], &code);

        CHECK(code != NC_ERR_OK);
        CHECK(lseek(file, 0, SEEK_END) == 0);
        (void)close(file);
    }
    free(image);
}

/* Of another release, or cut off: the guest moves as if there were none. */
static void an_index_that_is_none_costs_bytes_alone(void)
{
    uint8_t *image = make_image();
    struct side sender, receiver;
    int code;
    int file = make_index(image, HONEST, &code);

    CHECK(ftruncate(file, lseek(file, 0, SEEK_END) - 1) == 0);
    move_guest(HONEST, file, &sender, &receiver);
    CHECK(sender.code == NC_ERR_OK && receiver.code == NC_ERR_OK);
    CHECK(sender.counts.found_pages == 0);
    (void)close(file);
    free(image);
}

static void a_peer_that_lies_about_images_is_refused(void)
{
    static const uint8_t lies[][80] = {
        {0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 4, 7, 1, 0, 0},     /* no such image */
        {0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 4, 7, 0, 0, 1},     /* no end */
        {0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 4, 7, 0, 255, 255}, /* too many */
        {0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 4, 7, 0, 0, 0},     /* no key */
        {0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 4, 6, 0, 0, 0},     /* half a key */
        /* behind the end: there is no size yet */
        {0, 0, 0, 0, 0, 0, 0, 54, 0, 0, 0, 54, 6, 0, [46] = 7, [49] = 1},
    };
    uint8_t *image = make_image();
    uint8_t *memory = shared_memory();

    for (size_t i = 0; i < sizeof lies / sizeof *lies; i++) {
        struct side receiver = {.memory = memory, .images.count = 1};
        struct served served;
        int wire[2], target[2];

        if (socketpair(AF_UNIX, SOCK_STREAM, 0, wire) != 0 ||
            socketpair(AF_UNIX, SOCK_STREAM, 0, target) != 0)
            abort();
        begin_server(&served, HONEST, image);
        receiver.images.files[0] = served.client;
        CHECK(write(wire[0], lies[i], sizeof *lies) == sizeof *lies);
        (void)shutdown(wire[0], SHUT_WR);
        receiver.wires.socket = wire[1];
        receiver.qemu = target[0];
        (void)receive_side(&receiver);
        CHECK(receiver.code == NC_ERR_PROTOCOL);
        CHECK(receiver.err.reason[0] != '\0');
        end_server(&served);
        for (int j = 0; j < 2; j++) {
            (void)close(wire[j]);
            (void)close(target[j]);
        }
    }
    free(image);
    (void)munmap(memory, MEMORY);
}

int main(void)
{
    pages_that_an_image_has_are_not_sent();
    lanes_in_use = 2;
    pages_that_an_image_has_are_not_sent();
    an_image_that_cannot_be_read_gets_no_index();
    an_index_that_is_none_costs_bytes_alone();
    a_peer_that_lies_about_images_is_refused();
    return CHECK_RESULT;
}
