/* A guest without an operating system that keeps virtio disks and a virtio NIC busy.
 *
 * It needs a few dozen instructions for a request, so that even an emulated CPU waits for QEMU's
 * block layer. Like Linux, it uses MSI-X and event indexes, and looks at a queue only after its
 * interrupt. QEMU loads it with -kernel. It takes one command a line on the serial port:
 *
 *   r|w BYTES DEPTH DISKS MIB   read or write at random in the first MIB of so many disks
 *   R|W BYTES DEPTH DISKS MIB   the same, in sequence
 *   t BYTES DEPTH               send frames
 *   s                           stop, and respond once no request is left
 *   i                           act as if every queue had raised its interrupt
 *   ?                           only respond
 *
 * Each response has three numbers: the requests or frames that it has completed or received, the
 * requests that failed, and those that QEMU has finished without an interrupt so far.
 */
typedef unsigned char u8;
typedef unsigned short u16;
typedef unsigned int u32;

enum { MAX_DISKS = 4, RECEIVE = MAX_DISKS, TRANSMIT, QUEUES, MAX_DEPTH = 64 };
/* The serial port has the lowest priority, so a response counts every interrupt that was raised. */
enum { SERIAL_VECTOR = 32, FIRST_QUEUE_VECTOR = 48, VECTORS = 64 };
enum { PAGE = 4096, SECTOR = 512, FRAME_BUFFER = 2048, NET_HEADER = 10, SERIAL = 0x3f8 };
/* The registers of a legacy virtio device. */
enum { FEATURES, ACCEPTED = 4, QUEUE_PAGE = 8, QUEUE_SIZE = 12, QUEUE_SELECT = 14, NOTIFY = 16 };
enum { STATUS = 18, QUEUE_VECTOR = 22 };
enum { READ_ONLY = 1 << 5, FLUSH = 1 << 9, MERGED_BUFFERS = 1 << 15, EVENT_INDEX = 1 << 29 };
enum { NEXT = 1, DEVICE_WRITES = 2 };

#define APIC 0xfee00000u
#define IO_APIC 0xfec00000u
#define AT(address) (*(volatile u32 *)(address))

volatile u8 raised[VECTORS];

__asm__(".section .boot, \"ax\"\n"
        ".long 0x1badb002, 0, -0x1badb002\n"
        ".globl start; start: lgdt gdt_pointer; ljmp $8, $1f\n"
        "1: mov $0x80000, %esp; cld; call run\n"
        ".align 8; gdt: .quad 0, 0x00cf9b000000ffff, 0x00cf93000000ffff\n"
        "gdt_pointer: .word 23; .long gdt\n"
        ".align 32; handlers: .set vector, 0\n"
        ".rept 64; movb $1, raised + vector; movl $0, 0xfee000b0; iret\n"
        ".align 32; .set vector, vector + 1; .endr; .text");
extern const u8 handlers[VECTORS][32];

struct queue {
    volatile struct descriptor {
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
    u16 port, number, size, seen, offered;
    u32 next_block;
    volatile struct {
        u32 type, reserved, sector, high;
        u8 status;
    } requests[MAX_DEPTH];
};

static struct queue queues[QUEUES];
static struct {
    u32 kind, bytes, depth, disks, mib;
} load;
static u32 completed, failed, in_flight, disks;
static u8 *unused = (u8 *)0x200000;

static void out8(u16 port, u8 value)
{
    __asm__ volatile("outb %0, %1" ::"a"(value), "d"(port) : "memory");
}

static void out16(u16 port, u16 value)
{
    __asm__ volatile("outw %0, %1" ::"a"(value), "d"(port) : "memory");
}

static void out32(u16 port, u32 value)
{
    __asm__ volatile("outl %0, %1" ::"a"(value), "d"(port) : "memory");
}

static u8 in8(u16 port)
{
    u8 value;
    __asm__ volatile("inb %1, %0" : "=a"(value) : "d"(port));
    return value;
}

static u16 in16(u16 port)
{
    u16 value;
    __asm__ volatile("inw %1, %0" : "=a"(value) : "d"(port));
    return value;
}

static u32 in32(u16 port)
{
    u32 value;
    __asm__ volatile("inl %1, %0" : "=a"(value) : "d"(port));
    return value;
}

static void fence(void)
{
    __asm__ volatile("lock; orl $0, (%%esp)" ::: "memory");
}

static u16 pci(u32 slot, u32 offset)
{
    out32(0xcf8, 0x80000000u | slot << 11 | offset);
    return 0xcfc;
}

static void *allocate(u32 bytes)
{
    u8 *found = unused;
    unused += (bytes + PAGE - 1) / PAGE * PAGE;
    return found;
}

/* Resets the device, and returns the address of its table of MSI-X vectors. */
static u32 open_device(u32 slot, u16 port, u32 features)
{
    out8(port + STATUS, 0);
    out16(pci(slot, 4), 7);
    out8(port + STATUS, 3);
    out32(port + ACCEPTED, features | EVENT_INDEX);
    u32 at = in8(pci(slot, 0x34));
    while (in8(pci(slot, at)) != 0x11)
        at = in32(pci(slot, at)) >> 8 & 0xff;
    out16(pci(slot, at) + 2, 0x8000);
    u32 table = in32(pci(slot, at + 4));
    return (in32(pci(slot, 0x10 + 4 * (table & 7))) & ~15u) + (table & ~7u);
}

static void open_queue(u32 index, u16 port, u16 number, u32 table)
{
    struct queue *queue = &queues[index];
    AT(table + 16 * number) = APIC;
    AT(table + 16 * number + 8) = FIRST_QUEUE_VECTOR + index;
    AT(table + 16 * number + 12) = 0;
    out16(port + QUEUE_SELECT, number);
    out16(port + QUEUE_VECTOR, number);
    queue->port = port;
    queue->number = number;
    queue->size = in16(port + QUEUE_SIZE);
    queue->descriptors = allocate(18 * queue->size + 6);
    queue->available = (volatile void *)(queue->descriptors + queue->size);
    queue->used = allocate(8 * queue->size + 6);
    out32(port + QUEUE_PAGE, (u32)queue->descriptors / PAGE);
}

static void describe(struct queue *queue, u16 id, volatile void *address, u32 length, u16 flags)
{
    queue->descriptors[id] = (struct descriptor){(u32)address, 0, length, flags, id + 1};
}

static void offer(struct queue *queue, u16 id)
{
    queue->available->ring[queue->offered++ & (queue->size - 1)] = id;
}

static void publish(struct queue *queue)
{
    u16 before = queue->available->index;
    queue->available->index = queue->offered;
    fence();
    u16 awaited = (u16)queue->used->ring[queue->size].id;
    if ((u16)(queue->offered - awaited - 1) < (u16)(queue->offered - before))
        out16(queue->port + NOTIFY, queue->number);
}

static u32 next_random(void)
{
    static u32 state = 1;
    state ^= state << 13;
    state ^= state >> 17;
    return state ^= state << 5;
}

static void submit(struct queue *queue, u16 id)
{
    if (load.kind != 't') {
        u32 block = load.kind >= 'a' ? next_random() : queue->next_block++;
        u32 sectors = load.bytes / SECTOR;
        queue->requests[id / 3].sector = block % (load.mib * 2048 / sectors) * sectors;
    }
    in_flight++;
    offer(queue, id);
}

static void serve(u32 index)
{
    struct queue *queue = &queues[index];
    for (u16 last = queue->used->index; queue->seen != last; completed++) {
        u16 id = (u16)queue->used->ring[queue->seen++ & (queue->size - 1)].id;
        if (index == RECEIVE) {
            offer(queue, id);
            continue;
        }
        failed += index != TRANSMIT && queue->requests[id / 3].status;
        in_flight--;
        if (load.kind)
            submit(queue, id);
    }
    queue->available->ring[queue->size] = queue->seen;
    publish(queue);
    if (queue->seen != queue->used->index)
        raised[FIRST_QUEUE_VECTOR + index] = 1;
}

static void open_devices(void)
{
    for (u32 slot = 0; slot < 32; slot++) {
        u32 id = in32(pci(slot, 0));
        u16 port = in16(pci(slot, 0x10)) & 0xfffc;
        if (id == 0x10011af4 && disks < MAX_DISKS && !(in32(port + FEATURES) & READ_ONLY)) {
            /* Without FLUSH, QEMU would sync after every write. */
            open_queue(disks++, port, 0, open_device(slot, port, FLUSH));
            out8(port + STATUS, 7);
        } else if (id == 0x10001af4 && !queues[RECEIVE].size) {
            u32 table = open_device(slot, port, MERGED_BUFFERS);
            struct queue *queue = &queues[RECEIVE];
            open_queue(RECEIVE, port, 0, table);
            open_queue(TRANSMIT, port, 1, table);
            out8(port + STATUS, 7);
            for (u16 one = 0; one < queue->size; one++) {
                describe(queue, one, allocate(FRAME_BUFFER), FRAME_BUFFER, DEVICE_WRITES);
                offer(queue, one);
            }
            publish(queue);
        }
    }
}

static void start_disks(void)
{
    static u8 *filled;
    u8 *buffer = unused;
    u32 writes = (load.kind | 32) == 'w';
    for (struct queue *queue = queues; queue < queues + load.disks; queue++) {
        for (u16 one = 0; one < load.depth; one++, buffer += load.bytes) {
            /* QEMU would not write zeros, and a host may compress what repeats. */
            for (filled = filled ? filled : buffer; filled < buffer + load.bytes; filled += 4)
                AT(filled) = next_random();
            AT(buffer) = 1; /* A read may have brought zeros. */
            queue->requests[one].type = writes;
            describe(queue, 3 * one, &queue->requests[one], 16, NEXT);
            describe(queue, 3 * one + 1, buffer, load.bytes, writes ? NEXT : NEXT | DEVICE_WRITES);
            describe(queue, 3 * one + 2, &queue->requests[one].status, 1, DEVICE_WRITES);
            submit(queue, 3 * one);
        }
        publish(queue);
    }
}

static void start_sending(void)
{
    /* To an address that a bridge does not forward, with the type for experiments. */
    static u8 frame[FRAME_BUFFER] = {
        [NET_HEADER + 2] = 1, 0x80, 0xc2, 0, 0, 1, 2, 0, 0, 0, 0, 1, 0x88, 0xb5};
    for (u16 one = 0; one < load.depth; one++) {
        describe(&queues[TRANSMIT], one, frame, NET_HEADER + 2 + load.bytes, 0);
        submit(&queues[TRANSMIT], one);
    }
    publish(&queues[TRANSMIT]);
}

static void put(u8 character)
{
    while (!(in8(SERIAL + 5) & 0x20)) {
    }
    out8(SERIAL, character);
}

static void put_number(u32 number)
{
    if (number > 9)
        put_number(number / 10);
    put('0' + number % 10);
}

static void respond(void)
{
    u32 unannounced = 0;
    for (u32 index = 0; index < disks; index++)
        if (!raised[FIRST_QUEUE_VECTOR + index])
            unannounced += (u16)(queues[index].used->index - queues[index].seen);
    put_number(completed);
    put(' ');
    put_number(failed);
    put(' ');
    put_number(unannounced);
    put('\n');
}

/* Returns whether the response has to wait for the requests in flight. */
static int obey(u8 command, const u32 *numbers)
{
    if (command == 's') {
        load.kind = 0;
        return 1;
    }
    if (command == 'i') {
        for (u32 index = 0; index < disks; index++)
            raised[FIRST_QUEUE_VECTOR + index] = 1;
    } else if (command != '?') {
        load.kind = command;
        load.bytes = numbers[1];
        load.depth = numbers[2];
        load.disks = numbers[3];
        load.mib = numbers[4];
        if (command == 't' ? !queues[TRANSMIT].size : load.disks > disks || load.depth > MAX_DEPTH)
            failed++;
        else if (command == 't')
            start_sending();
        else
            start_disks();
    }
    respond();
    return 0;
}

/* Obeys at most one command, so that interrupts can arrive between any two responses. */
static int read_command(void)
{
    static u32 numbers[8], count;
    static u8 command;
    while (in8(SERIAL + 5) & 1) {
        u8 character = in8(SERIAL);
        if (character == '\n') {
            count = 0;
            raised[SERIAL_VECTOR] = 1;
            return obey(command, numbers);
        } else if (character == ' ') {
            numbers[++count & 7] = 0;
        } else if (count) {
            numbers[count & 7] = numbers[count & 7] * 10 + character - '0';
        } else {
            command = character;
        }
    }
    return 0;
}

static void open_interrupts(void)
{
    static u32 gates[VECTORS][2];
    for (u32 vector = 0; vector < VECTORS; vector++) {
        gates[vector][0] = 8 << 16 | ((u32)handlers[vector] & 0xffff);
        gates[vector][1] = ((u32)handlers[vector] & 0xffff0000) | 0x8e00;
    }
    u16 pointer[] = {sizeof gates - 1, (u16)(u32)gates, (u32)gates >> 16};
    __asm__ volatile("lidt %0" ::"m"(pointer) : "memory");
    out8(0x21, 0xff); /* The firmware's timer would end each hlt. */
    out8(0xa1, 0xff);
    AT(APIC + 0xf0) = 0x100 | (VECTORS - 1);
    AT(APIC + 0x350) = 1 << 16;
    AT(IO_APIC) = 0x10 + 2 * 4;
    AT(IO_APIC + 0x10) = SERIAL_VECTOR;
    out8(SERIAL + 4, 8);
    out8(SERIAL + 1, 1);
}

void run(void);
void run(void)
{
    open_interrupts();
    open_devices();
    for (const char *text = "ready\n"; *text; text++)
        put(*text);
    raised[SERIAL_VECTOR] = 1;
    for (int is_stopping = 0;;) {
        int was_raised = 0;
        __asm__ volatile("sti; nop; cli" ::: "memory");
        for (u32 index = 0; index < QUEUES; index++) {
            if (raised[FIRST_QUEUE_VECTOR + index]) {
                raised[FIRST_QUEUE_VECTOR + index] = 0;
                was_raised = 1;
                serve(index);
            }
        }
        if (raised[SERIAL_VECTOR]) {
            raised[SERIAL_VECTOR] = 0;
            was_raised = 1;
            is_stopping |= read_command();
        }
        if (is_stopping && !in_flight) {
            is_stopping = 0;
            respond();
        }
        if (!was_raised)
            __asm__ volatile("sti; hlt; cli" ::: "memory");
    }
}
