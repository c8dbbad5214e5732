/* Declarations of the libzstd and liblz4 functions in use, so that the build needs neither headers
 * nor libraries. Stable API only (zstd 1.4.0, lz4 1.8.0 and later). test_codec_abi.c checks them
 * against the real headers if installed. Private to nc_codec.c and its tests. */
#ifndef NC_CODEC_ABI_H
#define NC_CODEC_ABI_H

#include <stddef.h>

struct ZSTD_CCtx_s;
struct ZSTD_DCtx_s;

/* X(name, return type, parameters): generates the pointer table and loader. Enums are integers. */
#define NC_CODEC_ZSTD_SYMBOLS(X)                                                                   \
    X(ZSTD_versionString, const char *, (void))                                                    \
    X(ZSTD_isError, unsigned, (size_t code))                                                       \
    X(ZSTD_getErrorCode, unsigned, (size_t code))                                                  \
    X(ZSTD_getErrorName, const char *, (size_t code))                                              \
    X(ZSTD_createCCtx, struct ZSTD_CCtx_s *, (void))                                               \
    X(ZSTD_freeCCtx, size_t, (struct ZSTD_CCtx_s * context))                                       \
    X(ZSTD_sizeof_CCtx, size_t, (const struct ZSTD_CCtx_s *context))                               \
    X(ZSTD_CCtx_setParameter, size_t, (struct ZSTD_CCtx_s * context, unsigned name, int value))    \
    X(ZSTD_compress2, size_t,                                                                      \
      (struct ZSTD_CCtx_s * context, void *out, size_t capacity, const void *in, size_t size))     \
    X(ZSTD_createDCtx, struct ZSTD_DCtx_s *, (void))                                               \
    X(ZSTD_freeDCtx, size_t, (struct ZSTD_DCtx_s * context))                                       \
    X(ZSTD_sizeof_DCtx, size_t, (const struct ZSTD_DCtx_s *context))                               \
    X(ZSTD_DCtx_setParameter, size_t, (struct ZSTD_DCtx_s * context, unsigned name, int value))    \
    X(ZSTD_decompressDCtx, size_t,                                                                 \
      (struct ZSTD_DCtx_s * context, void *out, size_t capacity, const void *in, size_t size))     \
    X(ZSTD_getFrameContentSize, unsigned long long, (const void *in, size_t size))                 \
    X(ZSTD_findFrameCompressedSize, size_t, (const void *in, size_t size))

#define NC_CODEC_LZ4_SYMBOLS(X)                                                                    \
    X(LZ4_versionString, const char *, (void))                                                     \
    X(LZ4_sizeofState, int, (void))                                                                \
    X(LZ4_compress_fast_extState, int,                                                             \
      (void *state, const char *in, char *out, int size, int capacity, int acceleration))          \
    X(LZ4_decompress_safe, int, (const char *in, char *out, int size, int capacity))

/* Enum and macro values, which dlsym cannot provide. */
#define NC_CODEC_ZSTD_C_LEVEL 100
#define NC_CODEC_ZSTD_C_CONTENT_SIZE 200
#define NC_CODEC_ZSTD_C_CHECKSUM 201
#define NC_CODEC_ZSTD_C_DICT_ID 202
#define NC_CODEC_ZSTD_D_WINDOW_LOG_MAX 100
#define NC_CODEC_ZSTD_CONTENTSIZE_UNKNOWN (0ULL - 1)
#define NC_CODEC_ZSTD_CONTENTSIZE_ERROR (0ULL - 2)
#define NC_CODEC_ZSTD_ERROR_MEMORY_ALLOCATION 64
#define NC_CODEC_ZSTD_ERROR_DST_SIZE_TOO_SMALL 70

#endif
