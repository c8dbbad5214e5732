/* The only program of the file reader's guest. It runs as the first process, and answers one
 * request at a time. novacron/vm/file_reader/wire.py is the host's side of these definitions. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define COUNT(array) (sizeof(array) / sizeof *(array))

enum {
    PROTOCOL_VERSION = 1,
    MAX_DEPTH = 256,
    MAX_DOWNLOADS = 16,
    MAX_DATA_BYTES = 256 * 1024,
    MAX_TEXT_BYTES = 400,
    MODE_HAS_HOLES = 0x8000,
};

enum request_type { ASK_VOLUMES = 1, ASK_STAT, ASK_LIST, ASK_OPEN, ASK_NEXT };
enum reply_type { HELLO = 1, WORKING, VOLUME, ENTRY, DATA, HOLE, END, FAILED };
enum kind { KIND_FILE, KIND_FOLDER, KIND_LINK, KIND_SPECIAL, KIND_UNREADABLE };
enum obstacle { NO_OBSTACLE, DISK_MISSING, NOT_ACTIVATED, HEAD_UNREADABLE, BTRFS_COPY };
enum problem {
    NO_PROBLEM,
    NOT_FOUND,
    NOT_A_FOLDER,
    DAMAGED,
    CANNOT_MOUNT,
    ENCRYPTED,
    DEDUPLICATED,
    REPARSE_POINT,
    TOO_DEEP,
    TOO_MANY,
};

/* All numbers are little-endian, as the guest is. */
struct __attribute__((packed)) frame_header {
    uint32_t length, request;
    uint8_t type;
};

struct __attribute__((packed)) wire_request {
    uint16_t volume, count, after_length;
};

struct __attribute__((packed)) wire_volume {
    uint64_t size;
    uint16_t disk, partition;
    uint8_t obstacle;
    char file_system[16];
    uint16_t name_length;
};

struct __attribute__((packed)) wire_entry {
    uint16_t depth;
    uint8_t kind, problem;
    uint16_t mode;
    uint32_t uid, gid;
    uint64_t size;
    int64_t modified;
    uint16_t name_length;
};

struct request {
    enum request_type type;
    unsigned volume;
    unsigned count; /* a page's size, or a download's slot */
    char after[1025];
    const char *names[MAX_DEPTH];
    size_t depth;
};

/* system.c */
__attribute__((noreturn)) void nc_system_die(const char *what);
void *nc_system_resize(void *memory, size_t size);
double nc_system_seconds(void);
/* Reads a short file without its last newline. The text is empty if that fails. */
__attribute__((format(printf, 3, 4))) bool nc_system_read(char *text, size_t size,
                                                          const char *path_format, ...);
/* Runs a program of /bin. Its output goes to OUTPUT_FILE, and its messages to MESSAGES_FILE. */
bool nc_system_run(const char *const *arguments);
#define OUTPUT_FILE "/tmp/output"
#define MESSAGES_FILE "/tmp/messages"
/* Returns the first warning or error that the kernel has logged since the last call, or NULL. */
const char *nc_system_complaint(void);
/* Forgets earlier complaints, and waits until the kernel would not suppress a new one. */
void nc_system_await_complaints(void);

/* port.c */
void nc_port_open(void);
void nc_port_receive(struct request *request);
/* Adds a frame to the response, and returns the place for its payload. */
void *nc_port_add(enum reply_type type, size_t length);
bool nc_port_is_full(void);
void nc_port_end(uint64_t total, bool has_more);
/* Notes why something failed, for nc_port_fail or an unreadable entry. Returns false. */
bool nc_problem_note(enum problem problem, const char *detail);
extern enum problem nc_problem;
extern char nc_problem_detail[MAX_TEXT_BYTES];
void nc_port_fail(void);

/* signatures.c */
struct signature {
    const char *file_system;
    char label[MAX_TEXT_BYTES];
    uint8_t btrfs_uuid[16];
    uint64_t btrfs_device, btrfs_devices;
};
bool nc_signature_read(const char *device, struct signature *found);

/* volumes.c */
struct volume {
    char device[48];
    char name[256]; /* VG:LV, or empty */
    unsigned disk, partition;
    uint64_t size;
    enum obstacle obstacle;
    struct signature signature;
    bool is_hidden; /* a part of another volume */
    char mount_point[24];
    int root; /* negative until it is mounted */
};
void nc_volumes_list(void);
/* Returns the volume with that number in the list, mounted, or NULL with a problem. */
const struct volume *nc_volumes_mount(unsigned number);

/* files.c */
struct folder {
    int fd;
    char *text;
    char **names; /* in ascending order */
    size_t count;
};
struct entry {
    struct wire_entry wire;
    char rest[4097]; /* a link's target, or a problem's detail */
};
/* Returns the folder that holds the request's last name, or -1 with a problem. */
int nc_files_open_parent(const struct volume *volume, const struct request *request);
const char *nc_files_last_name(const struct request *request);
/* Returns false if there is no such name. Either way the entry can be sent. */
bool nc_files_describe(const struct volume *volume, int parent, const char *name,
                       struct entry *entry);
void nc_files_mark_unreadable(struct entry *entry);
void nc_files_send(struct entry *entry, const char *name, size_t depth);
bool nc_files_note_errno(void);
bool nc_folder_open(struct folder *folder, int parent, const char *name);
void nc_folder_close(struct folder *folder);
void nc_files_stat(const struct request *request);
void nc_files_list(const struct request *request);

/* downloads.c */
void nc_downloads_open(const struct request *request);
void nc_downloads_next(const struct request *request);
