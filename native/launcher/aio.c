#include "launcher.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

/* Ask the kernel for twice what a QEMU takes: a ring or context for each event loop. The answer
 * changes with sysctls, with locked memory and with fs.aio-max-nr, which all VMs share. */

enum { RINGS = 8, RING_ENTRIES = 128, NATIVE_EVENTS = 4096 };

static bool set_up_io_uring(void)
{
    for (int i = 0; i < RINGS; i++) {
        uint64_t parameters[15] = {0}; /* struct io_uring_params */

        if (syscall(SYS_io_uring_setup, RING_ENTRIES, parameters) < 0)
            return false;
    }
    return true;
}

int aio_probe(const char *mode)
{
    unsigned long context = 0;
    bool usable = strcmp(mode, "io_uring") == 0
                      ? set_up_io_uring()
                      : syscall(SYS_io_setup, NATIVE_EVENTS, &context) == 0;

    (void)printf("%s\n", usable ? "ok" : strerror(errno));
    return usable ? EXIT_SUCCESS : EXIT_FAILURE;
}
