#include "launcher.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

/* Landlock restricts a process to the listed files, whatever its uid. Declared by hand, since a
 * host's headers may be older than its kernel; the numbers are stable kernel ABI. */

#ifndef SYS_landlock_create_ruleset
#define SYS_landlock_create_ruleset 444
#define SYS_landlock_add_rule 445
#define SYS_landlock_restrict_self 446
#endif

enum { GET_VERSION = 1, PATH_BENEATH = 1 };

enum {
    EXECUTE = 1 << 0,
    WRITE_FILE = 1 << 1,
    READ_FILE = 1 << 2,
    READ_DIRECTORY = 1 << 3,
    REMOVE_FILE = 1 << 5,
    MAKE_FILE = 1 << 8,
    MAKE_SOCKET = 1 << 9,
    REFER = 1 << 13,
    TRUNCATE = 1 << 14,
    DEVICE_CONTROL = 1 << 15,
    CONNECT = 1 << 16,
    FILE_RIGHTS = EXECUTE | WRITE_FILE | READ_FILE | TRUNCATE | DEVICE_CONTROL | CONNECT,
    READ = READ_FILE | READ_DIRECTORY,
    RUN = READ | EXECUTE,
    DEVICE = READ_FILE | WRITE_FILE | DEVICE_CONTROL,
    /* No links, pipes or directories: the node opens these files with its own rights. */
    USE = READ | DEVICE | TRUNCATE | CONNECT | REMOVE_FILE | MAKE_FILE | MAKE_SOCKET,
};

struct ruleset {
    uint64_t files;
    uint64_t network;
    uint64_t scoped; /* 1: abstract sockets, 2: signals. */
};

struct rule {
    uint64_t allowed;
    int32_t parent;
} __attribute__((packed));

/* System paths that QEMU needs: binaries, the loader, name resolution and devices. Never all of
 * /etc, nor of /proc, which shows the command lines and connections of other VMs. Taps arrive as
 * descriptors. Missing paths are skipped. */
static const struct {
    const char *path;
    unsigned allowed;
} system_files[] = {
    {"/usr", RUN},
    {"/bin", RUN},
    {"/lib", RUN},
    {"/lib32", RUN},
    {"/lib64", RUN},
    /* Debian keeps a running QEMU's modules here when an update replaces those in /usr. */
    {"/run/qemu", RUN},
    {"/etc/ld.so.cache", READ},
    {"/etc/ld.so.preload", READ},
    {"/etc/localtime", READ},
    {"/etc/hosts", READ},
    {"/etc/host.conf", READ},
    {"/etc/nsswitch.conf", READ},
    {"/etc/resolv.conf", READ},
    {"/run/systemd/resolve", READ},
    {"/proc/cpuinfo", READ},
    {"/proc/meminfo", READ},
    {"/proc/self/auxv", READ},
    {"/proc/self/fd", READ},
    {"/proc/self/maps", READ},
    {"/proc/self/status", READ},
    {"/proc/sys/crypto", READ},
    {"/proc/sys/kernel", READ},
    {"/proc/sys/vm", READ},
    {"/sys/devices/system", READ},
    {"/sys/kernel/mm", READ},
    {"/sys/module", READ},
    {"/dev/null", DEVICE},
    {"/dev/zero", DEVICE},
    {"/dev/random", DEVICE},
    {"/dev/urandom", DEVICE},
    {"/dev/kvm", DEVICE},
};

static uint64_t supported_rights(long version)
{
    uint64_t newest = version >= 9   ? CONNECT
                      : version >= 5 ? DEVICE_CONTROL
                      : version >= 3 ? TRUNCATE
                      : version == 2 ? REFER
                                     : REFER >> 1;

    return newest | (newest - 1);
}

static bool allow_path(int ruleset, const char *path, uint64_t allowed)
{
    struct rule rule = {.parent = open(path, O_PATH | O_CLOEXEC)};
    struct stat status;
    long result;

    if (rule.parent < 0 || fstat(rule.parent, &status) != 0)
        return false;
    rule.allowed = S_ISDIR(status.st_mode) ? allowed : allowed & FILE_RIGHTS;
    result = syscall(SYS_landlock_add_rule, ruleset, PATH_BENEATH, &rule, 0U);
    (void)close(rule.parent);
    return result == 0;
}

/* Allow the libraries, modules and firmware of a QEMU installed in PREFIX/bin, as under /opt. Never
 * all of the prefix or its share: ~/.local/share holds user data and a node's keys. */
static void allow_installation(int ruleset, const char *program, uint64_t supported)
{
    static const char *const parts[] = {
        "lib", "lib64", "share/qemu", "share/qemu-firmware", "share/seabios", "share/ipxe",
    };
    char prefix[PATH_MAX], path[PATH_MAX + 32];
    char *slash;

    (void)allow_path(ruleset, program, RUN & supported);
    if (realpath(program, prefix) == NULL)
        return;
    *strrchr(prefix, '/') = '\0';
    slash = strrchr(prefix, '/');
    if (slash == NULL || (strcmp(slash, "/bin") != 0 && strcmp(slash, "/libexec") != 0))
        return;
    *slash = '\0';
    for (size_t i = 0; i < sizeof parts / sizeof parts[0]; i++) {
        (void)snprintf(path, sizeof path, "%s/%s", prefix, parts[i]);
        (void)allow_path(ruleset, path, RUN & supported);
    }
}

int confine_prepare(const struct launch *launch, const char **ret_failed_path)
{
    long version = syscall(SYS_landlock_create_ruleset, NULL, (size_t)0, GET_VERSION);
    uint64_t supported = supported_rights(version);
    struct ruleset attributes = {.files = supported, .scoped = version >= 6 ? 3 : 0};
    int ruleset;

    *ret_failed_path = NULL;
    if (version < 1) /* The kernel lacks Landlock. */
        return -1;
    ruleset = (int)syscall(SYS_landlock_create_ruleset, &attributes, sizeof attributes, 0U);
    if (ruleset < 0) {
        *ret_failed_path = "any path (Landlock ruleset creation failed)";
        return -1;
    }
    for (size_t i = 0; i < sizeof system_files / sizeof system_files[0]; i++)
        (void)allow_path(ruleset, system_files[i].path, system_files[i].allowed & supported);
    if (strchr(launch->argv[0], '/') != NULL)
        allow_installation(ruleset, launch->argv[0], supported);
    if (strcmp(launch->directory, "/") != 0 && !allow_path(ruleset, ".", USE & supported))
        *ret_failed_path = launch->directory;
    for (size_t i = 0; i < launch->options_count; i++) {
        const char *option = launch->options[i];
        bool write = strncmp(option, "rw=", 3) == 0;

        if ((write || strncmp(option, "ro=", 3) == 0) &&
            !allow_path(ruleset, option + 3, (write ? USE : READ) & supported))
            *ret_failed_path = option + 3;
    }
    return ruleset;
}

bool confine(int ruleset)
{
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0)
        return false;
    return ruleset < 0 || syscall(SYS_landlock_restrict_self, ruleset, 0U) == 0;
}
