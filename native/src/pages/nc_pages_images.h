/* Deduplication of guest pages against disk images that both sides have. */
#ifndef NC_PAGES_IMAGES_H
#define NC_PAGES_IMAGES_H

#include "nc_crypto.h"
#include "nc_pages_private.h"

/* --- Read-only NBD client -------------------------------------------------------------------- */

#define NBD_NAME_BYTES 16

/* Negotiate the export "image/<number>" and return its size. */
int nc_pages_nbd_open(int socket, int number, uint64_t *ret_size, struct nc_err *err);
/* Send a read request. Requests may be pipelined; replies come in any order, matched by
 * `handle`. */
int nc_pages_nbd_request(int socket, uint64_t handle, uint64_t offset, size_t size,
                         struct nc_err *err);
/* Read a reply header; the caller then reads the data. SYSTEM: the server's read failed. */
int nc_pages_nbd_read_reply(int socket, uint64_t *ret_handle, struct nc_err *err);
int nc_pages_nbd_read(int socket, uint8_t *ret_data, size_t size, struct nc_err *err);

/* --- The sender's index ----------------------------------------------------------------------- */

struct image_index;

/* Load an index from `file`. INTEGRITY: invalid index file. */
int nc_pages_index_open(int file, struct image_index **ret_index, struct nc_err *err);
void nc_pages_index_close(struct image_index *index);
const uint8_t *nc_pages_index_key(const struct image_index *index);
/* Open the cipher that computes tags under an index's `key`, for one thread. */
int nc_pages_tagger_open(const uint8_t key[NC_CRYPTO_KEY_BYTES], struct nc_aead **ret_tagger,
                         struct nc_err *err);
/* Look up the image block whose content equals the given page. */
bool nc_pages_index_find(const struct image_index *index, struct nc_aead *tagger,
                         const uint8_t *content, uint32_t *ret_block,
                         uint8_t ret_tag[FOUND_TAG_BYTES]);

/* --- The receiver's image --------------------------------------------------------------------- */

struct image_source;

int nc_pages_source_open(int socket, int number, struct image_source **ret_source,
                         struct nc_err *err);
void nc_pages_source_close(struct image_source *source);
/* Every lane sets the key; it must not change. */
int nc_pages_source_set_key(struct image_source *source, const uint8_t key[NC_CRYPTO_KEY_BYTES],
                            struct nc_err *err);
/* Copy a FOUND instruction's pages into guest RAM. INTEGRITY: the image content differs. */
int nc_pages_source_copy(struct image_source *source, const uint8_t *found, size_t count,
                         struct nc_landing *landing, uint64_t pages, struct nc_err *err);

#endif
