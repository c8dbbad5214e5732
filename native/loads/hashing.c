/* SHA-256 (FIPS 180-4). Like OpenSSL, it uses the SHA instructions if the CPU says that it has
 * them, so it shows what a guest loses by a CPU model without them. */
#include "loads.h"

#include <err.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#ifdef __x86_64__
#include <cpuid.h>
#include <immintrin.h>
#endif

enum { BLOCK_BYTES = 64, ROUNDS = 64, MESSAGE_BYTES = 64 * KIB };

typedef void compressor(const uint8_t *block);

static const uint32_t constants[ROUNDS] = {
    0x428a2f98, 0x71374491, 0xb5c0fbcf, 0xe9b5dba5, 0x3956c25b, 0x59f111f1, 0x923f82a4, 0xab1c5ed5,
    0xd807aa98, 0x12835b01, 0x243185be, 0x550c7dc3, 0x72be5d74, 0x80deb1fe, 0x9bdc06a7, 0xc19bf174,
    0xe49b69c1, 0xefbe4786, 0x0fc19dc6, 0x240ca1cc, 0x2de92c6f, 0x4a7484aa, 0x5cb0a9dc, 0x76f988da,
    0x983e5152, 0xa831c66d, 0xb00327c8, 0xbf597fc7, 0xc6e00bf3, 0xd5a79147, 0x06ca6351, 0x14292967,
    0x27b70a85, 0x2e1b2138, 0x4d2c6dfc, 0x53380d13, 0x650a7354, 0x766a0abb, 0x81c2c92e, 0x92722c85,
    0xa2bfe8a1, 0xa81a664b, 0xc24b8b70, 0xc76c51a3, 0xd192e819, 0xd6990624, 0xf40e3585, 0x106aa070,
    0x19a4c116, 0x1e376c08, 0x2748774c, 0x34b0bcb5, 0x391c0cb3, 0x4ed8aa4a, 0x5b9cca4f, 0x682e6ff3,
    0x748f82ee, 0x78a5636f, 0x84c87814, 0x8cc70208, 0x90befffa, 0xa4506ceb, 0xbef9a3f7, 0xc67178f2,
};

static uint32_t state[8] = {
    0x6a09e667, 0xbb67ae85, 0x3c6ef372, 0xa54ff53a, 0x510e527f, 0x9b05688c, 0x1f83d9ab, 0x5be0cd19,
};

static uint32_t rotate(uint32_t word, int bits)
{
    return word >> bits | word << (32 - bits);
}

static void compress_portably(const uint8_t *block)
{
    uint32_t a = state[0], b = state[1], c = state[2], d = state[3];
    uint32_t e = state[4], f = state[5], g = state[6], h = state[7];
    uint32_t words[ROUNDS];

    for (int i = 0; i < 16; i++, block += 4)
        words[i] = (uint32_t)block[0] << 24 | (uint32_t)(block[1] << 16 | block[2] << 8 | block[3]);
    for (int i = 16; i < ROUNDS; i++) {
        uint32_t far = words[i - 15], near = words[i - 2];

        words[i] = words[i - 16] + (rotate(far, 7) ^ rotate(far, 18) ^ far >> 3) + words[i - 7] +
                   (rotate(near, 17) ^ rotate(near, 19) ^ near >> 10);
    }
#pragma GCC unroll 8
    for (int i = 0; i < ROUNDS; i++) {
        uint32_t first = h + (rotate(e, 6) ^ rotate(e, 11) ^ rotate(e, 25)) + ((e & f) ^ (~e & g)) +
                         constants[i] + words[i];
        uint32_t second =
            (rotate(a, 2) ^ rotate(a, 13) ^ rotate(a, 22)) + ((a & b) ^ (a & c) ^ (b & c));

        h = g, g = f, f = e, e = d + first;
        d = c, c = b, b = a, a = first + second;
    }
    state[0] += a, state[1] += b, state[2] += c, state[3] += d;
    state[4] += e, state[5] += f, state[6] += g, state[7] += h;
}

#ifdef __x86_64__
__attribute__((target("sha,sse4.1"))) static void compress_with_sha_ni(const uint8_t *block)
{
    const __m128i big_endian = _mm_set_epi64x(0x0c0d0e0f08090a0b, 0x0405060700010203);
    __m128i *halves = (__m128i *)state;
    __m128i cdab = _mm_shuffle_epi32(_mm_loadu_si128(halves), 0xB1);
    __m128i efgh = _mm_shuffle_epi32(_mm_loadu_si128(halves + 1), 0x1B);
    __m128i abef = _mm_alignr_epi8(cdab, efgh, 8), cdgh = _mm_blend_epi16(efgh, cdab, 0xF0);
    __m128i old_abef = abef, old_cdgh = cdgh, words[4];

#pragma GCC unroll 16
    for (int i = 0; i < ROUNDS / 4; i++) {
        __m128i next;

        if (i < 4) {
            next = _mm_shuffle_epi8(_mm_loadu_si128((const __m128i *)block + i), big_endian);
        } else {
            __m128i last = words[(i + 3) % 4];

            next = _mm_sha256msg1_epu32(words[i % 4], words[(i + 1) % 4]);
            next = _mm_add_epi32(next, _mm_alignr_epi8(last, words[(i + 2) % 4], 4));
            next = _mm_sha256msg2_epu32(next, last);
        }
        words[i % 4] = next;
        next = _mm_add_epi32(next, _mm_loadu_si128((const __m128i *)constants + i));
        cdgh = _mm_sha256rnds2_epu32(cdgh, abef, next);
        abef = _mm_sha256rnds2_epu32(abef, cdgh, _mm_shuffle_epi32(next, 0x0E));
    }
    __m128i feba = _mm_shuffle_epi32(_mm_add_epi32(abef, old_abef), 0x1B);
    __m128i dchg = _mm_shuffle_epi32(_mm_add_epi32(cdgh, old_cdgh), 0xB1);

    _mm_storeu_si128(halves, _mm_blend_epi16(feba, dchg, 0xF0));
    _mm_storeu_si128(halves + 1, _mm_alignr_epi8(dchg, feba, 8));
}
#endif

static compressor *find_fastest(void)
{
#ifdef __x86_64__
    unsigned a, b, c, d;

    if (__get_cpuid_count(7, 0, &a, &b, &c, &d) && (b & bit_SHA) != 0 &&
        __builtin_cpu_supports("sse4.1"))
        return compress_with_sha_ni;
#endif
    return compress_portably;
}

static compressor *compress;
static const uint8_t *message;

static void hash_message(void)
{
    for (size_t offset = 0; offset < MESSAGE_BYTES; offset += BLOCK_BYTES)
        compress(message + offset);
}

int run_hashing(char **arguments)
{
    compress = find_fastest();
    message = allocate_noise(MESSAGE_BYTES);
    return repeat(hash_message, MESSAGE_BYTES, parse_seconds(arguments[0]));
}

int run_digest(char **arguments)
{
    uint8_t tail[2 * BLOCK_BYTES];
    uint64_t bits = 0;
    size_t length;

    compress = strcmp(arguments[0], "portable") == 0 ? compress_portably : find_fastest();
    for (; (length = fread(tail, 1, BLOCK_BYTES, stdin)) == BLOCK_BYTES; bits += 8 * BLOCK_BYTES)
        compress(tail);
    if (ferror(stdin))
        err(1, "cannot read the input");
    bits += 8 * length;
    memset(tail + length, 0, sizeof tail - length);
    tail[length] = 0x80;
    size_t end = length < BLOCK_BYTES - sizeof bits ? BLOCK_BYTES : sizeof tail;

    for (size_t i = 0; i < sizeof bits; i++)
        tail[end - 1 - i] = (uint8_t)(bits >> 8 * i);
    for (size_t offset = 0; offset < end; offset += BLOCK_BYTES)
        compress(tail + offset);
    for (int i = 0; i < 8; i++)
        printf("%08" PRIx32, state[i]);
    return puts("") < 0;
}
