/* Receive buffers (arrivals): the write queue and the writer threads. */
#include "nc_amst_internal.h"

struct nc_arrival *nc_arrival_alloc(size_t size)
{
    return nc_pool_alloc(sizeof(struct nc_arrival) + size);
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
        nc_pool_free(arrival);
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
