/* Walks a file or a folder in turns. Nothing is read between the host's requests. */
#include "reader.h"

#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <unistd.h>

/* A turn ends after this time, so that a listing does not wait for a slow download. */
#define TURN_SECONDS 0.2

enum { BLOCK_BYTES = 4096 };

struct download {
    const struct volume *volume;
    struct level {
        struct folder folder;
        size_t next;
    } levels[MAX_DEPTH + 1];
    size_t depth;
    bool has_file;
    int file;
    off_t offset, data_end, size;
};

static struct download *download_of(const struct request *request)
{
    static struct download downloads[MAX_DOWNLOADS];
    if (request->count >= MAX_DOWNLOADS)
        nc_system_die("unknown download");
    return &downloads[request->count];
}

static void close_file(struct download *download)
{
    if (download->has_file)
        close(download->file);
    download->has_file = false;
}

static void close_download(struct download *download)
{
    close_file(download);
    while (download->depth)
        nc_folder_close(&download->levels[--download->depth].folder);
}

static bool open_content(struct download *download, int parent, const char *name,
                         const struct entry *entry)
{
    if (entry->wire.kind == KIND_FOLDER) {
        struct level *level = &download->levels[download->depth];
        if (download->depth == MAX_DEPTH)
            return nc_problem_note(TOO_DEEP, NULL);
        if (!nc_folder_open(&level->folder, parent, name))
            return false;
        level->next = 0;
        download->depth++;
    } else if (entry->wire.kind == KIND_FILE && entry->wire.size) {
        download->file = openat(parent, name, O_RDONLY | O_NOFOLLOW | O_CLOEXEC);
        if (download->file < 0)
            return nc_files_note_errno();
        download->has_file = true;
        download->offset = download->data_end = 0;
        download->size = (off_t)entry->wire.size;
    }
    return true;
}

/* The content is opened first, so that an entry which is announced as readable has one. */
static void enter(struct download *download, int parent, const char *name, struct entry *entry)
{
    size_t depth = download->depth;
    if (!open_content(download, parent, name, entry))
        nc_files_mark_unreadable(entry);
    nc_files_send(entry, name, depth);
}

static void send_hole(struct download *download, off_t length)
{
    const uint64_t number = (uint64_t)length;
    memcpy(nc_port_add(HOLE, sizeof number), &number, sizeof number);
    download->offset += length;
}

static off_t smaller(off_t a, off_t b)
{
    return a < b ? a : b;
}

/* Skips the hole at the offset, if there is one, and finds the end of the data after it. */
static bool find_data(struct download *download)
{
    off_t start = lseek(download->file, download->offset, SEEK_DATA);
    if (start < 0 && errno != ENXIO)
        return nc_files_note_errno();
    start = start < 0 ? download->size : smaller(start, download->size);
    if (start > download->offset)
        send_hole(download, start - download->offset);
    if (start == download->size)
        return true;
    off_t end = lseek(download->file, start, SEEK_HOLE);
    if (end < 0)
        return nc_files_note_errno();
    download->data_end = end > start ? smaller(end, download->size) : download->size;
    return true;
}

static bool is_zero_block(const char *data, off_t at, off_t length)
{
    static const char zeros[BLOCK_BYTES];
    return memcmp(data + at, zeros, (size_t)smaller(BLOCK_BYTES, length - at)) == 0;
}

/* Blocks of zeros become holes too, because NTFS and FAT do not say where their holes are. */
static bool send_data(struct download *download)
{
    static char data[MAX_DATA_BYTES];
    size_t wanted = (size_t)smaller(sizeof data, download->data_end - download->offset);
    ssize_t length = pread(download->file, data, wanted, download->offset);
    if (length < 0)
        return nc_files_note_errno();
    if (length == 0)
        return nc_problem_note(DAMAGED, "the file is shorter than its size");
    for (off_t start = 0, end = 0; start < length; start = end) {
        bool is_zero = is_zero_block(data, start, length);
        do
            end = smaller(end + BLOCK_BYTES, length);
        while (end < length && is_zero_block(data, end, length) == is_zero);
        if (is_zero)
            send_hole(download, end - start);
        else {
            memcpy(nc_port_add(DATA, (size_t)(end - start)), data + start, (size_t)(end - start));
            download->offset += end - start;
        }
    }
    return true;
}

static bool continue_file(struct download *download)
{
    if (download->offset >= download->data_end && !find_data(download))
        return false;
    if (download->offset < download->size && !send_data(download))
        return false;
    if (download->offset == download->size)
        close_file(download);
    return true;
}

/* Leaves the folders that are done, and returns whether anything remains. */
static bool has_more(struct download *download)
{
    while (!download->has_file && download->depth) {
        struct level *level = &download->levels[download->depth - 1];
        if (level->next < level->folder.count)
            return true;
        nc_folder_close(&level->folder);
        download->depth--;
    }
    return download->has_file;
}

/* Each step sends at least one frame, so each turn does. */
static bool step(struct download *download)
{
    if (download->has_file)
        return continue_file(download);
    struct level *level = &download->levels[download->depth - 1];
    const char *name = level->folder.names[level->next++];
    struct entry entry;
    nc_files_describe(download->volume, level->folder.fd, name, &entry);
    enter(download, level->folder.fd, name, &entry);
    return true;
}

static void take_turn(struct download *download)
{
    double end = nc_system_seconds() + TURN_SECONDS;
    while (has_more(download)) {
        if (!step(download)) {
            close_download(download);
            nc_port_fail();
            return;
        }
        if (nc_port_is_full() || nc_system_seconds() > end)
            break;
    }
    nc_port_end(0, has_more(download));
}

void nc_downloads_open(const struct request *request)
{
    struct download *download = download_of(request);
    close_download(download);
    download->volume = nc_volumes_mount(request->volume);
    int parent = download->volume ? nc_files_open_parent(download->volume, request) : -1;
    const char *name = nc_files_last_name(request);
    struct entry entry;
    if (parent >= 0 && nc_files_describe(download->volume, parent, name, &entry)) {
        enter(download, parent, name, &entry);
        take_turn(download);
    } else
        nc_port_fail();
    if (parent >= 0)
        close(parent);
}

void nc_downloads_next(const struct request *request)
{
    take_turn(download_of(request));
}
