#include "launcher.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

/* cgroup v2. If the launcher has its own cgroup (systemd's Delegate=yes), each child gets a
 * sub-group next to the launcher's leaf, since a cgroup that delegates controllers may hold no
 * processes. Otherwise these functions do nothing. */

#define LEAF "launcher"
#define PREFIX "machine-"

enum { NAME_SIZE = sizeof PREFIX + ID_SIZE };

static int root = -1;

/* Write to a control file of a sub-group, or of the root if `group` is ".". */
static bool write_cgroup_file(const char *group, const char *file, const char *text)
{
    char path[NAME_SIZE + 32];
    ssize_t written;
    int descriptor;

    (void)snprintf(path, sizeof path, "%.*s/%.30s", NAME_SIZE, group, file);
    descriptor = openat(root, path, O_WRONLY | O_CLOEXEC);
    if (descriptor < 0)
        return false;
    written = write(descriptor, text, strlen(text));
    (void)close(descriptor);
    return written > 0;
}

/* Open this process's cgroup directory; `line` receives "0::" and its path. */
static int open_own_cgroup(char line[static 4096])
{
    FILE *file = fopen("/proc/self/cgroup", "re");
    int own = -1;

    while (own < 0 && file != NULL && fgets(line, 4096, file) != NULL) {
        int mount = open("/sys/fs/cgroup/unified", O_PATH | O_CLOEXEC);

        line[strcspn(line, "\n")] = '\0';
        if (mount < 0)
            mount = open("/sys/fs/cgroup", O_PATH | O_CLOEXEC);
        if (strncmp(line, "0::/", 4) == 0)
            own = openat(mount, line[4] == '\0' ? "." : line + 4, O_DIRECTORY | O_CLOEXEC);
        (void)close(mount);
    }
    if (file != NULL)
        (void)fclose(file);
    return own;
}

/* Return whether this process is alone in its cgroup. A shared one must not be subdivided. */
static bool is_only_process(void)
{
    char text[64];
    int file = openat(root, "cgroup.procs", O_RDONLY | O_CLOEXEC);
    ssize_t size = file < 0 ? 0 : read(file, text, sizeof text);

    if (file >= 0)
        (void)close(file);
    return size > 0 && memchr(text, '\n', (size_t)size) == text + size - 1;
}

/* Remove cgroups of processes that exited while no launcher ran; those in use cannot be removed. */
static void remove_empty_cgroups(void)
{
    DIR *directory = fdopendir(openat(root, ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC));
    const struct dirent *entry;

    while (directory != NULL && (entry = readdir(directory)) != NULL)
        if (strncmp(entry->d_name, PREFIX, strlen(PREFIX)) == 0)
            (void)unlinkat(root, entry->d_name, AT_REMOVEDIR);
    if (directory != NULL)
        (void)closedir(directory);
}

void groups_prepare(void)
{
    char line[4096];
    const char *name;

    root = open_own_cgroup(line);
    if (root < 0)
        return;
    name = strrchr(line, '/') + 1;
    if (strcmp(name, LEAF) == 0) { /* After an upgrade. */
        int leaf = root;

        root = openat(leaf, "..", O_DIRECTORY | O_CLOEXEC);
        (void)close(leaf);
    } else if (!is_only_process() || (mkdirat(root, LEAF, 0755) != 0 && errno != EEXIST) ||
               !write_cgroup_file(LEAF, "cgroup.procs", "0")) {
        (void)close(root);
        root = -1;
        return;
    }
    /* One at a time: not every controller is available on every host. */
    (void)write_cgroup_file(".", "cgroup.subtree_control", "+memory");
    (void)write_cgroup_file(".", "cgroup.subtree_control", "+cpu");
    (void)write_cgroup_file(".", "cgroup.subtree_control", "+pids");
    /* The watchdog may lack its real-time priority, and no VM's shares must outweigh it then. */
    (void)write_cgroup_file(LEAF, "cpu.weight", "10000");
    remove_empty_cgroups();
}

void groups_enter_leaf(void)
{
    char line[4096];
    const char *name;

    root = open_own_cgroup(line);
    if (root < 0)
        return;
    name = strrchr(line, '/') + 1;
    /* systemd runs ExecReload= in .control, which is a leaf already and must stay one. */
    if (strcmp(name, LEAF) != 0 && strcmp(name, ".control") != 0 && is_only_process()) {
        (void)mkdirat(root, LEAF, 0755);
        (void)write_cgroup_file(LEAF, "cgroup.procs", "0");
    }
    (void)close(root);
    root = -1;
}

static const char *format_cgroup_name(const char *id, char name[static NAME_SIZE])
{
    (void)snprintf(name, NAME_SIZE, PREFIX "%.*s", ID_SIZE - 1, id);
    return name;
}

bool group_create(const struct launch *launch)
{
    char name[NAME_SIZE];

    if (root < 0 ||
        (mkdirat(root, format_cgroup_name(launch->id, name), 0755) != 0 && errno != EEXIST))
        return false;
    (void)write_cgroup_file(name, "pids.max", "4096");
    /* The group may be left from the VM's last run. */
    (void)write_cgroup_file(name, "cpu.weight", "100");
    return (launch->memory_max != NULL || launch->cpu_max != NULL) &&
           write_cgroup_file(name, "memory.max",
                             launch->memory_max != NULL ? launch->memory_max : "max") &&
           write_cgroup_file(name, "cpu.max", launch->cpu_max != NULL ? launch->cpu_max : "max");
}

/* Write `limit` to a control file that begins with a lower number. A missing file is no limit. */
static bool raise_limit(const char *group, const char *control, const char *limit)
{
    char path[NAME_SIZE + 32], text[64] = "";
    ssize_t size;
    int file;

    (void)snprintf(path, sizeof path, "%.*s/%.30s", NAME_SIZE, group, control);
    file = openat(root, path, O_RDONLY | O_CLOEXEC);
    if (file < 0)
        return errno == ENOENT;
    size = read(file, text, sizeof text - 1);
    (void)close(file);
    if (size <= 0)
        return false;
    return strncmp(text, "max", 3) == 0 || strtoull(text, NULL, 10) >= strtoull(limit, NULL, 10) ||
           write_cgroup_file(group, control, limit);
}

/* It never lowers the limit: that write would reclaim memory, and wait for the VM's disks. */
bool group_raise_memory(const char *id, unsigned long long bytes, const char *swap)
{
    char name[NAME_SIZE], limit[32];

    if (root < 0)
        return true;
    (void)snprintf(limit, sizeof limit, "%llu", bytes);
    if (!raise_limit(format_cgroup_name(id, name), "memory.max", limit))
        return false;
    /* A kernel without swap accounting lacks the file. */
    return write_cgroup_file(name, "memory.swap.max", swap) || errno == ENOENT;
}

bool group_raise_cpu(const char *id, const char *limit)
{
    char name[NAME_SIZE];

    return root < 0 || raise_limit(format_cgroup_name(id, name), "cpu.max", limit);
}

/* Only hosts with several NUMA nodes get here. Before Linux 6.2 the controller resets the affinity
 * of every process below, and the launcher's tells the node which CPUs the VMs may use. */
static bool enable_cpusets(void)
{
    cpu_set_t own[8]; /* For the 8192 CPUs that a kernel can have. */
    bool is_known = sched_getaffinity(0, sizeof own, own) == 0;

    if (!write_cgroup_file(".", "cgroup.subtree_control", "+cpuset"))
        return false;
    if (is_known)
        (void)sched_setaffinity(0, sizeof own, own);
    return true;
}

/* Never cpuset.mems: that would kill a guest which outgrows its node. */
bool group_schedule(const char *id, const char *weight, const char *cpus)
{
    char name[NAME_SIZE];

    if (root < 0) {
        errno = ENOENT;
        return false;
    }
    (void)format_cgroup_name(id, name);
    if (weight[0] != '\0' && !write_cgroup_file(name, "cpu.weight", weight))
        return false;
    return cpus[0] == '\0' || write_cgroup_file(name, "cpuset.cpus", cpus) ||
           (errno == ENOENT && enable_cpusets() && write_cgroup_file(name, "cpuset.cpus", cpus));
}

void group_enter(const char *id)
{
    char name[NAME_SIZE];

    if (root >= 0)
        (void)write_cgroup_file(format_cgroup_name(id, name), "cgroup.procs", "0");
}

void group_remove(const char *id)
{
    char name[NAME_SIZE];

    if (root >= 0)
        (void)unlinkat(root, format_cgroup_name(id, name), AT_REMOVEDIR);
}
