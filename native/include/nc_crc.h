/* CRC-32 of IEEE 802.3, as in zlib and gzip: reflected polynomial 0xedb88320.
 *
 * AMST's chunk checksum. Not CRC-32C, because a node without the extension (protocol v1) must
 * verify the same value with Python's zlib. */
#ifndef NC_CRC_H
#define NC_CRC_H

#include <stddef.h>
#include <stdint.h>

/* Update `crc` (initially 0) with size bytes, like zlib's crc32(). The first call selects the
 * fastest kernel for this CPU (carry-less multiplication or tables). Thread-safe. */
uint32_t nc_crc32(uint32_t crc, const void *data, size_t size);

/* Update `crc` with size zero bytes, in O(log size). */
uint32_t nc_crc32_zeros(uint32_t crc, uint64_t size);

/* "vpclmul" (with AVX-512), "vpclmul256" (with AVX2), "pclmul" or "tables". */
const char *nc_crc32_kernel(void);

/* Compute the CRC with the portable kernel, the reference for tests. */
uint32_t nc_crc32_tables(uint32_t crc, const void *data, size_t size);

#endif
