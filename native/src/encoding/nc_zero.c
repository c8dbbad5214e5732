#include "nc_zero.h"

#include <string.h>

#ifdef __x86_64__
#include <immintrin.h>
#endif

static uint64_t load_word(const uint8_t *data)
{
    uint64_t word;

    memcpy(&word, data, sizeof word);
    return word;
}

bool nc_is_zero_portable(const uint8_t *data, size_t size)
{
    uint64_t seen = 0;

    for (; size >= 64; data += 64, size -= 64) {
        seen = load_word(data) | load_word(data + 8) | load_word(data + 16) | load_word(data + 24) |
               load_word(data + 32) | load_word(data + 40) | load_word(data + 48) |
               load_word(data + 56);
        if (seen != 0)
            return false;
    }
    for (; size >= 8; data += 8, size -= 8)
        seen |= load_word(data);
    for (; size > 0; data++, size--)
        seen |= *data;
    return seen == 0;
}

#ifdef __x86_64__

#define AVX2 __attribute__((target("avx2")))

AVX2 static __m256i load_32_bytes(const uint8_t *data)
{
    return _mm256_loadu_si256((const __m256i *)(const void *)data);
}

AVX2 static __m256i or_64_bytes(const uint8_t *data)
{
    return _mm256_or_si256(load_32_bytes(data), load_32_bytes(data + 32));
}

/* Check 256 bytes per iteration, to amortise the test and branch. */
AVX2 static bool is_zero_avx2(const uint8_t *data, size_t size)
{
    for (; size >= 256; data += 256, size -= 256) {
        __m256i seen =
            _mm256_or_si256(_mm256_or_si256(or_64_bytes(data), or_64_bytes(data + 64)),
                            _mm256_or_si256(or_64_bytes(data + 128), or_64_bytes(data + 192)));

        if (!_mm256_testz_si256(seen, seen))
            return false;
    }
    return nc_is_zero_portable(data, size);
}

#endif

bool nc_is_zero(const uint8_t *data, size_t size)
{
#ifdef __x86_64__
    /* Most non-zero blocks differ in their first word. */
    if (size >= 256 && load_word(data) == 0 && __builtin_cpu_supports("avx2"))
        return is_zero_avx2(data, size);
#endif
    return nc_is_zero_portable(data, size);
}
