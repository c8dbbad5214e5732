/* The launcher as a process of its own, asked for sense and nonsense. */
#define _GNU_SOURCE

#include "check.h"

#include <fcntl.h>
#include <signal.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#define PROGRAM BUILD_DIRECTORY "/novacron-launcher"
/* A literal with zero bytes in it, and its size without the last. */
#define FIELDS(text) (text), sizeof(text) - 1

static char answer[262144];

static int connect_to(void)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX, .sun_path = "socket"};
    int client = socket(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0);

    while (connect(client, (struct sockaddr *)&address, sizeof address) != 0)
        (void)nanosleep(&(struct timespec){.tv_nsec = 1000000}, NULL);
    return client;
}

static void send_with(int client, const void *bytes, size_t size, size_t descriptors)
{
    char control[CMSG_SPACE(128 * sizeof(int))] __attribute__((aligned(8))) = {0};
    struct iovec part = {.iov_base = (void *)(uintptr_t)bytes, .iov_len = size};
    struct msghdr message = {.msg_iov = &part, .msg_iovlen = 1};

    if (descriptors > 0) {
        struct cmsghdr *header = (struct cmsghdr *)control;

        message.msg_control = control;
        message.msg_controllen = CMSG_SPACE(descriptors * sizeof(int));
        header->cmsg_level = SOL_SOCKET;
        header->cmsg_type = SCM_RIGHTS;
        header->cmsg_len = CMSG_LEN(descriptors * sizeof(int));
        for (size_t i = 0; i < descriptors; i++)
            memcpy(CMSG_DATA(header) + i * sizeof(int), &client, sizeof(int));
    }
    CHECK(sendmsg(client, &message, MSG_NOSIGNAL) == (ssize_t)size);
}

/* What the launcher answers to one request, with its zero bytes as spaces. */
static const char *ask(const void *bytes, size_t size, size_t descriptors)
{
    int client = connect_to();
    ssize_t received;

    send_with(client, bytes, size, descriptors);
    received = recv(client, answer, sizeof answer - 1, 0);
    (void)close(client);
    answer[received > 0 ? received : 0] = '\0';
    for (ssize_t i = 0; i < received; i++)
        if (answer[i] == '\0')
            answer[i] = ' ';
    return answer;
}

static bool says(const char *text, const void *bytes, size_t size)
{
    bool found = strstr(ask(bytes, size, 0), text) != NULL;

    if (!found)
        (void)fprintf(stderr, "%s: %s\n", (const char *)bytes, answer);
    return found;
}

static void test_nonsense_is_refused(void)
{
    static char longest[140000];

    CHECK(says("error invalid", FIELDS("what")));
    CHECK(says("error invalid", FIELDS("\0\0\0")));
    CHECK(says("error invalid", FIELDS("start")));
    CHECK(says("error invalid", FIELDS("start\0")));
    CHECK(says("error invalid", FIELDS("start\0../up\0--\0/bin/true")));
    CHECK(says("error invalid", FIELDS("start\0one")));
    CHECK(says("a descriptor for", FIELDS("start\0one\0directory_fd=1\0--\0/bin/true")));
    CHECK(strstr(ask(FIELDS("start\0one\0directory_fd=1\0--\0/bin/true"), 1), "cannot enter") !=
          NULL);
    CHECK(says("error invalid", FIELDS("start\0one\0--")));
    CHECK(says("error invalid", FIELDS("start\0one\0colour=red\0--\0/bin/true")));
    CHECK(says("error failed", FIELDS("start\0one\0--\0")));
    CHECK(says("error failed", FIELDS("start\0one\0ram=999999999999999999999\0--\0/bin/true")));
    CHECK(says("error unknown", FIELDS("memory")));
    CHECK(says("error unknown", FIELDS("forget\0one")));
    CHECK(says("error invalid", FIELDS("watch")));
    CHECK(strstr(ask(FIELDS("schedule\0one\0"), 0), "schedule requires") != NULL);
    CHECK(strstr(ask(FIELDS("schedule\0../one\0\0"), 0), "schedule requires") != NULL);
    /* This launcher has no cgroups, and must not say that the shares have arrived. */
    CHECK(strstr(ask(FIELDS("schedule\0one\000200\0"), 0), "cannot write to its cgroup") != NULL);
    CHECK(strcmp(ask(FIELDS("watch\0many\0one\0\0"), 0), "ok") == 0);
    CHECK(says("error unknown", FIELDS("kill\0one\0"
                                       "9")));
    CHECK(says("ok", FIELDS("list\0many")));
    memset(longest, 'x', sizeof longest);
    CHECK(says("131072 bytes", longest, sizeof longest));
    memset(longest, 0, sizeof longest);
    CHECK(says("2047 fields", longest, 4000));
    CHECK(strstr(ask(FIELDS("hello"), 81), "80 descriptors") != NULL);
    CHECK(strstr(ask(FIELDS("hello"), 80), "ok") != NULL);
}

static void test_clients_that_say_or_hear_nothing_harm_nobody(void)
{
    int silent[100], deaf = connect_to();

    for (size_t i = 0; i < 100; i++)
        silent[i] = connect_to();
    CHECK(says("ok", FIELDS("hello")));
    for (size_t i = 0; i < 100; i++)
        (void)close(silent[i]);
    (void)close(deaf);
    deaf = connect_to();
    for (size_t i = 0; i < 5000; i++)
        if (send(deaf, "list", 4, MSG_NOSIGNAL | MSG_DONTWAIT) < 0)
            break;
    CHECK(says("ok", FIELDS("hello")));
    (void)close(deaf);
}

static void test_a_process_is_kept_over_an_upgrade(void)
{
    char before[4096];

    CHECK(says("ok", FIELDS("start\0kept\0ram=65536\0--\0/bin/sleep\0"
                            "1000")));
    CHECK(says("error exists", FIELDS("start\0kept\0--\0/bin/true")));
    CHECK(says("error exists", FIELDS("forget\0kept")));
    CHECK(says("cannot run /no/program", FIELDS("start\0none\0--\0/no/program")));
    (void)snprintf(before, sizeof before, "%s", ask(FIELDS("list"), 0));
    CHECK(says("cannot run /no/launcher", FIELDS("upgrade\0/no/launcher")));
    CHECK(says("ok", FIELDS("upgrade")));
    CHECK(says("ok", FIELDS("upgrade\0" PROGRAM)));
    CHECK_TEXT(ask(FIELDS("list"), 0), before);
    CHECK(says("ok", FIELDS("memory\0kept")));
    CHECK(says("ok", FIELDS("kill\0kept\0"
                            "9")));
    while (strstr(ask(FIELDS("list"), 0), "signal 9") == NULL)
        (void)nanosleep(&(struct timespec){.tv_nsec = 1000000}, NULL);
    CHECK(says("no shared guest RAM", FIELDS("memory\0kept")));
    CHECK(says("ok", FIELDS("forget\0kept")));
    CHECK_TEXT(ask(FIELDS("list"), 0), "ok");
}

static void test_a_guard_is_kept_over_an_upgrade(void)
{
    static char longest[8192] = "guard\0held\0generation=1\0pool=/";
    const size_t start = sizeof "guard\0held\0generation=1\0pool=/" - 1;

    CHECK(says("error unknown", FIELDS("guard")));
    CHECK(says("error unknown", FIELDS("cover")));
    CHECK(says("requires take", FIELDS("device")));
    CHECK(says("no descriptor", FIELDS("device\0take")));
    CHECK(says("a generation", FIELDS("start\0held\0bound=1\0pool=/\0--\0/bin/true")));
    CHECK(says("ok", FIELDS("start\0held\0bound=1\0cover=1\0generation=1\0--\0/bin/sleep\0"
                            "1000")));
    memset(longest + start, 'x', sizeof longest - start);
    CHECK(says("absolute path", longest, start + 3071));
    CHECK(says("ok", longest, start + 3070));
    CHECK(says("ok held", FIELDS("watch\0"
                                 "1\0held")));
    CHECK(says("ok", FIELDS("upgrade")));
    CHECK(says("ok 0", FIELDS("cover\0held")));
    CHECK(says("ok", FIELDS("kill\0held\0"
                            "9")));
    while (strstr(ask(FIELDS("list"), 0), "signal 9") == NULL)
        (void)nanosleep(&(struct timespec){.tv_nsec = 1000000}, NULL);
    CHECK(says("error unknown", FIELDS("guard\0held")));
    CHECK_TEXT(ask(FIELDS("device\0keep"), 0), "ok 0 0 0 0");
}

int main(void)
{
    char directory[] = "/tmp/novacron-launcher-XXXXXX";
    int status = -1;
    pid_t pid;

    CHECK(mkdtemp(directory) != NULL && chdir(directory) == 0);
    (void)alarm(120);
    pid = fork();
    if (pid == 0) {
        (void)prctl(PR_SET_PDEATHSIG, SIGKILL);
        (void)execl(PROGRAM, PROGRAM, "serve", "socket", (char *)NULL);
        _exit(127);
    }
    test_nonsense_is_refused();
    test_clients_that_say_or_hear_nothing_harm_nobody();
    test_a_process_is_kept_over_an_upgrade();
    test_a_guard_is_kept_over_an_upgrade();
    (void)kill(pid, SIGTERM);
    CHECK(waitpid(pid, &status, 0) == pid && status == 0);
    CHECK(access("socket", F_OK) != 0);
    (void)unlink("socket.lock");
    CHECK(chdir("/") == 0 && rmdir(directory) == 0);
    return CHECK_RESULT;
}
