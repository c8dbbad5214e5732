/* One interface to the lz4 (block format) and zstd (single frame) compressors.
 *
 * libzstd.so.1 and liblz4.so.1 are loaded with dlopen on first use; a missing library only disables
 * that codec. Decoder input comes from a peer and is untrusted: declared sizes never drive an
 * allocation or a write. */
#ifndef NC_CODEC_H
#define NC_CODEC_H

#include <stddef.h>
#include <stdint.h>

#include "nc_err.h"

enum nc_codec_id { NC_CODEC_RAW = 0, NC_CODEC_LZ4 = 1, NC_CODEC_ZSTD = 2, NC_CODEC_COUNT };

/* Maximum input per call (the largest chunk). Bounds the zstd window and nc_codec_memory. */
#define NC_CODEC_MAX_CONTENT ((size_t)4 << 20)

#define NC_CODEC_LEVEL_MIN (-7)
#define NC_CODEC_LEVEL_MAX 19

/* Load the library of codec `id` (soname NULL: the default); the functions below do so implicitly.
 * Thread-safe; after one success, calls are no-ops and soname is ignored. UNAVAILABLE: the library
 * or one of its functions is missing. */
int nc_codec_load(int id, const char *soname, struct nc_err *err);
/* Return a mask with bit (1u << id) set for each available codec; RAW is always set. */
unsigned nc_codec_available(void);
/* Return the library version, such as "1.5.4"; "" if it is missing, and for RAW. */
const char *nc_codec_version(int id);
/* Return why the library could not be loaded; "" if it was, and for RAW. */
const char *nc_codec_missing(int id);

/* One thread's codec contexts: created on first use, then reused. */
struct nc_codec;

int nc_codec_open(struct nc_codec **ret_codec, struct nc_err *err);
/* Accepts NULL. */
void nc_codec_close(struct nc_codec *codec);
/* Return the bytes held by the contexts, which grow to the largest level and chunk seen. libzstd
 * 1.5.4, encoding 4 MiB: 1 MiB up to level 3, 4 up to 6, 13 at 9, 65 at 15; decoding: 100 KiB. lz4:
 * 16 KiB. */
size_t nc_codec_memory(const struct nc_codec *codec);

/* Compress `content`. Returns OK with *ret_size 0 if the output does not fit in `capacity` (the
 * libraries need up to 20 spare bytes). The output never exceeds size + size / 255 + 512.
 * Level: -7 to 19 for zstd (0 means 3); for lz4 the acceleration, 1 to 19 (higher is faster).
 * INVALID: unknown codec or level, empty input or more than NC_CODEC_MAX_CONTENT. UNAVAILABLE: the
 * library is missing. */
int nc_codec_encode(struct nc_codec *codec, int id, int level, const uint8_t *content, size_t size,
                    uint8_t *ret_coded, size_t capacity, size_t *ret_size, struct nc_err *err);
/* Decompress to exactly `size` bytes, or fail with INTEGRITY and undefined output. Never writes
 * beyond `size`. zstd input must be a single frame that declares its size, has no dictionary and a
 * window no larger than its content. INVALID and UNAVAILABLE as above. */
int nc_codec_decode(struct nc_codec *codec, int id, const uint8_t *coded, size_t coded_size,
                    uint8_t *ret_content, size_t size, struct nc_err *err);

#endif
