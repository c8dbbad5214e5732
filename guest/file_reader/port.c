/* The virtio-serial port. A response is collected whole, and sent with its last frame. */
#include "reader.h"

#include <fcntl.h>
#include <glob.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

enum { FULL_BYTES = 1024 * 1024, FULL_FRAMES = 2000, HEARTBEAT_SECONDS = 2 };

enum problem nc_problem;
char nc_problem_detail[MAX_TEXT_BYTES];

static int port;
static pthread_mutex_t port_lock = PTHREAD_MUTEX_INITIALIZER;
static uint32_t open_request; /* zero between requests; changed under port_lock */
static char response[FULL_BYTES + 2 * MAX_DATA_BYTES];
static size_t response_bytes, response_frames;

static void send_all(const void *data, size_t length)
{
    for (const char *next = data; length;) {
        ssize_t sent = write(port, next, length);
        if (sent <= 0)
            nc_system_die("write to the host");
        next += sent, length -= (size_t)sent;
    }
}

static void receive_all(void *data, size_t length)
{
    for (char *next = data; length;) {
        ssize_t received = read(port, next, length);
        if (received <= 0) /* the host has gone, and the guest with it */
            nc_system_die("read from the host");
        next += received, length -= (size_t)received;
    }
}

static void send_response(void)
{
    pthread_mutex_lock(&port_lock);
    send_all(response, response_bytes);
    open_request = 0;
    pthread_mutex_unlock(&port_lock);
    response_bytes = response_frames = 0;
}

/* Lets the host tell a slow backup target from a hung file system: only reads count as work. */
static void *report_work([[maybe_unused]] void *unused)
{
    unsigned long long before = 0;
    for (;;) {
        sleep(HEARTBEAT_SECONDS);
        FILE *disks = fopen("/proc/diskstats", "re");
        if (!disks)
            continue;
        unsigned long long total = 0, reads;
        while (fscanf(disks, "%*u %*u %*s %llu%*[^\n]", &reads) == 1)
            total += reads;
        fclose(disks);
        pthread_mutex_lock(&port_lock);
        if (open_request && total != before)
            send_all(&(struct frame_header){0, open_request, WORKING}, sizeof(struct frame_header));
        pthread_mutex_unlock(&port_lock);
        before = total;
    }
    return NULL;
}

void nc_port_open(void)
{
    /* QEMU announces the port some time after the driver has loaded. */
    for (port = -1; port < 0;) {
        glob_t found;
        if (glob("/dev/vport*", 0, NULL, &found) == 0) {
            port = open(found.gl_pathv[0], O_RDWR | O_CLOEXEC);
            globfree(&found);
        }
        if (port < 0)
            usleep(5000);
    }
    const uint64_t version = PROTOCOL_VERSION;
    memcpy(nc_port_add(HELLO, sizeof version), &version, sizeof version);
    send_response();
    pthread_t thread;
    if (pthread_create(&thread, NULL, report_work, NULL))
        nc_system_die("pthread_create");
}

void nc_port_receive(struct request *request)
{
    static char payload[64 * 1024];
    struct frame_header header;
    struct wire_request fixed;
    receive_all(&header, sizeof header);
    receive_all(&fixed, sizeof fixed);
    size_t length = header.length - sizeof fixed - fixed.after_length;
    if (fixed.after_length >= sizeof request->after || length >= sizeof payload)
        nc_system_die("a request is too long");
    *request = (struct request){.type = header.type, .volume = fixed.volume, .count = fixed.count};
    receive_all(request->after, fixed.after_length);
    receive_all(payload, length);
    payload[length] = '\0';
    for (size_t at = 0; at < length; at += strlen(payload + at) + 1) {
        if (request->depth == MAX_DEPTH)
            nc_system_die("a path is too deep");
        request->names[request->depth++] = payload + at;
    }
    pthread_mutex_lock(&port_lock);
    open_request = header.request;
    pthread_mutex_unlock(&port_lock);
}

void *nc_port_add(enum reply_type type, size_t length)
{
    const struct frame_header header = {(uint32_t)length, open_request, type};
    char *place = response + response_bytes;
    response_bytes += sizeof header + length;
    response_frames++;
    if (response_bytes > sizeof response)
        nc_system_die("a response is too long");
    return mempcpy(place, &header, sizeof header);
}

bool nc_port_is_full(void)
{
    return response_bytes >= FULL_BYTES || response_frames >= FULL_FRAMES;
}

void nc_port_end(uint64_t total, bool has_more)
{
    char *place = mempcpy(nc_port_add(END, sizeof total + 1), &total, sizeof total);
    *place = has_more;
    send_response();
}

bool nc_problem_note(enum problem problem, const char *detail)
{
    nc_problem = problem;
    snprintf(nc_problem_detail, sizeof nc_problem_detail, "%s", detail ? detail : "");
    return false;
}

void nc_port_fail(void)
{
    const uint64_t number = nc_problem;
    size_t length = strlen(nc_problem_detail);
    void *place = nc_port_add(FAILED, sizeof number + length);
    memcpy(mempcpy(place, &number, sizeof number), nc_problem_detail, length);
    send_response();
}
