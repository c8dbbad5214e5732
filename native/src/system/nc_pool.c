#include "nc_pool.h"

#include <pthread.h>
#include <stdlib.h>

/* Size classes double from here, so a buffer wastes less than half. Smaller ones are not pooled. */
#define MIN_CLASS_BYTES ((size_t)8192)
#define CLASSES 10
/* Room for a header and a tag, so that they do not push a full chunk into the next class. */
#define SLACK_BYTES 256
#define MAX_SPARE_BYTES_PER_CLASS ((size_t)32 << 20)
#define MAX_SPARES_PER_CLASS 128

struct header {
    _Alignas(16) struct header *next;
    unsigned size_class; /* CLASSES: not pooled */
};

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct header *spares[CLASSES];
static size_t spare_count[CLASSES];

void *nc_pool_alloc(size_t size)
{
    struct header *header = NULL;
    unsigned size_class = size <= MIN_CLASS_BYTES / 2 ? CLASSES : 0;

    while (size_class < CLASSES && (MIN_CLASS_BYTES << size_class) + SLACK_BYTES < size)
        size_class++;
    if (size_class < CLASSES) {
        size = (MIN_CLASS_BYTES << size_class) + SLACK_BYTES;
        (void)pthread_mutex_lock(&lock);
        header = spares[size_class];
        if (header != NULL) {
            spares[size_class] = header->next;
            spare_count[size_class]--;
        }
        (void)pthread_mutex_unlock(&lock);
    }
    if (header == NULL)
        header = malloc(sizeof *header + size);
    if (header == NULL)
        return NULL;
    header->size_class = size_class;
    return header + 1;
}

void nc_pool_free(void *block)
{
    struct header *header;
    unsigned size_class;

    if (block == NULL)
        return;
    header = (struct header *)block - 1;
    size_class = header->size_class;
    if (size_class < CLASSES) {
        (void)pthread_mutex_lock(&lock);
        if (spare_count[size_class] < MAX_SPARES_PER_CLASS &&
            spare_count[size_class] * (MIN_CLASS_BYTES << size_class) < MAX_SPARE_BYTES_PER_CLASS) {
            spare_count[size_class]++;
            header->next = spares[size_class];
            spares[size_class] = header;
            header = NULL;
        }
        (void)pthread_mutex_unlock(&lock);
    }
    free(header);
}

void nc_pool_trim(void)
{
    for (size_t i = 0; i < CLASSES; i++) {
        struct header *header;

        (void)pthread_mutex_lock(&lock);
        header = spares[i];
        spares[i] = NULL;
        spare_count[i] = 0;
        (void)pthread_mutex_unlock(&lock);
        while (header != NULL) {
            struct header *next = header->next;

            free(header);
            header = next;
        }
    }
}
