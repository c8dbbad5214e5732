/* The cluster's guest, but it writes all over its disk and reads all of it back.
 *
 * For each number it writes its counter and then one block, both as history.py predicts them.
 * It has two more marks, which carry something else in place of the time stamp:
 *   <  at boot: the identity of the boot that wrote the counter
 *   =  at boot and every few numbers: the CRC-32 of the whole disk
 * With a TPM it also stores a word there every few numbers:
 *   ?  at boot and before it stores: the word that the TPM has
 *   +  after it has stored: the TPM's error, or 0
 */
#define run run_counter
#include "../cluster/guest.c"
#undef run
#include "tpm.c"

enum { SECTOR = 512, BLOCK = 4096, FIRST_BLOCK = 8, BLOCKS = 1016, NUMBERS_PER_CHECK = 20 };
enum { DISK_BYTES = (FIRST_BLOCK + BLOCKS) * BLOCK, COUNTER_SECTOR = DATA_SECTOR - 1 };
enum { NUMBERS_PER_WORD = 20 };
enum { FROM_DISK, TO_DISK, CHAINED = 1, DEVICE_WRITES = 2 };

/* The emulator checks no segment limits, so real mode reaches all memory. */
static volatile uint32_t *const buffer = (void *)0x1000000;
static uint32_t *const crc_table = (void *)0x6000;
static uint16_t drive;

/* The BIOS reads in small pieces and spins for each, which costs more than the nodes do. */
static void find_drive(void)
{
    for (int slot = 0; slot < 32 && !drive; slot++) {
        if (pci(slot, 0) == 0x10011af4)
            drive = start_device(slot, 1);
    }
}

/* Without negotiated features, the device confirms a write only after it has flushed it. */
static void transfer(uint32_t way, uint32_t first, volatile void *data, uint32_t length)
{
    volatile uint32_t header[4] = {way, 0, first, 0};
    volatile uint8_t status = 1;
    uint32_t parts[3][3] = {
        {(uint32_t)header, sizeof header, CHAINED},
        {(uint32_t)data, length, CHAINED | (way == FROM_DISK ? DEVICE_WRITES : 0)},
        {(uint32_t)&status, 1, DEVICE_WRITES},
    };
    for (int part = 0; part < 3; part++) {
        queues->buffers[part].address = parts[part][0];
        queues->buffers[part].length = parts[part][1];
        queues->buffers[part].flags = parts[part][2];
        queues->buffers[part].next = part + 1;
    }
    ++*queues->offered;
    OUT(uint16_t, drive + QUEUE_NOTIFY, 0);
    while (*queues->used != *queues->offered || status)
        tick();
}

static void tell(char mark, uint32_t value)
{
    uint32_t words[] = {number, identity, value};
    say_words(mark, words);
}

static void tell_checksum(void)
{
    uint32_t crc = ~0u;
    transfer(FROM_DISK, 0, buffer, DISK_BYTES);
    for (int word = 0; word < DISK_BYTES / 4; word++) {
        crc ^= buffer[word];
        crc = crc_table[crc & 255] ^ crc >> 8;
        crc = crc_table[crc & 255] ^ crc >> 8;
        crc = crc_table[crc & 255] ^ crc >> 8;
        crc = crc_table[crc & 255] ^ crc >> 8;
    }
    tell('=', ~crc);
}

static uint32_t next(uint32_t value)
{
    value ^= value << 13;
    value ^= value >> 17;
    return value ^ value << 5;
}

static void write_block(void)
{
    uint32_t own = next(identity ^ number * 0x9e3779b1);
    uint32_t value = number % 4 ? own : number % 16;
    for (int word = 0; word < BLOCK / 4; word++)
        buffer[word] = value = next(value);
    transfer(TO_DISK, (FIRST_BLOCK + own % BLOCKS) * (BLOCK / SECTOR), buffer, BLOCK);
}

void run(void)
{
    identity = (uint32_t)__builtin_ia32_rdtsc();
    OUT(uint16_t, ACPI_ENABLE, POWER_BUTTON);
    find_drive();
    for (uint32_t byte = 0; byte < 256; byte++) {
        uint32_t crc = byte;
        for (int bit = 0; bit < 8; bit++)
            crc = crc >> 1 ^ (crc & 1 ? 0xedb88320 : 0);
        crc_table[byte] = crc;
    }
    transfer(FROM_DISK, COUNTER_SECTOR, sector, SECTOR);
    number = sector->number;
    tell('<', sector->writer);
    tell_checksum();
    if (has_tpm())
        tell('?', tpm_load());
    while (!(IN(uint16_t, ACPI_STATUS) & POWER_BUTTON)) {
        sector->number = ++number;
        sector->writer = identity;
        transfer(TO_DISK, COUNTER_SECTOR, sector, SECTOR);
        write_block();
        say('#');
        if (number % NUMBERS_PER_WORD == 0 && has_tpm()) {
            tell('?', tpm_load());
            tell('+', tpm_store(identity ^ number * 0x9e3779b1));
        }
        if (number % NUMBERS_PER_CHECK == 0)
            tell_checksum();
        for (int ticks = 0; ticks < TICKS_PER_NUMBER - 2; ticks++)
            tick();
    }
    say('.');
    OUT(uint16_t, ACPI_CONTROL, POWER_OFF);
    for (;;)
        tick();
}
