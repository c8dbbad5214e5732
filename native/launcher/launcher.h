/* The launcher starts VM processes, outlives the node, and gives it access to guest RAM.
 *
 * A single event loop without growing allocations: all client requests are bounded here. */
#ifndef LAUNCHER_H
#define LAUNCHER_H

/* Include this header first in every file. */
#ifndef _GNU_SOURCE
#define _GNU_SOURCE
#endif

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdnoreturn.h>
#include <sys/types.h>

/* Bump on each change, so that a node replaces an older running launcher. */
#define LAUNCHER_VERSION 14

enum {
    MAX_CHILDREN = 4096,
    MAX_CLIENTS = 64,
    MAX_PACKET_BYTES = 131072,
    MAX_FIELDS = 2048,
    MAX_MESSAGE_FDS = 80,
    MAX_PASSED_FDS = 2160, /* The log, and a tap and vhost-net for 255 queues of 4 NICs. */
    MAX_TEXT_BYTES = 512,
    ID_SIZE = 65,
    LIST_PAGE_ENTRIES = 500,
    MAX_POOLS = 64,
    POOL_ROOT_SIZE = 3072, /* Leaves room in PATH_MAX for the files below. */
    MAX_LINE_BYTES = 2 * POOL_ROOT_SIZE + 64,
    MAX_BARRIERS = 2 * MAX_CHILDREN, /* No child is covered while half of them are in use. */
    EXIT_NOT_RUN = 127,
};

#define POOL_BIT(slot) (UINT64_C(1) << (slot))

/* A shared directory to which guarded children write. */
struct pool {
    char root[POOL_ROOT_SIZE];
    pid_t reader;     /* The helper that reads its notices, or 0. */
    uint64_t read_at; /* When the latest one started. */
    pid_t barrier_helper;
    uint64_t barrier_at;
};

struct guard {
    bool active;
    uint64_t pools; /* A bit for each slot of launcher.pools. */
    uint64_t generation;
};

/* How far the kill of a guarded child has come. An upgrade hands the numbers over. */
enum ending { NOT_ENDING, STOPPING, KILLED };

struct child {
    char id[ID_SIZE];
    uint64_t number; /* Increases with each start; the cursor for `list`. */
    pid_t pid;
    uint64_t started; /* Clock ticks after boot, as in /proc/PID/stat. */
    int status;       /* From waitpid(2), once ended. */
    bool ended;
    bool limited;
    int memory;        /* Descriptor of the guest's memory if that is shared, or -1. */
    int report;        /* Pipe that carries an exec error or closes on success; then -1. */
    int client;        /* The client waiting for that result, or -1. */
    bool bound;        /* Dies with the launcher, which is its watchdog. */
    bool frozen;       /* Frozen at its deadline. */
    uint64_t deadline; /* Milliseconds of CLOCK_BOOTTIME; 0: none. */
    struct guard guard;
    enum ending ending;
    bool covered; /* The host's watchdog has been promised as its fence. */
    pid_t lock_holder;
    uint64_t hold_locks_at;
};

/* A covered child that has died, and whose writes may go on in some pools. */
struct barrier {
    char id[ID_SIZE];
    uint64_t number;
    pid_t pid;
    uint64_t started;
    uint64_t pools;
    uint64_t deadline;
};

/* What a helper tells the launcher. */
enum { NOTICE_FOUND, BARRIER_PASSED };
struct finding {
    uint64_t kind;
    uint64_t number; /* Of the child or the barrier. */
    uint64_t value;  /* The notice's generation, or the pool's slot. */
};

struct host_watchdog {
    int fd;            /* -1: the launcher holds no device. */
    uint64_t fence_ms; /* The longest time from a deadline to the reset; 0 if it is unusable. */
    uint64_t fed_at;
    uint64_t withheld_at; /* Since when it must not be fed; 0: it may be. */
    bool wanted;          /* Otherwise it is released as soon as nothing relies on it. */
    bool survives_close;  /* As the last feed has told the driver. */
    bool unstoppable;     /* As with nowayout. */
    bool has_warned;      /* The log says that it is not being fed. */
};

/* The earliest deadline among the covered writers that may have a write under way; 0: none. */
struct overdue {
    uint64_t deadline;
    const char *id;
};

/* Requests and responses are single packets of NUL-separated fields. A response is "ok" and the
 * results, or "error", a code and a message. */
struct request {
    int client;
    char *fields[MAX_FIELDS + 1];
    size_t count;
    int passed[MAX_PASSED_FDS];
    size_t passed_count;
};

/* A parsed `start` request. The strings point into the packet. */
struct launch {
    const char *id;
    const char *directory;
    int directory_fd; /* The same, opened by a client because its path is closed to VMs; or -1. */
    const char *memory_max;
    const char *cpu_max;
    uint64_t ram;
    uint64_t deadline;
    struct guard guard;
    bool cover;
    bool bound;
    bool preload;   /* The last passed descriptor is a library for LD_PRELOAD. */
    char **options; /* All options; confine_prepare() reads rw= and ro=. */
    size_t options_count;
    char **argv;
    const int *passed;
    size_t passed_count;
};

/* The user that children run as when the launcher is root. */
struct identity {
    bool change;
    uid_t uid;
    gid_t gid;
    gid_t groups[64];
    int groups_count;
};

struct launcher {
    int listener;
    int lock; /* Lock on the socket path, or -1. */
    int signals;
    int timer;                /* timerfd of the next deadline; -1 until first needed. */
    int findings;             /* Pipe from the helpers; likewise. */
    int clients[MAX_CLIENTS]; /* The oldest first. */
    size_t clients_count;
    struct child children[MAX_CHILDREN]; /* Sorted by number. */
    size_t children_count;
    uint64_t last_number;
    struct pool pools[MAX_POOLS];
    struct barrier barriers[MAX_BARRIERS];
    size_t barriers_count;
    bool ledger_is_stale;
    struct host_watchdog device;
    struct identity identity;
    uid_t allowed;    /* Authorized in addition to root and the launcher's own user. */
    bool retiring;    /* Exit as soon as no process depends on the watchdog. */
    bool terminating; /* Kill the guarded children, and exit once they have ended. */
    char program[4096];
    char **argv;
};

extern struct launcher launcher;

/* Return the shorter of two timeouts for poll(2), where a negative one is none. */
static inline int sooner_timeout(int first, int second)
{
    return first < 0 || (second >= 0 && second < first) ? second : first;
}

/* children.c */
struct child *child_find(const char *id);
/* Fork a child and return it before its exec completes, or NULL with the reason in text. */
struct child *child_start(const struct launch *launch, char text[static MAX_TEXT_BYTES]);
/* Return whether the child's exec succeeded; if not, remove it and put the reason in text. */
bool child_finish_start(struct child *child, char text[static MAX_TEXT_BYTES]);
void child_remove(struct child *child);
/* Remove an ended child named output-…: only its output matters, not its exit status. */
void child_forget_output(struct child *child);
/* Open a file of a running child in /proc; returns -1 with errno if that is not permitted. */
int child_open_proc_file(const struct child *child, const char *name, int flags);
void children_reap(void);
/* Count the running processes that would die with the launcher. */
size_t children_count_bound(void);
/* Signal a process started by an earlier launcher, identified by pid and start time. */
bool orphan_signal(pid_t pid, uint64_t started, int number);
/* Return when a process started, as in /proc/PID/stat; 0 if it does not exist. */
uint64_t process_start_time(pid_t pid);
/* Become the children's user. */
bool process_enter_identity(void);
/* Have the kernel kill this process when its parent exits. Call last: a uid change clears it. */
void process_die_with_parent(pid_t parent);

/* helpers.c */
/* Return as fork(2) does. The helper runs as the children's user, dies with the launcher, and has
 * none of its descriptors. */
pid_t helper_fork(const char *name);
void helper_report(struct finding finding);
void helpers_receive(void);
void helpers_reap(pid_t pid);

/* guards.c */
/* Read generation= and pool= among the options; returns NULL or the unmet requirement. */
const char *guard_parse(char *const *options, size_t count, struct guard *ret_guard);
/* Signal a running child. A guarded one gets SIGKILL only once it has stopped, and no SIGCONT while
 * it is frozen or ending. */
bool guard_signal(struct child *child, int number);
/* Count the running children that are guarded. */
size_t guards_count(void);
/* Do what is due for guarded children. Returns a timeout for poll(2), after which to call again. */
int guards_check(void);

/* notices.c */
/* Start the readers that are due in these pools, and end those of others. Returns a timeout. */
int notices_poll(uint64_t pools);
/* Kill the child if it is still frozen, and older than the notice. */
void notice_found(uint64_t child_number, uint64_t generation);

/* barriers.c */
struct barrier barrier_of(const struct child *child);
void barrier_add(struct barrier barrier);
/* End the cover of a child that has ended, and add its barrier if it needs one. */
void barrier_note_end(struct child *child);
void barrier_passed(uint64_t number, uint64_t slot);
void barriers_set_deadline(const char *id, uint64_t deadline);
uint64_t barriers_pools(void);
/* Start the helpers that are due. Returns a timeout. */
int barriers_poll(void);

/* lock_holder.c */
/* Start or end the helper of a running child, by whether that should stop and has not. */
void lock_holder_update(struct child *child, bool is_stuck);
void lock_holder_reap(pid_t pid);

/* ledger.c */
void ledger_prepare(const char *socket_path);
/* Add a barrier for each writer that a crashed launcher has left. */
void ledger_recover(void);
/* Record the covered children and the barriers. */
bool ledger_write(void);
void ledger_write_pools(FILE *file);
void ledger_write_barriers(FILE *file);
void ledger_parse_line(const char *line);

/* host_watchdog.c */
/* Take over the open device; returns NULL, or why it is no fence. */
const char *host_watchdog_take(int descriptor);
/* Promise the device to a guarded child whose I/O is synchronous, if it is armed. */
bool host_watchdog_cover(struct child *child);
/* Count the covered children and the barriers. */
size_t host_watchdog_count_writers(void);
/* Stop and close the device, unless it has writers or cannot stop. Returns whether none is held. */
bool host_watchdog_release(void);
/* Before an exit without writers: release the device, or put its reset off. */
void host_watchdog_abandon(void);
/* Feed the device if that is due and allowed. Returns a timeout. */
int host_watchdog_check(struct overdue first);

/* guard_requests.c. The first field of the first three is a child's name. */
/* Guard a bound child, or end that. Options as for `start`. */
void serve_guard(struct request *request);
/* Respond whether its kill waits, its pid if it runs, and the device's fence_ms if it is covered.
 */
void serve_guard_state(struct request *request);
/* Cover it if possible, and respond likewise. */
void serve_cover(struct request *request);
/* Field: take (with the descriptor), keep or release. Responds whether a device is held, its
 * fence_ms and number, and the count of writers. */
void serve_device(struct request *request);

/* confine.c */
/* Build the Landlock ruleset for confine(), or return -1 if unsupported. The caller has entered the
 * launch's directory. ret_failed_path is set to a path that could not be allowed (with errno), or
 * to NULL. */
int confine_prepare(const struct launch *launch, const char **ret_failed_path);
/* Irreversibly sandbox this process and its descendants. */
bool confine(int ruleset);

/* filter.c */
/* Refuse the system calls that reach other VMs in spite of Landlock. Call after confine(). */
bool filter_vm_calls(void);

/* groups.c */
void groups_prepare(void);
/* Move the supervisor out of the unit's cgroup, which must be empty to delegate controllers. */
void groups_enter_leaf(void);
/* Create the child's cgroup; returns whether the requested limits are in force. */
bool group_create(const struct launch *launch);
/* Raise memory.max to `bytes` and set memory.swap.max, where they exist. Fails with errno. */
bool group_raise_memory(const char *id, unsigned long long bytes, const char *swap);
/* Raise cpu.max to `limit`, a quota and the period of the start, where it exists. Likewise. */
bool group_raise_cpu(const char *id, const char *limit);
/* Set cpu.weight and cpuset.cpus, each unless it is empty. Fails with errno, also without them. */
bool group_schedule(const char *id, const char *weight, const char *cpus);
void group_enter(const char *id);
void group_remove(const char *id);

/* requests.c */
/* Return what follows "key=" in an option, or NULL. */
const char *option_value(const char *option, const char *key);
__attribute__((format(printf, 3, 4))) void request_fail(int client, const char *code,
                                                        const char *format, ...);
/* Return the child that the first field names, or respond that there is none. */
struct child *request_require_child(const struct request *request);
void request_serve(int client);
void request_finish_start(struct child *child);
void request_respond(int client, const char *bytes, size_t size, int descriptor);

/* clients.c */
bool clients_listen(const char *path);
/* Serve clients on the socket `path` until told to exit, or until idle (no clients or processes)
 * for `linger` seconds if that is not negative. */
void clients_serve(const char *path, int linger);
uid_t client_get_uid(int client, pid_t *ret_pid);
void client_close(int client);

/* supervisor.c. Both return an exit status; path is the launcher's socket. */
int supervisor_run(const char *path);
int supervisor_insert(const char *path);
/* Give the launcher listening on path its real-time priority. Returns the exit status. */
int supervisor_prioritize(const char *path);

/* upgrade.c */
/* Re-execute the launcher as `program`, preserving its state. Returns only on failure, with
 * errno. */
int upgrade(const char *program, int client);
/* Restore the previous launcher's state from the fd `state`. */
bool upgrade_resume(int state);

/* watchdog.c */
uint64_t watchdog_now_ms(void);
/* Give a launcher (0: this one) the lowest real-time priority. Returns false with errno set. */
bool watchdog_prioritize(pid_t pid);
/* Freeze the children whose deadline has passed and arm the timer for the next one. */
void watchdog_check(void);
/* Set a child's deadline; returns false if it has ended or would outlive the launcher. */
bool watchdog_set(struct child *child, uint64_t deadline);

/* sandbox.c */
/* Execute [landlock=optional] [ro=PATH | rw=PATH]... /PROGRAM [ARGUMENT]...; returns an exit status
 * on failure. */
int sandbox_run(char **arguments);

/* attempts.c */
/* Print a line for each NAME[=TARGET]: "allowed", "refused" or an error. */
int attempts_run(char **arguments);

/* aio.c */
int aio_probe(void);

/* kvm.c */
int kvm_probe(void);

#endif
