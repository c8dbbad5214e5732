/* RDMA device discovery through libibverbs, which is optional and loaded at run time. */
#ifndef NC_VERBS_H
#define NC_VERBS_H

#include <stddef.h>
#include <stdint.h>

struct nc_err;
struct nc_verbs;

#define NC_VERBS_NAME_BYTES 64
#define NC_VERBS_PATH_BYTES 256

struct nc_verbs_device {
    char name[NC_VERBS_NAME_BYTES];
    char sysfs_path[NC_VERBS_PATH_BYTES]; /* /sys/class/infiniband/<name>; may be empty */
    uint64_t guid;                        /* host byte order */
    int node_type;                        /* enum ibv_node_type: 1 CA, 2 switch, 4 RNIC, ... */
    int transport;                        /* enum ibv_transport_type: 0 IB, 1 iWARP, ... */
};

struct nc_verbs_port {
    int number;
    int state;          /* enum ibv_port_state: 4 is active */
    int link_layer;     /* 1 InfiniBand, 2 Ethernet (RoCE) */
    int active_mtu;     /* bytes */
    uint64_t speed_bps; /* bits per second; 0 for an unknown width or speed code */
};

/* Load `soname` (NULL: libibverbs.so.1) and list the devices. UNAVAILABLE without the library,
 * kernel support or a device; DENIED without permission. */
int nc_verbs_open(const char *soname, struct nc_verbs **ret_verbs, struct nc_err *err);
/* Accepts NULL. */
void nc_verbs_close(struct nc_verbs *verbs);

size_t nc_verbs_count(const struct nc_verbs *verbs);
int nc_verbs_device(const struct nc_verbs *verbs, size_t index, struct nc_verbs_device *ret_device,
                    struct nc_err *err);
/* Query up to `capacity` ports, opening the device briefly. *ret_count is the total number. */
int nc_verbs_ports(const struct nc_verbs *verbs, size_t index, struct nc_verbs_port *ret_ports,
                   size_t capacity, size_t *ret_count, struct nc_err *err);

/* Convert InfiniBand width and speed codes to bits per second; 0 if unknown. */
uint64_t nc_verbs_speed_bps(int width_code, int speed_code);

#endif
