#include "nc_copy.h"

#include <stdint.h>
#include <string.h>

#ifdef __x86_64__
#include <immintrin.h>

#define AVX2 __attribute__((target("avx2")))
/* Smaller copies are likely to be read while still cached. */
#define MIN_STREAM_BYTES (64u * 1024)
#define PAGE_BYTES 4096u
#define STRIDE_BYTES (4 * sizeof(__m256i))

/* Set each page's dirty bit with a no-op write. Otherwise the first write to a page stalls all
 * non-temporal stores while the CPU sets it. */
static void predirty_pages(uint8_t *out, size_t size)
{
    for (size_t at = 0; at < size; at += PAGE_BYTES)
        (void)__atomic_fetch_or(out + at, 0, __ATOMIC_RELAXED);
}

/* Copy with non-temporal stores. `out` is vector-aligned, size a multiple of STRIDE_BYTES. */
AVX2 static void copy_streaming(uint8_t *out, const uint8_t *data, size_t size)
{
    for (size_t at = 0; at < size; at += STRIDE_BYTES) {
        const __m256i *from = (const void *)(data + at);
        __m256i *to = (void *)(out + at);
        __m256i a = _mm256_loadu_si256(from);
        __m256i b = _mm256_loadu_si256(from + 1);
        __m256i c = _mm256_loadu_si256(from + 2);
        __m256i d = _mm256_loadu_si256(from + 3);

        _mm256_stream_si256(to, a);
        _mm256_stream_si256(to + 1, b);
        _mm256_stream_si256(to + 2, c);
        _mm256_stream_si256(to + 3, d);
    }
    _mm_sfence(); /* make the stores visible before any reader is notified */
}
#endif

void nc_copy_away(void *out, const void *data, size_t size)
{
    uint8_t *to = out;
    const uint8_t *from = data;

#ifdef __x86_64__
    if (size >= MIN_STREAM_BYTES && __builtin_cpu_supports("avx2")) {
        size_t head = -(uintptr_t)to % sizeof(__m256i);
        size_t body = (size - head) / STRIDE_BYTES * STRIDE_BYTES;

        predirty_pages(to, size);
        memcpy(to, from, head);
        copy_streaming(to + head, from + head, body);
        to += head + body;
        from += head + body;
        size -= head + body;
    }
#endif
    memcpy(to, from, size);
}
