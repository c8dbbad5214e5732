/* The 32-bit immediate value of each write: the slot written, and up to three returned slots.
 *
 *   31-30 kind | 29-20 a | 19-10 b | 9-0 c
 *   0: a message in slot a                      1: and slot b is returned
 *   2: and slots b and c are returned           3: no message; a, b and c are returned
 * Kind 3 returns fewer than three slots by repeating the last one.
 *
 * Returning a slot needs no peer-written memory (which would need its own flow control), and no
 * extra write while messages flow the other way. Slots are numbered since they free out of
 * order. */
#ifndef NC_RDMA_IMMEDIATE_H
#define NC_RDMA_IMMEDIATE_H

#include <stdint.h>

struct nc_rdma_immediate {
    int has_message;
    uint32_t message; /* the slot */
    uint32_t returned[3];
    uint32_t count; /* of returned */
};

/* Encode a message with up to two returned slots, or one to three returned slots alone. */
static inline uint32_t nc_rdma_immediate_write(const struct nc_rdma_immediate *value)
{
    const uint32_t *returned = value->returned;
    uint32_t kind = value->has_message ? value->count : 3;
    uint32_t a = value->has_message ? value->message : returned[0];
    uint32_t b = 0;
    uint32_t c = 0;

    if (value->has_message) {
        b = value->count > 0 ? returned[0] : 0;
        c = value->count > 1 ? returned[1] : 0;
    } else {
        b = value->count > 1 ? returned[1] : a;
        c = value->count > 2 ? returned[2] : b;
    }
    return kind << 30 | a << 20 | b << 10 | c;
}

/* Decode an immediate value; returns 0 if unused bits are set. */
static inline int nc_rdma_immediate_read(uint32_t bits, struct nc_rdma_immediate *ret_value)
{
    uint32_t kind = bits >> 30;
    uint32_t a = bits >> 20 & 0x3ff;
    uint32_t b = bits >> 10 & 0x3ff;
    uint32_t c = bits & 0x3ff;

    *ret_value = (struct nc_rdma_immediate){0};
    if (kind == 3) {
        ret_value->returned[0] = a;
        ret_value->returned[1] = b;
        ret_value->returned[2] = c;
        ret_value->count = b == a ? 1 : c == b ? 2 : 3;
        return b != a || c == b;
    }
    ret_value->has_message = 1;
    ret_value->message = a;
    ret_value->count = kind;
    ret_value->returned[0] = b;
    ret_value->returned[1] = c;
    return (kind > 0 || b == 0) && (kind > 1 || c == 0);
}

#endif
