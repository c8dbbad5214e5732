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

/* Each class's lowest sample compression ratio, and its typical ratio. */
static const double CLASS_FROM[NC_HDE_CLASSES] = {0, 1.03, 1.15, 1.4, 1.8, 2.5, 4, 8};
static const double CLASS_RATIO[NC_HDE_CLASSES] = {1, 1.08, 1.25, 1.6, 2.1, 3.1, 5.5, 15};

/* Initial estimates for one core of a 2020s server: nanoseconds per byte for incompressible,
 * compressible and highly compressible data, and the rung's gain (ratio - 1) relative to the
 * sample's lz4. nc_hde_chooser.cpu_factor corrects them once any rung has been measured. */
static const struct {
    double ns[3];
    double gain;
} GUESS[NC_HDE_RUNGS] = {
    {{0, 0, 0}, 0},         {{0.12, 1.2, 0.4}, 1}, {{0.25, 1.35, 0.5}, 1.1}, {{0.3, 1.9, 0.6}, 1.7},
    {{0.8, 3.4, 0.9}, 1.9}, {{4, 9, 3}, 2.1},      {{10, 22, 6}, 2.15},
};

/* Assumed rate of an unmeasured link, in bytes per nanosecond (400 Mbit/s). No rung is far from
 * optimal there, and a faster link soon shows the chosen one to be too slow. */
#define DEFAULT_BYTES_PER_NS 0.05
#define LINK_SPREAD 3
/* An early estimate needs a few kernel clock ticks and more data than TCP's first flights. */
#define EARLY_MIN_NS 8e6
#define EARLY_MIN_BYTES 128e3
#define EARLY_SPREAD 1.3
/* For smaller chunks, codec setup dominates the time. */
#define FULL_WEIGHT_BYTES 256e3
/* Fewer bytes may only reflect a token bucket's or queue's burst, not the link rate. */
#define MIN_WINDOW_BYTES 1e6
/* Maximum factor by which one burst raises the link estimate. */
#define MAX_RAISE_FACTOR 4
#define LEARNING_RATE 0.125
#define RECOVERY_RATE 0.25
/* Approximate number of recent bytes that a cost is averaged over. */
#define COST_BYTES 16e6
/* CPU time that contention is averaged over, and the uncontended time assumed at the start. One
 * delayed chunk counts as at most MAX_DELAY_FACTOR times the expected duration. */
#define CONTENTION_NS 100e6
#define CONTENTION_SEED_NS 10e6
#define MAX_DELAY_FACTOR 4
/* Every so many chunks a class tries a neighbouring rung, unless it is predicted to be much worse.
 * This costs at most 0.5 % of the time. */
#define EXPLORE_CHUNKS 64
#define EXPLORE_MIN_SHARE 0.7
/* Try an unmeasured rung once if it would win at this multiple of its estimated speed. */
#define TRIAL_SPEEDUP 3
/* Chunks after which a measurement is stale. */
#define STALE_CHUNKS 256
/* Hysteresis: a rung must beat the current one by this factor. */
#define SWITCH_FACTOR 1.02
#define FIRST_WINDOW_NS UINT64_C(5000000)
#define WINDOW_NS UINT64_C(100000000)
#define REPROBE_WINDOWS 2
/* A probe has filled the link when this share of the chunks finds a long queue. */
#define FULL_SHARE 0.7
#define MIN_HOLD_NS UINT64_C(1000000000)
#define MAX_HOLD_NS UINT64_C(16000000000)
/* A window with this much content per byte of codec input was mostly zeros or deltas. */
#define MAX_CALIBRATION_SHRINK 2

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

static double default_encode_ns(int content_class, int rung)
{
    return GUESS[rung].ns[content_class == 0 ? 0 : content_class == NC_HDE_CLASSES - 1 ? 2 : 1];
}

static double default_ratio(int content_class, int rung)
{
    return 1 + (CLASS_RATIO[content_class] - 1) * GUESS[rung].gain;
}

void nc_hde_open(struct nc_hde_chooser *chooser, uint32_t allowed, double link)
{
    memset(chooser, 0, sizeof *chooser);
    chooser->allowed = allowed | 1u << NC_HDE_RAW;
    chooser->cores = 1;
    chooser->shrink = 1;
    chooser->link_known = link > 0;
    chooser->link = link > 0 ? link * 1e-9 : DEFAULT_BYTES_PER_NS;
    chooser->hold_ns = MIN_HOLD_NS;
    chooser->content = (struct nc_hde_cost){COST_BYTES, 0.15 * COST_BYTES};
    chooser->wire = (struct nc_hde_cost){COST_BYTES, 0.4 * COST_BYTES};
    chooser->contention = (struct nc_hde_cost){CONTENTION_SEED_NS, CONTENTION_SEED_NS};
    chooser->cpu_factor = 1;
    chooser->calibration = 1;
    for (int class = 0; class < NC_HDE_CLASSES; class++) {
        for (int rung = 0; rung < NC_HDE_RUNGS; rung++) {
            struct nc_hde_known *known = &chooser->known[class][rung];

            known->encode_ns = default_encode_ns(class, rung);
            known->ratio = default_ratio(class, rung);
        }
    }
}

int nc_hde_class(size_t size, size_t coded)
{
    double ratio = coded == 0 || coded >= size ? 1 : (double)size / (double)coded;
    int class = NC_HDE_CLASSES - 1;

    while (class > 0 && ratio < CLASS_FROM[class])
        class--;
    return class;
}

/* Return the class's nearest measured rung, or NC_HDE_RAW if there is none. */
static int nearest_measured(const struct nc_hde_chooser *chooser, int content_class, int rung)
{
    for (int step = 1; step < NC_HDE_RUNGS; step++) {
        for (int sign = 1; sign >= -1; sign -= 2) {
            int other = rung + sign * step;

            if (other > NC_HDE_RAW && other < NC_HDE_RUNGS &&
                chooser->known[content_class][other].count > 0)
                return other;
        }
    }
    return NC_HDE_RAW;
}

/* Return a rung's measured speed and ratio, or defaults scaled by a measured neighbour. */
static struct nc_hde_known estimate_rung(const struct nc_hde_chooser *chooser, int content_class,
                                         int rung)
{
    struct nc_hde_known known = chooser->known[content_class][rung];
    int neighbour;

    if (known.count > 0 || rung == NC_HDE_RAW)
        return known;
    neighbour = nearest_measured(chooser, content_class, rung);
    if (neighbour == NC_HDE_RAW) {
        known.encode_ns *= chooser->cpu_factor;
    } else {
        const struct nc_hde_known *other = &chooser->known[content_class][neighbour];
        double gained = default_ratio(content_class, neighbour) - 1;

        known.encode_ns *= other->encode_ns / default_encode_ns(content_class, neighbour);
        if (gained > 0)
            known.ratio = 1 + (known.ratio - 1) * (other->ratio - 1) / gained;
        if (known.ratio < 1)
            known.ratio = 1;
    }
    return known;
}

/* Return the CPU contention: wall time per unit of CPU time. */
static double cpu_contention(const struct nc_hde_chooser *chooser)
{
    return chooser->contention.ns / chooser->contention.bytes;
}

/* Predict goodput for the given link rate and an encoder `speedup` times as fast as estimated. */
static double goodput_at(const struct nc_hde_chooser *chooser, int content_class, int rung,
                         double speedup, double link)
{
    const struct nc_hde_known known = estimate_rung(chooser, content_class, rung);
    double encoders = chooser->calibration * chooser->cores /
                      (known.encode_ns * cpu_contention(chooser) / speedup +
                       chooser->shrink * chooser->content.ns / chooser->content.bytes +
                       chooser->wire.ns / chooser->wire.bytes / known.ratio);

    link *= known.ratio;
    return encoders < link ? encoders : link;
}

double nc_hde_goodput(const struct nc_hde_chooser *chooser, int content_class, int rung)
{
    return goodput_at(chooser, content_class, rung, 1, chooser->link);
}

/* Score a rung by predicted goodput. For an unmeasured link, use the geometric mean over a slow and
 * a fast link: the best rung for the midpoint may be poor at both. */
static double score_rung(const struct nc_hde_chooser *chooser, int content_class, int rung)
{
    double spread = chooser->provisional ? EARLY_SPREAD : LINK_SPREAD;

    /* A probe only fills the link's idle time; a queue of lightly coded chunks would stall it. */
    if (chooser->raised && chooser->queue == NC_HDE_QUEUE_LONG)
        return goodput_at(chooser, content_class, rung, 1, chooser->proven);
    if (chooser->link_known)
        return nc_hde_goodput(chooser, content_class, rung);
    if (chooser->queue == NC_HDE_QUEUE_EMPTY)
        return goodput_at(chooser, content_class, rung, 1, chooser->link * LINK_SPREAD);
    /* Without any measurement, do not spend several times the CPU to save a few per cent. */
    if (!chooser->provisional && rung > NC_HDE_ZSTD_3 &&
        (chooser->allowed >> NC_HDE_ZSTD_3 & 1) != 0)
        return 0;
    return sqrt(goodput_at(chooser, content_class, rung, 1, chooser->link / spread) *
                goodput_at(chooser, content_class, rung, 1, chooser->link * spread));
}

/* Return a promising unmeasured or stale neighbour of rung `best`, or else `best`. */
static int pick_trial_rung(const struct nc_hde_chooser *chooser, int content_class, int best)
{
    double goodput = nc_hde_goodput(chooser, content_class, best);

    for (int step = 1; step >= -1; step -= 2) {
        int rung = best + step;

        while (rung > NC_HDE_RAW && rung < NC_HDE_RUNGS && (chooser->allowed >> rung & 1) == 0)
            rung += step;
        if (rung <= NC_HDE_RAW || rung >= NC_HDE_RUNGS)
            continue;
        if (chooser->known[content_class][rung].count == 0
                ? goodput_at(chooser, content_class, rung, TRIAL_SPEEDUP, chooser->link) >
                      goodput * SWITCH_FACTOR
                : chooser->known[content_class][rung].age > STALE_CHUNKS &&
                      nc_hde_goodput(chooser, content_class, rung) > EXPLORE_MIN_SHARE * goodput)
            return rung;
    }
    return best;
}

int nc_hde_decide(struct nc_hde_chooser *chooser, int content_class, size_t size,
                  enum nc_hde_why *ret_why)
{
    int before = chooser->best[content_class];
    int best = (chooser->allowed >> before & 1) != 0 ? before : NC_HDE_RAW;
    double max = score_rung(chooser, content_class, best) * SWITCH_FACTOR;
    /* Try an unmeasured rung on one chunk first, unless no rung is measured yet: all streams choose
     * before the first result arrives. */
    bool measured = nearest_measured(chooser, content_class, best) != NC_HDE_RAW ||
                    chooser->known[content_class][best].count > 0;
    int rung;

    for (int other = 0; other < NC_HDE_RUNGS; other++) {
        double goodput = score_rung(chooser, content_class, other);

        if (other == best || (chooser->allowed >> other & 1) == 0 || goodput <= max ||
            (chooser->known[content_class][other].trying && measured))
            continue;
        max = goodput;
        best = other;
    }
    if (best != before)
        *ret_why = !chooser->link_known     ? NC_HDE_WHY_START
                   : best > before          ? NC_HDE_WHY_LINK
                   : chooser->encoder_bound ? NC_HDE_WHY_ENCODER
                                            : NC_HDE_WHY_CONTENT;
    chooser->best[content_class] = (uint8_t)best;
    rung = best;
    if (++chooser->explored[content_class] >= EXPLORE_CHUNKS) {
        chooser->explored[content_class] = 0;
        rung = pick_trial_rung(chooser, content_class, best);
    }
    for (int other = 0; other < NC_HDE_RUNGS; other++)
        chooser->known[content_class][other].age++;
    if (rung != NC_HDE_RAW && chooser->known[content_class][rung].count == 0) {
        chooser->known[content_class][rung].trying = true;
        if (measured)
            chooser->best[content_class] = (uint8_t)before; /* until it is known to be better */
    }
    chooser->window_bytes += (double)size;
    if (chooser->queue == NC_HDE_QUEUE_LONG)
        chooser->window_queued_bytes += (double)size;
    chooser->window_predicted_ns += (double)size / nc_hde_goodput(chooser, content_class, rung);
    return rung;
}

static double lerp(double old, double seen, double share)
{
    return old + (seen - old) * share;
}

static double clamp(double value, double min, double max)
{
    return value < min ? min : value > max ? max : value;
}

static void add_cost(struct nc_hde_cost *cost, double bytes, double ns, double max)
{
    cost->bytes += bytes;
    cost->ns += ns;
    if (cost->bytes > max) {
        double share = max / cost->bytes;

        cost->bytes *= share;
        cost->ns *= share;
    }
}

void nc_hde_learn(struct nc_hde_chooser *chooser, int content_class, int rung, size_t size,
                  size_t wire, double encode_ns, double took_ns)
{
    struct nc_hde_known *known = &chooser->known[content_class][rung];
    double ratio = (double)size / (double)(wire > 0 ? wire : 1);
    double ns = encode_ns / (double)size;
    double share = (double)size / (known->weight + (double)size);
    double confidence = clamp((double)size / FULL_WEIGHT_BYTES, 0, 1);

    if (rung == NC_HDE_RAW)
        return; /* costs nothing, gains nothing */
    add_cost(&chooser->contention, encode_ns,
             clamp(took_ns, encode_ns, MAX_DELAY_FACTOR * encode_ns * cpu_contention(chooser)),
             CONTENTION_NS);
    known->ratio = lerp(known->ratio, ratio, share);
    known->encode_ns = lerp(known->encode_ns, ns, share);
    known->weight = (known->weight + (double)size) * (1 - LEARNING_RATE);
    known->age = 0;
    known->trying = false;
    if (known->count < UINT32_MAX)
        known->count++;
    chooser->cpu_factor = clamp(
        lerp(chooser->cpu_factor, ns / default_encode_ns(content_class, rung), 0.1 * confidence),
        0.1, 20);
}

void nc_hde_learn_rest(struct nc_hde_chooser *chooser, size_t size, double content_ns, size_t wire,
                       double wire_ns)
{
    add_cost(&chooser->content, (double)size, content_ns, COST_BYTES);
    add_cost(&chooser->wire, (double)wire, wire_ns, COST_BYTES);
}

void nc_hde_glimpse(struct nc_hde_chooser *chooser, double wire, double busy_ns)
{
    if (chooser->link_known || wire < EARLY_MIN_BYTES || busy_ns < EARLY_MIN_NS)
        return;
    /* On a fast link the streams are not all busy at once, which inflates the estimate; its first
     * window ends soon anyway. */
    if (!chooser->provisional && wire / busy_ns >= DEFAULT_BYTES_PER_NS)
        return;
    chooser->link = wire / busy_ns;
    chooser->provisional = true;
}

/* Calibrate predicted goodput against an encoder-bound window. The CPUs may be shared, for example
 * with a receiver on the same host. That slows every rung: charging it to the one in use would
 * make all others look better in turn. */
static void calibrate_goodput(struct nc_hde_chooser *chooser, const struct nc_hde_window *window)
{
    double seen;

    if (chooser->window_bytes <= 0 ||
        window->content > MAX_CALIBRATION_SHRINK * chooser->window_bytes)
        return;
    /* The chunks decided and those acknowledged in a window are not the same. */
    seen = window->content / chooser->window_bytes * chooser->window_predicted_ns / window->ns;
    chooser->calibration =
        clamp(chooser->calibration * lerp(1, clamp(seen, 0.5, 1.5), 0.3), 0.2, 1.2);
}

uint64_t nc_hde_window_ns(const struct nc_hde_chooser *chooser)
{
    uint64_t ns = FIRST_WINDOW_NS << (chooser->windows < 8 ? chooser->windows : 8);

    return ns < WINDOW_NS ? ns : WINDOW_NS;
}

void nc_hde_observe(struct nc_hde_chooser *chooser, const struct nc_hde_window *window)
{
    double rate = window->wire / window->ns;
    /* A few small chunks fill no link: threads that waited meanwhile had no work yet. */
    bool too_brief = window->wire < EARLY_MIN_BYTES && window->ns < (double)WINDOW_NS;

    chooser->windows++;
    chooser->cores = window->cores > 0 ? window->cores : 1;
    if (!window->held && !(too_brief && window->idle >= NC_HDE_BUSY_IDLE)) {
        bool probe_filled_link = chooser->raised && window->wire >= MIN_WINDOW_BYTES &&
                                 chooser->window_queued_bytes > FULL_SHARE * chooser->window_bytes;

        chooser->encoder_bound = window->idle < NC_HDE_BUSY_IDLE && !probe_filled_link;
        if (!chooser->encoder_bound) {
            /* The threads waited for the link, so this is its capacity. With CPU time to spare, a
             * slow moment of the host must not keep the stronger rungs out for good. */
            chooser->calibration = lerp(chooser->calibration, 1, RECOVERY_RATE);
            chooser->contention.ns =
                lerp(chooser->contention.ns, chooser->contention.bytes, RECOVERY_RATE);
            chooser->unqueued_bytes = 0;
            if (chooser->raised) {
                bool wrong = rate < 0.7 * chooser->raised_to;

                chooser->raised = false;
                chooser->hold_ns = !wrong                               ? MIN_HOLD_NS
                                   : chooser->hold_ns * 2 > MAX_HOLD_NS ? MAX_HOLD_NS
                                                                        : chooser->hold_ns * 2;
                chooser->hold_until_ns = wrong ? window->now_ns + chooser->hold_ns : 0;
                if (wrong)
                    chooser->link = rate;
            }
            chooser->link = chooser->link_known ? lerp(chooser->link, rate, 0.5) : rate;
            chooser->link_known = true;
        } else {
            /* A burst may only reflect a token bucket: raise in steps and verify each. */
            double burst = clamp(window->burst, 0, MAX_RAISE_FACTOR * chooser->link);
            double seen = rate > burst ? rate : burst;

            if (rate > chooser->link && window->wire >= MIN_WINDOW_BYTES)
                chooser->link = rate; /* observed, so a lower bound */
            if (!chooser->raised)
                chooser->proven = chooser->link;
            else if (rate > chooser->proven)
                chooser->proven = rate;
            chooser->unqueued_bytes += window->wire;
            if (seen > 1.1 * chooser->link && chooser->unqueued_bytes >= MIN_WINDOW_BYTES &&
                window->now_ns >= chooser->hold_until_ns) {
                chooser->link = chooser->raised_to = seen;
                chooser->unqueued_bytes = 0;
                chooser->raised = true;
                chooser->link_known = true;
                /* Shorten the next windows to verify or raise again soon. */
                chooser->windows =
                    chooser->windows < REPROBE_WINDOWS ? chooser->windows : REPROBE_WINDOWS;
            }
            calibrate_goodput(chooser, window);
        }
    }
    chooser->window_bytes = chooser->window_queued_bytes = 0;
    chooser->window_predicted_ns = 0;
}
