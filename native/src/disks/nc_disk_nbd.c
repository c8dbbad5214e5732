/* The transmission phase of an NBD client: one request at a time, structured replies.
 * https://github.com/NetworkBlockDevice/nbd/blob/master/doc/proto.md */
#include <errno.h>

#include "nc_disk_private.h"

#define REQUEST_MAGIC 0x25609513u
#define SIMPLE_MAGIC 0x67446698u
#define CHUNK_MAGIC 0x668e33efu

enum { CMD_READ = 0, CMD_WRITE = 1, CMD_WRITE_ZEROES = 6, CMD_BLOCK_STATUS = 7 };
enum { FLAG_UNFRAGMENTED = 4, FLAG_ONE_EXTENT = 8 };
enum { CHUNK_NONE = 0, CHUNK_DATA = 1, CHUNK_STATUS = 5, CHUNK_ERROR = 1 << 15 };
enum { LAST_CHUNK = 1, STATE_ZERO = 2 };

/* The one chunk with a payload that answers a request: 8 bytes of `head`, then the body. */
struct reply {
    uint64_t type;
    uint8_t *body;
    uint32_t body_bytes;
    uint8_t head[8];
};

static int invalid_reply(struct nc_err *err)
{
    return nc_err_set(err, NC_ERR_SYSTEM, EPROTO, "invalid reply from the NBD server");
}

/* NBD error numbers match Linux errno values. */
static int refused(const uint8_t *number, struct nc_err *err)
{
    return nc_err_set(err, NC_ERR_SYSTEM, (int)(load_be(number, 4) & 0xffff), "NBD request failed");
}

/* `reply` is NULL for a request that is only acknowledged. */
static int read_reply(struct nc_disk_socket nbd, struct reply *reply, struct nc_err *err)
{
    for (bool last = false; !last;) {
        uint8_t head[20];
        uint64_t type;
        int code = nc_disk_read(nbd, head, 16, err);

        if (code != NC_ERR_OK)
            return code;
        if (load_be(head, 4) == SIMPLE_MAGIC) {
            if (load_be(head + 4, 4) != 0)
                return refused(head + 4, err);
            break;
        }
        if (load_be(head, 4) != CHUNK_MAGIC)
            return invalid_reply(err);
        if ((code = nc_disk_read(nbd, head + 16, 4, err)) != NC_ERR_OK)
            return code;
        last = load_be(head + 4, 2) & LAST_CHUNK;
        type = load_be(head + 6, 2);
        if (type & CHUNK_ERROR) {
            code = nc_disk_read(nbd, head, 4, err);
            return code != NC_ERR_OK ? code : refused(head, err);
        }
        if (type == CHUNK_NONE && last && load_be(head + 16, 4) == 0)
            break;
        if (reply == NULL || type != reply->type ||
            load_be(head + 16, 4) != sizeof reply->head + reply->body_bytes)
            return invalid_reply(err);
        if ((code = nc_disk_read(nbd, reply->head, sizeof reply->head, err)) != NC_ERR_OK ||
            (code = nc_disk_read(nbd, reply->body, reply->body_bytes, err)) != NC_ERR_OK)
            return code;
        reply = NULL;
    }
    return reply == NULL ? NC_ERR_OK : invalid_reply(err);
}

static int request(struct nc_disk_socket nbd, uint16_t command, uint16_t flags, uint64_t offset,
                   uint32_t length, const uint8_t *data, struct reply *reply, struct nc_err *err)
{
    uint8_t head[28] = {0};
    int code;

    store_be(head, 4, REQUEST_MAGIC);
    store_be(head + 4, 2, flags);
    store_be(head + 6, 2, command);
    store_be(head + 16, 8, offset);
    store_be(head + 24, 4, length);
    code = nc_disk_write(nbd, head, sizeof head, err);
    if (code == NC_ERR_OK && data != NULL)
        code = nc_disk_write(nbd, data, length, err);
    return code != NC_ERR_OK ? code : read_reply(nbd, reply, err);
}

int nc_nbd_read(struct nc_disk_socket nbd, uint64_t offset, uint32_t length, uint8_t *ret_data,
                struct nc_err *err)
{
    struct reply reply = {.type = CHUNK_DATA, .body = ret_data, .body_bytes = length};
    int code = request(nbd, CMD_READ, FLAG_UNFRAGMENTED, offset, length, NULL, &reply, err);

    return code == NC_ERR_OK && load_be(reply.head, 8) != offset ? invalid_reply(err) : code;
}

int nc_nbd_write(struct nc_disk_socket nbd, uint64_t offset, uint32_t length, const uint8_t *data,
                 struct nc_err *err)
{
    return request(nbd, CMD_WRITE, 0, offset, length, data, NULL, err);
}

int nc_nbd_zero(struct nc_disk_socket nbd, uint64_t offset, uint32_t length, struct nc_err *err)
{
    while (length > 0) {
        /* The context's id and the extent's length, then its state. */
        uint8_t state[4];
        struct reply reply = {.type = CHUNK_STATUS, .body = state, .body_bytes = sizeof state};
        int code =
            request(nbd, CMD_BLOCK_STATUS, FLAG_ONE_EXTENT, offset, length, NULL, &reply, err);
        uint32_t extent = (uint32_t)at_most(load_be(reply.head + 4, 4), length);

        if (code == NC_ERR_OK && extent == 0)
            code = invalid_reply(err);
        if (code == NC_ERR_OK && !(load_be(state, 4) & STATE_ZERO)) {
            /* Each request has a deadline. */
            extent = (uint32_t)at_most(extent, NC_REPLICA_MAX_ZERO_BYTES);
            code = request(nbd, CMD_WRITE_ZEROES, 0, offset, extent, NULL, NULL, err);
        }
        if (code != NC_ERR_OK)
            return code;
        offset += extent;
        length -= extent;
    }
    return NC_ERR_OK;
}
