/* Encodes chunks: zero detection, a delta against the base, then the codec that minimises transfer
 * time. The last two steps are skipped when they do not pay off. */
#include <string.h>
#include <unistd.h>

#include "nc_amst_internal.h"
#include "nc_codec.h"
#include "nc_crc.h"
#include "nc_delta.h"
#include "nc_sparse.h"
#include "nc_zero.h"

/* A larger delta is not worth the receiver's cost, and compressing the whole chunk does better
 * (measured at 256 changed words per page). */
#define MAX_DELTA_BYTES(size) ((size) / 10 * 7)
/* A codec must save at least 1/64. */
#define MAX_CODED_BYTES(size) ((size) - (size) / 64)
/* Zeros must be 1/16 of a segment to be worth copying the rest. */
#define MIN_ZERO_BYTES(size) ((size) / 16 + NC_SPARSE_BLOCK_BYTES)
/* Smaller inputs fit in one packet and are not compressed. */
#define MIN_CODEC_INPUT_BYTES 512
/* Content is classified from pieces spread over the chunk. */
#define SAMPLE_PIECES 8
#define SAMPLE_PIECE_BYTES 2048
/* CPU time that encoding may use in a burst after an idle period. */
#define BUDGET_BURST_NS 50e6
#define LOW_BUDGET 0.5
/* The codec change log is for people, so it is rate-limited. */
#define CHANGE_LOG_INTERVAL_NS UINT64_C(200000000)

void nc_encode_charge(struct nc_amst_object *object, enum nc_amst_stage stage, uint64_t ns)
{
    object->coded.cpu_ns[stage] += ns;
}

/* --- CPU budget --- */

/* Return the share of the budget's burst that is left; not positive once it is exhausted. */
static double cpu_budget_left(struct nc_amst *engine, uint64_t now_ns)
{
    double rate = engine->encode_cpu / 100.0;
    double left;

    if (engine->encode_cpu == 0)
        return 1;
    (void)pthread_mutex_lock(&engine->lock);
    /* Another thread may have read the clock later and taken the lock first. */
    if (now_ns > engine->encode_at_ns) {
        engine->encode_ns += (double)(now_ns - engine->encode_at_ns) * rate;
        engine->encode_at_ns = now_ns;
    }
    if (engine->encode_ns > BUDGET_BURST_NS)
        engine->encode_ns = BUDGET_BURST_NS;
    left = engine->encode_ns / BUDGET_BURST_NS;
    (void)pthread_mutex_unlock(&engine->lock);
    return left;
}

static void charge_cpu_budget(struct nc_amst *engine, uint64_t cpu_ns)
{
    if (engine->encode_cpu == 0)
        return;
    (void)pthread_mutex_lock(&engine->lock);
    engine->encode_ns -= (double)cpu_ns;
    (void)pthread_mutex_unlock(&engine->lock);
}

/* --- Deltas --- */

/* Build the base in `area`: content in the ranges that the receiver holds, zeros elsewhere. Returns
 * false if it holds none of this chunk. */
static bool build_base_from_ranges(const struct nc_amst_object *object, uint64_t offset,
                                   const uint8_t *content, size_t size, uint8_t *area)
{
    size_t low = 0;
    size_t high = object->held_count;
    uint64_t at = offset;

    while (low < high) {
        size_t middle = low + (high - low) / 2;
        const struct nc_amst_range *range = &object->held[middle];

        if (range->offset + range->size <= offset)
            low = middle + 1;
        else
            high = middle;
    }
    if (low == object->held_count || object->held[low].offset >= offset + size)
        return false;
    for (; low < object->held_count && object->held[low].offset < offset + size; low++) {
        const struct nc_amst_range *range = &object->held[low];
        uint64_t begin = range->offset > offset ? range->offset : offset;
        uint64_t end = range->offset + range->size;

        if (end > offset + size)
            end = offset + size;
        memset(area + (at - offset), 0, begin - at);
        memcpy(area + (begin - offset), content + (begin - offset), end - begin);
        at = end;
    }
    memset(area + (at - offset), 0, offset + size - at);
    return true;
}

static const uint8_t *read_delta_base(struct nc_scratch *scratch,
                                      const struct nc_amst_object *object, uint64_t offset,
                                      const uint8_t *content, size_t size)
{
    uint8_t *area;
    size_t have = 0;

    if (object->base != NULL)
        return object->base + offset;
    area = nc_scratch_buffer(scratch, NC_WORK_BASE);
    if (area == NULL)
        return NULL;
    if (object->base_fd < 0)
        return build_base_from_ranges(object, offset, content, size, area) ? area : NULL;
    while (have < size) {
        ssize_t got = pread(object->base_fd, area + have, size - have, (off_t)(offset + have));

        if (got <= 0)
            return NULL; /* without a base the chunk is sent whole */
        have += (size_t)got;
    }
    return area;
}

/* Store the chunk's delta and its header in `coded`, if the delta is small enough. */
static void try_delta(struct nc_scratch *scratch, const struct nc_amst_object *object,
                      uint64_t offset, const uint8_t *content, size_t size, struct nc_coded *coded)
{
    const uint8_t *base = read_delta_base(scratch, object, offset, content, size);
    uint8_t *area = base != NULL ? nc_scratch_buffer(scratch, NC_WORK_DELTA) : NULL;
    size_t delta;

    if (area == NULL || MAX_DELTA_BYTES(size) <= NC_FRAME_DELTA_BYTES)
        return;
    delta = nc_delta_encode(content, base, size, area + NC_FRAME_DELTA_BYTES,
                            MAX_DELTA_BYTES(size) - NC_FRAME_DELTA_BYTES);
    if (delta == 0)
        return;
    put32(area, nc_crc32(0, base, size));
    put32(area + 4, (uint32_t)delta);
    coded->data = area;
    coded->size = NC_FRAME_DELTA_BYTES + delta;
    coded->head = NC_FRAME_DELTA_BYTES;
    coded->flags = NC_FRAME_DELTA;
    coded->base = object->base_id;
}

/* --- Compression --- */

static int classify_content(struct nc_scratch *scratch, unsigned codecs, const uint8_t *content,
                            size_t size)
{
    bool lz4 = (codecs & 1u << NC_CODEC_LZ4) != 0;
    uint8_t *area = nc_scratch_buffer(scratch, NC_WORK_CONTENT);
    uint8_t *out = nc_scratch_buffer(scratch, NC_WORK_CODED);
    struct nc_codec *codec = nc_scratch_codec(scratch);
    size_t taken = 0;
    size_t coded = 0;

    if (area == NULL || out == NULL || codec == NULL)
        return 0;
    if (size <= SAMPLE_PIECES * SAMPLE_PIECE_BYTES) {
        memcpy(area, content, size);
        taken = size;
    } else {
        for (size_t i = 0; i < SAMPLE_PIECES; i++) {
            memcpy(area + taken, content + i * (size / SAMPLE_PIECES), SAMPLE_PIECE_BYTES);
            taken += SAMPLE_PIECE_BYTES;
        }
    }
    if (nc_codec_encode(codec, lz4 ? NC_CODEC_LZ4 : NC_CODEC_ZSTD, lz4 ? 1 : -5, area, taken, out,
                        taken, &coded, NULL) != NC_ERR_OK)
        coded = 0;
    return nc_hde_class(taken, coded);
}

static void log_codec_change(struct nc_amst_object *object, const struct nc_hde_chooser *chooser,
                             int content_class, int from, int to, int why, uint64_t now_ns)
{
    struct nc_amst_coding_info *info = &object->coded;
    uint64_t last = info->change_count == 0
                        ? 0
                        : info->changes[(info->change_count - 1) % NC_AMST_CHANGES].at_ns;
    struct nc_hde_estimate known = nc_hde_estimate(chooser, content_class, to);

    if (info->change_count > 1 && now_ns - last < CHANGE_LOG_INTERVAL_NS)
        return; /* mixed content can change codec on every chunk */
    info->changes[info->change_count++ % NC_AMST_CHANGES] = (struct nc_amst_change){
        .at_ns = now_ns,
        .from = from,
        .to = to,
        .why = why,
        .content_class = content_class,
        .link_bps = (uint64_t)(chooser->link * 1e9),
        .encode_bps = known.encode_ns > 0 ? (uint64_t)(1e9 / known.encode_ns) : 0,
        .ratio = known.ratio,
    };
}

/* The choice for one chunk. */
struct choice {
    int rung;
    int content_class;
    double budget; /* see cpu_budget_left */
    struct nc_hde_queue queue;
};

/* Return the queue as the chooser should see it. A CPU budget that runs low counts as busy threads,
 * then as an empty queue: a lighter codec for all chunks beats a strong one for some. */
static const struct nc_hde_queue *within_budget(struct choice *choice)
{
    if (choice->budget < LOW_BUDGET)
        choice->queue.idle = 0;
    if (choice->budget < LOW_BUDGET / 2)
        choice->queue.fill = choice->queue.backlog = 0;
    return &choice->queue;
}

static struct choice choose_rung(struct nc_stream *stream, struct nc_amst_object *object,
                                 const uint8_t *content, size_t size)
{
    struct nc_amst_link *link = stream->link;
    struct nc_hde_chooser *chooser = &link->chooser;
    uint64_t now_ns = nc_now_ns();
    struct choice choice = {.rung = NC_HDE_RAW, .budget = cpu_budget_left(link->engine, now_ns)};
    uint32_t ladder =
        nc_hde_ladder(link->options.codecs, object->coding.level_min, object->coding.level_max);
    enum nc_hde_why why = NC_HDE_WHY_CONTENT;

    if (ladder == 1u << NC_HDE_RAW)
        return choice;
    (void)pthread_mutex_lock(&link->lock);
    choice.queue = nc_gauge_before(stream, object, size, now_ns);
    nc_hde_begin_chunk(chooser, within_budget(&choice));
    if (choice.budget > 0 && !nc_hde_is_off(chooser)) {
        uint64_t cpu = nc_cpu_ns();

        (void)pthread_mutex_unlock(&link->lock);
        choice.content_class =
            classify_content(&stream->thread->scratch, link->options.codecs, content, size);
        cpu = nc_cpu_ns() - cpu;
        charge_cpu_budget(link->engine, cpu);
        (void)pthread_mutex_lock(&link->lock);
        nc_encode_charge(object, NC_AMST_STAGE_SAMPLE, cpu);
    }
    if (choice.budget > 0) {
        chooser->allowed = ladder;
        choice.rung = nc_hde_decide(chooser, choice.content_class, &why);
    } else {
        object->coded.budget_chunks++;
        why = NC_HDE_WHY_CPU;
    }
    if (choice.rung == NC_HDE_RAW) {
        nc_gauge_commit(stream, size);
        nc_hde_end_chunk(chooser, &choice.queue, size);
    }
    /* A one-off probe does not count as a change. */
    if (choice.budget <= 0 || choice.rung == chooser->contents[choice.content_class].rung) {
        if (object->rung != choice.rung &&
            object->coded.chunks[0] + object->coded.chunks[1] + object->coded.chunks[2] > 0)
            log_codec_change(object, chooser, choice.content_class, object->rung, choice.rung,
                             (int)why, now_ns);
        else if (object->coded.change_count == 0)
            log_codec_change(object, chooser, choice.content_class, choice.rung, choice.rung,
                             NC_HDE_WHY_START, now_ns);
        object->rung = choice.rung;
    }
    (void)pthread_mutex_unlock(&link->lock);
    return choice;
}

/* Compress the data in `coded`, or else the content, if that makes it smaller. */
static void try_compress(struct nc_stream *stream, struct nc_amst_object *object,
                         const uint8_t *content, size_t size, struct nc_coded *coded)
{
    struct nc_amst_link *link = stream->link;
    struct nc_scratch *scratch = &stream->thread->scratch;
    size_t head = coded->head;
    const uint8_t *input = coded->data != NULL ? coded->data + head : content;
    size_t input_size = coded->data != NULL ? coded->size - head : size;
    bool adaptive = object->coding.policy == NC_AMST_CODING_ADAPTIVE;
    struct choice choice = {.rung = NC_HDE_RAW};
    int id = object->coding.codec;
    int level = object->coding.level;
    uint8_t *area;
    uint64_t cpu;
    size_t out = 0;

    if (input_size < MIN_CODEC_INPUT_BYTES)
        return;
    if (adaptive) {
        choice = choose_rung(stream, object, input, input_size);
        id = nc_hde_codec(choice.rung);
        level = nc_hde_level(choice.rung);
    }
    if (id == NC_CODEC_RAW || (link->options.codecs & 1u << id) == 0)
        return;
    area = nc_scratch_buffer(scratch, NC_WORK_CODED);
    if (area == NULL || nc_scratch_codec(scratch) == NULL)
        return;
    cpu = nc_cpu_ns();
    if (nc_codec_encode(scratch->codec, id, level, input, input_size, area + head,
                        MAX_CODED_BYTES(input_size), &out, NULL) != NC_ERR_OK)
        out = 0;
    cpu = nc_cpu_ns() - cpu;
    charge_cpu_budget(link->engine, cpu);
    (void)pthread_mutex_lock(&link->lock);
    nc_encode_charge(object, NC_AMST_STAGE_ENCODE, cpu);
    if (adaptive) {
        nc_hde_learn(&link->chooser, choice.content_class, choice.rung, input_size,
                     out > 0 ? out : input_size, (double)cpu);
        nc_gauge_after(link, object, &choice.queue);
        nc_gauge_commit(stream, out > 0 ? out : input_size);
        nc_hde_end_chunk(&link->chooser, within_budget(&choice), out > 0 ? out : input_size);
    }
    (void)pthread_mutex_unlock(&link->lock);
    if (out == 0)
        return;
    if (head > 0)
        memcpy(area, coded->data, head);
    coded->data = area;
    coded->size = head + out;
    coded->codec = (uint8_t)id;
}

static void count_coded(struct nc_amst_object *object, const struct nc_coded *coded, size_t size)
{
    object->coded.chunks[coded->codec]++;
    object->coded.bytes[coded->codec] += size;
    object->coded.wire_bytes[coded->codec] += coded->data != NULL ? coded->size : size;
}

void nc_encode_segment(struct nc_stream *stream, struct nc_amst_object *object,
                       const struct nc_segment *segment, struct nc_coded *ret_coded)
{
    uint8_t *area = nc_scratch_buffer(&stream->thread->scratch, NC_WORK_DELTA);
    size_t zero_bytes = area != NULL ? nc_sparse_map(segment->data, segment->size, area) : 0;

    *ret_coded = (struct nc_coded){.data = NULL};
    if (zero_bytes >= MIN_ZERO_BYTES(segment->size)) {
        size_t head = nc_sparse_map_bytes(segment->size);

        nc_sparse_pack(area, segment->data, segment->size, area + head);
        *ret_coded = (struct nc_coded){.data = area,
                                       .size = head + segment->size - zero_bytes,
                                       .head = head,
                                       .flags = NC_FRAME_SPARSE};
    } else {
        zero_bytes = 0;
    }
    try_compress(stream, object, segment->data, segment->size, ret_coded);
    (void)pthread_mutex_lock(&stream->link->lock);
    object->coded.zero_bytes += zero_bytes;
    count_coded(object, ret_coded, segment->size - zero_bytes);
    (void)pthread_mutex_unlock(&stream->link->lock);
}

void nc_encode(struct nc_stream *stream, struct nc_flight *flight, const uint8_t *content,
               size_t size, struct nc_coded *ret_coded)
{
    struct nc_amst_link *link = stream->link;
    struct nc_amst_object *object = flight->object;
    uint64_t cpu = nc_cpu_ns();
    uint64_t zero_ns;
    uint64_t delta_ns = 0;
    bool delta;

    *ret_coded = (struct nc_coded){.zero = nc_is_zero(content, size)};
    zero_ns = nc_cpu_ns() - cpu;
    (void)pthread_mutex_lock(&link->lock);
    nc_encode_charge(object, NC_AMST_STAGE_ZERO, zero_ns);
    delta = object->base_id != 0 && (link->options.codecs & NC_AMST_DELTA) != 0 &&
            !nc_bit(object->whole, flight->first);
    (void)pthread_mutex_unlock(&link->lock);
    if (ret_coded->zero)
        return;
    if (delta) {
        cpu = nc_cpu_ns();
        try_delta(&stream->thread->scratch, object, flight->offset, content, size, ret_coded);
        delta_ns = nc_cpu_ns() - cpu;
        charge_cpu_budget(link->engine, delta_ns);
    }
    try_compress(stream, object, content, size, ret_coded);
    (void)pthread_mutex_lock(&link->lock);
    nc_encode_charge(object, NC_AMST_STAGE_DELTA, delta_ns);
    count_coded(object, ret_coded, size);
    if (ret_coded->flags != 0) {
        object->coded.delta_chunks++;
        object->coded.delta_bytes += size;
        object->coded.delta_wire_bytes += ret_coded->size;
    }
    (void)pthread_mutex_unlock(&link->lock);
}
