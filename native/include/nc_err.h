/* The extension's error codes: one table generates the enum, the names and the messages. */
#ifndef NC_ERR_H
#define NC_ERR_H

/* X(name, text). The numbers are private to one build; Python asks for names. */
#define NC_ERR_TABLE(X)                                                                            \
    X(OK, "success")                                                                               \
    X(MEMORY, "out of memory")                                                                     \
    X(UNAVAILABLE, "not available on this host")                                                   \
    X(DENIED, "not permitted")                                                                     \
    X(INVALID, "invalid argument")                                                                 \
    X(NOT_FOUND, "not found")                                                                      \
    X(LIMIT, "buffer too small")                                                                   \
    X(SYSTEM, "system call failed")                                                                \
    X(PROTOCOL, "protocol violation by the peer")                                                  \
    X(INTEGRITY, "tag or checksum mismatch")                                                       \
    X(CLOSED, "closed")                                                                            \
    X(TIMEOUT, "timed out")

#ifndef NC_HIDE_FROM_PYTHON /* build_ffi.py skips such blocks, which cffi cannot parse */
enum nc_err_code {
#define X(name, text) NC_ERR_##name,
    NC_ERR_TABLE(X)
#undef X
        NC_ERR_MAX
};
#endif

#define NC_ERR_REASON_BYTES 160

/* Filled by every fallible call that returns something other than NC_ERR_OK. */
struct nc_err {
    int code;
    int os_errno; /* 0 where no system call was involved */
    char reason[NC_ERR_REASON_BYTES];
};

/* Bump whenever a prototype or struct changes; Python rejects a mismatching build. */
#define NC_ABI 8

int nc_abi(void);
int nc_err_count(void);
/* Return "OK", "MEMORY", ..., or "UNKNOWN" for a code outside the table. Never NULL. */
const char *nc_err_name(int code);
const char *nc_err_text(int code);

#ifndef NC_HIDE_FROM_PYTHON
/* Fill *err (which may be NULL) and return code, for `return nc_err_set(err, ...)`. A long reason
 * is truncated. */
int nc_err_set(struct nc_err *err, enum nc_err_code code, int os_errno, const char *format, ...)
    __attribute__((format(printf, 4, 5)));
#endif

#endif
