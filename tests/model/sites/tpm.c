/* One word in the non-volatile memory of a TPM, with the commands of orchestration/tpm_guest.py. */

enum { TPM_ACCESS = 0, TPM_STATUS = 0x18, TPM_FIFO = 0x24, TPM_VENDOR = 0xf00 };
enum { TPM_REQUEST_USE = 2, TPM_HAS_DATA = 0x10, TPM_GO = 0x20, TPM_READY = 0x40 };
enum { TPM_NO_SESSIONS = 0x8001, TPM_SESSIONS = 0x8002 };
enum { SET_LOCKOUT_PARAMETERS = 0x13a, GET_CAPABILITY = 0x17a };
enum { TPM_PASSWORD = 0x40000009, TPM_LOCKOUT = 0x4000000a };
enum { TPM_PROPERTIES = 6, LOCKOUT_INTERVAL = 0x210, DEFAULT_TRIES = 3, DEFAULT_SECONDS = 1000 };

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

static void tpm_begin(uint32_t tag, uint32_t command, int body_bytes)
{
    tpm[TPM_ACCESS] = TPM_REQUEST_USE;
    do
        tpm[TPM_STATUS] = TPM_READY;
    while (!(tpm[TPM_STATUS] & TPM_READY));
    tpm_put(tag, 2);
    tpm_put(10 + body_bytes, 4);
    tpm_put(command, 4);
}

/* Return the error, or 0. */
static uint32_t tpm_finish(void)
{
    tpm[TPM_STATUS] = TPM_GO;
    while (!(tpm[TPM_STATUS] & TPM_HAS_DATA))
        tick();
    return tpm_get(10);
}

/* Return 0 if it has no word. */
static uint32_t tpm_load(void)
{
    tpm_begin(TPM_NO_SESSIONS, GET_CAPABILITY, 12);
    tpm_put(TPM_PROPERTIES, 4);
    tpm_put(LOCKOUT_INTERVAL, 4);
    tpm_put(1, 4);
    uint32_t word = tpm_finish() ? 0 : tpm_get(17);
    return word == DEFAULT_SECONDS ? 0 : word;
}

static uint32_t tpm_store(uint32_t word)
{
    tpm_begin(TPM_SESSIONS, SET_LOCKOUT_PARAMETERS, 29);
    tpm_put(TPM_LOCKOUT, 4);
    tpm_put(9, 4);
    tpm_put(TPM_PASSWORD, 4);
    tpm_put(0, 4);
    tpm_put(0, 1);
    tpm_put(DEFAULT_TRIES, 4);
    tpm_put(word, 4);
    tpm_put(DEFAULT_SECONDS, 4);
    return tpm_finish();
}
