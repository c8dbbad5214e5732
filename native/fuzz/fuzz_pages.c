/* libFuzzer target for the receiver of nc_pages.h: whatever the lanes carry, it ends, stays within
 * the guest's RAM, and gives a reason for a refusal.
 *
 * Input: batches, each a lane (1), a size (1) and instructions. With bit 7 of the lane set they
 * get no header; with bit 6 they are padded by a page. */
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "nc_pages.h"

#define LANES 2
#define RAM_BYTES (4 * NC_PAGES_PAGE)

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void submit(struct nc_handover *lane, uint8_t flags, const uint8_t *data, size_t size)
{
    size_t header = flags & 0x80 ? 0 : 12, plain = size + (flags & 0x40 ? NC_PAGES_PAGE : 0);
    struct nc_buffer buffer;

    if (nc_handover_acquire(lane, header + plain, &buffer, NULL) != NC_ERR_OK)
        return;
    memset(buffer.data, 0, header + plain);
    for (size_t at = 6; at < header; at += 4) {
        buffer.data[at] = (uint8_t)(plain >> 8);
        buffer.data[at + 1] = (uint8_t)plain;
    }
    memcpy(buffer.data + header, data, size);
    (void)nc_handover_submit(lane, &buffer, header + plain, NULL);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const uint8_t ram_size[9] = {1, [7] = RAM_BYTES >> 8};
    struct nc_guest_ram ram = {.memory = malloc(RAM_BYTES), .size = RAM_BYTES};
    struct nc_pages_wires wires = {.socket = -1, .lanes = LANES};
    struct nc_handover **lanes[] = {&wires.pages[0], &wires.pages[1], &wires.state};
    struct nc_pages_images images = {0};
    struct nc_pages_counts counts = {0};
    struct nc_err err = {0};
    int qemu[2];

    if (ram.memory == NULL || socketpair(AF_UNIX, SOCK_STREAM, 0, qemu) != 0)
        abort();
    for (int i = 0; i <= LANES; i++) {
        if (nc_handover_open(2 * NC_PAGES_PAGE, SIZE_MAX, lanes[i], NULL) != NC_ERR_OK)
            abort();
        submit(*lanes[i], 0, ram_size, sizeof ram_size);
    }
    /* Few and small, so that all fits in QEMU's socket unread. */
    for (int batches = 0; batches < 4 && size >= 2; batches++) {
        size_t part = data[1] % 40u < size - 2 ? data[1] % 40u : size - 2;

        submit(*lanes[(data[0] & 3) % (LANES + 1)], data[0], data + 2, part);
        data += 2 + part;
        size -= 2 + part;
    }
    for (int i = 0; i <= LANES; i++)
        nc_handover_finish(*lanes[i]);
    if (nc_pages_receive(&wires, qemu[0], &ram, &images, &counts, &err) != NC_ERR_OK &&
        err.reason[0] == '\0')
        abort();
    for (int i = 0; i <= LANES; i++)
        nc_handover_close(*lanes[i]);
    (void)close(qemu[0]);
    (void)close(qemu[1]);
    free(ram.memory);
    return 0;
}
