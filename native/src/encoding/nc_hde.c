/* HDE: per-chunk codec selection; see nc_hde.h. */
#include "nc_hde.h"

#include <math.h>
#include <string.h>

#include "nc_codec.h"

static const struct {
    uint8_t codec;
    int8_t level;
} RUNGS[NC_HDE_RUNGS] = {
    {NC_CODEC_RAW, 0},  {NC_CODEC_LZ4, 1},  {NC_CODEC_ZSTD, -5}, {NC_CODEC_ZSTD, 1},
    {NC_CODEC_ZSTD, 3}, {NC_CODEC_ZSTD, 6}, {NC_CODEC_ZSTD, 9},
};

/* Each class's lowest sample compression ratio, and the typical ratio of its chunks with zstd 1. */
static const double CLASS_FROM[NC_HDE_CLASSES] = {0, 1.03, 1.15, 1.4, 1.8, 2.5, 4, 8};
static const double CLASS_RATIO[NC_HDE_CLASSES] = {1.04, 1.3, 1.7, 2.3, 3.2, 4.8, 8, 20};

/* Defaults for one core of a 2020s server: nanoseconds per byte and the logarithm of the ratio
 * relative to zstd 1, for incompressible, compressible and highly compressible data. */
static const struct {
    double ns[3];
    double gain[3];
} GUESS[NC_HDE_RUNGS] = {
    {{0, 0, 0}, {0, 0, 0}},
    {{0.15, 1.7, 0.5}, {0.2, 0.71, 0.8}},
    {{0.25, 2, 0.6}, {0.2, 0.67, 0.8}},
    {{0.5, 2.8, 0.9}, {1, 1, 1}},
    {{1, 5.4, 1.6}, {1.05, 1.07, 1.04}},
    {{4, 14, 5}, {1.1, 1.13, 1.1}},
    {{10, 26, 9}, {1.12, 1.15, 1.12}},
};

/* A long or unknown path starts at zstd 3: a fast one corrects that within milliseconds, while a
 * slow one would spend seconds on the first, lightly coded chunks. A short one starts between lz4
 * and zstd 1, since slow CPUs would keep it idle for the first chunks. */
#define FIRST_PRICE 240
#define SHORT_PATH_PRICE 10
/* TCP's first window. It sets the pace for the first round trips, however fast the link is. */
#define FIRST_FLIGHT_BYTES 14600
/* Below OFF_PRICE no codec pays. The gap to MIN_PRICE keeps a stray wait from starting one. */
#define OFF_PRICE 1
#define MIN_PRICE 0.25
#define MAX_PRICE 4000
/* On a link of known capacity, the threads spend between these multiples of the link time that they
 * save. Spare CPU time is not free either. */
#define MIN_TIME_FACTOR 0.5
#define MAX_TIME_FACTOR 4
/* While the queue runs empty at times, the CPUs are about as scarce as the link. */
#define TIGHT_TIME_FACTOR 1.5
/* With this backlog, they spend at least as much time as they save. A lower one would take the
 * chunk that a thread has just written for a queue. */
#define EVEN_BACKLOG_BYTES 1.6e6
/* Before any measurement, this backlog justifies GIGABIT_PRICE. */
#define FIRST_BACKLOG_BYTES 400e3
#define CORES_RATE 0.4
/* A capacity holds for so many windows in which the link was not full: it may have got faster. */
#define CAPACITY_WINDOWS 10
/* A shaper or a router's queue can leave the sockets of a full link empty. From this share of
 * its capacity, only a long run of empty queues counts. */
#define MIN_BUSY_LOAD 0.88
/* A link that carries this multiple has got faster. */
#define MAX_LOAD 1.1
/* Until the queue has been full, the price drops this steeply to what suits 1 Gbit/s. */
#define FIRST_FALL 1.6
#define GIGABIT_PRICE 12
/* Changes of the price's logarithm per chunk: for a thread that only waited, a full queue and an
 * empty one. Larger ones swing past the best rung. */
#define IDLE_RISE 0.25
#define FULL_RISE 0.02
#define FALL 0.025
/* Buffers on the path hide a full link for a few chunks. Only after that many of a kind does each
 * further one add HASTE to the change. */
#define PATIENCE_CHUNKS 26
#define FIRST_PATIENCE_CHUNKS 8
#define HASTE 0.04
#define FULL_FILL 0.6
#define FULL_WIRE_BYTES 1.5e6
/* The difference between an empty and a full queue moves it at once, before either side waits. */
#define FILL_SWING 1.5
/* A single socket wakes its thread at about this fill. Less is no sign of a full link. */
#define WAKE_FILL 0.15
/* Smaller inputs, such as deltas, move the price and the estimates less. */
#define FULL_WEIGHT_BYTES 512e3
/* The lightest codec must be this much faster than the link: the receiver, and whatever produces
 * the data, may need the same CPUs. */
#define MIN_HEADROOM 1.4
/* A receiver that reads slowly while the sender lacks CPU time is no slow link. Below the rate, in
 * bytes per nanosecond, it may be a tunnel, and a codec costs next to nothing. */
#define CROWDED_STALLED 0.1
#define CROWDED_RATE 0.03
/* Share of the known rate that outlasts a slower window in which the link was full at times. */
#define LINK_MEMORY 0.98
/* The defaults count as this many measured bytes. */
#define GUESS_BYTES 64e3
#define CLASS_RATE 0.25
#define RUNG_RATE 0.08
/* Per chunk, a rung's corrections fade by this share, so that bad luck does not exclude it. */
#define FADE_RATE 0.005
/* One chunk counts as at most this far from the expected time, as a logarithm. */
#define MAX_TIME_ERROR 1.0
/* Nearly constant chunks have ratios of thousands, which say nothing about the rest of a class. */
#define MAX_RATIO 50
/* While the link is the limit, content that did not compress is tried again every so many chunks,
 * if that much gain would pay. */
#define PROBE_CHUNKS 16
#define PROBE_GAIN 0.05
#define FIRST_WINDOW_NS UINT64_C(5000000)
#define WINDOW_NS UINT64_C(100000000)

int nc_hde_codec(int rung)
{
    return RUNGS[rung].codec;
}

int nc_hde_level(int rung)
{
    return RUNGS[rung].level;
}

uint32_t nc_hde_ladder(unsigned codecs, int level_min, int level_max)
{
    uint32_t allowed = 1u << NC_HDE_RAW;

    for (int rung = NC_HDE_RAW + 1; rung < NC_HDE_RUNGS; rung++) {
        bool zstd = RUNGS[rung].codec == NC_CODEC_ZSTD;

        if ((codecs >> RUNGS[rung].codec & 1) == 0)
            continue;
        if (!zstd || (RUNGS[rung].level >= level_min && RUNGS[rung].level <= level_max))
            allowed |= 1u << rung;
    }
    return allowed;
}

int nc_hde_class(size_t size, size_t coded)
{
    double ratio = coded == 0 || coded >= size ? 1 : (double)size / (double)coded;
    int class = NC_HDE_CLASSES - 1;

    while (class > 0 && ratio < CLASS_FROM[class])
        class--;
    return class;
}

static double clamp(double value, double min, double max)
{
    return fmin(fmax(value, min), max);
}

/* Return the class's column of GUESS. */
static int kind_of(int content_class)
{
    return content_class == 0 ? 0 : content_class == NC_HDE_CLASSES - 1 ? 2 : 1;
}

void nc_hde_open(struct nc_hde_chooser *chooser, uint32_t allowed, double link)
{
    memset(chooser, 0, sizeof *chooser);
    chooser->allowed = allowed | 1u << NC_HDE_RAW;
    /* The rate of an earlier transfer is only a lower bound, so it never raises the price. */
    chooser->price = link > 0 ? clamp(2e9 / link, MIN_PRICE, FIRST_PRICE) : FIRST_PRICE;
    chooser->min_price = MIN_PRICE;
    chooser->max_price = FIRST_PRICE;
    chooser->fill = 0.5;
    chooser->has_hint = link > 0;
    chooser->why = NC_HDE_WHY_START;
    for (int class = 0; class < NC_HDE_CLASSES; class++) {
        chooser->contents[class].gain = log(CLASS_RATIO[class]);
        for (int rung = 0; rung < NC_HDE_RUNGS; rung++)
            chooser->contents[class].rung_gain[rung] = GUESS[rung].gain[kind_of(class)];
    }
}

void nc_hde_expect(struct nc_hde_chooser *chooser, double round_trip_ns, double limit)
{
    double rate = FIRST_FLIGHT_BYTES / round_trip_ns;

    if (chooser->has_hint || chooser->capacity > 0)
        return; /* a measurement tells more */
    if (limit > 0)
        rate = fmin(rate, limit * 1e-9);
    chooser->price = fmin(chooser->price, fmax(2 / rate, SHORT_PATH_PRICE));
}

/* --- The price --- */

static double lightest_ns(const struct nc_hde_chooser *chooser)
{
    return GUESS[NC_HDE_LZ4].ns[1] * exp(chooser->slowness);
}

static double weight_of(size_t size)
{
    return fmin((double)size / FULL_WEIGHT_BYTES, 1);
}

void nc_hde_begin_chunk(struct nc_hde_chooser *chooser, const struct nc_hde_queue *queue)
{
    chooser->backlog = queue->backlog;
    if (queue->idle < 1)
        chooser->cores += (chooser->cores > 0 ? CORES_RATE : 1) * (queue->cores - chooser->cores);
    chooser->window_dry |= queue->fill <= 0;
    /* A thread's first chunk follows no wait for the link. */
    if (queue->fill <= 0 || queue->idle < NC_HDE_MIN_IDLE || queue->idle >= 1)
        return;
    if (queue->fill >= WAKE_FILL)
        chooser->window_waited = chooser->was_full = true;
    if (chooser->cpu_bound)
        return;
    chooser->price *= exp(IDLE_RISE * weight_of(queue->size) * queue->idle);
    chooser->price = fmin(chooser->price, chooser->max_price);
    chooser->why = NC_HDE_WHY_LINK;
}

/* Return what a long run of full or empty queues adds to a change of the price. */
static double haste(const struct nc_hde_chooser *chooser)
{
    double patience = chooser->was_full ? PATIENCE_CHUNKS : FIRST_PATIENCE_CHUNKS;

    return fmin(HASTE * fmax(fabs(chooser->run) - patience, 0), FIRST_FALL);
}

static void raise_price(struct nc_hde_chooser *chooser, double weight)
{
    chooser->run = chooser->price < chooser->max_price ? fmax(chooser->run, 0) + weight : 0;
    chooser->was_full = true;
    chooser->price =
        fmin(chooser->price * exp(weight * (FULL_RISE + haste(chooser))), chooser->max_price);
    chooser->why = NC_HDE_WHY_LINK;
}

static void lower_price(struct nc_hde_chooser *chooser, double weight, double lowest)
{
    bool is_busy = !chooser->cpu_bound && chooser->load >= MIN_BUSY_LOAD;
    double price;

    chooser->run = fmin(chooser->run, 0) - weight;
    if (chooser->price <= lowest)
        return;
    price = chooser->price * exp(-weight * ((is_busy ? 0 : FALL) + haste(chooser)));
    if (!chooser->was_full)
        price = fmin(price, fmax(chooser->price * exp(-weight * FIRST_FALL), GIGABIT_PRICE));
    chooser->price = fmax(price, lowest);
    chooser->why = NC_HDE_WHY_ENCODER;
}

/* Return how far an empty queue may lower the price. A chunk that shrank to little leaves any link
 * empty, so it is no reason to try without a codec. */
static double lowest_price(const struct nc_hde_chooser *chooser, size_t size, size_t wire)
{
    if (2 * wire > size || chooser->cpu_bound)
        return chooser->min_price;
    return fmax(chooser->min_price, lightest_ns(chooser));
}

void nc_hde_end_chunk(struct nc_hde_chooser *chooser, const struct nc_hde_queue *queue, size_t wire)
{
    double weight = weight_of(queue->size);
    double fill = chooser->cpu_bound ? 0 : queue->fill;
    double link = fmax(fmax(queue->burst, chooser->link), 1.0 / MAX_PRICE);

    if (queue->idle >= 1)
        return; /* the queue may not have had any data yet */
    chooser->window_dry |= queue->fill <= 0;
    chooser->window_lead += queue->fill >= FULL_FILL ? 1 : -1;
    /* Counting the chunk itself makes a light rung and a strong one alternate, not come in runs. */
    chooser->fill += weight * (fmin(fill / 2 + (double)wire / FULL_WIRE_BYTES, 1) - chooser->fill);
    if (fill >= FULL_FILL)
        raise_price(chooser, weight);
    else if (fill > 0)
        chooser->run *= 1 - weight / 2;
    else if (queue->idle < NC_HDE_MIN_IDLE || chooser->cpu_bound)
        lower_price(chooser, weight, lowest_price(chooser, queue->size, wire));
    else /* Both wait, as for a slow source: encode for no longer than that saves on the wire. */
        lower_price(chooser, weight, fmax(1 / link, chooser->min_price));
}

/* Return the price that the backlog alone justifies: while the link works on it, the threads have
 * time to compress. This needs no history, so a price that fell too far costs few chunks. */
static double backlog_price(const struct nc_hde_chooser *chooser)
{
    /* The first guess may be too light, and a slow link takes long to end a window. */
    if (chooser->windows == 0 && !chooser->has_hint)
        return chooser->backlog / FIRST_BACKLOG_BYTES * GIGABIT_PRICE;
    if (chooser->capacity <= 0 || !chooser->had_backlog || chooser->cpu_bound)
        return 0;
    return chooser->backlog / EVEN_BACKLOG_BYTES * chooser->cores / chooser->capacity;
}

static double present_price(const struct nc_hde_chooser *chooser)
{
    double price = chooser->price * exp(FILL_SWING * (chooser->fill - 0.5));

    return fmin(fmax(price, backlog_price(chooser)), chooser->max_price);
}

bool nc_hde_is_off(const struct nc_hde_chooser *chooser)
{
    return fmax(chooser->price, backlog_price(chooser)) < OFF_PRICE;
}

uint64_t nc_hde_window_ns(const struct nc_hde_chooser *chooser)
{
    uint64_t ns = FIRST_WINDOW_NS << (chooser->windows < 8 ? chooser->windows : 8);

    return ns < WINDOW_NS ? ns : WINDOW_NS;
}

static void measure_link(struct nc_hde_chooser *chooser, double rate)
{
    bool is_full = chooser->window_waited || chooser->window_lead > 0;

    if (chooser->window_waited)
        chooser->link *= chooser->window_dry ? LINK_MEMORY : 0;
    chooser->link = fmax(chooser->link, rate);
    if (is_full) {
        chooser->capacity = chooser->link;
        chooser->windows_since_full = 0;
    } else if (++chooser->windows_since_full > CAPACITY_WINDOWS ||
               rate > MAX_LOAD * chooser->capacity) {
        chooser->capacity = 0;
    }
    /* A thread also waits briefly for a fast link, which then leaves no backlog. */
    chooser->had_backlog =
        chooser->window_lead > 0 || (chooser->had_backlog && chooser->capacity > 0);
    chooser->load = chooser->capacity > 0 ? rate / chooser->capacity : 0;
    chooser->window_dry = chooser->window_waited = false;
    chooser->window_lead = 0;
}

void nc_hde_observe(struct nc_hde_chooser *chooser, const struct nc_hde_window *window)
{
    double rate = window->wire / window->ns;
    double cores = window->threads * (1 - window->stalled);
    double affordable =
        chooser->window_dry ? TIGHT_TIME_FACTOR * cores : MAX_TIME_FACTOR * window->threads;
    bool crowded =
        window->receiver_bound && window->stalled > CROWDED_STALLED && rate > CROWDED_RATE;

    chooser->windows++;
    measure_link(chooser, rate);
    chooser->cpu_bound = crowded || cores / lightest_ns(chooser) < MIN_HEADROOM * chooser->link;
    if (chooser->link > 0)
        chooser->max_price = clamp(affordable / chooser->link, MIN_PRICE, MAX_PRICE);
    chooser->min_price = MIN_PRICE;
    if (chooser->capacity > 0 && !chooser->cpu_bound)
        chooser->min_price =
            clamp(MIN_TIME_FACTOR * cores / chooser->capacity, MIN_PRICE, chooser->max_price);
    chooser->price = clamp(chooser->price, chooser->min_price, chooser->max_price);
}

/* --- The rungs --- */

static struct nc_hde_estimate estimate_at(const struct nc_hde_chooser *chooser, int content_class,
                                          int rung, double gain)
{
    const struct nc_hde_content *content = &chooser->contents[content_class];
    double slowness = content->weight > 0 ? content->slowness : chooser->slowness;

    return (struct nc_hde_estimate){
        .encode_ns =
            GUESS[rung].ns[kind_of(content_class)] * exp(slowness + content->rung_slowness[rung]),
        .ratio = exp(gain * content->rung_gain[rung]),
    };
}

struct nc_hde_estimate nc_hde_estimate(const struct nc_hde_chooser *chooser, int content_class,
                                       int rung)
{
    return estimate_at(chooser, content_class, rung, chooser->contents[content_class].gain);
}

/* Return the allowed rung with the lowest cost for content of that gain. */
static int cheapest_rung(const struct nc_hde_chooser *chooser, int content_class, double gain)
{
    double price = present_price(chooser);
    double lowest = price;
    int best = NC_HDE_RAW;

    for (int rung = NC_HDE_RAW + 1; rung < NC_HDE_RUNGS; rung++) {
        struct nc_hde_estimate estimate = estimate_at(chooser, content_class, rung, gain);
        double cost = estimate.encode_ns + price / estimate.ratio;

        if ((chooser->allowed >> rung & 1) != 0 && cost < lowest) {
            lowest = cost;
            best = rung;
        }
    }
    return best;
}

int nc_hde_decide(struct nc_hde_chooser *chooser, int content_class, enum nc_hde_why *ret_why)
{
    struct nc_hde_content *content = &chooser->contents[content_class];
    int rung =
        nc_hde_is_off(chooser) ? NC_HDE_RAW : cheapest_rung(chooser, content_class, content->gain);

    if (chooser->why == NC_HDE_WHY_START || nc_hde_is_off(chooser))
        *ret_why = chooser->why == NC_HDE_WHY_START ? NC_HDE_WHY_START : NC_HDE_WHY_ENCODER;
    else if (rung != content->rung)
        *ret_why = rung > content->rung ? NC_HDE_WHY_LINK : NC_HDE_WHY_ENCODER;
    content->rung = (uint8_t)rung;
    if (rung == NC_HDE_RAW && !nc_hde_is_off(chooser) && ++content->uncoded >= PROBE_CHUNKS &&
        chooser->why == NC_HDE_WHY_LINK)
        rung = cheapest_rung(chooser, content_class, PROBE_GAIN);
    if (rung != NC_HDE_RAW)
        content->uncoded = 0;
    return rung;
}

void nc_hde_learn(struct nc_hde_chooser *chooser, int content_class, int rung, size_t size,
                  size_t wire, double encode_ns)
{
    struct nc_hde_content *content = &chooser->contents[content_class];
    struct nc_hde_estimate expected = nc_hde_estimate(chooser, content_class, rung);
    double bytes = (double)size;
    double share = bytes / (GUESS_BYTES + content->weight + bytes);
    double confidence = weight_of(size);
    double rung_share = RUNG_RATE * confidence * (1 - share);
    double time_error;
    double gain_error;

    if (rung == NC_HDE_RAW || encode_ns <= 0)
        return;
    time_error =
        clamp(log(encode_ns / bytes / expected.encode_ns), -MAX_TIME_ERROR, MAX_TIME_ERROR);
    gain_error = log(bytes / fmax((double)wire, bytes / MAX_RATIO) / expected.ratio);
    if (content->weight <= 0)
        content->slowness = chooser->slowness;
    content->slowness += share * time_error;
    content->rung_slowness[rung] += rung_share * time_error;
    /* A rung that is expected to gain little says little about the class. */
    content->gain = fmax(content->gain + share * fmin(content->rung_gain[rung], 1) * gain_error, 0);
    content->rung_gain[rung] +=
        rung_share * clamp(gain_error / fmax(content->gain, PROBE_GAIN), -0.5, 0.5);
    content->weight = (content->weight + bytes) * (1 - CLASS_RATE);
    for (int other = NC_HDE_RAW + 1; other < NC_HDE_RUNGS; other++) {
        content->rung_slowness[other] *= 1 - FADE_RATE;
        content->rung_gain[other] +=
            FADE_RATE * (GUESS[other].gain[kind_of(content_class)] - content->rung_gain[other]);
    }
    /* The defaults of the two outer classes fit too loosely to tell the host's speed. */
    if (kind_of(content_class) == 1)
        chooser->slowness += CLASS_RATE * confidence * (content->slowness - chooser->slowness);
}
