/* Random streams over lanes that lag and break. The first argument is the number of seeds. */
#define PAGES (18u * 512 + 2)
#define LONGEST ((size_t)24 << 20)
#include "pages_pair.h"

enum fault { NONE, LOST_LINK, SHORT_LANE, CANCELLED, FAULTS };

static unsigned int below(unsigned int *seed, unsigned int limit)
{
    return (unsigned int)rand_r(seed) % limit;
}

struct guest {
    struct stream stream;
    struct stream expected; /* by the destination QEMU */
    uint8_t *wanted;
    /* For each page: QEMU must not get more bytes than this before its last version has landed. */
    size_t due[PAGES];
};

static void write_page(struct guest *g, unsigned int *seed, unsigned int number, const char *block)
{
    uint8_t *place = g->wanted + (size_t)number * PAGE;
    unsigned int how = below(seed, 12);

    g->due[number] = g->expected.size;
    if (how < 2) {
        memset(place, (int)how, PAGE);
        zero(&g->stream, block, number, (uint8_t)how);
        return;
    }
    if (how == 2)
        fill(place, below(seed, 1000));
    for (unsigned int i = 4; i < how; i++)
        place[below(seed, PAGE)] ^= (uint8_t)(1 + below(seed, 255));
    page(&g->stream, block, number, place);
}

/* The pages in use: where one lane's region meets the next, and enough for a full batch. */
static bool is_near_edge(size_t page)
{
    return (page + 6) % 512 < 12 || page < 250;
}

/* Dense and sparse rounds over the same few pages of each region, with data for QEMU between. */
static void make_guest(struct guest *g, unsigned int *seed)
{
    uint8_t content[PAGE];

    fill(content, 7);
    begin(&g->stream);
    begin(&g->expected);
    for (unsigned int rounds = 1 + below(seed, 8); rounds > 0; rounds--) {
        unsigned int sparseness = 1 + below(seed, 3) * below(seed, 20);
        const char *block = "pc.ram";

        part(&g->stream);
        part(&g->expected);
        for (unsigned int i = 0; i < PAGES; i++) {
            if (!is_near_edge(i) || below(seed, sparseness) > 0)
                continue;
            write_page(g, seed, i, block);
            block = below(seed, 40) == 0 ? "pc.ram" : NULL;
            if (block != NULL) {
                page(&g->stream, "vga.vram", 1, content);
                page(&g->expected, "vga.vram", 1, content);
            }
        }
        end(&g->stream);
        end(&g->expected);
    }
    put_number(&g->stream, 4, 1); /* the devices' state */
    put_number(&g->expected, 4, 1);
}

/* Carries one lane's buffers, late. */
struct cable {
    struct nc_handover *from;
    struct nc_handover *to;
    struct side *sender;
    unsigned int seed;
    enum fault fault;
    pthread_t thread;
};

static void *carry(void *argument)
{
    struct cable *cable = argument;
    unsigned int until_fault = below(&cable->seed, 4);
    struct nc_buffer buffer;
    int code;

    while ((code = nc_handover_take(cable->from, -1, &buffer, NULL)) == NC_ERR_OK &&
           buffer.data != NULL) {
        bool faulty = cable->fault != NONE && until_fault-- == 0;

        if (faulty && cable->fault == CANCELLED)
            __atomic_store_n(&cable->sender->terms.cancelled, 1, __ATOMIC_RELAXED);
        if (faulty && cable->fault == LOST_LINK)
            nc_handover_abort(cable->to);
        if (faulty && cable->fault == SHORT_LANE)
            nc_handover_finish(cable->to);
        if (below(&cable->seed, 4) == 0)
            (void)usleep(below(&cable->seed, 4000));
        (void)nc_handover_submit(cable->to, &buffer, buffer.size, NULL);
    }
    (code == NC_ERR_OK ? nc_handover_finish : nc_handover_abort)(cable->to);
    return NULL;
}

/* Read as the destination QEMU, which may use a page as soon as it gets what followed it. */
static size_t load(int socket, struct guest *g, const uint8_t *memory)
{
    static uint8_t data[1 << 16];
    size_t got = 0;
    ssize_t size;

    while ((size = read(socket, data, sizeof data)) > 0) {
        CHECK(got + (size_t)size <= g->expected.size &&
              memcmp(data, g->expected.bytes + got, (size_t)size) == 0);
        for (size_t i = 0; i < PAGES; i++)
            if (g->due[i] > 0 && g->due[i] >= got && g->due[i] < got + (size_t)size)
                CHECK(memcmp(memory + i * PAGE, g->wanted + i * PAGE, PAGE) == 0);
        got += (size_t)size;
    }
    return got;
}

static void migrate(unsigned int seed)
{
    static const uint64_t budgets[] = {0, 40 * PAGE, MEMORY, MEMORY};
    const int lanes = 1 + (int)(seed * 7 % NC_PAGES_LANES);
    const bool single = seed % 5 == 4;
    const enum fault fault =
        single || seed % 3 > 0 ? NONE : (enum fault)(1 + seed / 3 % (FAULTS - 1));
    struct guest *g = calloc(1, sizeof *g);
    uint8_t *memory = mmap(NULL, MEMORY, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    struct side sender = {0}, receiver = {.memory = memory, .peer = &sender};
    struct cable cables[NC_PAGES_LANES + 1];
    int source[2], wire[2], target[2];
    pthread_t threads[3];
    struct feed feeding;
    size_t got;

    if (g == NULL || (g->wanted = calloc(1, MEMORY)) == NULL || memory == MAP_FAILED ||
        socketpair(AF_UNIX, SOCK_STREAM, 0, source) != 0 ||
        socketpair(AF_UNIX, SOCK_STREAM, 0, wire) != 0 ||
        socketpair(AF_UNIX, SOCK_STREAM, 0, target) != 0)
        abort();
    make_guest(g, &seed);
    feeding = (struct feed){source[0], &g->stream, 3000 + below(&seed, 300000)};
    sender.qemu = source[1];
    receiver.qemu = target[0];
    sender.terms.budget = budgets[below(&seed, 4)];
    sender.terms.limit = below(&seed, 4) == 0 ? SLOW_LINK : 0;
    sender.terms.backlog_ns = below(&seed, 2) * UINT64_C(500000000);
    sender.wires = (struct nc_pages_wires){.socket = wire[0], .lanes = lanes};
    receiver.wires.socket = wire[1];
    if (!single) {
        open_lanes(&sender, lanes, below(&seed, 2) ? 1 << 16 : NC_HANDOVER_MAX_BYTES);
        open_lanes(&receiver, lanes, NC_HANDOVER_MAX_BYTES);
    }
    for (int i = 0; !single && i <= lanes; i++) {
        cables[i] = (struct cable){.from = *lane_of(&sender, i),
                                   .to = *lane_of(&receiver, i),
                                   .sender = &sender,
                                   .seed = below(&seed, 100000),
                                   .fault = i == 0 ? fault : NONE};
        if (pthread_create(&cables[i].thread, NULL, carry, &cables[i]) != 0)
            abort();
    }
    if (pthread_create(&threads[0], NULL, feed, &feeding) != 0 ||
        pthread_create(&threads[1], NULL, send_side, &sender) != 0 ||
        pthread_create(&threads[2], NULL, receive_side, &receiver) != 0)
        abort();
    got = load(target[1], g, memory);
    for (int i = 0; i < 3; i++)
        (void)pthread_join(threads[i], NULL);
    for (int i = 0; !single && i <= lanes; i++)
        (void)pthread_join(cables[i].thread, NULL);
    if (fault == NONE) {
        CHECK_TEXT(sender.code != NC_ERR_OK ? sender.err.reason : receiver.err.reason, "");
        CHECK(got == g->expected.size);
        CHECK(sender.counts.wire_bytes == receiver.counts.wire_bytes);
        CHECK(sender.counts.made_batches == sender.counts.written_batches);
    }
    CHECK(got == g->expected.size || receiver.code == NC_ERR_CLOSED);
    for (size_t i = 0; got == g->expected.size && i < PAGES; i++)
        if (is_near_edge(i))
            CHECK(memcmp(memory + i * PAGE, g->wanted + i * PAGE, PAGE) == 0);
    close_lanes(&sender);
    close_lanes(&receiver);
    for (int i = 0; i < 2; i++) {
        (void)close(source[i]);
        (void)close(wire[i]);
        (void)close(target[i]);
    }
    (void)munmap(memory, MEMORY);
    free(g->stream.bytes);
    free(g->expected.bytes);
    free(g->wanted);
    free(g);
}

static bool is_allocated(uint8_t *memory, size_t page)
{
    unsigned char resident = 0;

    return mincore(memory + page * PAGE, PAGE, &resident) == 0 && (resident & 1) != 0;
}

/* QEMU pauses after its first bytes. `understood`: they are those of a stream that is parsed. */
static void used_memory_is_allocated_before_the_first_page(bool understood)
{
    static const size_t used[] = {256, 512 + 256, 17 * 512 + 256};
    uint8_t *memory = mmap(NULL, MEMORY, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    struct side sender = {0}, receiver = {.memory = memory, .peer = &sender};
    FILE *ram = tmpfile();
    uint8_t content[PAGE], first[8];
    int source[2], target[2];
    pthread_t threads[2];
    struct stream stream;

    if (memory == MAP_FAILED || ram == NULL || ftruncate(fileno(ram), MEMORY) != 0 ||
        socketpair(AF_UNIX, SOCK_STREAM, 0, source) != 0 ||
        socketpair(AF_UNIX, SOCK_STREAM, 0, target) != 0)
        abort();
    fill(content, 1);
    begin(&stream);
    part(&stream);
    for (size_t i = 0; i < 3; i++) {
        CHECK(pwrite(fileno(ram), content, PAGE, (off_t)(used[i] * PAGE)) == PAGE);
        page(&stream, "pc.ram", used[i], content);
    }
    end(&stream);
    stream.bytes[0] ^= !understood;
    sender.terms.ram = (struct nc_guest_ram){.descriptor = fileno(ram), .size = MEMORY};
    sender.qemu = source[1];
    receiver.qemu = target[0];
    open_lanes(&sender, 2, NC_HANDOVER_MAX_BYTES);
    receiver.wires = sender.wires;
    CHECK(write(source[0], stream.bytes, sizeof first) == sizeof first);
    if (pthread_create(&threads[0], NULL, send_side, &sender) != 0 ||
        pthread_create(&threads[1], NULL, receive_side, &receiver) != 0)
        abort();
    CHECK(recv(target[1], first, sizeof first, MSG_WAITALL) == sizeof first);
    for (int waited = 0; waited < (understood ? 60000 : 50) && !is_allocated(memory, used[2]);
         waited++)
        (void)usleep(1000);
    CHECK(is_allocated(memory, used[2]) == understood);
    (void)feed(&(struct feed){
        source[0], &(struct stream){stream.bytes + sizeof first, stream.size - sizeof first},
        PAGE});
    for (int i = 0; i < 2; i++)
        (void)pthread_join(threads[i], NULL);
    CHECK(sender.code == NC_ERR_OK && receiver.code == NC_ERR_OK);
    CHECK(receiver.counts.zero_pages == (understood ? 3 : 0));
    for (size_t i = 0; understood && i < 3; i++)
        CHECK(memcmp(memory + used[i] * PAGE, content, PAGE) == 0);
    close_lanes(&sender);
    for (int i = 0; i < 2; i++) {
        (void)close(source[i]);
        (void)close(target[i]);
    }
    (void)fclose(ram);
    (void)munmap(memory, MEMORY);
    free(stream.bytes);
}

int main(int argc, char **argv)
{
    used_memory_is_allocated_before_the_first_page(true);
    used_memory_is_allocated_before_the_first_page(false);
    for (unsigned int seed = 0; seed < (argc > 1 ? strtoul(argv[1], NULL, 10) : 10); seed++) {
        migrate(seed);
        if (check_failures > 0) {
            (void)fprintf(stderr, "with seed %u\n", seed);
            break;
        }
    }
    return CHECK_RESULT;
}
