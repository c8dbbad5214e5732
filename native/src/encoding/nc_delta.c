#include "nc_delta.h"

#include <endian.h>
#include <stdbool.h>
#include <string.h>

#ifdef __x86_64__
#include <immintrin.h>
#endif

/* Bytes compared at once: 64 words, one bit each in a register. */
#define GROUP_BYTES 512
/* Enough for any size_t. */
#define VARINT_BYTES 10
/* Force inlining, even into functions with another target instruction set. */
#define INLINE static inline __attribute__((always_inline))
#define AVX2 __attribute__((target("avx2")))

typedef uint64_t diff_mask_fn(const uint8_t *content, const uint8_t *base);

struct writer {
    const uint8_t *content;
    const uint8_t *base;
    size_t size;
    size_t done; /* content bytes encoded */
    uint8_t *out;
    uint8_t *end;
};

INLINE uint64_t load_le64(const uint8_t *data)
{
    uint64_t word;

    memcpy(&word, data, sizeof word);
    return le64toh(word);
}

INLINE void store_le64(uint8_t *data, uint64_t word)
{
    word = htole64(word);
    memcpy(data, &word, sizeof word);
}

INLINE uint64_t xor_words(const uint8_t *content, const uint8_t *base)
{
    return load_le64(content) ^ load_le64(base);
}

/* --- Bit masks of the words that differ in a group ------------------------------------------- */

INLINE uint64_t diff_mask_scalar(const uint8_t *content, const uint8_t *base)
{
    uint64_t map = 0;

    for (unsigned int i = 0; i < 64; i++)
        map |= (uint64_t)(xor_words(content + (size_t)8 * i, base + (size_t)8 * i) != 0) << i;
    return map;
}

/* Return the mask of changed words in the final, short group; a partial word counts. */
static uint64_t diff_mask_tail(const uint8_t *content, const uint8_t *base, size_t size)
{
    uint64_t map = 0;

    for (size_t i = 0; i < size; i++)
        map |= (uint64_t)(content[i] != base[i]) << i / 8;
    return map;
}

#ifdef __x86_64__

AVX2 INLINE uint64_t diff_mask_avx2(const uint8_t *content, const uint8_t *base)
{
    uint64_t equal = 0;

    for (unsigned int i = 0; i < 64; i += 4) {
        const __m256i *a = (const __m256i *)(const void *)(content + (size_t)8 * i);
        const __m256i *b = (const __m256i *)(const void *)(base + (size_t)8 * i);
        __m256i words = _mm256_cmpeq_epi64(_mm256_loadu_si256(a), _mm256_loadu_si256(b));

        equal |= (uint64_t)(uint32_t)_mm256_movemask_pd(_mm256_castsi256_pd(words)) << i;
    }
    return ~equal;
}

#endif

/* --- Encoding -------------------------------------------------------------------------------- */

INLINE uint8_t *put_varint(uint8_t *out, size_t value)
{
    for (; value >= 0x80; value >>= 7)
        *out++ = (uint8_t)(value | 0x80);
    *out++ = (uint8_t)value;
    return out;
}

/* Emit a delta record byte by byte, near a buffer's end where word access would overrun. */
static bool put_bytes(struct writer *writer, size_t from, size_t end)
{
    uint8_t head[2 * VARINT_BYTES];
    uint8_t *tail;
    size_t size;

    while (end > from && writer->content[end - 1] == writer->base[end - 1])
        end--;
    while (from < end && writer->content[from] == writer->base[from])
        from++;
    tail = put_varint(head, from - writer->done);
    if (end > from)
        tail = put_varint(tail, end - from);
    size = (size_t)(tail - head);
    if (size + (end - from) > (size_t)(writer->end - writer->out))
        return false;
    memcpy(writer->out, head, size);
    writer->out += size;
    for (size_t at = from; at < end; at++)
        *writer->out++ = writer->content[at] ^ writer->base[at];
    writer->done = end;
    return true;
}

/* Emit a delta record for the words in [from, end). The first and last of them differ from the
 * base; the word at `end` does not. */
INLINE bool put_words(struct writer *writer, size_t from, size_t end)
{
    const uint8_t *content = writer->content;
    const uint8_t *base = writer->base;
    size_t room = (size_t)(writer->end - writer->out);
    uint8_t *out;

    if (writer->size - from < 16 || end > writer->size - 8 || room < 2 * VARINT_BYTES + 8 ||
        end - from > room - 2 * VARINT_BYTES - 8)
        return put_bytes(writer, from, end < writer->size ? end : writer->size);
    from += (size_t)__builtin_ctzll(xor_words(content + from, base + from)) / 8;
    end -= (size_t)__builtin_clzll(xor_words(content + end - 8, base + end - 8)) / 8;
    out = put_varint(put_varint(writer->out, from - writer->done), end - from);
    for (size_t at = from; at < end; at += 8)
        store_le64(out + (at - from), xor_words(content + at, base + at));
    writer->out = out + (end - from);
    writer->done = end;
    return true;
}

INLINE size_t encode_delta(diff_mask_fn *diff_mask, const uint8_t *content, const uint8_t *base,
                           size_t size, uint8_t *ret_delta, size_t capacity)
{
    struct writer writer = {content, base, size, 0, ret_delta, ret_delta + capacity};
    uint64_t before = 0; /* whether the last word differed */
    size_t from = 0;     /* start of the current literal run */

    for (size_t group = 0; group < size; group += GROUP_BYTES) {
        uint64_t map = size - group >= GROUP_BYTES
                           ? diff_mask(content + group, base + group)
                           : diff_mask_tail(content + group, base + group, size - group);
        /* Set bits mark where runs begin and end. */
        uint64_t edges = map ^ (map << 1 | before);

        for (; edges != 0; edges &= edges - 1) {
            size_t place = group + 8 * (size_t)__builtin_ctzll(edges);

            before ^= 1;
            if (before != 0)
                from = place;
            else if (!put_words(&writer, from, place))
                return 0;
        }
    }
    if (before != 0 && !put_bytes(&writer, from, size))
        return 0;
    if (writer.done < size && !put_bytes(&writer, size, size))
        return 0;
    return (size_t)(writer.out - ret_delta);
}

size_t nc_delta_encode_portable(const uint8_t *content, const uint8_t *base, size_t size,
                                uint8_t *ret_delta, size_t capacity)
{
    return encode_delta(diff_mask_scalar, content, base, size, ret_delta, capacity);
}

#ifdef __x86_64__

AVX2 static size_t encode_avx2(const uint8_t *content, const uint8_t *base, size_t size,
                               uint8_t *ret_delta, size_t capacity)
{
    return encode_delta(diff_mask_avx2, content, base, size, ret_delta, capacity);
}

#endif

size_t nc_delta_encode(const uint8_t *content, const uint8_t *base, size_t size, uint8_t *ret_delta,
                       size_t capacity)
{
#ifdef __x86_64__
    if (__builtin_cpu_supports("avx2"))
        return encode_avx2(content, base, size, ret_delta, capacity);
#endif
    return nc_delta_encode_portable(content, base, size, ret_delta, capacity);
}

/* --- Decoding -------------------------------------------------------------------------------- */

/* Read a multi-byte varint; false if it is truncated, not minimal or above `max`. */
static bool get_long_varint(const uint8_t **delta, const uint8_t *end, size_t max,
                            size_t *ret_value)
{
    const uint8_t *in = *delta;
    uint64_t value = 0;

    for (unsigned int shift = 0; shift < 63 && in < end; shift += 7) {
        uint8_t byte = *in++;

        value |= (uint64_t)(byte & 0x7f) << shift;
        if ((byte & 0x80) == 0) {
            *delta = in;
            *ret_value = (size_t)value;
            return value <= max && (byte != 0 || shift == 0);
        }
    }
    return false;
}

INLINE bool get_varint(const uint8_t **delta, const uint8_t *end, size_t max, size_t *ret_value)
{
    if (*delta < end && **delta < 0x80) {
        *ret_value = *(*delta)++;
        return *ret_value <= max;
    }
    return get_long_varint(delta, end, max, ret_value);
}

/* Check that a delta describes exactly `size` bytes, reading only the record headers. */
static int validate_delta(const uint8_t *delta, size_t delta_size, size_t size, struct nc_err *err)
{
    const uint8_t *in = delta;
    const uint8_t *end = delta + delta_size;

    for (size_t at = 0; at < size;) {
        size_t zeros;
        size_t count;
        bool first = at == 0;

        if (!get_varint(&in, end, size - at, &zeros) || (zeros == 0 && !first))
            return nc_err_set(err, NC_ERR_INTEGRITY, 0,
                              "invalid zero run in %zu-byte delta at offset %zu of %zu", delta_size,
                              at, size);
        at += zeros;
        if (at == size)
            break;
        if (!get_varint(&in, end, size - at, &count) || count == 0 || count > (size_t)(end - in))
            return nc_err_set(err, NC_ERR_INTEGRITY, 0,
                              "invalid literal run in %zu-byte delta at offset %zu of %zu",
                              delta_size, at, size);
        at += count;
        in += count;
    }
    if (in != end)
        return nc_err_set(err, NC_ERR_INTEGRITY, 0, "delta has %zu trailing bytes",
                          (size_t)(end - in));
    return NC_ERR_OK;
}

/* Copy unchanged bytes from the base; may write up to 31 extra bytes if `room` allows. */
INLINE void copy_unchanged(uint8_t *out, const uint8_t *base, size_t size, size_t room)
{
    if (size > 256 || room < size + 32) {
        memcpy(out, base, size);
        return;
    }
    for (size_t at = 0; at < size; at += 32)
        memcpy(out + at, base + at, 32);
}

/* Write base XOR literals to out, which may equal base. Bytes past `size` get the base's value.
 * `room` is the accessible length of all three buffers. */
INLINE void xor_literals(uint8_t *out, const uint8_t *base, const uint8_t *literals, size_t size,
                         size_t room)
{
    size_t at = 0;

    for (; size - at >= 8; at += 8)
        store_le64(out + at, xor_words(base + at, literals + at));
    if (at == size)
        return;
    if (room - at >= 8) {
        uint64_t mask = UINT64_MAX >> (64 - 8 * (size - at));

        store_le64(out + at, load_le64(base + at) ^ (load_le64(literals + at) & mask));
        return;
    }
    for (; at < size; at++)
        out[at] = base[at] ^ literals[at];
}

int nc_delta_decode(const uint8_t *delta, size_t delta_size, const uint8_t *base,
                    uint8_t *ret_content, size_t size, struct nc_err *err)
{
    const uint8_t *in = delta;
    const uint8_t *end = delta + delta_size;
    /* Validate first: a failed in-place decode must leave the base intact. */
    int code = validate_delta(delta, delta_size, size, err);

    if (code != NC_ERR_OK)
        return code;
    for (size_t at = 0; at < size;) {
        size_t zeros = 0;
        size_t count = 0;

        (void)get_varint(&in, end, size - at, &zeros);
        if (base != ret_content)
            copy_unchanged(ret_content + at, base + at, zeros, size - at);
        at += zeros;
        if (at == size)
            break;
        (void)get_varint(&in, end, size - at, &count);
        xor_literals(ret_content + at, base + at, in, count,
                     size - at < (size_t)(end - in) ? size - at : (size_t)(end - in));
        at += count;
        in += count;
    }
    return NC_ERR_OK;
}
