/* Receive buffers (arrivals): their pool, the write queue and the writer threads. */
#include <stdlib.h>

#include "nc_amst_internal.h"

/* Size classes double from here, so memory use is at most twice the receive window. */
#define MIN_BUFFER_BYTES 8192u
/* Buffers pooled per size class: fresh memory costs more than the copy into it. */
#define MAX_SPARE_BUFFERS 16

struct nc_arrival *nc_arrival_alloc(struct nc_amst *engine, size_t size)
{
    struct nc_arrival *arrival;
    unsigned size_class = 0;

    while ((size_t)MIN_BUFFER_BYTES << size_class < sizeof *arrival + size)
        size_class++;
    (void)pthread_mutex_lock(&engine->lock);
    arrival = engine->spares[size_class];
    if (arrival != NULL) {
        engine->spares[size_class] = arrival->next;
        engine->spare_count[size_class]--;
    }
    (void)pthread_mutex_unlock(&engine->lock);
    if (arrival == NULL)
        arrival = malloc((size_t)MIN_BUFFER_BYTES << size_class);
    if (arrival != NULL)
        arrival->size_class = size_class;
    return arrival;
}

void nc_arrival_free(struct nc_amst *engine, struct nc_arrival *arrival)
{
    if (arrival == NULL)
        return;
    (void)pthread_mutex_lock(&engine->lock);
    if (engine->spare_count[arrival->size_class] < MAX_SPARE_BUFFERS) {
        engine->spare_count[arrival->size_class]++;
        arrival->next = engine->spares[arrival->size_class];
        engine->spares[arrival->size_class] = arrival;
        arrival = NULL;
    }
    (void)pthread_mutex_unlock(&engine->lock);
    free(arrival);
}

void nc_arrival_queue(struct nc_amst *engine, struct nc_arrival *arrival)
{
    arrival->next = NULL;
    (void)pthread_mutex_lock(&engine->lock);
    if (engine->last_arrival != NULL)
        engine->last_arrival->next = arrival;
    else
        engine->first_arrival = arrival;
    engine->last_arrival = arrival;
    (void)pthread_cond_signal(&engine->arrived);
    (void)pthread_mutex_unlock(&engine->lock);
}

struct nc_arrival *nc_arrival_dequeue_object(const struct nc_amst_object *object)
{
    struct nc_amst *engine = object->link->engine;
    struct nc_arrival **at = &engine->first_arrival;
    struct nc_arrival *taken = NULL;

    (void)pthread_mutex_lock(&engine->lock);
    engine->last_arrival = NULL;
    while (*at != NULL) {
        struct nc_arrival *arrival = *at;

        if (arrival->object == object) {
            *at = arrival->next;
            arrival->next = taken;
            taken = arrival;
        } else {
            engine->last_arrival = arrival;
            at = &arrival->next;
        }
    }
    (void)pthread_mutex_unlock(&engine->lock);
    return taken;
}

void nc_arrival_free_all(struct nc_amst *engine)
{
    while (engine->first_arrival != NULL) {
        struct nc_arrival *arrival = engine->first_arrival;

        engine->first_arrival = arrival->next;
        nc_object_release(arrival->object);
        free(arrival);
    }
    for (size_t i = 0; i < NC_ARRIVAL_SIZE_CLASSES; i++) {
        while (engine->spares[i] != NULL) {
            struct nc_arrival *arrival = engine->spares[i];

            engine->spares[i] = arrival->next;
            free(arrival);
        }
    }
}

void *nc_writer_run(void *argument)
{
    struct nc_writer *writer = argument;
    struct nc_amst *engine = writer->engine;

    (void)pthread_mutex_lock(&engine->lock);
    while (!atomic_load(&engine->closing)) {
        struct nc_arrival *arrival = engine->first_arrival;

        if (arrival == NULL) {
            (void)pthread_cond_wait(&engine->arrived, &engine->lock);
            continue;
        }
        engine->first_arrival = arrival->next;
        if (engine->first_arrival == NULL)
            engine->last_arrival = NULL;
        (void)pthread_mutex_unlock(&engine->lock);
        nc_receive_write(arrival, &writer->scratch);
        (void)pthread_mutex_lock(&engine->lock);
    }
    (void)pthread_mutex_unlock(&engine->lock);
    return NULL;
}
