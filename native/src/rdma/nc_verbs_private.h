/* Internals of nc_verbs.c shared with the RDMA channel code. */
#ifndef NC_VERBS_PRIVATE_H
#define NC_VERBS_PRIVATE_H

#include "nc_err.h"
#include "nc_verbs.h"
#include "nc_verbs_abi.h"

struct nc_verbs {
    void *library;
    struct ibv_device **devices;
    size_t count;
#define X(name, type, parameters) type(*name) parameters;
    NC_VERBS_SYMBOLS(X)
#undef X
};

/* Resolve a versioned symbol into *ret_function; UNAVAILABLE (and untouched) if it is missing. */
int nc_verbs_load(void *library, const char *symbol, const char *version, void *ret_function,
                  struct nc_err *err);

/* Map an errno of libibverbs to an error code. */
enum nc_err_code nc_verbs_map_errno(int os_errno);

/* Convert enum ibv_mtu to bytes; 0 if unknown. */
int nc_verbs_mtu_bytes(int code);

#endif
