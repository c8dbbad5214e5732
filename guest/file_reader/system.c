/* Memory, time, other programs and the kernel's log. */
#include "reader.h"

#include <errno.h>
#include <fcntl.h>
#include <spawn.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <syslog.h>
#include <time.h>
#include <unistd.h>

void nc_system_die(const char *what)
{
    perror(what);
    exit(1);
}

void *nc_system_resize(void *memory, size_t size)
{
    memory = realloc(memory, size ? size : 1);
    if (!memory)
        nc_system_die("realloc");
    return memory;
}

double nc_system_seconds(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

bool nc_system_read(char *text, size_t size, const char *path_format, ...)
{
    char path[256];
    va_list arguments;
    va_start(arguments, path_format);
    vsnprintf(path, sizeof path, path_format, arguments);
    va_end(arguments);
    text[0] = '\0';
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return false;
    ssize_t length = read(fd, text, size - 1);
    close(fd);
    if (length <= 0)
        return false;
    text[length - (text[length - 1] == '\n')] = '\0';
    return true;
}

bool nc_system_run(const char *const *arguments)
{
    char path[64];
    snprintf(path, sizeof path, "/bin/%s", arguments[0]);
    posix_spawn_file_actions_t actions;
    posix_spawn_file_actions_init(&actions);
    const int flags = O_WRONLY | O_CREAT | O_TRUNC;
    posix_spawn_file_actions_addopen(&actions, STDOUT_FILENO, OUTPUT_FILE, flags, 0600);
    posix_spawn_file_actions_addopen(&actions, STDERR_FILENO, MESSAGES_FILE, flags, 0600);
    pid_t pid;
    int status;
    int error = posix_spawn(&pid, path, &actions, NULL, (char *const *)arguments,
                            (char *[]){"PATH=/bin", "LVM_SUPPRESS_FD_WARNINGS=1", NULL});
    posix_spawn_file_actions_destroy(&actions);
    return !error && waitpid(pid, &status, 0) == pid && status == 0;
}

/* File systems log at most ten messages in five seconds. */
enum { RATE_SECONDS = 5, RATE_MESSAGES = 5 };
static unsigned recent_complaints;
static double last_complaint;

const char *nc_system_complaint(void)
{
    static int log = -1;
    static char first[MAX_TEXT_BYTES];
    if (log < 0 && (log = open("/dev/kmsg", O_RDONLY | O_NONBLOCK | O_CLOEXEC)) < 0)
        nc_system_die("/dev/kmsg");
    bool is_found = false;
    for (;;) {
        char record[8192];
        ssize_t length = read(log, record, sizeof record - 1);
        if (length < 0 && errno == EPIPE) /* older records were overwritten */
            continue;
        if (length <= 0)
            return is_found ? first : NULL;
        record[length] = '\0';
        const char *text = strchr(record, ';');
        /* ext4, FAT, XFS and Btrfs report lost data at these levels. Others remark on the clock. */
        if (!text || LOG_PRI(atoi(record)) > LOG_WARNING ||
            !(strcasestr(text, "fs") || strstr(text, "I/O")))
            continue;
        if (!is_found)
            snprintf(first, sizeof first, "%.*s", (int)strcspn(text + 1, "\n"), text + 1);
        is_found = true;
        recent_complaints++;
        last_complaint = nc_system_seconds();
    }
}

void nc_system_await_complaints(void)
{
    nc_system_complaint();
    if (!recent_complaints)
        return;
    double remaining = last_complaint + RATE_SECONDS + 0.1 - nc_system_seconds();
    if (remaining > 0 && recent_complaints < RATE_MESSAGES)
        return;
    if (remaining > 0)
        usleep((useconds_t)(remaining * 1e6));
    recent_complaints = 0;
}
