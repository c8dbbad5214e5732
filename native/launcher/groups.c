#include "launcher.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

/* Control groups, version 2. Where the launcher has one to itself, as by systemd's Delegate=yes,
 * each process gets one below it, beside the launcher's leaf: a group that passes controllers on
 * may hold no processes itself. Anywhere else all of this does nothing. */

#define LEAF "launcher"
#define PREFIX "machine-"

enum { NAME_SIZE = sizeof PREFIX + ID_SIZE };

static int root = -1;

/* Of the group below the root, or of the root itself where the name is ".". */
static bool put(const char *group, const char *file, const char *text)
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

/* Opens the group this process is in. Its line is "0::" and the path below the mount. */
static int open_own(char line[static 4096])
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

/* One that is shared, as with the shell that started the node, is not the launcher's to divide. */
static bool is_alone(void)
{
    char text[64];
    int file = openat(root, "cgroup.procs", O_RDONLY | O_CLOEXEC);
    ssize_t size = file < 0 ? 0 : read(file, text, sizeof text);

    if (file >= 0)
        (void)close(file);
    return size > 0 && memchr(text, '\n', (size_t)size) == text + size - 1;
}

/* Those of processes that ended while no launcher ran. One that is in use cannot be removed. */
static void remove_empty(void)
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

    root = open_own(line);
    if (root < 0)
        return;
    name = strrchr(line, '/') + 1;
    if (strcmp(name, LEAF) == 0) { /* After an upgrade. */
        int leaf = root;

        root = openat(leaf, "..", O_DIRECTORY | O_CLOEXEC);
        (void)close(leaf);
    } else if (!is_alone() || (mkdirat(root, LEAF, 0755) != 0 && errno != EEXIST) ||
               !put(LEAF, "cgroup.procs", "0")) {
        (void)close(root);
        root = -1;
        return;
    }
    /* One by one: which of them there are differs. */
    (void)put(".", "cgroup.subtree_control", "+memory");
    (void)put(".", "cgroup.subtree_control", "+cpu");
    (void)put(".", "cgroup.subtree_control", "+pids");
    remove_empty();
}

void groups_enter_leaf(void)
{
    char line[4096];
    const char *name;

    root = open_own(line);
    if (root < 0)
        return;
    name = strrchr(line, '/') + 1;
    /* systemd runs ExecReload= in .control, which is a leaf already and must stay one. */
    if (strcmp(name, LEAF) != 0 && strcmp(name, ".control") != 0 && is_alone()) {
        (void)mkdirat(root, LEAF, 0755);
        (void)put(LEAF, "cgroup.procs", "0");
    }
    (void)close(root);
    root = -1;
}

static const char *name_of(const char *id, char name[static NAME_SIZE])
{
    (void)snprintf(name, NAME_SIZE, PREFIX "%.*s", ID_SIZE - 1, id);
    return name;
}

bool group_create(const struct launch *launch)
{
    char name[NAME_SIZE];

    if (root < 0 || (mkdirat(root, name_of(launch->id, name), 0755) != 0 && errno != EEXIST))
        return false;
    (void)put(name, "pids.max", "4096");
    return (launch->memory_max != NULL || launch->cpu_max != NULL) &&
           put(name, "memory.max", launch->memory_max != NULL ? launch->memory_max : "max") &&
           put(name, "cpu.max", launch->cpu_max != NULL ? launch->cpu_max : "max");
}

void group_enter(const char *id)
{
    char name[NAME_SIZE];

    if (root >= 0)
        (void)put(name_of(id, name), "cgroup.procs", "0");
}

void group_remove(const char *id)
{
    char name[NAME_SIZE];

    if (root >= 0)
        (void)unlinkat(root, name_of(id, name), AT_REMOVEDIR);
}
