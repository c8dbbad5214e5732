/* Finds disks, partitions and logical volumes, and mounts each when it is first used. */
#include "reader.h"

#include <errno.h>
#include <fcntl.h>
#include <glob.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <unistd.h>

enum {
    MAX_VOLUMES = 2048,
    MAX_PARTITION = 255,
    /* Never beyond a file's end, so small files stay cheap. */
    READ_AHEAD_SECTORS = 1024,
};

static struct volume volumes[MAX_VOLUMES];
static size_t volume_count;

static bool has(const struct volume *volume, const char *file_system)
{
    return strcmp(volume->signature.file_system, file_system) == 0;
}

static struct volume *add_volume(uint64_t size)
{
    if (volume_count == MAX_VOLUMES)
        nc_system_die("too many volumes");
    struct volume *volume = &volumes[volume_count++];
    *volume = (struct volume){.size = size, .signature.file_system = "unknown", .root = -1};
    return volume;
}

static void probe(struct volume *volume, const char *kernel_name)
{
    snprintf(volume->device, sizeof volume->device, "/dev/%.40s", kernel_name);
    if (!nc_signature_read(volume->device, &volume->signature))
        volume->obstacle = HEAD_UNREADABLE;
}

static uint64_t size_of(const char *kernel_name)
{
    char sectors[32];
    nc_system_read(sectors, sizeof sectors, "/sys/class/block/%s/size", kernel_name);
    return 512 * strtoull(sectors, NULL, 10);
}

static void add_disk(const char *kernel_name, unsigned number)
{
    struct volume *disk = add_volume(size_of(kernel_name));
    disk->disk = number;
    probe(disk, kernel_name);
    for (unsigned partition = 1; partition <= MAX_PARTITION; partition++) {
        char name[32];
        snprintf(name, sizeof name, "%.16s%u", kernel_name, partition);
        uint64_t size = size_of(name);
        if (size <= 1024) /* none, or the container of an MBR's logical partitions */
            continue;
        /* The kernel also takes some boot sectors of NTFS and FAT for partition tables. */
        disk->is_hidden = has(disk, "unknown");
        struct volume *volume = add_volume(size);
        volume->disk = number, volume->partition = partition;
        probe(volume, name);
    }
}

static void add_disks(void)
{
    glob_t found;
    if (glob("/sys/block/vd*", 0, NULL, &found))
        return;
    for (size_t i = 0; i < found.gl_pathc; i++) {
        char serial[32];
        unsigned number;
        nc_system_read(serial, sizeof serial, "%s/serial", found.gl_pathv[i]);
        if (sscanf(serial, "disk%u", &number) == 1)
            add_disk(strrchr(found.gl_pathv[i], '/') + 1, number);
    }
    globfree(&found);
}

/* LVM fails if any group has a fault, and still reports the others. */
static FILE *lvm_report(const char *command, const char *columns)
{
    nc_system_run((const char *[]){"lvm", command, "--foreign", "--shared", "--noheadings",
                                   "--nosuffix", "--units=b", "-o", columns, NULL});
    FILE *report = fopen(OUTPUT_FILE, "re");
    if (!report)
        nc_system_die(OUTPUT_FILE);
    return report;
}

static bool is_name_taken(const char *name)
{
    for (size_t i = 0; i < volume_count; i++)
        if (strcmp(volumes[i].name, name) == 0)
            return true;
    return false;
}

struct group {
    char name[128], uuid[40];
    bool is_usable;
};

/* Two groups of one name, as with an attached disk of another guest, cannot both be active. The
 * later one becomes NAME.2, and so on. Only its overlay is changed. */
static const struct group *add_group(const struct group *found)
{
    static struct group groups[MAX_VOLUMES];
    static size_t count;
    unsigned number = 1;
    for (size_t i = 0; i < count; i++) {
        if (strcmp(groups[i].uuid, found->uuid) == 0)
            return &groups[i];
        number += strcmp(groups[i].name, found->name) == 0;
    }
    if (count == COUNT(groups))
        nc_system_die("too many volume groups");
    char name[sizeof found->name];
    snprintf(name, sizeof name, "%.100s.%u", found->name, number);
    groups[count] = *found;
    groups[count].is_usable =
        number == 1 || nc_system_run((const char *[]){"lvm", "vgrename", found->uuid, name, NULL});
    return &groups[count++];
}

/* A physical volume stays in the list unless its logical volumes can appear there. */
static void add_groups(void)
{
    FILE *report = lvm_report("pvs", "pv_name,pv_used,vg_name,vg_uuid");
    unlink(OUTPUT_FILE); /* The next program would empty it. */
    char line[512], device[128];
    unsigned long long used;
    struct group found = {0};
    while (fgets(line, sizeof line, report)) {
        if (sscanf(line, "%127s %llu %127s %39s", device, &used, found.name, found.uuid) != 4)
            continue;
        for (size_t i = 0; i < volume_count; i++)
            if (used && strcmp(volumes[i].device, device) == 0)
                volumes[i].is_hidden = add_group(&found)->is_usable;
    }
    fclose(report);
}

static void add_logical_volumes(void)
{
    enum { TYPE = 0, STATE = 4, HEALTH = 8 }; /* places in lv_attr */
    nc_system_run((const char *[]){"modprobe", "dm_mod", NULL});
    add_groups();
    nc_system_run((const char *[]){"lvm", "vgchange", "--activate=y", "--ignoreactivationskip",
                                   "--sysinit", NULL});
    FILE *report = lvm_report("lvs", "vg_name,lv_name,lv_attr,lv_size,lv_kernel_minor");
    char group[128], logical[128], attributes[16] = "", name[256];
    unsigned long long size;
    int minor;
    while (fscanf(report, "%127s %127s %15s %llu %d", group, logical, attributes, &size, &minor) ==
           5) {
        snprintf(name, sizeof name, "%s:%s", group, logical);
        if (attributes[TYPE] == 't' || is_name_taken(name)) /* a thin pool has no content itself */
            continue;
        struct volume *volume = add_volume(size);
        strcpy(volume->name, name);
        snprintf(name, sizeof name, "dm-%d", minor);
        if (minor >= 0 && attributes[STATE] == 'a')
            probe(volume, name);
        else
            volume->obstacle = attributes[HEALTH] == 'p' ? DISK_MISSING : NOT_ACTIVATED;
    }
    fclose(report);
}

static bool is_same_btrfs(const struct volume *a, const struct volume *b)
{
    return has(a, "btrfs") && has(b, "btrfs") && !a->obstacle && !b->obstacle &&
           memcmp(a->signature.btrfs_uuid, b->signature.btrfs_uuid, 16) == 0;
}

/* A Btrfs is listed under its first device. The kernel would mix up a device and its copy. */
static void group_btrfs_devices(void)
{
    for (struct volume *later = volumes; later < volumes + volume_count; later++) {
        for (struct volume *earlier = volumes; earlier < later; earlier++)
            if (is_same_btrfs(earlier, later) &&
                earlier->signature.btrfs_device == later->signature.btrfs_device)
                later->obstacle = BTRFS_COPY;
        for (struct volume *first = volumes; first < later && !later->is_hidden; first++)
            if (is_same_btrfs(first, later)) {
                first->size += later->size;
                later->is_hidden = true;
            }
    }
}

static void discover(void)
{
    add_disks();
    for (size_t i = 0; i < volume_count; i++)
        if (has(&volumes[i], "lvm")) {
            add_logical_volumes();
            break;
        }
    group_btrfs_devices();
}

void nc_volumes_list(void)
{
    if (!volume_count)
        discover();
    for (const struct volume *volume = volumes; volume < volumes + volume_count; volume++) {
        if (volume->is_hidden)
            continue;
        size_t name_length = strlen(volume->name), label_length = strlen(volume->signature.label);
        struct wire_volume wire = {
            .size = volume->size,
            .disk = (uint16_t)volume->disk,
            .partition = (uint16_t)volume->partition,
            .obstacle = volume->obstacle,
            .name_length = (uint16_t)name_length,
        };
        snprintf(wire.file_system, sizeof wire.file_system, "%s", volume->signature.file_system);
        void *place = nc_port_add(VOLUME, sizeof wire + name_length + label_length);
        place = mempcpy(mempcpy(place, &wire, sizeof wire), volume->name, name_length);
        memcpy(place, volume->signature.label, label_length);
    }
    nc_port_end(0, false);
}

/* Read-only, but the devices are writable, so the kernel replays the journal first. */
static bool mount_in_kernel(const struct volume *volume, const char *type, const char *options)
{
    nc_system_complaint();
    const unsigned long flags = MS_RDONLY | MS_NODEV | MS_NOEXEC | MS_NOSUID | MS_NOATIME;
    if (mount(volume->device, volume->mount_point, type, flags, options) == 0)
        return true;
    const char *error = strerror(errno), *complaint = nc_system_complaint();
    return nc_problem_note(CANNOT_MOUNT, complaint ? complaint : error);
}

static bool mount_btrfs(const struct volume *volume)
{
    /* The top level has all subvolumes below it, whichever is the default. */
    char options[4096] = "subvolid=5";
    uint64_t devices = 0;
    for (const struct volume *other = volumes; other < volumes + volume_count; other++)
        if (is_same_btrfs(volume, other) && strlen(options) < sizeof options - 128) {
            strcat(strcat(options, ",device="), other->device);
            devices++;
        }
    if (devices < volume->signature.btrfs_devices)
        strcat(options, ",degraded");
    return mount_in_kernel(volume, "btrfs", options);
}

static bool mount_ntfs(const struct volume *volume)
{
    nc_system_run((const char *[]){"modprobe", "fuse", NULL});
    if (nc_system_run((const char *[]){"ntfs-3g", "-o", "ro,nodev,noexec,nosuid,fmask=133,dmask=22",
                                       volume->device, volume->mount_point, NULL}))
        return true;
    char messages[MAX_TEXT_BYTES];
    nc_system_read(messages, sizeof messages, MESSAGES_FILE);
    messages[strcspn(messages, "\n")] = '\0';
    return nc_problem_note(CANNOT_MOUNT, messages);
}

static bool mount_volume(const struct volume *volume)
{
    if (has(volume, "ext4")) /* also ext2 and ext3; a superblock may ask for a panic */
        return mount_in_kernel(volume, "ext4", "errors=continue");
    if (has(volume, "xfs")) /* an LVM snapshot has its origin's UUID */
        return mount_in_kernel(volume, "xfs", "nouuid");
    if (has(volume, "fat"))
        return mount_in_kernel(volume, "vfat", "utf8,tz=UTC,fmask=133,dmask=22");
    if (has(volume, "exfat"))
        return mount_in_kernel(volume, "exfat", "iocharset=utf8,fmask=133,dmask=22");
    if (has(volume, "btrfs"))
        return mount_btrfs(volume);
    if (has(volume, "ntfs"))
        return mount_ntfs(volume);
    return nc_problem_note(CANNOT_MOUNT, NULL);
}

static void set_read_ahead(const struct volume *volume)
{
    int fd = open(volume->device, O_RDONLY | O_CLOEXEC);
    if (fd >= 0) {
        ioctl(fd, BLKRASET, (unsigned long)READ_AHEAD_SECTORS);
        close(fd);
    }
}

const struct volume *nc_volumes_mount(unsigned number)
{
    struct volume *volume = volumes;
    for (unsigned skipped = 0; volume < volumes + volume_count; volume++)
        if (!volume->is_hidden && skipped++ == number)
            break;
    if (volume == volumes + volume_count)
        nc_system_die("unknown volume");
    if (volume->root >= 0)
        return volume;
    snprintf(volume->mount_point, sizeof volume->mount_point, "/volume-%u", number);
    mkdir(volume->mount_point, 0700);
    if (!mount_volume(volume))
        return NULL;
    set_read_ahead(volume);
    volume->root = open(volume->mount_point, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (volume->root < 0) {
        nc_files_note_errno();
        umount(volume->mount_point);
        return NULL;
    }
    return volume;
}
