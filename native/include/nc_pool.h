/* The process's pool of payload buffers: fresh memory costs more than the copy into it. Buffers may
 * outlive the engine that filled them. Thread-safe. */
#ifndef NC_POOL_H
#define NC_POOL_H

#include <stddef.h>

/* Return at least `size` bytes, or NULL if out of memory. */
void *nc_pool_alloc(size_t size);
/* Accepts NULL. */
void nc_pool_free(void *block);
/* Return all spare buffers to the allocator. */
void nc_pool_trim(void);

#endif
