/* A guest without an operating system, because Linux takes minutes to boot when emulated twice.
 *
 * Each virtio NIC owns the IPv4 addresses that end in the last byte of its MAC, in every subnet and
 * VLAN. It answers ARP, and UDP on these ports:
 *   7  returns the datagram, with the two counters below in its first eight bytes
 *   9  sends a datagram to port 7 of the MAC and address in the payload; the reply counts as heard
 * It never speaks first, so switches learn of its migration from the host alone.
 *
 * It runs in real mode, where the BIOS's timer ends each hlt, and relies on QEMU's emulator not to
 * check the 64 KiB limit of segments.
 */
typedef unsigned char u8;
typedef unsigned short u16;
typedef unsigned int u32;

__asm__(".section .boot, \"ax\"\n"
        "xor %ax, %ax; mov %ax, %ds; mov %ax, %es; mov %ax, %ss; mov $0x7000, %esp\n"
        "mov $0x0210, %ax; mov $0x7e00, %bx; mov $2, %cx; xor %dh, %dh; int $0x13\n"
        "cld; ljmp $0, $run\n"
        ".org 510; .word 0xaa55; .text");

enum { NICS = 2, BUFFERS = 32, BUFFER_BYTES = 2048, VIRTIO_HEADER = 10, PAGE = 4096 };
enum { RECEIVE, TRANSMIT };
enum { ECHO_PORT = 7, REPLY_PORT = 8, RELAY_PORT = 9 };
/* The registers of a legacy virtio device. */
enum { QUEUE_PAGE = 8, QUEUE_SIZE = 12, QUEUE_SELECT = 14, NOTIFY = 16, STATUS = 18, MAC = 20 };

struct queue {
    volatile struct {
        u32 address, high, length;
        u16 flags, next;
    } *descriptors;
    volatile struct {
        u16 flags, index, ring[];
    } *available;
    volatile struct {
        u16 flags, index;
        struct {
            u32 id, length;
        } ring[];
    } *used;
    u16 size, seen;
};
struct nic {
    u16 port;
    u8 mac[6];
    struct queue queues[2];
};

static struct {
    u32 answered, heard;
} counters;
static u8 *unused = (u8 *)0x10000;

static void out8(u16 port, u8 value)
{
    __asm__ volatile("outb %0, %1" ::"a"(value), "d"(port));
}
static void out16(u16 port, u16 value)
{
    __asm__ volatile("outw %0, %1" ::"a"(value), "d"(port));
}
static void out32(u16 port, u32 value)
{
    __asm__ volatile("outl %0, %1" ::"a"(value), "d"(port));
}
static u8 in8(u16 port)
{
    u8 v;
    __asm__ volatile("inb %1, %0" : "=a"(v) : "d"(port));
    return v;
}
static u16 in16(u16 port)
{
    u16 v;
    __asm__ volatile("inw %1, %0" : "=a"(v) : "d"(port));
    return v;
}
static u32 in32(u16 port)
{
    u32 v;
    __asm__ volatile("inl %1, %0" : "=a"(v) : "d"(port));
    return v;
}

static void copy(u8 *to, const void *from, u32 count)
{
    while (count--)
        to[count] = ((const u8 *)from)[count];
}
static u16 get16(const u8 *at)
{
    return at[0] << 8 | at[1];
}
static void put16(u8 *at, u16 value)
{
    at[0] = value >> 8, at[1] = value;
}

static void *allocate(u32 bytes)
{
    u8 *start = unused;
    for (u8 *end = start + (bytes + PAGE - 1) / PAGE * PAGE; unused < end;)
        *unused++ = 0;
    return start;
}

static void offer(struct nic *nic, int number, u16 id)
{
    struct queue *queue = &nic->queues[number];
    queue->available->ring[queue->available->index % queue->size] = id;
    queue->available->index++;
    out16(nic->port + NOTIFY, number);
}

static void start(struct nic *nic)
{
    out8(nic->port + STATUS, 0);
    out8(nic->port + STATUS, 3); /* found, and has a driver */
    for (int i = 0; i < 6; i++)
        nic->mac[i] = in8(nic->port + MAC + i);
    for (int number = RECEIVE; number <= TRANSMIT; number++) {
        struct queue *queue = &nic->queues[number];
        out16(nic->port + QUEUE_SELECT, number);
        queue->size = in16(nic->port + QUEUE_SIZE), queue->seen = 0;
        queue->descriptors = allocate(18 * queue->size + 6);
        queue->available = (volatile void *)(queue->descriptors + queue->size);
        queue->available->flags = 1; /* no interrupts */
        queue->used = allocate(8 * queue->size + 6);
        u32 buffers = (u32)allocate(BUFFERS * BUFFER_BYTES);
        for (int id = 0; id < BUFFERS; id++) {
            queue->descriptors[id].address = buffers + id * BUFFER_BYTES;
            queue->descriptors[id].length = BUFFER_BYTES;
            queue->descriptors[id].flags = number == RECEIVE ? 2 : 0; /* the device writes */
        }
        out32(nic->port + QUEUE_PAGE, (u32)queue->descriptors / PAGE);
    }
    out8(nic->port + STATUS, 7); /* ready */
    for (int id = 0; id < BUFFERS; id++)
        offer(nic, RECEIVE, id);
}

/* Turns *packet* within the copy *frame* of a received one into a datagram from this guest. */
static int answer_udp(u8 *frame, u8 *packet)
{
    u8 *udp = packet + 20, *payload = udp + 8, peer[4];
    u16 port = get16(udp + 2);
    copy(peer, packet + 12, 4);
    if (port == ECHO_PORT) {
        counters.answered++;
        copy(payload, &counters, sizeof counters);
        put16(udp + 2, get16(udp)), put16(udp, ECHO_PORT);
    } else if (port == RELAY_PORT) {
        copy(frame, payload, 6), copy(peer, payload + 6, 4);
        put16(udp, REPLY_PORT), put16(udp + 2, ECHO_PORT);
    } else {
        counters.heard += port == REPLY_PORT;
        return 0;
    }
    copy(packet + 12, packet + 16, 4), copy(packet + 16, peer, 4);
    put16(udp + 6, 0), put16(packet + 10, 0);
    u32 sum = 0;
    for (int i = 0; i < 20; i += 2)
        sum += get16(packet + i);
    while (sum >> 16)
        sum = (sum & 0xffff) + (sum >> 16);
    put16(packet + 10, ~sum);
    return 1;
}

/* Turns a received frame into its answer, with the same VLAN tag; returns 0 if it has none. */
static int answer(const struct nic *nic, u8 *frame)
{
    u8 *packet = frame + (get16(frame + 12) == 0x8100 ? 18 : 14), own[4];
    u16 type = get16(packet - 2);
    copy(frame, frame + 6, 6), copy(frame + 6, nic->mac, 6);
    if (type == 0x0800 && packet[9] == 17 && packet[19] == nic->mac[5])
        return answer_udp(frame, packet);
    if (type != 0x0806 || packet[7] != 1 || packet[27] != nic->mac[5])
        return 0;
    packet[7] = 2;
    copy(own, packet + 24, 4), copy(packet + 18, packet + 8, 10);
    copy(packet + 8, nic->mac, 6), copy(packet + 14, own, 4);
    return 1;
}

static void serve(struct nic *nic)
{
    struct queue *in = &nic->queues[RECEIVE], *out = &nic->queues[TRANSMIT];
    for (; in->seen != in->used->index; in->seen++) {
        u32 id = in->used->ring[in->seen % in->size].id;
        u32 length = in->used->ring[in->seen % in->size].length;
        u16 next = out->available->index % BUFFERS;
        u8 *frame = (u8 *)out->descriptors[next].address + VIRTIO_HEADER;
        if ((u16)(out->available->index - out->used->index) < BUFFERS) {
            copy(frame, (u8 *)in->descriptors[id].address + VIRTIO_HEADER, length - VIRTIO_HEADER);
            out->descriptors[next].length = length;
            if (answer(nic, frame))
                offer(nic, TRANSMIT, next);
        }
        offer(nic, RECEIVE, id);
    }
}

void run(void)
{
    struct nic nics[NICS];
    int count = 0;
    for (u32 slot = 0; slot < 32 && count < NICS; slot++) {
        u32 device = 0x80000000 | slot << 11;
        out32(0xcf8, device);
        if (in32(0xcfc) != 0x10001af4)
            continue;
        out32(0xcf8, device + 4), out16(0xcfc, 0x405); /* ports and DMA, but no interrupt line */
        out32(0xcf8, device + 16);
        nics[count].port = in32(0xcfc) & ~3;
        start(&nics[count++]);
    }
    for (;;) {
        __asm__ volatile("sti; hlt" ::: "memory");
        for (int i = 0; i < count; i++)
            serve(&nics[i]);
    }
}
