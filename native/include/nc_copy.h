/* Non-temporal copies to memory that will not be read soon, such as guest RAM. */
#ifndef NC_COPY_H
#define NC_COPY_H

#include <stddef.h>

/* Copy like memcpy, bypassing the CPU caches for large sizes where supported. A normal write would
 * read the destination first and evict useful data. */
void nc_copy_away(void *out, const void *data, size_t size);

#endif
