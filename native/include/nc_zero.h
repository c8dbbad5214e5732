/* Detection of all-zero blocks, which are sent as holes. */
#ifndef NC_ZERO_H
#define NC_ZERO_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* Return whether all bytes are zero (true for size 0); stops within 256 bytes of a non-zero. */
bool nc_is_zero(const uint8_t *data, size_t size);

/* Check with the portable kernel, the reference for tests. */
bool nc_is_zero_portable(const uint8_t *data, size_t size);

#endif
