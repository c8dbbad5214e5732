/* AES-256-GCM (NIST SP 800-38D) and HKDF-SHA256 (RFC 5869) from libcrypto, which is optional and
 * loaded at run time. */
#ifndef NC_CRYPTO_H
#define NC_CRYPTO_H

#include <stddef.h>
#include <stdint.h>

struct nc_err;

#define NC_CRYPTO_KEY_BYTES 32
#define NC_CRYPTO_NONCE_BYTES 12
#define NC_CRYPTO_TAG_BYTES 16
#define NC_CRYPTO_HASH_BYTES 32

/* Load libcrypto once per process and run known-answer tests of AES-256-GCM and HKDF. `soname`
 * NULL: libcrypto.so.3, .4, then .1.1. UNAVAILABLE if the library is missing, lacks a function or
 * fails a test; the next call retries. Thread-safe; after one success, calls are no-ops and soname
 * is ignored. The functions below call it with NULL if needed. */
int nc_crypto_load(const char *soname, struct nc_err *err);
/* Return a version such as "OpenSSL 3.0.15 3 Sep 2024"; empty until nc_crypto_load succeeds. */
const char *nc_crypto_version(void);

/* One key, used in one direction by one thread at a time. */
struct nc_aead;

int nc_aead_open(const uint8_t key[NC_CRYPTO_KEY_BYTES], const uint8_t iv[NC_CRYPTO_NONCE_BYTES],
                 int seal, struct nc_aead **ret_aead, struct nc_err *err);
/* Zeroise and free the key; accepts NULL. */
void nc_aead_close(struct nc_aead *aead);

/* Encrypt and authenticate a message. The nonce is iv XOR be64(sequence) in its last eight bytes
 * (as in TLS 1.3); never reuse a sequence. in and out may be the same; out has size bytes. */
int nc_aead_seal(struct nc_aead *aead, uint64_t sequence, const void *aad, size_t aad_size,
                 const void *in, size_t size, void *out, uint8_t ret_tag[NC_CRYPTO_TAG_BYTES],
                 struct nc_err *err);
/* Seal a two-part message without joining the parts first; out has size + tail_size bytes. */
int nc_aead_seal_with(struct nc_aead *aead, uint64_t sequence, const void *aad, size_t aad_size,
                      const void *in, size_t size, const void *tail, size_t tail_size, void *out,
                      uint8_t ret_tag[NC_CRYPTO_TAG_BYTES], struct nc_err *err);
/* Verify and decrypt a message. INTEGRITY on a tag mismatch; `out` is then zeroised. Sealing and
 * unsealing fail with INVALID above INT_MAX bytes. */
int nc_aead_unseal(struct nc_aead *aead, uint64_t sequence, const void *aad, size_t aad_size,
                   const void *in, size_t size, void *out, const uint8_t tag[NC_CRYPTO_TAG_BYTES],
                   struct nc_err *err);

/* Derive a key with HKDF-Expand; info_size up to 256, size up to 8160. */
int nc_hkdf_expand(const uint8_t prk[NC_CRYPTO_HASH_BYTES], const void *info, size_t info_size,
                   uint8_t *ret_key, size_t size, struct nc_err *err);
int nc_hkdf_extract(const void *salt, size_t salt_size, const void *material, size_t size,
                    uint8_t ret_prk[NC_CRYPTO_HASH_BYTES], struct nc_err *err);

/* A running SHA-256, used by one thread at a time. */
struct nc_sha256;

int nc_sha256_open(struct nc_sha256 **ret_hash, struct nc_err *err);
/* Accepts NULL. */
void nc_sha256_close(struct nc_sha256 *hash);
int nc_sha256_add(struct nc_sha256 *hash, const void *data, size_t size, struct nc_err *err);
/* Return the digest, and start a new one. */
int nc_sha256_finish(struct nc_sha256 *hash, uint8_t ret_digest[NC_CRYPTO_HASH_BYTES],
                     struct nc_err *err);

/* Zero memory in a way that the compiler cannot optimise away. */
void nc_crypto_wipe(void *data, size_t size);

#endif
