/* Paths, entries and folders. A path is opened name by name, and never through a link. */
#include "reader.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

enum {
    FOLDER_FLAGS = O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC,
    MAX_ENTRIES = 2000000,
    MAX_NAMES_BYTES = 64 * 1024 * 1024,
};

bool nc_files_note_errno(void)
{
    /* ntfs-3g answers EACCES for EFS. Nothing else is denied to root. */
    if (errno == ENOKEY || errno == EACCES)
        return nc_problem_note(ENCRYPTED, NULL);
    return nc_problem_note(DAMAGED, strerror(errno));
}

/* FAT answers EINVAL to a name that it could not store. */
static bool is_missing(void)
{
    return errno == ENOENT || errno == ENAMETOOLONG || errno == EINVAL;
}

const char *nc_files_last_name(const struct request *request)
{
    return request->depth ? request->names[request->depth - 1] : ".";
}

int nc_files_open_parent(const struct volume *volume, const struct request *request)
{
    int fd = fcntl(volume->root, F_DUPFD_CLOEXEC, 0);
    if (fd < 0)
        nc_system_die("dup");
    for (size_t i = 0; fd >= 0 && i + 1 < request->depth; i++) {
        int next = openat(fd, request->names[i], FOLDER_FLAGS);
        if (next < 0 && is_missing())
            nc_problem_note(NOT_FOUND, NULL);
        else if (next < 0 && (errno == ENOTDIR || errno == ELOOP))
            nc_problem_note(NOT_A_FOLDER, NULL);
        else if (next < 0)
            nc_files_note_errno();
        close(fd);
        fd = next;
    }
    return fd;
}

void nc_files_mark_unreadable(struct entry *entry)
{
    entry->wire.kind = KIND_UNREADABLE;
    entry->wire.problem = nc_problem;
    entry->wire.size = 0;
    strcpy(entry->rest, nc_problem_detail);
}

static void remove_prefix(char *text, const char *prefix)
{
    size_t length = strlen(prefix);
    if (strncmp(text, prefix, length) == 0 && text[length] == '/')
        memmove(text, text + length, strlen(text + length) + 1);
}

/* ntfs-3g shows each reparse point as a link: a junction to below its mount point, and what it
 * cannot read to a sentence. */
static bool translate_ntfs_link(const struct volume *volume, char *target)
{
    enum { DEDUPLICATION_TAG = 0x13 };
    unsigned tag;
    if (sscanf(target, "unsupported reparse tag 0x%x", &tag) == 1)
        return (tag & 0xffff) == DEDUPLICATION_TAG ? nc_problem_note(DEDUPLICATED, NULL)
                                                   : nc_problem_note(REPARSE_POINT, target);
    remove_prefix(target, volume->mount_point);
    remove_prefix(target, "/.NTFS-3G");
    return true;
}

static bool read_link(const struct volume *volume, int parent, const char *name,
                      struct entry *entry)
{
    ssize_t length = readlinkat(parent, name, entry->rest, sizeof entry->rest - 1);
    if (length < 0)
        return nc_files_note_errno();
    entry->rest[length] = '\0';
    if (!entry->rest[0])
        return nc_problem_note(DAMAGED, "a link is empty");
    return strcmp(volume->signature.file_system, "ntfs") ||
           translate_ntfs_link(volume, entry->rest);
}

bool nc_files_describe(const struct volume *volume, int parent, const char *name,
                       struct entry *entry)
{
    struct stat status;
    entry->wire = (struct wire_entry){0};
    entry->rest[0] = '\0';
    if (fstatat(parent, name, &status, AT_SYMLINK_NOFOLLOW)) {
        bool exists = !is_missing();
        nc_files_note_errno();
        nc_files_mark_unreadable(entry);
        return exists || nc_problem_note(NOT_FOUND, NULL);
    }
    entry->wire = (struct wire_entry){
        .kind = S_ISREG(status.st_mode)   ? KIND_FILE
                : S_ISDIR(status.st_mode) ? KIND_FOLDER
                : S_ISLNK(status.st_mode) ? KIND_LINK
                                          : KIND_SPECIAL,
        .mode = status.st_mode & 07777,
        .uid = status.st_uid,
        .gid = status.st_gid,
        .size = S_ISREG(status.st_mode) ? (uint64_t)status.st_size : 0,
        .modified = status.st_mtime,
    };
    if (S_ISREG(status.st_mode) && status.st_blocks < status.st_size / 512)
        entry->wire.mode |= MODE_HAS_HOLES;
    /* With the device, because each subvolume of Btrfs numbers its own inodes. */
    if (S_ISREG(status.st_mode) && status.st_nlink > 1)
        snprintf(entry->rest, sizeof entry->rest, "%lx%016lx", status.st_dev, status.st_ino);
    if (S_ISLNK(status.st_mode) && !read_link(volume, parent, name, entry))
        nc_files_mark_unreadable(entry);
    return true;
}

void nc_files_send(struct entry *entry, const char *name, size_t depth)
{
    size_t name_length = strlen(name), rest_length = strlen(entry->rest);
    entry->wire.depth = (uint16_t)depth;
    entry->wire.name_length = (uint16_t)name_length;
    void *place = nc_port_add(ENTRY, sizeof entry->wire + name_length + rest_length);
    place = mempcpy(mempcpy(place, &entry->wire, sizeof entry->wire), name, name_length);
    memcpy(place, entry->rest, rest_length);
}

/* Not readdir: it hides errors, and names of NTFS and FAT can exceed its 255 bytes. */
static bool read_names(struct folder *folder)
{
    static _Alignas(struct dirent64) char records[64 * 1024];
    size_t used = 0;
    for (ssize_t length; (length = getdents64(folder->fd, records, sizeof records));) {
        if (length < 0)
            return nc_files_note_errno();
        if (folder->count > MAX_ENTRIES || used > MAX_NAMES_BYTES)
            return nc_problem_note(TOO_MANY, NULL);
        folder->text = nc_system_resize(folder->text, used + (size_t)length);
        for (const char *at = records; at < records + length;
             at += ((const struct dirent64 *)at)->d_reclen) {
            const char *name = at + offsetof(struct dirent64, d_name);
            if (strcmp(name, ".") == 0 || strcmp(name, "..") == 0)
                continue;
            used = (size_t)(stpcpy(folder->text + used, name) + 1 - folder->text);
            folder->count++;
        }
    }
    return true;
}

static int compare_names(const void *a, const void *b)
{
    return strcmp(*(char *const *)a, *(char *const *)b);
}

static bool sort_names(struct folder *folder)
{
    folder->names = nc_system_resize(NULL, folder->count * sizeof *folder->names);
    char *name = folder->text;
    for (size_t i = 0; i < folder->count; i++, name += strlen(name) + 1)
        folder->names[i] = name;
    qsort(folder->names, folder->count, sizeof *folder->names, compare_names);
    for (size_t i = 0; i < folder->count; i++)
        if (strcmp(i ? folder->names[i - 1] : "", folder->names[i]) == 0)
            return nc_problem_note(DAMAGED, "a name is empty or occurs twice");
    return true;
}

bool nc_folder_open(struct folder *folder, int parent, const char *name)
{
    nc_system_await_complaints();
    *folder = (struct folder){.fd = openat(parent, name, FOLDER_FLAGS)};
    if (folder->fd < 0)
        return nc_files_note_errno();
    bool is_whole = read_names(folder) && sort_names(folder);
    /* ext4 and FAT skip a folder's bad blocks, and say so only in the kernel's log. */
    const char *complaint = nc_system_complaint();
    if (complaint)
        is_whole = nc_problem_note(DAMAGED, complaint);
    if (!is_whole)
        nc_folder_close(folder);
    return is_whole;
}

void nc_folder_close(struct folder *folder)
{
    close(folder->fd);
    free(folder->text);
    free(folder->names);
    *folder = (struct folder){.fd = -1};
}

void nc_files_stat(const struct request *request)
{
    struct entry entry;
    const struct volume *volume = nc_volumes_mount(request->volume);
    int parent = volume ? nc_files_open_parent(volume, request) : -1;
    if (parent >= 0 && nc_files_describe(volume, parent, nc_files_last_name(request), &entry)) {
        nc_files_send(&entry, "", 0);
        nc_port_end(0, false);
    } else
        nc_port_fail();
    if (parent >= 0)
        close(parent);
}

/* The latest folders stay sorted, so a further page costs only its own entries. */
static const struct folder *cached_folder(int parent, const char *name)
{
    static struct listing {
        struct folder folder;
        dev_t device;
        ino_t inode;
        uint64_t used; /* zero while it is empty */
    } listings[4];
    static uint64_t clock;
    struct stat status;
    if (fstatat(parent, name, &status, AT_SYMLINK_NOFOLLOW)) {
        is_missing() ? nc_problem_note(NOT_FOUND, NULL) : nc_files_note_errno();
        return NULL;
    }
    if (!S_ISDIR(status.st_mode)) {
        nc_problem_note(NOT_A_FOLDER, NULL);
        return NULL;
    }
    struct listing *oldest = listings;
    for (struct listing *listing = listings; listing < listings + COUNT(listings); listing++) {
        if (listing->used && listing->device == status.st_dev && listing->inode == status.st_ino) {
            listing->used = ++clock;
            return &listing->folder;
        }
        if (listing->used < oldest->used)
            oldest = listing;
    }
    if (oldest->used)
        nc_folder_close(&oldest->folder);
    *oldest = (struct listing){.device = status.st_dev, .inode = status.st_ino};
    if (!nc_folder_open(&oldest->folder, parent, name))
        return NULL;
    oldest->used = ++clock;
    return &oldest->folder;
}

static size_t first_after(const struct folder *folder, const char *after)
{
    size_t low = 0, high = folder->count;
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        if (strcmp(folder->names[middle], after) > 0)
            high = middle;
        else
            low = middle + 1;
    }
    return low;
}

void nc_files_list(const struct request *request)
{
    const struct volume *volume = nc_volumes_mount(request->volume);
    int parent = volume ? nc_files_open_parent(volume, request) : -1;
    const struct folder *folder =
        parent >= 0 ? cached_folder(parent, nc_files_last_name(request)) : NULL;
    if (parent >= 0)
        close(parent);
    if (!folder) {
        nc_port_fail();
        return;
    }
    size_t next = first_after(folder, request->after), end = next + request->count;
    for (; next < folder->count && next < end && !nc_port_is_full(); next++) {
        struct entry entry;
        nc_files_describe(volume, folder->fd, folder->names[next], &entry);
        nc_files_send(&entry, folder->names[next], 0);
    }
    nc_port_end(folder->count, next < folder->count);
}
