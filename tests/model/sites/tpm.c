/* One word in the non-volatile memory of a TPM, with the commands of orchestration/tpm_guest.py. */

enum { TPM_ACCESS = 0, TPM_STATUS = 0x18, TPM_FIFO = 0x24, TPM_VENDOR = 0xf00 };
enum { TPM_REQUEST_USE = 2, TPM_HAS_DATA = 0x10, TPM_GO = 0x20, TPM_READY = 0x40 };
enum { NV_DEFINE = 0x12a, NV_WRITE = 0x137, NV_READ = 0x14e };
enum { TPM_OWNER = 0x40000001, TPM_PASSWORD = 0x40000009, NV_INDEX = 0x01500016 };

/* The pointer is volatile because the assembler would cut a constant address to 16 bits. */
static volatile uint8_t *volatile tpm = (void *)0xfed40000;

static int has_tpm(void)
{
    return tpm[TPM_VENDOR] == 0x14;
}

static void tpm_put(uint32_t value, int bytes)
{
    while (bytes--)
        tpm[TPM_FIFO] = value >> 8 * bytes;
}

/* Read that many bytes, and return the last four. */
static uint32_t tpm_get(int bytes)
{
    uint32_t value = 0;
    while (bytes--)
        value = value << 8 | tpm[TPM_FIFO];
    return value;
}

static void tpm_begin(uint32_t command, int parameter_bytes)
{
    tpm[TPM_ACCESS] = TPM_REQUEST_USE;
    do
        tpm[TPM_STATUS] = TPM_READY;
    while (!(tpm[TPM_STATUS] & TPM_READY));
    tpm_put(0x8002, 2);
    tpm_put((command == NV_DEFINE ? 27 : 31) + parameter_bytes, 4);
    tpm_put(command, 4);
    tpm_put(TPM_OWNER, 4);
    if (command != NV_DEFINE)
        tpm_put(NV_INDEX, 4);
    tpm_put(9, 4);
    tpm_put(TPM_PASSWORD, 4);
    tpm_put(0, 4);
    tpm_put(0, 1);
}

/* Return the error, or 0. */
static uint32_t tpm_finish(void)
{
    tpm[TPM_STATUS] = TPM_GO;
    while (!(tpm[TPM_STATUS] & TPM_HAS_DATA))
        tick();
    return tpm_get(10);
}

/* This fails harmlessly after the first boot. */
static void tpm_define(void)
{
    tpm_begin(NV_DEFINE, 18);
    tpm_put(14, 4);
    tpm_put(NV_INDEX, 4);
    tpm_put(0xb, 2);
    tpm_put(0x20002, 4);
    tpm_put(4, 4);
    tpm_finish();
}

/* Return 0 if it has no word. */
static uint32_t tpm_load(void)
{
    tpm_begin(NV_READ, 4);
    tpm_put(4, 2);
    tpm_put(0, 2);
    return tpm_finish() ? 0 : tpm_get(10);
}

static uint32_t tpm_store(uint32_t word)
{
    tpm_begin(NV_WRITE, 8);
    tpm_put(4, 2);
    tpm_put(word, 4);
    tpm_put(0, 2);
    return tpm_finish();
}
