/* Reads pages from an image at the destination, and checks each against the sender's tag. */
#include "nc_pages_images.h"

#include <stdlib.h>

/* Read size: qcow2 decompresses a whole cluster for any byte, and this is its default size. */
#define CLUSTER_BYTES ((size_t)1 << 16)
#define CLUSTER_BLOCKS (CLUSTER_BYTES / NC_PAGES_PAGE)
/* Cached clusters: blocks adjacent in the image are only roughly adjacent in RAM. */
#define CACHED_CLUSTERS 256
/* Pipelined NBD requests. */
#define MAX_IN_FLIGHT 16

struct cluster {
    uint64_t number; /* 1 and up; 0: none */
    uint64_t first;  /* index of the first reference that needs it */
    bool pending;
};

struct image_source {
    int socket;
    uint64_t size;
    uint8_t key[NC_CRYPTO_KEY_BYTES];
    struct nc_aead *aead;
    uint8_t *content; /* data of the cached clusters */
    struct cluster clusters[CACHED_CLUSTERS];
    size_t next;
    uint8_t found[MAX_FOUND_PAGES * FOUND_BYTES]; /* sorted by block */
    size_t count;
    struct nc_landing *landing;
};

int nc_pages_source_open(int socket, int number, struct image_source **ret_source,
                         struct nc_err *err)
{
    struct image_source *source = calloc(1, sizeof *source);

    *ret_source = source;
    if (source != NULL)
        source->content = malloc(CACHED_CLUSTERS * CLUSTER_BYTES);
    if (source == NULL || source->content == NULL)
        return nc_err_set(err, NC_ERR_MEMORY, 0, "out of memory for the image cache");
    source->socket = socket;
    return nc_pages_nbd_open(socket, number, &source->size, err);
}

void nc_pages_source_close(struct image_source *source)
{
    if (source == NULL)
        return;
    nc_aead_close(source->aead);
    free(source->content);
    free(source);
}

int nc_pages_source_set_key(struct image_source *source, const uint8_t key[NC_CRYPTO_KEY_BYTES],
                            struct nc_err *err)
{
    if (source->aead == NULL) {
        memcpy(source->key, key, sizeof source->key);
        return nc_pages_tagger_open(key, &source->aead, err);
    }
    if (memcmp(source->key, key, sizeof source->key) != 0)
        return nc_err_set(err, NC_ERR_PROTOCOL, 0, "an image has two keys");
    return NC_ERR_OK;
}

static const uint8_t *get_image_ref(const struct image_source *source, size_t i)
{
    return source->found + i * FOUND_BYTES;
}

static uint64_t cluster_number(const struct image_source *source, size_t i)
{
    return load32(get_image_ref(source, i) + 4) / CLUSTER_BLOCKS + 1;
}

static int compare_blocks(const void *a, const void *b)
{
    return memcmp((const uint8_t *)a + 4, (const uint8_t *)b + 4, 4);
}

static struct cluster *find_cached_cluster(struct image_source *source, uint64_t number)
{
    for (size_t i = 0; i < CACHED_CLUSTERS; i++)
        if (source->clusters[i].number == number)
            return &source->clusters[i];
    return NULL;
}

static uint8_t *cluster_data(const struct image_source *source, const struct cluster *cluster)
{
    return source->content + (size_t)(cluster - source->clusters) * CLUSTER_BYTES;
}

/* Verify the referenced pages in a cluster, from `first` on, and copy them into guest RAM. */
static int copy_cluster_pages(struct image_source *source, const struct cluster *cluster,
                              size_t first, struct nc_err *err)
{
    for (size_t i = first; i < source->count && cluster_number(source, i) == cluster->number; i++) {
        uint32_t block = load32(get_image_ref(source, i) + 4);
        const uint8_t *from =
            cluster_data(source, cluster) + (size_t)(block % CLUSTER_BLOCKS) * NC_PAGES_PAGE;
        uint8_t tag[NC_CRYPTO_TAG_BYTES];
        int code = nc_aead_seal(source->aead, 0, from, NC_PAGES_PAGE, NULL, 0, NULL, tag, err);

        if (code != NC_ERR_OK)
            return code;
        if (memcmp(tag, get_image_ref(source, i) + 8, FOUND_TAG_BYTES) != 0)
            return nc_err_set(err, NC_ERR_INTEGRITY, 0, "image content mismatch at offset %llu",
                              (unsigned long long)block * NC_PAGES_PAGE);
        code = nc_landing_put(source->landing, load32(get_image_ref(source, i)), from, err);
        if (code != NC_ERR_OK)
            return code;
    }
    /* The cluster's buffer will be reused. */
    return nc_landing_flush(source->landing, err);
}

/* Send an NBD read for the cluster of reference `first`. */
static int request_cluster(struct image_source *source, size_t first, struct nc_err *err)
{
    uint64_t number = cluster_number(source, first);
    uint64_t offset = (number - 1) * CLUSTER_BYTES;
    struct cluster *cluster;

    while (source->clusters[source->next].pending)
        source->next = (source->next + 1) % CACHED_CLUSTERS;
    cluster = &source->clusters[source->next];
    source->next = (source->next + 1) % CACHED_CLUSTERS;
    *cluster = (struct cluster){.number = number, .first = first, .pending = true};
    return nc_pages_nbd_request(
        source->socket, first, offset,
        source->size - offset < CLUSTER_BYTES ? (size_t)(source->size - offset) : CLUSTER_BYTES,
        err);
}

static int receive_cluster(struct image_source *source, struct nc_err *err)
{
    struct cluster *cluster = NULL;
    uint64_t first = 0, offset;
    int code = nc_pages_nbd_read_reply(source->socket, &first, err);

    if (code != NC_ERR_OK)
        return code;
    if (first < source->count)
        cluster = find_cached_cluster(source, cluster_number(source, (size_t)first));
    if (cluster == NULL || !cluster->pending || cluster->first != first)
        return nc_err_set(err, NC_ERR_PROTOCOL, 0, "unexpected reply from the image's NBD server");
    offset = (cluster->number - 1) * CLUSTER_BYTES;
    code = nc_pages_nbd_read(source->socket, cluster_data(source, cluster),
                             source->size - offset < CLUSTER_BYTES ? (size_t)(source->size - offset)
                                                                   : CLUSTER_BYTES,
                             err);
    cluster->pending = false;
    return code == NC_ERR_OK ? copy_cluster_pages(source, cluster, (size_t)first, err) : code;
}

int nc_pages_source_copy(struct image_source *source, const uint8_t *found, size_t count,
                         struct nc_landing *landing, uint64_t pages, struct nc_err *err)
{
    size_t pending = 0;
    int code = NC_ERR_OK;

    if (source->aead == NULL)
        return nc_err_set(err, NC_ERR_PROTOCOL, 0, "image referenced before its key was sent");
    memcpy(source->found, found, count * FOUND_BYTES);
    source->count = count;
    source->landing = landing;
    for (size_t i = 0; i < count; i++)
        if (load32(get_image_ref(source, i)) >= pages ||
            load32(get_image_ref(source, i) + 4) >= source->size / NC_PAGES_PAGE)
            return nc_err_set(err, NC_ERR_PROTOCOL, 0, "page or image block is out of range");
    qsort(source->found, count, FOUND_BYTES, compare_blocks);
    for (size_t i = 0; code == NC_ERR_OK && i < count; i++) {
        const struct cluster *cluster;

        if (i > 0 && cluster_number(source, i) == cluster_number(source, i - 1))
            continue;
        cluster = find_cached_cluster(source, cluster_number(source, i));
        if (cluster != NULL) {
            code = copy_cluster_pages(source, cluster, i, err);
            continue;
        }
        code = request_cluster(source, i, err);
        if (code == NC_ERR_OK && ++pending == MAX_IN_FLIGHT) {
            code = receive_cluster(source, err);
            pending--;
        }
    }
    for (; code == NC_ERR_OK && pending > 0; pending--)
        code = receive_cluster(source, err);
    return code;
}
