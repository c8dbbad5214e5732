/* Compresses batches with the codec that suits the link, and writes them in order. */
#include "nc_pages_coder.h"

#include <linux/sockios.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <unistd.h>

/* Out of CODEC_SAMPLE_BATCHES. Coders that finish together queue up even on an idle link. */
#define MAX_IDLE_QUEUED 5
/* Output size of a codec relative to the next stronger one. */
#define SIZE_FACTOR 1.2
/* The smallest speed-up that justifies sending more bytes. */
#define MIN_SPEEDUP 1.25
#define DRIFT_FACTOR 1.02
/* On slower links, codecs faster than the initial one add a fifth more bytes and save no time. */
#define FAST_BYTES_PER_SECOND 190e6
/* Per coder thread. */
#define SLOW_BYTES_PER_SECOND 25e6
/* Write size under a rate limit. */
#define PACED_WRITE_BYTES ((size_t)1 << 16)

/* From fastest to strongest. */
static const struct rung {
    int codec;
    int level;
} ladder[] = {
    {NC_CODEC_RAW, 1},  {NC_CODEC_LZ4, 1},  {NC_CODEC_ZSTD, -3}, {NC_CODEC_ZSTD, 1},
    {NC_CODEC_ZSTD, 3}, {NC_CODEC_ZSTD, 6}, {NC_CODEC_ZSTD, 9},
};
#define FIRST_RUNG 3
#define RUNGS (sizeof ladder / sizeof *ladder)

int nc_pages_codec_step(struct wire_rates *wire, const struct codec_sample *sample)
{
    bool full = sample->queued >= CODEC_SAMPLE_BATCHES - 1;

    wire->recent = wire->recent > 0 ? (wire->recent + sample->rate) / 2 : sample->rate;
    if (sample->rate > wire->peak)
        wire->peak = sample->rate;
    if (full) {
        wire->most = wire->most > 0 ? (wire->most + sample->rate) / 2 : sample->rate;
        wire->before *= DRIFT_FACTOR;
        /* The next codec takes 1.5 times as long, and may already have proved slower. */
        if (sample->coding >= sample->coders * 0.6 ||
            (wire->before > 0 && wire->most > wire->before))
            return 0;
        wire->before = 0;
        return 1;
    }
    /* A link that is not saturated may have become faster. */
    wire->most *= DRIFT_FACTOR;
    if (wire->most > 0 && wire->recent > wire->most)
        wire->most = wire->recent;
    /* If the coders are mostly idle, QEMU is the bottleneck. */
    if (sample->queued > MAX_IDLE_QUEUED || sample->coding <= 0.5)
        return 0;
    /* A faster codec helps only if the link has capacity for its larger output. */
    if (wire->most > 0 && wire->recent * sample->growth * MIN_SPEEDUP >= wire->most)
        return 0;
    wire->before = wire->recent *= sample->growth;
    return -1;
}

static void choose_codec(struct outbox *box)
{
    struct codec_sample sample = {.queued = box->queued, .coders = box->size - SPARE_BATCHES};
    uint64_t now;
    double elapsed_ns;
    int step;

    if (box->sent - box->sampled < CODEC_SAMPLE_BATCHES)
        return;
    now = now_ns();
    elapsed_ns = (double)(now - box->sampled_ns + 1);
    sample.coding = (double)box->coding_ns / elapsed_ns;
    sample.rate = (double)box->coded_bytes * 1e9 / elapsed_ns;
    sample.growth =
        box->rung == 1 ? (double)box->plain_bytes / (double)box->coded_bytes : SIZE_FACTOR;
    /* Small batches mean that QEMU ran out of data: they do not measure the link. */
    step = box->plain_bytes < CODEC_SAMPLE_BATCHES * BATCH_BYTES / 2
               ? 0
               : nc_pages_codec_step(&box->wire, &sample);
    /* Stronger codecs double the time to save a few per cent: for slow links only. */
    if (step > 0 && box->rung >= FIRST_RUNG &&
        box->wire.peak > SLOW_BYTES_PER_SECOND * sample.coders)
        step = 0;
    if (step > 0 && box->rung + 1 < RUNGS)
        box->rung++;
    else if (step < 0 && box->rung > 0)
        box->rung--;
    if (box->rung < FIRST_RUNG && box->wire.most > 0 && box->wire.peak < FAST_BYTES_PER_SECOND)
        box->rung = FIRST_RUNG;
    box->cpu_bound = box->rung == 0 && step == 0;
    box->sampled = box->sent;
    box->sampled_ns = now;
    box->queued = 0;
    box->coding_ns = box->plain_bytes = box->coded_bytes = 0;
}

/* Return whether the previous batch is still being sent. Write duration would mislead: on a fast
 * link it measures copying and CPU waits. */
static bool is_link_busy(const struct outbox *box)
{
    int waiting = 0;

    return box->free_ns > now_ns() || (ioctl(box->to, SIOCOUTQ, &waiting) == 0 && waiting > 0);
}

static int write_rate_limited(struct outbox *box, const uint8_t *data, size_t size,
                              struct nc_err *err)
{
    /* Keep sleeps short: only a write detects that the migration was cancelled. */
    size_t most = box->limit / 10 < PACED_WRITE_BYTES ? box->limit / 10 + 1 : PACED_WRITE_BYTES;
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
    uint8_t header[BATCH_HEADER_BYTES];
    int code;

    store32(header, (uint32_t)codec);
    store32(header + 4, (uint32_t)batch->filled);
    store32(header + 8, (uint32_t)size);
    COUNT(box->counts->wire_bytes, BATCH_HEADER_BYTES + size);
    COUNT(box->counts->resent_wire_bytes,
          (BATCH_HEADER_BYTES + size) * batch->resent / batch->filled);
    code = write_rate_limited(box, header, sizeof header, err);
    return code == NC_ERR_OK ? write_rate_limited(box, coded, size, err) : code;
}

/* Compress a batch and write it in order. Called with the lock, which it releases meanwhile. */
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
        size = 0; /* library missing: send uncompressed */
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
        box->queued += is_link_busy(box);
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

static void *run_coder_thread(void *argument)
{
    struct outbox *box = argument;
    struct nc_codec *codecs = NULL;
    uint8_t *buffer = malloc(BATCH_BYTES);
    bool ready = nc_codec_open(&codecs, NULL) == NC_ERR_OK && buffer != NULL;

    (void)pthread_mutex_lock(&box->lock);
    while (ready) {
        while (box->taken == box->made && !box->closing)
            (void)pthread_cond_wait(&box->changed, &box->lock);
        if (box->taken == box->made)
            break;
        send_batch(box, codecs, buffer, box->taken++);
    }
    if (!ready && box->code == NC_ERR_OK)
        box->code = nc_err_set(&box->err, NC_ERR_MEMORY, 0, "out of memory for a codec");
    (void)pthread_cond_broadcast(&box->changed);
    (void)pthread_mutex_unlock(&box->lock);
    nc_codec_close(codecs);
    free(buffer);
    return NULL;
}

int nc_pages_outbox_open(struct outbox *box, int to, uint64_t limit, struct nc_pages_counts *counts,
                         struct nc_err *err)
{
    /* At least two, so that one compresses while another writes; leave CPUs for the guest. */
    long cpus = sysconf(_SC_NPROCESSORS_ONLN);
    unsigned int coders = cpus < 4 ? 2 : (unsigned int)cpus / 2;

    if (coders > MAX_CODERS)
        coders = MAX_CODERS;
    *box = (struct outbox){
        .counts = counts, .to = to, .limit = limit, .rung = FIRST_RUNG, .sampled_ns = now_ns()};
    (void)pthread_mutex_init(&box->lock, NULL);
    (void)pthread_cond_init(&box->changed, NULL);
    box->batches = calloc(coders + SPARE_BATCHES, sizeof *box->batches);
    if (box->batches == NULL)
        return nc_err_set(err, NC_ERR_MEMORY, 0, "out of memory for page batches");
    box->size = coders + SPARE_BATCHES;
    for (unsigned int i = 0; i < box->size; i++) {
        box->batches[i].plain = malloc(BATCH_BYTES);
        if (box->batches[i].plain == NULL)
            return nc_err_set(err, NC_ERR_MEMORY, 0, "out of memory for page batches");
    }
    while (box->started < coders &&
           pthread_create(&box->coders[box->started], NULL, run_coder_thread, box) == 0)
        box->started++;
    return box->started > 0
               ? NC_ERR_OK
               : nc_err_set(err, NC_ERR_MEMORY, 0, "cannot start a page compression thread");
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
        batch->cpu_bound = box->cpu_bound;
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
