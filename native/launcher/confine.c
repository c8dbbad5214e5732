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

/* Landlock: a process gives up all files but those named here, whoever its user is. Declared by
 * hand, since the headers of a host may be older than its kernel; the numbers are the kernel's for
 * good. */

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
    MAKE_DEVICES = 1 << 6 | 1 << 11,
    REFER = 1 << 13,
    TRUNCATE = 1 << 14,
    DEVICE_CONTROL = 1 << 15,
    EVERYTHING = (1 << 16) - 1,
    OF_FILES = EXECUTE | WRITE_FILE | READ_FILE | TRUNCATE | DEVICE_CONTROL,
    READ = READ_FILE | READ_DIRECTORY,
    RUN = READ | EXECUTE,
    DEVICE = READ_FILE | WRITE_FILE | DEVICE_CONTROL,
    USE = EVERYTHING & ~(EXECUTE | MAKE_DEVICES),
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

/* What QEMU needs of the system: itself, the loader's files, the names of hosts for its network,
 * and devices. Never /etc as a whole. What is not there is left out. */
static const struct {
    const char *path;
    unsigned allowed;
} system_files[] = {
    {"/usr", RUN},
    {"/bin", RUN},
    {"/lib", RUN},
    {"/lib32", RUN},
    {"/lib64", RUN},
    {"/etc/ld.so.cache", READ},
    {"/etc/ld.so.preload", READ},
    {"/etc/localtime", READ},
    {"/etc/hosts", READ},
    {"/etc/host.conf", READ},
    {"/etc/nsswitch.conf", READ},
    {"/etc/resolv.conf", READ},
    {"/run/systemd/resolve", READ},
    {"/proc", READ},
    {"/sys/devices/system", READ},
    {"/sys/kernel/mm", READ},
    {"/sys/module", READ},
    {"/dev/null", DEVICE},
    {"/dev/zero", DEVICE},
    {"/dev/random", DEVICE},
    {"/dev/urandom", DEVICE},
    {"/dev/kvm", DEVICE},
    {"/dev/net/tun", DEVICE},
    {"/dev/vhost-net", DEVICE},
};

static uint64_t known_rights(long version)
{
    if (version >= 5)
        return EVERYTHING;
    if (version >= 3)
        return EVERYTHING & ~DEVICE_CONTROL;
    return version == 2 ? REFER | (REFER - 1) : REFER - 1;
}

static bool allow(int ruleset, const char *path, uint64_t allowed)
{
    struct rule rule = {.parent = open(path, O_PATH | O_CLOEXEC)};
    struct stat status;
    long result;

    if (rule.parent < 0 || fstat(rule.parent, &status) != 0)
        return false;
    rule.allowed = S_ISDIR(status.st_mode) ? allowed : allowed & OF_FILES;
    result = syscall(SYS_landlock_add_rule, ruleset, PATH_BENEATH, &rule, 0U);
    (void)close(rule.parent);
    return result == 0;
}

/* A QEMU in PREFIX/bin, as under /opt, has its libraries, modules and firmware beside that. Never
 * the prefix or its share as a whole: ~/.local/share holds a user's data, and a node's keys. */
static void allow_installation(int ruleset, const char *program, uint64_t known)
{
    static const char *const parts[] = {
        "lib", "lib64", "share/qemu", "share/qemu-firmware", "share/seabios", "share/ipxe",
    };
    char prefix[PATH_MAX], path[PATH_MAX + 32];
    char *slash;

    (void)allow(ruleset, program, RUN & known);
    if (realpath(program, prefix) == NULL)
        return;
    *strrchr(prefix, '/') = '\0';
    slash = strrchr(prefix, '/');
    if (slash == NULL || (strcmp(slash, "/bin") != 0 && strcmp(slash, "/libexec") != 0))
        return;
    *slash = '\0';
    for (size_t i = 0; i < sizeof parts / sizeof parts[0]; i++) {
        (void)snprintf(path, sizeof path, "%s/%s", prefix, parts[i]);
        (void)allow(ruleset, path, RUN & known);
    }
}

int confine_prepare(const struct launch *launch, const char **ret_wrong)
{
    long version = syscall(SYS_landlock_create_ruleset, NULL, (size_t)0, GET_VERSION);
    uint64_t known = known_rights(version);
    struct ruleset attributes = {.files = known, .scoped = version >= 6 ? 3 : 0};
    int ruleset;

    *ret_wrong = NULL;
    if (version < 1) /* An older kernel, or one without it. */
        return -1;
    ruleset = (int)syscall(SYS_landlock_create_ruleset, &attributes, sizeof attributes, 0U);
    if (ruleset < 0) {
        *ret_wrong = "everything else";
        return -1;
    }
    for (size_t i = 0; i < sizeof system_files / sizeof system_files[0]; i++)
        (void)allow(ruleset, system_files[i].path, system_files[i].allowed & known);
    if (strchr(launch->argv[0], '/') != NULL)
        allow_installation(ruleset, launch->argv[0], known);
    if (strcmp(launch->directory, "/") != 0 && !allow(ruleset, launch->directory, USE & known))
        *ret_wrong = launch->directory;
    for (size_t i = 0; i < launch->options_count; i++) {
        const char *option = launch->options[i];
        bool write = strncmp(option, "rw=", 3) == 0;

        if ((write || strncmp(option, "ro=", 3) == 0) &&
            !allow(ruleset, option + 3, (write ? USE : READ) & known))
            *ret_wrong = option + 3;
    }
    return ruleset;
}

bool confine(int ruleset)
{
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0)
        return false;
    return ruleset < 0 || syscall(SYS_landlock_restrict_self, ruleset, 0U) == 0;
}
