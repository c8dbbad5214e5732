/* Encryption of all data between nodes: chunks of files and disks, and the memory pages of a
 * migrating guest, which travel as a byte stream.
 *
 * nc_stream_seal encrypts a frame with AES-256-GCM (nc_crypto.c), nc_stream_unseal decrypts one.
 * Each direction of each stream has its own key, derived by nc_frame_key from the link's secret,
 * which the nodes agree on in novacron/dwcp/amst/links/negotiation.py. */
#define _GNU_SOURCE

#include <errno.h>
#include <string.h>
#include <sys/random.h>

#include "nc_amst_internal.h"
#include "nc_crc.h"

/* --- Keys --- */

static int derive_cipher(const struct nc_stream *stream, bool sending, uint32_t epoch,
                         struct nc_aead **ret_aead, struct nc_err *err)
{
    const struct nc_amst_link_options *options = &stream->link->options;
    int direction = (options->initiator != 0) == sending ? 0 : 1;
    struct nc_frame_key key;
    int code =
        nc_frame_key(options->secret, options->context, direction, stream->id, epoch, &key, err);

    if (code == NC_ERR_OK)
        code = nc_aead_open(key.key, key.iv, sending, ret_aead, err);
    nc_crypto_wipe(&key, sizeof key);
    return code;
}

int nc_stream_init_keys(struct nc_stream *stream, struct nc_err *err)
{
    int code = derive_cipher(stream, true, 0, &stream->sending.aead, err);

    if (code != NC_ERR_OK)
        return code;
    return derive_cipher(stream, false, 0, &stream->receiving.aead, err);
}

/* Rotate the sending key at its frame or byte limit, both far below AES-GCM's. */
static int rekey(struct nc_stream *stream, struct nc_err *err)
{
    struct nc_aead *aead;
    int code;

    if (stream->sending.sequence < NC_FRAME_EPOCH_FRAMES &&
        stream->sending.bytes < NC_FRAME_EPOCH_BYTES)
        return NC_ERR_OK;
    code = derive_cipher(stream, true, stream->sending.epoch + 1, &aead, err);
    if (code != NC_ERR_OK)
        return code;
    nc_aead_close(stream->sending.aead);
    stream->sending = (struct nc_direction){.aead = aead, .epoch = stream->sending.epoch + 1};
    (void)pthread_mutex_lock(&stream->link->lock);
    stream->link->info.rekeys++;
    (void)pthread_mutex_unlock(&stream->link->lock);
    return NC_ERR_OK;
}

/* --- Frames --- */

bool nc_stream_encrypts(const struct nc_stream *stream, const struct nc_frame *frame)
{
    const struct nc_amst_link_options *options = &stream->link->options;

    return options->encrypt != 0 ||
           ((options->codecs & NC_AMST_SEALED) != 0 &&
            (frame->type == NC_FRAME_SEGMENT || frame->type == NC_FRAME_END));
}

bool nc_stream_checksums(const struct nc_stream *stream, const struct nc_frame *frame)
{
    return (stream->link->options.codecs & NC_AMST_LANES) == 0 || frame->codec != 0 ||
           frame->flags != 0 || !nc_stream_encrypts(stream, frame);
}

int nc_stream_seal(struct nc_stream *stream, struct nc_frame *frame, uint8_t *area,
                   const uint8_t *content, size_t size, const uint8_t *tail, size_t tail_size)
{
    struct nc_direction *sending = &stream->sending;
    size_t total = NC_FRAME_HEADER_BYTES + size + tail_size;
    uint8_t *payload = area + NC_FRAME_HEADER_BYTES;
    bool encrypts = nc_stream_encrypts(stream, frame);
    struct nc_err err;

    if (encrypts && rekey(stream, &err) != NC_ERR_OK) {
        nc_stream_close(stream, NC_ERR_SYSTEM, EIO);
        return NC_ERR_SYSTEM;
    }
    frame->stream = stream->id;
    frame->epoch = sending->epoch;
    frame->sequence = sending->sequence;
    frame->wire_size = (uint32_t)(size + tail_size);
    nc_frame_write(frame, stream->link->seed, area);
    if (encrypts) {
        if (nc_aead_seal_with(sending->aead, frame->sequence, area, NC_FRAME_HEADER_BYTES, content,
                              size, tail, tail_size, payload, payload + size + tail_size,
                              NULL) != NC_ERR_OK) {
            nc_stream_close(stream, NC_ERR_SYSTEM, EIO);
            return NC_ERR_SYSTEM;
        }
        total += NC_CRYPTO_TAG_BYTES;
    } else {
        if (content != payload)
            memcpy(payload, content, size);
        if (tail_size > 0)
            memcpy(payload + size, tail, tail_size);
        if (nc_frame_trailer_bytes(frame, 0) != 0) {
            put32(payload + size + tail_size,
                  nc_crc32(stream->link->seed, payload, size + tail_size));
            total += NC_FRAME_CHECKSUM_BYTES;
        }
    }
    sending->sequence++;
    sending->bytes += total;
    stream->out.part[0] = (struct iovec){.iov_base = area, .iov_len = total};
    stream->out.parts = 1;
    stream->out.active = true;
    return NC_ERR_OK;
}

int nc_stream_unseal(struct nc_stream *stream, const uint8_t *header, uint8_t *payload)
{
    const struct nc_frame *frame = &stream->in.frame;
    struct nc_direction *receiving = &stream->receiving;
    struct nc_aead *next = NULL;
    struct nc_aead *aead = receiving->aead;
    struct nc_err err;

    if (!nc_stream_encrypts(stream, frame)) {
        if (nc_frame_trailer_bytes(frame, 0) != 0 &&
            get32(payload + frame->wire_size) !=
                nc_crc32(stream->link->seed, payload, frame->wire_size))
            return NC_ERR_INTEGRITY;
        receiving->sequence++;
        return NC_ERR_OK;
    }
    if (frame->epoch != receiving->epoch) {
        if (derive_cipher(stream, false, frame->epoch, &next, &err) != NC_ERR_OK)
            return NC_ERR_SYSTEM;
        aead = next;
    }
    if (nc_aead_unseal(aead, frame->sequence, header, NC_FRAME_HEADER_BYTES, payload,
                       frame->wire_size, payload, payload + frame->wire_size, NULL) != NC_ERR_OK) {
        nc_aead_close(next);
        return NC_ERR_INTEGRITY;
    }
    if (next != NULL) {
        nc_aead_close(receiving->aead);
        *receiving = (struct nc_direction){.aead = next, .epoch = frame->epoch};
    }
    receiving->sequence++;
    receiving->bytes += NC_FRAME_HEADER_BYTES + frame->wire_size + NC_CRYPTO_TAG_BYTES;
    return NC_ERR_OK;
}

/* --- Handshake: proves key possession, even on an unencrypted link --- */

int nc_stream_build_hello(struct nc_stream *stream, uint8_t type, uint8_t *ret_frame)
{
    struct nc_frame frame = {
        .type = type, .stream = stream->id, .wire_size = NC_FRAME_HELLO_PAYLOAD_BYTES};
    uint8_t *payload = ret_frame + NC_FRAME_HEADER_BYTES;

    memcpy(payload, stream->link->options.id, 16);
    if (getrandom(payload + 16, 16, 0) != 16)
        return NC_ERR_SYSTEM;
    nc_frame_write(&frame, stream->link->seed, ret_frame);
    stream->sending.sequence = 1;
    return nc_aead_seal(stream->sending.aead, 0, ret_frame,
                        NC_FRAME_HEADER_BYTES + NC_FRAME_HELLO_PAYLOAD_BYTES, NULL, 0, NULL,
                        payload + NC_FRAME_HELLO_PAYLOAD_BYTES, NULL);
}

int nc_stream_verify_hello(struct nc_stream *stream, const uint8_t *bytes, uint8_t type,
                           struct nc_err *err)
{
    const uint8_t *payload = bytes + NC_FRAME_HEADER_BYTES;
    struct nc_frame frame;
    int code =
        nc_frame_read(bytes, stream->link->seed, stream->link->options.max_chunk, &frame, err);

    if (code != NC_ERR_OK)
        return code;
    if (frame.type != type || frame.stream != stream->id || frame.epoch != 0 ||
        frame.sequence != 0 || memcmp(payload, stream->link->options.id, 16) != 0)
        return nc_err_set(err, NC_ERR_DENIED, 0, "handshake does not match this stream");
    code = nc_aead_unseal(stream->receiving.aead, 0, bytes,
                          NC_FRAME_HEADER_BYTES + NC_FRAME_HELLO_PAYLOAD_BYTES, NULL, 0, NULL,
                          payload + NC_FRAME_HELLO_PAYLOAD_BYTES, NULL);
    if (code != NC_ERR_OK)
        return nc_err_set(err, NC_ERR_DENIED, 0, "handshake authentication failed");
    stream->receiving.sequence = 1;
    return NC_ERR_OK;
}
