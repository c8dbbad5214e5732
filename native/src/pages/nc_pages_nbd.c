/* Minimal read-only NBD client: fixed newstyle, simple replies.
 * https://github.com/NetworkBlockDevice/nbd/blob/master/doc/proto.md */
#include "nc_pages_images.h"

#include <stdio.h>

#define SERVER_MAGIC 0x4e42444d41474943u /* "NBDMAGIC" */
#define OPTION_MAGIC 0x49484156454f5054u /* "IHAVEOPT" */
#define REQUEST_MAGIC 0x25609513u
#define REPLY_MAGIC 0x67446698u
#define FIXED_NEWSTYLE 1u
#define NO_ZEROES 2u
#define EXPORT_NAME 1u

int nc_pages_nbd_read(int socket, uint8_t *ret_data, size_t size, struct nc_err *err)
{
    bool end = false;
    int code = nc_pages_read_all(socket, ret_data, size, &end, err);

    return end ? nc_err_set(err, NC_ERR_CLOSED, 0, "the image's NBD server disconnected") : code;
}

int nc_pages_nbd_open(int socket, int number, uint64_t *ret_size, struct nc_err *err)
{
    uint8_t reply[18];
    uint8_t request[4 + 16 + NBD_NAME_BYTES];
    char name[NBD_NAME_BYTES];
    size_t length = (size_t)snprintf(name, sizeof name, "image/%d", number);
    uint32_t flags;
    int code = nc_pages_nbd_read(socket, reply, sizeof reply, err);

    if (code != NC_ERR_OK)
        return code;
    flags = (uint32_t)reply[16] << 8 | reply[17];
    if (load64(reply) != SERVER_MAGIC || load64(reply + 8) != OPTION_MAGIC ||
        (flags & (FIXED_NEWSTYLE | NO_ZEROES)) != (FIXED_NEWSTYLE | NO_ZEROES))
        return nc_err_set(err, NC_ERR_PROTOCOL, 0, "the image server lacks fixed newstyle NBD");
    store32(request, FIXED_NEWSTYLE | NO_ZEROES);
    store64(request + 4, OPTION_MAGIC);
    store32(request + 12, EXPORT_NAME);
    store32(request + 16, (uint32_t)length);
    memcpy(request + 20, name, length);
    code = nc_pages_write(socket, request, 20 + length, err);
    /* Size and two flag bytes. A server without this export disconnects here. */
    if (code == NC_ERR_OK)
        code = nc_pages_nbd_read(socket, reply, 10, err);
    *ret_size = load64(reply);
    return code;
}

int nc_pages_nbd_request(int socket, uint64_t handle, uint64_t offset, size_t size,
                         struct nc_err *err)
{
    uint8_t request[28] = {0}; /* NBD_CMD_READ is 0 */

    store32(request, REQUEST_MAGIC);
    store64(request + 8, handle);
    store64(request + 16, offset);
    store32(request + 24, (uint32_t)size);
    return nc_pages_write(socket, request, sizeof request, err);
}

int nc_pages_nbd_read_reply(int socket, uint64_t *ret_handle, struct nc_err *err)
{
    uint8_t reply[16];
    int code = nc_pages_nbd_read(socket, reply, sizeof reply, err);

    if (code != NC_ERR_OK)
        return code;
    *ret_handle = load64(reply + 8);
    if (load32(reply) != REPLY_MAGIC)
        return nc_err_set(err, NC_ERR_PROTOCOL, 0, "invalid reply from the image's NBD server");
    /* NBD error numbers match Linux errno values. */
    if (load32(reply + 4) != 0)
        return nc_err_set(err, NC_ERR_SYSTEM, (int)load32(reply + 4), "cannot read the image");
    return NC_ERR_OK;
}
