#include "launcher.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

/* Ask the kernel for twice what a QEMU takes: a context for each event loop. The answer changes
 * with fs.aio-max-nr, which all VMs share. */

enum { NATIVE_EVENTS = 4096 };

int aio_probe(void)
{
    unsigned long context = 0;
    bool usable = syscall(SYS_io_setup, NATIVE_EVENTS, &context) == 0;

    (void)printf("%s\n", usable ? "ok" : strerror(errno));
    return usable ? EXIT_SUCCESS : EXIT_FAILURE;
}
