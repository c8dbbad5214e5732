/* Prepares the guest, and serves the host. If this process ends, the kernel panics and QEMU exits.
 */
#include "reader.h"

#include <stdlib.h>
#include <sys/mount.h>
#include <sys/resource.h>

static void prepare(void)
{
    if (mount("dev", "/dev", "devtmpfs", 0, NULL) || mount("proc", "/proc", "proc", 0, NULL) ||
        mount("sys", "/sys", "sysfs", 0, NULL))
        nc_system_die("mount");
    /* Each download holds all folders above its file open. */
    const rlim_t files = 2 * MAX_DOWNLOADS * MAX_DEPTH;
    if (setrlimit(RLIMIT_NOFILE, &(struct rlimit){files, files}))
        nc_system_die("setrlimit");
    if (!nc_system_run(
            (const char *[]){"modprobe", "-a", "virtio_pci", "virtio_console", "virtio_blk", NULL}))
        nc_system_die("modprobe");
}

int main(void)
{
    prepare();
    nc_port_open();
    for (;;) {
        static struct request request;
        nc_port_receive(&request);
        switch (request.type) {
        case ASK_VOLUMES:
            nc_volumes_list();
            break;
        case ASK_STAT:
            nc_files_stat(&request);
            break;
        case ASK_LIST:
            nc_files_list(&request);
            break;
        case ASK_OPEN:
            nc_downloads_open(&request);
            break;
        case ASK_NEXT:
            nc_downloads_next(&request);
            break;
        default:
            nc_system_die("unknown request");
        }
    }
}
