/* TCP congestion control selection and per-connection kernel statistics. */
#ifndef NC_TCP_H
#define NC_TCP_H

#include <stddef.h>
#include <stdint.h>

struct nc_err;

/* TCP_CA_NAME_MAX of the kernel, the terminating zero included. */
#define NC_TCP_NAME_BYTES 16

enum nc_tcp_list {
    NC_TCP_AVAILABLE, /* loaded in the kernel */
    NC_TCP_ALLOWED,   /* open to processes without CAP_NET_ADMIN */
    NC_TCP_DEFAULT,   /* used by new sockets */
};

/* Copy the kernel's space-separated list of algorithms, without its newline, into ret_text. */
int nc_tcp_list(int which, char *ret_text, size_t size, struct nc_err *err);

/* Test on a temporary socket whether this process may use algorithm `name`: OK, DENIED (not in the
 * allowed list and no CAP_NET_ADMIN) or NOT_FOUND (not loaded). */
int nc_tcp_probe(const char *name, struct nc_err *err);

/* Set a socket's congestion control algorithm and read it back to verify. */
int nc_tcp_set(int fd, const char *name, struct nc_err *err);
int nc_tcp_get(int fd, char *ret_name, size_t size, struct nc_err *err);

/* Kernel statistics of a connection; see tcp_get_info() in net/ipv4/tcp.c. Counters cover its whole
 * lifetime. Fields that an old kernel lacks are zero. */
struct nc_tcp_info {
    uint32_t rtt_us;       /* smoothed, gain 1/8; without a sample 0 */
    uint32_t rttvar_us;    /* smoothed mean deviation, gain 1/4 */
    uint32_t min_rtt_us;   /* within net.ipv4.tcp_min_rtt_wlen, five minutes; ~0 without a sample */
    uint32_t segments_out; /* data segments, including retransmissions */
    uint32_t total_retrans;
    uint32_t needless_retrans; /* spurious, as reported by D-SACK (RFC 2883) */
    uint32_t delivered;        /* segments acknowledged */
    uint32_t delivered_ce;     /* of those, with an ECN congestion mark */
    int ecn;                   /* negotiated */
    int app_limited;           /* delivery_rate was limited by the application */
    uint64_t delivery_rate;    /* bytes per second, latest sample */
};

/* Read a connection's statistics. INVALID if `fd` is not a TCP socket. */
int nc_tcp_info(int fd, struct nc_tcp_info *ret_info, struct nc_err *err);

#endif
