/*
 * Traffic between two guests on an operator's network. It needs no address that anybody else could
 * have: frames go from MAC to MAC, and the connection uses the link-local addresses of the MACs.
 *
 * - reflect MAC MTU: return test frames to their sender, in the background, until the NIC goes.
 * - frames MAC MTU PEER_MAC SECONDS VLANS: send small and full frames in each of the VLANS, such
 *   as 0-0,10-29, where 0 is untagged. Prints "VLAN LARGEST_PAYLOAD" for each that came back.
 * - echo MAC: return the data of TCP connections, in the background.
 * - connect MAC PEER_MAC SECONDS: keep one connection busy, in the background. CONNECTION_STATUS
 *   has "open|broken|corrupt EXCHANGES".
 * - link MAC: give the NIC its link-local address, and print its name.
 */
#define _GNU_SOURCE
#include "probe.h"

#include <arpa/inet.h>
#include <err.h>
#include <ifaddrs.h>
#include <inttypes.h>
#include <linux/if_packet.h>
#include <net/ethernet.h>
#include <net/if.h>
#include <netinet/ether.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>

#define CONNECTION_STATUS "/run/connection"

enum {
    TEST_TYPE = 0x88B5, /* IEEE's EtherType for local experiments */
    TAG_BYTES = 4,
    MAX_PAYLOAD = 65536,
    SMALL_PAYLOAD = 64,
    VLAN_COUNT = 4096,
    NIC_WAIT_MS = 60000,
    ROUND_MS = 300,
    RETRIES = 10,     /* rounds after the last news */
    SEARCH_TRIES = 3, /* for each size, in the search for the largest */
    ECHO_PORT = 7,
    EXCHANGE_WORDS = 2048,
    EXCHANGE_PAUSE_MICROSECONDS = 20000,
};

enum kind { REQUEST = 1, REPLY };

struct nic {
    char name[IF_NAMESIZE];
    int index;
    struct ether_addr mac;
};

/* The payload begins with the kind, and with the VLAN and size that it was sent with. */
struct frame {
    struct ether_addr peer;
    uint16_t kind, vlan, size;
};

static struct ether_addr parse_mac(const char *text)
{
    struct ether_addr mac;

    if (!ether_aton_r(text, &mac)) {
        errx(2, "%s is no MAC address", text);
    }
    return mac;
}

static bool find_nic(struct nic *nic)
{
    struct ifaddrs *all;

    if (getifaddrs(&all)) {
        err(1, "cannot list the NICs");
    }
    for (struct ifaddrs *one = all; one; one = one->ifa_next) {
        const struct sockaddr_ll *link = (const struct sockaddr_ll *)one->ifa_addr;
        if (link && link->sll_family == AF_PACKET && !memcmp(link->sll_addr, &nic->mac, ETH_ALEN)) {
            snprintf(nic->name, sizeof nic->name, "%s", one->ifa_name);
            nic->index = link->sll_ifindex;
        }
    }
    freeifaddrs(all);
    return nic->index;
}

/* Wait for a NIC that is being plugged in, and bring it up. An `mtu` of 0 stays as it is. */
static struct nic open_nic(const char *mac, int mtu)
{
    struct nic nic = {.mac = parse_mac(mac)};
    struct ifreq request = {.ifr_mtu = mtu};

    for (uint64_t began = now_ms(); !find_nic(&nic); usleep(20000)) {
        if (now_ms() - began > NIC_WAIT_MS) {
            errx(1, "the NIC %s did not appear", mac);
        }
    }
    int fd = socket(AF_INET, SOCK_DGRAM, 0);
    memcpy(request.ifr_name, nic.name, IF_NAMESIZE);
    if ((mtu && ioctl(fd, SIOCSIFMTU, &request)) || ioctl(fd, SIOCGIFFLAGS, &request)) {
        err(1, "cannot configure %s", nic.name);
    }
    request.ifr_flags |= IFF_UP;
    if (ioctl(fd, SIOCSIFFLAGS, &request)) {
        err(1, "cannot bring %s up", nic.name);
    }
    close(fd);
    return nic;
}

static int open_packets(const struct nic *nic)
{
    struct sockaddr_ll address = {AF_PACKET, htons(ETH_P_ALL), nic->index, 0, 0, 0, {0}};
    /* Otherwise virtio drops the VLANs that have no interface in the guest. */
    struct packet_mreq promiscuous = {.mr_ifindex = nic->index, .mr_type = PACKET_MR_PROMISC};
    int fd = socket(AF_PACKET, SOCK_RAW, 0), on = 1, buffer_bytes = 4 << 20;

    if (fd < 0 || setsockopt(fd, SOL_PACKET, PACKET_AUXDATA, &on, sizeof on) ||
        setsockopt(fd, SOL_SOCKET, SO_RCVBUFFORCE, &buffer_bytes, sizeof buffer_bytes) ||
        setsockopt(fd, SOL_PACKET, PACKET_ADD_MEMBERSHIP, &promiscuous, sizeof promiscuous) ||
        bind(fd, (const struct sockaddr *)&address, sizeof address)) {
        err(1, "cannot open %s", nic->name);
    }
    return fd;
}

static const uint64_t *payload_of(const struct frame *frame)
{
    static uint64_t words[MAX_PAYLOAD / 8];

    generate(words, frame->size / 8U + 1, frame->vlan, frame->size);
    memcpy(words, (uint16_t[]){frame->kind, frame->vlan, frame->size}, 6);
    return words;
}

static void send_frame(int fd, const struct nic *nic, struct frame frame)
{
    uint16_t types[] = {htons(ETH_P_8021Q), htons(frame.vlan), htons(TEST_TYPE)};
    struct ether_addr macs[] = {frame.peer, nic->mac};
    struct iovec parts[] = {{macs, sizeof macs},
                            {frame.vlan ? types : types + 2, frame.vlan ? TAG_BYTES + 2 : 2},
                            {(void *)payload_of(&frame), frame.size}};

    /* A frame that cannot be sent is one that does not come back. */
    (void)sendmsg(fd, &(struct msghdr){.msg_iov = parts, .msg_iovlen = 3}, 0);
}

/* Read one frame. Returns whether it is an intact test frame for this NIC, with the right tag. */
static bool receive_frame(int fd, const struct nic *nic, struct frame *frame)
{
    static uint16_t payload[MAX_PAYLOAD / 2];
    struct ether_header header;
    _Alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof(struct tpacket_auxdata))];
    struct iovec parts[] = {{&header, sizeof header}, {payload, sizeof payload}};
    struct msghdr message = {NULL, 0, parts, 2, control, sizeof control, 0};
    struct tpacket_auxdata tag;
    ssize_t size = recvmsg(fd, &message, 0);

    if (size < 0) {
        err(1, "cannot read from %s", nic->name);
    }
    if (size < ETH_HLEN + SMALL_PAYLOAD || header.ether_type != htons(TEST_TYPE) ||
        memcmp(header.ether_dhost, &nic->mac, ETH_ALEN) || !CMSG_FIRSTHDR(&message)) {
        return false;
    }
    /* The kernel has taken the tag out of the frame. */
    memcpy(&tag, CMSG_DATA(CMSG_FIRSTHDR(&message)), sizeof tag);
    *frame = (struct frame){.kind = payload[0], .vlan = payload[1], .size = payload[2]};
    memcpy(&frame->peer, header.ether_shost, ETH_ALEN);
    return frame->vlan == (tag.tp_status & TP_STATUS_VLAN_VALID ? tag.tp_vlan_tci & 0xFFF : 0) &&
           frame->size == size - ETH_HLEN && !memcmp(payload, payload_of(frame), frame->size);
}

int run_reflect(char **arguments)
{
    struct nic nic = open_nic(arguments[0], atoi(arguments[1]));
    int fd = open_packets(&nic);

    detach();
    for (struct frame frame;;) {
        if (receive_frame(fd, &nic, &frame) && frame.kind == REQUEST) {
            frame.kind = REPLY;
            send_frame(fd, &nic, frame);
        }
    }
}

static struct survey {
    struct nic nic;
    struct ether_addr peer;
    int fd;
    uint16_t largest[VLAN_COUNT];
    bool has_news;
} survey;

static void ask(int vlan, int size)
{
    send_frame(survey.fd, &survey.nic,
               (struct frame){survey.peer, REQUEST, (uint16_t)vlan, (uint16_t)size});
}

static void collect_replies(int wait_ms)
{
    struct frame frame;

    for (uint64_t now = now_ms(), end = now + (uint64_t)wait_ms; now < end; now = now_ms()) {
        if (poll(&(struct pollfd){survey.fd, POLLIN, 0}, 1, (int)(end - now)) > 0 &&
            receive_frame(survey.fd, &survey.nic, &frame) && frame.kind == REPLY &&
            !memcmp(&frame.peer, &survey.peer, ETH_ALEN) &&
            frame.size > survey.largest[frame.vlan]) {
            survey.largest[frame.vlan] = frame.size;
            survey.has_news = true;
        }
    }
}

/* Send frames in each wanted VLAN that has not returned a full one. Returns whether there is one.
 */
static bool ask_all(const bool *wanted, int mtu)
{
    bool has_asked = false;

    for (int vlan = 0; vlan < VLAN_COUNT; vlan++) {
        if (wanted[vlan] && survey.largest[vlan] < mtu) {
            ask(vlan, SMALL_PAYLOAD);
            if (survey.largest[vlan]) {
                ask(vlan, mtu);
            }
            collect_replies(1); /* which also keeps the rate low */
            has_asked = true;
        }
    }
    return has_asked;
}

/* Narrow down the largest size that passes, in all VLANs at once. */
static void search_largest(int mtu)
{
    static int too_large[VLAN_COUNT], tried[VLAN_COUNT];

    for (int step = 0; mtu >> step; step++) {
        bool is_open = false;
        for (int vlan = 0; vlan < VLAN_COUNT; vlan++) {
            int passes = survey.largest[vlan];
            too_large[vlan] = !step ? mtu : passes < tried[vlan] ? tried[vlan] : too_large[vlan];
            tried[vlan] =
                passes && too_large[vlan] - passes > 1 ? (passes + too_large[vlan]) / 2 : 0;
            is_open |= tried[vlan] > 0;
        }
        for (int attempt = 0; is_open && attempt < SEARCH_TRIES; attempt++) {
            for (int vlan = 0; vlan < VLAN_COUNT; vlan++) {
                if (survey.largest[vlan] < tried[vlan]) {
                    ask(vlan, tried[vlan]);
                    collect_replies(1);
                }
            }
            collect_replies(ROUND_MS / SEARCH_TRIES);
        }
    }
}

int run_frames(char **arguments)
{
    static bool wanted[VLAN_COUNT];
    int mtu = atoi(arguments[1]), first, last;

    for (char *range = strtok(arguments[4], ","); range; range = strtok(NULL, ",")) {
        if (sscanf(range, "%d-%d", &first, &last) != 2 || first < 0 || last >= VLAN_COUNT) {
            errx(2, "%s is no range of VLANs", range);
        }
        while (first <= last) {
            wanted[first++] = true;
        }
    }
    survey.nic = open_nic(arguments[0], mtu);
    survey.peer = parse_mac(arguments[2]);
    survey.fd = open_packets(&survey.nic);
    /* Spanning tree may block a new port for a while. Once any frame passes, all should. */
    uint64_t deadline = now_ms() + 1000 * strtoull(arguments[3], NULL, 10);
    for (int left = RETRIES; left && ask_all(wanted, mtu);) {
        collect_replies(ROUND_MS);
        if (survey.has_news) {
            deadline = 0;
            left = RETRIES;
        } else if (now_ms() > deadline) {
            left--;
        }
        survey.has_news = false;
    }
    search_largest(mtu);
    for (int vlan = 0; vlan < VLAN_COUNT; vlan++) {
        if (wanted[vlan] && survey.largest[vlan]) {
            printf("%d %d\n", vlan, survey.largest[vlan]);
        }
    }
    return 0;
}

static void set_ipv6(const struct nic *nic, const char *key, const char *value)
{
    char path[128];

    snprintf(path, sizeof path, "/proc/sys/net/ipv6/conf/%s/%s", nic->name, key);
    FILE *file = fopen(path, "w");
    if (!file || fputs(value, file) < 0 || fclose(file)) {
        err(1, "%s", path);
    }
}

/* Give the NIC its link-local address, and none that a router offers. */
static struct nic open_link_local(const char *mac)
{
    struct nic nic = open_nic(mac, 0);

    set_ipv6(&nic, "accept_ra", "0");
    set_ipv6(&nic, "accept_dad", "0");
    set_ipv6(&nic, "disable_ipv6", "0");
    return nic;
}

int run_link(char **arguments)
{
    struct nic nic = open_link_local(arguments[0]);

    return puts(nic.name) < 0;
}

int run_echo(char **arguments)
{
    struct sockaddr_in6 address = {.sin6_family = AF_INET6, .sin6_port = htons(ECHO_PORT)};
    static char data[8 * EXCHANGE_WORDS];
    int listener = socket(AF_INET6, SOCK_STREAM, 0), on = 1;

    open_link_local(arguments[0]);
    if (bind(listener, (const struct sockaddr *)&address, sizeof address) || listen(listener, 4)) {
        err(1, "cannot listen");
    }
    detach();
    signal(SIGCHLD, SIG_IGN);
    for (;;) {
        int fd = accept(listener, NULL, NULL);
        if (fd >= 0 && !fork()) {
            setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
            for (ssize_t size; (size = read(fd, data, sizeof data)) > 0;) {
                send(fd, data, (size_t)size, MSG_NOSIGNAL);
            }
            return 0;
        }
        close(fd);
    }
}

static int connect_to(const struct nic *nic, struct ether_addr peer, uint64_t deadline)
{
    const uint8_t *mac = peer.ether_addr_octet;
    struct sockaddr_in6 address = {
        .sin6_family = AF_INET6,
        .sin6_port = htons(ECHO_PORT),
        .sin6_addr.s6_addr = {0xFE, 0x80, [8] = mac[0] ^ 2, mac[1], mac[2], 0xFF, 0xFE, mac[3],
                              mac[4], mac[5]},
        .sin6_scope_id = (uint32_t)nic->index,
    };

    for (int on = 1, syn_retries = 2;; usleep(100000)) {
        int fd = socket(AF_INET6, SOCK_STREAM, 0);
        setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
        setsockopt(fd, IPPROTO_TCP, TCP_SYNCNT, &syn_retries, sizeof syn_retries);
        if (!connect(fd, (const struct sockaddr *)&address, sizeof address)) {
            return fd;
        }
        if (now_ms() > deadline) {
            err(1, "cannot connect");
        }
        close(fd);
    }
}

int run_connect(char **arguments)
{
    static uint64_t sent[EXCHANGE_WORDS], returned[EXCHANGE_WORDS];
    struct nic nic = open_link_local(arguments[0]);
    int fd = connect_to(&nic, parse_mac(arguments[1]),
                        now_ms() + 1000 * strtoull(arguments[2], NULL, 10));
    const char *state = "open";

    publish(CONNECTION_STATUS, "open 0\n");
    detach();
    for (uint64_t number = 1; !strcmp(state, "open"); number++) {
        generate(sent, EXCHANGE_WORDS, 0, number);
        if (send(fd, sent, sizeof sent, MSG_NOSIGNAL) != sizeof sent ||
            recv(fd, returned, sizeof returned, MSG_WAITALL) != sizeof returned) {
            state = "broken";
        } else if (memcmp(sent, returned, sizeof sent)) {
            state = "corrupt";
        }
        publish(CONNECTION_STATUS, "%s %" PRIu64 "\n", state, number);
        usleep(EXCHANGE_PAUSE_MICROSECONDS);
    }
    return 1;
}
