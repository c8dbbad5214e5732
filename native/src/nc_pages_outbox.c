/* Compresses batches of instructions with the codec that suits the link, and writes them in order.
 */
#include "nc_pages_coder.h"

#include <linux/sockios.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <unistd.h>

/* Of CODEC_LOOK batches. Coders that end together queue behind each other on any wire. */
#define FEW_QUEUED 5
/* Bytes of a codec to those of the next more thorough one. */
#define GROWTH 1.2
/* The least speed-up that is worth more bytes. */
#define GAIN 1.25
#define DOUBT 1.02
/* Bytes a second. Below, codecs quicker than the first cost a fifth more bytes and win no time. */
#define FAST_WIRE 190e6
/* Bytes a second for each coder. */
#define SLOW_WIRE 25e6
/* Sent at once where there is a limit. */
#define PIECE ((size_t)1 << 16)

/* From quick to thorough. */
static const struct rung {
    int codec;
    int level;
} ladder[] = {
    {NC_CODEC_RAW, 1},  {NC_CODEC_LZ4, 1},  {NC_CODEC_ZSTD, -3}, {NC_CODEC_ZSTD, 1},
    {NC_CODEC_ZSTD, 3}, {NC_CODEC_ZSTD, 6}, {NC_CODEC_ZSTD, 9},
};
#define FIRST_RUNG 3
#define RUNGS (sizeof ladder / sizeof *ladder)

int nc_pages_codec_step(struct wire_rates *wire, const struct codec_look *look)
{
    bool full = look->queued >= CODEC_LOOK - 1;

    wire->recent = wire->recent > 0 ? (wire->recent + look->rate) / 2 : look->rate;
    if (look->rate > wire->peak)
        wire->peak = look->rate;
    if (full) {
        wire->most = wire->most > 0 ? (wire->most + look->rate) / 2 : look->rate;
        wire->before *= DOUBT;
        /* The next codec takes half as long again, and was perhaps left for being slower. */
        if (look->coding >= look->coders * 0.6 || (wire->before > 0 && wire->most > wire->before))
            return 0;
        wire->before = 0;
        return 1;
    }
    /* A wire that is never full may have become faster. */
    wire->most *= DOUBT;
    if (wire->most > 0 && wire->recent > wire->most)
        wire->most = wire->recent;
    /* Where coders have little to do it is QEMU that the wire waits for. */
    if (look->queued > FEW_QUEUED || look->coding <= 0.5)
        return 0;
    /* A quicker codec is of use only where the wire has room for its bytes. */
    if (wire->most > 0 && wire->recent * look->growth * GAIN >= wire->most)
        return 0;
    wire->before = wire->recent *= look->growth;
    return -1;
}

static void choose_codec(struct outbox *box)
{
    struct codec_look look = {.queued = box->queued, .coders = box->size - SPARE_BATCHES};
    uint64_t now;
    double passed_ns;
    int step;

    if (box->sent - box->looked < CODEC_LOOK)
        return;
    now = now_ns();
    passed_ns = (double)(now - box->looked_ns + 1);
    look.coding = (double)box->coding_ns / passed_ns;
    look.rate = (double)box->coded_bytes * 1e9 / passed_ns;
    look.growth = box->rung == 1 ? (double)box->plain_bytes / (double)box->coded_bytes : GROWTH;
    /* Small batches are what QEMU had no more for: they tell nothing of the wire. */
    step = box->plain_bytes < CODEC_LOOK * BATCH_BYTES / 2 ? 0
                                                           : nc_pages_codec_step(&box->wire, &look);
    /* Beyond the first a few percent of the bytes cost twice the time: for slow wires only. */
    if (step > 0 && box->rung >= FIRST_RUNG && box->wire.peak > SLOW_WIRE * look.coders)
        step = 0;
    if (step > 0 && box->rung + 1 < RUNGS)
        box->rung++;
    else if (step < 0 && box->rung > 0)
        box->rung--;
    if (box->rung < FIRST_RUNG && box->wire.most > 0 && box->wire.peak < FAST_WIRE)
        box->rung = FIRST_RUNG;
    box->hurried = box->rung == 0 && step == 0;
    box->looked = box->sent;
    box->looked_ns = now;
    box->queued = 0;
    box->coding_ns = box->plain_bytes = box->coded_bytes = 0;
}

/* Whether some of the batch before is still there. How long a write takes would not tell: on a
 * fast link that is copying, and waiting for a processor. */
static bool wire_is_busy(const struct outbox *box)
{
    int waiting = 0;

    return box->free_ns > now_ns() || (ioctl(box->to, SIOCOUTQ, &waiting) == 0 && waiting > 0);
}

static int write_slowly(struct outbox *box, const uint8_t *data, size_t size, struct nc_err *err)
{
    /* No sleep is long: only a write notices that the move was cancelled. */
    size_t most = box->limit / 10 < PIECE ? box->limit / 10 + 1 : PIECE;
    int code = NC_ERR_OK;

    if (box->limit == 0)
        return nc_pages_write(box->to, data, size, err);
    while (size > 0 && code == NC_ERR_OK) {
        size_t piece = size < most ? size : most;
        uint64_t now = now_ns();

        if (box->free_ns > now) {
            struct timespec left = {.tv_sec = (time_t)((box->free_ns - now) / 1000000000u),
                                    .tv_nsec = (long)((box->free_ns - now) % 1000000000u)};

            (void)nanosleep(&left, NULL);
        } else {
            box->free_ns = now;
        }
        box->free_ns += piece * 1000000000u / box->limit;
        code = nc_pages_write(box->to, data, piece, err);
        data += piece;
        size -= piece;
    }
    return code;
}

static int write_batch(struct outbox *box, int codec, const struct batch *batch,
                       const uint8_t *coded, size_t size, struct nc_err *err)
{
    uint8_t header[BATCH_HEADER];
    int code;

    store32(header, (uint32_t)codec);
    store32(header + 4, (uint32_t)batch->filled);
    store32(header + 8, (uint32_t)size);
    COUNT(box->counts->wire_bytes, BATCH_HEADER + size);
    COUNT(box->counts->resent_wire_bytes, (BATCH_HEADER + size) * batch->resent / batch->filled);
    code = write_slowly(box, header, sizeof header, err);
    return code == NC_ERR_OK ? write_slowly(box, coded, size, err) : code;
}

/* Without the lock, which the caller holds. */
static void send_batch(struct outbox *box, struct nc_codec *codecs, uint8_t *buffer,
                       uint64_t number)
{
    const struct batch *batch = &box->batches[number % box->size];
    const struct rung *rung = &ladder[box->rung];
    const uint8_t *coded = buffer;
    struct nc_err err = {0};
    uint64_t before = now_ns();
    size_t size = 0;
    int codec = rung->codec;
    int code;

    (void)pthread_mutex_unlock(&box->lock);
    if (codec != NC_CODEC_RAW &&
        nc_codec_encode(codecs, codec, rung->level, batch->plain, batch->filled, buffer,
                        batch->filled, &size, NULL) != NC_ERR_OK)
        size = 0; /* a library that is not there */
    if (size == 0) {
        codec = NC_CODEC_RAW;
        coded = batch->plain;
        size = batch->filled;
    }
    before = now_ns() - before;
    (void)pthread_mutex_lock(&box->lock);
    box->coding_ns += before;
    while (box->sent != number)
        (void)pthread_cond_wait(&box->changed, &box->lock);
    if (box->code == NC_ERR_OK) {
        box->queued += wire_is_busy(box);
        (void)pthread_mutex_unlock(&box->lock);
        code = write_batch(box, codec, batch, coded, size, &err);
        (void)pthread_mutex_lock(&box->lock);
        if (code != NC_ERR_OK) {
            box->code = code;
            box->err = err;
        }
    }
    box->sent++;
    box->plain_bytes += batch->filled;
    box->coded_bytes += size;
    COUNT(box->counts->written_batches, 1);
    choose_codec(box);
    (void)pthread_cond_broadcast(&box->changed);
}

static void *code_batches(void *argument)
{
    struct outbox *box = argument;
    struct nc_codec *codecs = NULL;
    uint8_t *buffer = malloc(BATCH_BYTES);
    bool able = nc_codec_open(&codecs, NULL) == NC_ERR_OK && buffer != NULL;

    (void)pthread_mutex_lock(&box->lock);
    while (able) {
        while (box->taken == box->made && !box->closing)
            (void)pthread_cond_wait(&box->changed, &box->lock);
        if (box->taken == box->made)
            break;
        send_batch(box, codecs, buffer, box->taken++);
    }
    if (!able && box->code == NC_ERR_OK)
        box->code = nc_err_set(&box->err, NC_ERR_MEMORY, 0, "no room for a codec");
    (void)pthread_cond_broadcast(&box->changed);
    (void)pthread_mutex_unlock(&box->lock);
    nc_codec_close(codecs);
    free(buffer);
    return NULL;
}

int nc_pages_outbox_open(struct outbox *box, int to, uint64_t limit, struct nc_pages_counts *counts,
                         struct nc_err *err)
{
    /* One codes while another writes; the guest wants processors, too. */
    long processors = sysconf(_SC_NPROCESSORS_ONLN);
    unsigned int coders = processors < 4 ? 2 : (unsigned int)processors / 2;

    if (coders > MOST_CODERS)
        coders = MOST_CODERS;
    *box = (struct outbox){
        .counts = counts, .to = to, .limit = limit, .rung = FIRST_RUNG, .looked_ns = now_ns()};
    (void)pthread_mutex_init(&box->lock, NULL);
    (void)pthread_cond_init(&box->changed, NULL);
    box->batches = calloc(coders + SPARE_BATCHES, sizeof *box->batches);
    if (box->batches == NULL)
        return nc_err_set(err, NC_ERR_MEMORY, 0, "no room for batches of pages");
    box->size = coders + SPARE_BATCHES;
    for (unsigned int i = 0; i < box->size; i++) {
        box->batches[i].plain = malloc(BATCH_BYTES);
        if (box->batches[i].plain == NULL)
            return nc_err_set(err, NC_ERR_MEMORY, 0, "no room for batches of pages");
    }
    while (box->started < coders &&
           pthread_create(&box->coders[box->started], NULL, code_batches, box) == 0)
        box->started++;
    return box->started > 0 ? NC_ERR_OK
                            : nc_err_set(err, NC_ERR_MEMORY, 0, "no thread for the wire");
}

int nc_pages_outbox_close(struct outbox *box, struct nc_err *err)
{
    if (box->batches == NULL)
        return NC_ERR_OK;
    (void)pthread_mutex_lock(&box->lock);
    box->closing = true;
    (void)pthread_cond_broadcast(&box->changed);
    (void)pthread_mutex_unlock(&box->lock);
    for (unsigned int i = 0; i < box->started; i++)
        (void)pthread_join(box->coders[i], NULL);
    for (unsigned int i = 0; i < box->size; i++)
        free(box->batches[i].plain);
    free(box->batches);
    (void)pthread_cond_destroy(&box->changed);
    (void)pthread_mutex_destroy(&box->lock);
    if (box->code != NC_ERR_OK)
        *err = box->err;
    return box->code;
}

struct batch *nc_pages_outbox_next(struct outbox *box)
{
    struct batch *batch = NULL;

    (void)pthread_mutex_lock(&box->lock);
    while (box->made - box->sent == box->size && box->code == NC_ERR_OK)
        (void)pthread_cond_wait(&box->changed, &box->lock);
    if (box->code == NC_ERR_OK) {
        batch = &box->batches[box->made % box->size];
        batch->filled = 0;
        batch->resent = 0;
        batch->hurried = box->hurried;
    }
    (void)pthread_mutex_unlock(&box->lock);
    return batch;
}

void nc_pages_outbox_post(struct outbox *box)
{
    (void)pthread_mutex_lock(&box->lock);
    box->made++;
    COUNT(box->counts->made_batches, 1);
    (void)pthread_cond_broadcast(&box->changed);
    (void)pthread_mutex_unlock(&box->lock);
}
