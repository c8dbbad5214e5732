/* Starts the processes of virtual machines, outlives the node, and holds the guests' memory.
 *
 * One thread, one loop, no allocation that grows: what a client can ask for is bounded here. */
#ifndef LAUNCHER_H
#define LAUNCHER_H

/* This header comes first in each file. */
#ifndef _GNU_SOURCE
#define _GNU_SOURCE
#endif

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdnoreturn.h>
#include <sys/types.h>

/* Raised with each change, so that a node replaces an older launcher that still runs. */
#define LAUNCHER_VERSION 3

enum {
    MAX_CHILDREN = 4096,
    MAX_CLIENTS = 64,
    MAX_PACKET = 131072,
    MAX_FIELDS = 2048,
    MAX_PASSED = 16,
    MAX_TEXT = 512,
    ID_SIZE = 65,
    LISTED_AT_ONCE = 500,
};

struct child {
    char id[ID_SIZE];
    uint64_t number; /* Rises with each start; `list` is read on by it. */
    pid_t pid;
    uint64_t started; /* Clock ticks after boot, as in /proc/PID/stat. */
    int status;       /* As waitpid(2) says it, once it ended. */
    bool ended;
    bool limited;
    int memory; /* Descriptor of the guest's memory, or -1. */
    int report; /* Says why the program could not be run, or is closed as it runs; then -1. */
    int client; /* Who waits for that, or -1. */
    bool bound; /* Dies with the launcher, without which nobody watches it. */
    bool held;  /* Stopped at its deadline. */
    uint64_t deadline; /* Milliseconds of CLOCK_BOOTTIME; 0: none. */
};

/* What `start` is asked for. The texts point into the packet. */
struct launch {
    const char *id;
    const char *directory;
    const char *memory_max;
    const char *cpu_max;
    uint64_t ram;
    uint64_t deadline;
    bool bound;
    char **options; /* All of them; confine() looks for rw= and ro=. */
    size_t options_count;
    char **argv;
    const int *passed;
    size_t passed_count;
};

/* Whom to run programs as, when started by root. */
struct identity {
    bool change;
    uid_t uid;
    gid_t gid;
    gid_t groups[64];
    int groups_count;
};

struct launcher {
    int listener;
    int lock; /* Held as long as it serves its socket, or -1. */
    int signals;
    int timer;                /* Of the next deadline, or -1 until there was one. */
    int clients[MAX_CLIENTS]; /* The oldest first. */
    size_t clients_count;
    struct child children[MAX_CHILDREN]; /* By number. */
    size_t children_count;
    uint64_t last_number;
    struct identity identity;
    uid_t allowed; /* May ask too, besides root and the launcher's own user. */
    bool retiring; /* Ends as soon as no process depends on its watchdog. */
    char program[4096];
    char **argv;
};

extern struct launcher launcher;

/* children.c */
struct child *child_find(const char *id);
/* Returns the child that is on its way, or NULL with the reason in text. */
struct child *child_start(const struct launch *launch, char text[static MAX_TEXT]);
/* Whether its program runs is known: true, or false with the reason in text, and it is removed. */
bool child_settled(struct child *child, char text[static MAX_TEXT]);
void child_remove(struct child *child);
/* Nobody asks how a process named output-… ended: what it wrote is all that was wanted. */
void child_forget_output(struct child *child);
void children_reap(void);
/* How many running processes would die with the launcher. */
size_t children_bound(void);
/* Signals a process that an earlier launcher started, named by its pid and its start time. */
bool orphan_signal(pid_t pid, uint64_t started, int number);

/* confine.c */
/* Returns what confine() takes, or -1 where the kernel cannot do it. ret_wrong is set to the path
 * that cannot be allowed, with errno, or to NULL. */
int confine_prepare(const struct launch *launch, const char **ret_wrong);
/* For good, also for all that this process runs. */
bool confine(int ruleset);

/* groups.c */
void groups_prepare(void);
/* For the supervisor: leaves the unit's own group, which must be empty to pass controllers on. */
void groups_enter_leaf(void);
/* Returns whether the limits that were asked for hold. */
bool group_create(const struct launch *launch);
void group_enter(const char *id);
void group_remove(const char *id);

/* requests.c */
void request_serve(int client);
void request_started(struct child *child);
void request_answer(int client, const char *bytes, size_t size, int descriptor);

/* clients.c */
bool clients_listen(const char *path);
/* Until told to end, or without clients and processes for as many seconds, unless linger is
 * negative. path is that of its socket. */
void clients_serve(const char *path, int linger);
uid_t client_user(int client, pid_t *ret_pid);
void client_close(int client);

/* supervisor.c. Both return an exit status; path is the launcher's socket. */
int supervisor_run(const char *path);
int supervisor_insert(const char *path);

/* upgrade.c */
/* Returns only where the program cannot be run, with errno. */
int upgrade(const char *program, int client);
/* Goes on with what the launcher before had, read from its descriptor. */
bool upgrade_resume(int state);

/* watchdog.c */
uint64_t watchdog_now(void);
/* Stops those whose deadline has passed, and sees to it that the next one is not missed. */
void watchdog_look(void);
/* Returns false for one that cannot be watched: it ended, or would outlive the launcher. */
bool watchdog_set(struct child *child, uint64_t deadline);

/* kvm.c */
int kvm_probe(void);

#endif
