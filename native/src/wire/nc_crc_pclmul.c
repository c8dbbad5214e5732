#include "nc_crc_fold.h"

#if NC_CRC_FOLDING

#include <immintrin.h>
#include <string.h>

/* The build targets baseline x86-64. Only these functions use newer instructions, and nc_crc.c
 * checks the CPU before calling them. */
#define PCLMUL __attribute__((target("pclmul,sse4.1")))
#define VPCLMUL __attribute__((target("pclmul,sse4.1,vpclmulqdq,avx512f")))
#define VPCLMUL256 __attribute__((target("pclmul,sse4.1,vpclmulqdq,avx2")))

#define X(bits, low, high) static const uint32_t low_##bits = low, high_##bits = high;
NC_CRC_FOLDS(X)
#undef X

/* Fold `block` into the block `later`, across the distance whose constants are in `by`. */
PCLMUL static inline __m128i fold(__m128i block, __m128i by, __m128i later)
{
    return _mm_xor_si128(_mm_xor_si128(_mm_clmulepi64_si128(block, by, 0x00), later),
                         _mm_clmulepi64_si128(block, by, 0x11));
}

PCLMUL static inline __m128i load_block(const uint8_t *data)
{
    return _mm_loadu_si128((const __m128i *)(const void *)data);
}

PCLMUL uint32_t nc_crc_state_pclmul(uint32_t state, const uint8_t *data, size_t size)
{
    const __m128i by_128 = _mm_set_epi64x(high_128, low_128);
    const __m128i by_512 = _mm_set_epi64x(high_512, low_512);
    __m128i a, b, c, d;
    uint8_t rest[16];

    if (size < NC_CRC_PCLMUL_MIN_BYTES)
        return nc_crc_state_tables(state, data, size);
    a = _mm_xor_si128(load_block(data), _mm_cvtsi32_si128((int)state));
    b = load_block(data + 16);
    c = load_block(data + 32);
    d = load_block(data + 48);
    for (data += 64, size -= 64; size >= 64; data += 64, size -= 64) {
        a = fold(a, by_512, load_block(data));
        b = fold(b, by_512, load_block(data + 16));
        c = fold(c, by_512, load_block(data + 32));
        d = fold(d, by_512, load_block(data + 48));
    }
    a = fold(fold(fold(a, by_128, b), by_128, c), by_128, d);
    for (; size >= 16; data += 16, size -= 16)
        a = fold(a, by_128, load_block(data));
    /* The folded 16 bytes have the same remainder as the input so far. */
    _mm_storeu_si128((__m128i *)(void *)rest, a);
    return nc_crc_state_tables(nc_crc_state_tables(0, rest, sizeof rest), data, size);
}

VPCLMUL static inline __m512i fold_wide(__m512i block, __m512i by, const uint8_t *later)
{
    /* 0x96: three-way XOR. */
    return _mm512_ternarylogic_epi64(_mm512_clmulepi64_epi128(block, by, 0x00),
                                     _mm512_clmulepi64_epi128(block, by, 0x11),
                                     _mm512_loadu_si512(later), 0x96);
}

VPCLMUL uint32_t nc_crc_state_vpclmul(uint32_t state, const uint8_t *data, size_t size)
{
    const __m512i by = _mm512_broadcast_i32x4(_mm_set_epi64x(high_2048, low_2048));
    __m512i a, b, c, d;
    uint8_t rest[256];

    if (size < NC_CRC_VPCLMUL_MIN_BYTES)
        return nc_crc_state_pclmul(state, data, size);
    a = _mm512_xor_si512(_mm512_loadu_si512(data),
                         _mm512_zextsi128_si512(_mm_cvtsi32_si128((int)state)));
    b = _mm512_loadu_si512(data + 64);
    c = _mm512_loadu_si512(data + 128);
    d = _mm512_loadu_si512(data + 192);
    for (data += 256, size -= 256; size >= 256; data += 256, size -= 256) {
        a = fold_wide(a, by, data);
        b = fold_wide(b, by, data + 64);
        c = fold_wide(c, by, data + 128);
        d = fold_wide(d, by, data + 192);
    }
    _mm512_storeu_si512(rest, a);
    _mm512_storeu_si512(rest + 64, b);
    _mm512_storeu_si512(rest + 128, c);
    _mm512_storeu_si512(rest + 192, d);
    return nc_crc_state_pclmul(nc_crc_state_pclmul(0, rest, sizeof rest), data, size);
}

/* --- CPUs without AVX-512 --- */

#define LANES 8
#define STRIDE_BYTES (LANES * sizeof(__m256i))
/* Prefetch distance: chunks are usually not cached. */
#define PREFETCH_BYTES 1024

VPCLMUL256 static inline __m256i load_wide(const uint8_t *data, size_t lane)
{
    return _mm256_loadu_si256((const __m256i *)(const void *)data + lane);
}

VPCLMUL256 uint32_t nc_crc_state_vpclmul256(uint32_t state, const uint8_t *data, size_t size)
{
    const __m256i by = _mm256_broadcastsi128_si256(_mm_set_epi64x(high_2048, low_2048));
    __m256i lanes[LANES];
    uint8_t rest[STRIDE_BYTES];

    if (size < NC_CRC_VPCLMUL_MIN_BYTES)
        return nc_crc_state_pclmul(state, data, size);
#pragma GCC unroll 8
    for (size_t i = 0; i < LANES; i++)
        lanes[i] = load_wide(data, i);
    lanes[0] = _mm256_xor_si256(lanes[0], _mm256_zextsi128_si256(_mm_cvtsi32_si128((int)state)));
    for (data += STRIDE_BYTES, size -= STRIDE_BYTES; size >= STRIDE_BYTES;
         data += STRIDE_BYTES, size -= STRIDE_BYTES) {
#pragma GCC unroll 4
        for (size_t line = 0; line < STRIDE_BYTES; line += 64)
            _mm_prefetch((const char *)data + PREFETCH_BYTES + line, _MM_HINT_T0);
#pragma GCC unroll 8
        for (size_t i = 0; i < LANES; i++)
            lanes[i] = _mm256_xor_si256(
                _mm256_xor_si256(_mm256_clmulepi64_epi128(lanes[i], by, 0x00), load_wide(data, i)),
                _mm256_clmulepi64_epi128(lanes[i], by, 0x11));
    }
    memcpy(rest, lanes, sizeof rest);
    return nc_crc_state_pclmul(nc_crc_state_pclmul(0, rest, sizeof rest), data, size);
}

#endif
