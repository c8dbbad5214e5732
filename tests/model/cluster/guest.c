/* A guest like tests/trials/counter.s that also obeys the power button and answers UDP.
 *
 * It costs a thousandth of Linux's boot, which matters over hundreds of fail-overs. Each line on
 * its console is a mark, the number on its disk, the identity of this boot, and a time stamp:
 *   #  the disk has confirmed the number
 *   !  another boot has written to the disk
 *   .  the guest shuts down in order
 * The last byte of its MAC address is also that of its IP address. It answers every datagram with
 * its number and identity.
 */
#include <stdint.h>

__asm__(".section .boot, \"ax\"\n"
        "xor %ax, %ax; mov %ax, %ds; mov %ax, %es; mov %ax, %ss; mov $0x7c00, %esp\n"
        "mov $0x020f, %ax; mov $0x7e00, %bx; mov $2, %cx; mov $0x80, %dx; int $0x13\n"
        "ljmp $0, $run\n"
        ".org 510; .word 0xaa55; .text");

enum { READ = 0x0201, WRITE = 0x0301, DATA_SECTOR = 32, SERIAL = 0x3f8, TICKS_PER_NUMBER = 6 };
enum { ACPI_STATUS = 0x600, ACPI_ENABLE = 0x602, ACPI_CONTROL = 0x604 };
enum { POWER_BUTTON = 0x100, POWER_OFF = 0x2000 };
/* The registers of a legacy virtio-net device, and the layout of its frames. */
enum { QUEUE_PAGE = 8, QUEUE_SIZE = 12, QUEUE_SELECT = 14, QUEUE_NOTIFY = 16 };
enum { STATUS = 18, MAC = 20, PAGE = 4096 };
enum { RECEIVE, SEND, HEADER = 10, FRAME = 1600, UDP_PAYLOAD = 42 };

/* The device chooses a queue's size. The first has room for 1,024 entries, and the second for 256.
 * What the guest reads of them lies in the 64 KiB that real mode reaches. */
static struct queue {
    volatile struct {
        uint32_t address, high, length;
        uint16_t flags, next;
    } *buffers;
    volatile uint16_t *offered, *used;
} queues[] = {{.buffers = (void *)0xa000}, {.buffers = (void *)0x1000}};
static volatile struct {
    uint32_t number, writer;
} *const sector = (void *)0x4000;
static volatile uint8_t *const frame = (uint8_t *)0x5000 + HEADER;
static uint32_t number, identity;
static uint16_t nic;

#define OUT(type, port, value)                                                                     \
    __asm__ volatile("out %0, %1" ::"a"((type)(value)), "d"((uint16_t)(port)) : "memory")
#define IN(type, port)                                                                             \
    ({                                                                                             \
        type read;                                                                                 \
        __asm__ volatile("in %1, %0" : "=a"(read) : "d"((uint16_t)(port)));                        \
        read;                                                                                      \
    })

static void tick(void)
{
    __asm__ volatile("sti; hlt" ::: "memory");
}

static void disk(uint16_t call)
{
    __asm__ volatile("int $0x13"
                     : "+a"(call)
                     : "b"(sector), "c"(DATA_SECTOR), "d"(0x80)
                     : "memory");
    while (call >> 8)
        tick();
}

static void say_words(char mark, const uint32_t words[3])
{
    OUT(uint8_t, SERIAL, mark);
    for (int word = 0; word < 3; word++) {
        for (int shift = 28; shift >= 0; shift -= 4)
            OUT(uint8_t, SERIAL, "0123456789abcdef"[words[word] >> shift & 15]);
        OUT(uint8_t, SERIAL, word < 2 ? ' ' : '\n');
    }
}

static void say(char mark)
{
    uint32_t words[] = {number, identity, (uint32_t)__builtin_ia32_rdtsc()};
    say_words(mark, words);
}

/* Both queues use the one buffer, in turn. */
static void offer(int which, uint32_t length)
{
    struct queue *queue = &queues[which];
    queue->buffers[0].address = (uint32_t)frame - HEADER;
    queue->buffers[0].length = HEADER + length;
    queue->buffers[0].flags = which == RECEIVE ? 2 : 0;
    ++*queue->offered;
    OUT(uint16_t, nic + QUEUE_NOTIFY, which);
}

static uint32_t pci(int slot, int offset)
{
    OUT(uint32_t, 0xcf8, 0x80000000 | slot << 11 | offset);
    return IN(uint32_t, 0xcfc);
}

/* Give the legacy virtio device in a slot its queues, and return its first port. */
static uint16_t start_device(int slot, int queue_count)
{
    uint16_t port = pci(slot, 0x10) & ~3;
    uint32_t command = pci(slot, 4);
    OUT(uint16_t, 0xcfc, command | 0x405); /* ports, DMA, and no interrupts */
    OUT(uint8_t, port + STATUS, 0);
    OUT(uint8_t, port + STATUS, 3);
    for (int which = 0; which < queue_count; which++) {
        OUT(uint16_t, port + QUEUE_SELECT, which);
        struct queue *queue = &queues[which];
        volatile uint16_t *ring = (void *)(queue->buffers + IN(uint16_t, port + QUEUE_SIZE));
        queue->offered = ring + 1;
        queue->used = ring + PAGE / 2 + 1;
        for (volatile uint16_t *word = (void *)queue->buffers; word <= queue->used; word++)
            *word = 0;
        OUT(uint32_t, port + QUEUE_PAGE, (uint32_t)queue->buffers / PAGE);
    }
    OUT(uint8_t, port + STATUS, 7);
    return port;
}

static void find_nic(void)
{
    for (int slot = 0; slot < 32 && !nic; slot++) {
        if (pci(slot, 0) != 0x10001af4)
            continue;
        nic = start_device(slot, 2);
        offer(RECEIVE, FRAME);
    }
}

static void swap(int one, int other, int length)
{
    while (length--) {
        uint8_t byte = frame[one];
        frame[one++] = frame[other];
        frame[other++] = byte;
    }
}

static void put_mac(int at)
{
    for (int byte = 0; byte < 6; byte++)
        frame[at + byte] = IN(uint8_t, nic + MAC + byte);
}

/* Turn the frame into its answer, and return that answer's length, or 0 if there is none. */
static uint32_t answer(void)
{
    int type = frame[12] << 8 | frame[13];
    swap(0, 6, 6);
    put_mac(6);
    if (type == 0x806 && frame[21] == 1 && frame[41] == frame[11]) {
        frame[21] = 2;
        swap(22, 32, 10);
        put_mac(22);
        return 60;
    }
    if (type == 0x800 && frame[23] == 17 && frame[33] == frame[11]) {
        swap(26, 30, 4);
        swap(34, 36, 2);
        frame[40] = frame[41] = 0; /* no checksum */
        ((volatile uint32_t *)(frame + UDP_PAYLOAD))[0] = number;
        ((volatile uint32_t *)(frame + UDP_PAYLOAD))[1] = identity;
        return 14 + (frame[16] << 8 | frame[17]);
    }
    return 0;
}

static void serve(void)
{
    while (nic && *queues[RECEIVE].used == *queues[RECEIVE].offered) {
        uint32_t length = answer();
        if (length)
            offer(SEND, length);
        while (*queues[SEND].used != *queues[SEND].offered)
            tick();
        offer(RECEIVE, FRAME);
    }
}

void run(void)
{
    identity = (uint32_t)__builtin_ia32_rdtsc();
    OUT(uint16_t, ACPI_ENABLE, POWER_BUTTON);
    find_nic();
    disk(READ);
    number = sector->number;
    for (char mark = '#'; !(IN(uint16_t, ACPI_STATUS) & POWER_BUTTON);) {
        sector->number = ++number;
        sector->writer = identity;
        disk(WRITE);
        say(mark);
        for (int ticks = 0; ticks < TICKS_PER_NUMBER; ticks++) {
            tick();
            serve();
        }
        disk(READ);
        if (sector->writer != identity)
            mark = '!';
    }
    say('.');
    OUT(uint16_t, ACPI_CONTROL, POWER_OFF);
    for (;;)
        tick();
}
