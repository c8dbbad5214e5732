#include "launcher.h"
#include "seccomp.h"

#include <fcntl.h>
#include <linux/netlink.h>
#include <linux/sockios.h>
#include <sched.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <unistd.h>

/* All VMs have one uid, so the kernel lets each do to the others whatever Landlock does not govern.
 * On Linux 6.1 that is everything but opening, creating and removing files, and tracing. This
 * filter refuses the rest. It names what it refuses, because the needs of QEMU and its libraries
 * vary, but treats calls from Linux 5.1 on as unknown: kernels keep adding ways to the same end.
 * That includes io_uring, whose requests no filter sees. */

enum {
    FIRST_NEW_CALL = 424, /* From here on, all architectures have the same numbers. */
    CLOSE_RANGE = 436,
    FACCESSAT2 = 439,
    EPOLL_PWAIT2 = 441,
    SOCKET_TYPE_MASK = 0xf,
    NAMESPACES = CLONE_NEWUSER | CLONE_NEWNS | CLONE_NEWNET | CLONE_NEWPID | CLONE_NEWIPC |
        CLONE_NEWUTS | CLONE_NEWCGROUP,
};

#define IF(value, then, otherwise) BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, (value), (then), (otherwise))
#define MASK(bits) BPF_STMT(BPF_ALU | BPF_AND | BPF_K, (bits))
#define REFUSE BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | EACCES)
#define PERMIT_IF(value) IF(value, 0, 1), PERMIT
#define REFUSE_IF(value) IF(value, 0, 1), REFUSE
#define NEVER(call) REFUSE_IF(SYS_##call)
/* 0 is the caller, or its process group, which has a session of its own. */
#define ONLY_ON_ITSELF(call)                                                                       \
    IF(SYS_##call, 0, 6), LOAD(args[0]), PERMIT_IF(0), PERMIT_IF(own_pid), REFUSE
/* Landlock takes O_RDONLY | O_TRUNC for reading. It does not check the access mode 3 at all, which
 * opens a device such as a VFIO group for ioctls. */
#define OPEN(call, flags)                                                                          \
    IF(SYS_##call, 0, 8), LOAD(args[flags]), MASK(O_ACCMODE | O_TRUNC),                            \
        REFUSE_IF(O_RDONLY | O_TRUNC), MASK(O_ACCMODE), REFUSE_IF(O_ACCMODE), PERMIT
/* The launcher and the network service have packet sockets, and a datagram socket can send to any
 * path. Stream sockets are needed for NBD; the node keeps those of other VMs out of reach. */
#define ONLY_UNIX_STREAMS                                                                          \
    IF(AF_UNIX, 0, 4), LOAD(args[1]), MASK(SOCKET_TYPE_MASK), PERMIT_IF(SOCK_STREAM), REFUSE

bool filter_vm_calls(void)
{
    const uint32_t own_pid = (uint32_t)getpid();
    /* clang-format off */
    struct sock_filter rules[] = {
        LOAD_NATIVE_CALL,
        /* First, because each exit of a vCPU passes here. The first two name a process to signal.
         * With a neighbour's MAC address, a tap would take its frames off the bridge. */
        IF(SYS_ioctl, 0, 8), LOAD(args[1]),
            REFUSE_IF(FIOSETOWN), REFUSE_IF(SIOCSPGRP), REFUSE_IF(SIOCSIFHWADDR), PERMIT,
        PERMIT_IF(CLOSE_RANGE), PERMIT_IF(FACCESSAT2), PERMIT_IF(EPOLL_PWAIT2),
        BPF_JUMP(BPF_JMP | BPF_JGE | BPF_K, FIRST_NEW_CALL, 0, 1), DENY,
        /* Files. swtpm needs fchmod, which takes a file that Landlock has let it open. */
        OPEN(openat, 2), NEVER(truncate), NEVER(fchmodat), NEVER(fchown), NEVER(fchownat),
        NEVER(utimensat), NEVER(setxattr), NEVER(lsetxattr), NEVER(fsetxattr), NEVER(removexattr),
        NEVER(lremovexattr), NEVER(fremovexattr), NEVER(open_by_handle_at),
        NEVER(inotify_add_watch), NEVER(fanotify_init),
#ifdef __x86_64__
        OPEN(open, 1), NEVER(chmod), NEVER(chown), NEVER(lchown), NEVER(utime), NEVER(utimes),
        NEVER(futimesat), NEVER(uselib),
#endif
        IF(SYS_fcntl, 0, 10), LOAD(args[1]),
            REFUSE_IF(F_SETOWN), REFUSE_IF(F_SETOWN_EX), REFUSE_IF(F_SETLEASE), REFUSE_IF(F_NOTIFY),
            PERMIT,
        /* Sockets. Ceph's client lists the host's addresses; other netlink families list sockets. */
        IF(SYS_socket, 0, 16), LOAD(args[0]), PERMIT_IF(AF_INET), PERMIT_IF(AF_INET6),
            IF(AF_NETLINK, 0, 4), LOAD(args[2]), PERMIT_IF(NETLINK_ROUTE), REFUSE,
            ONLY_UNIX_STREAMS,
        IF(SYS_socketpair, 0, 7), LOAD(args[0]), ONLY_UNIX_STREAMS,
        /* Processes */
        ONLY_ON_ITSELF(kill), ONLY_ON_ITSELF(tgkill), ONLY_ON_ITSELF(tkill),
        ONLY_ON_ITSELF(rt_sigqueueinfo), ONLY_ON_ITSELF(rt_tgsigqueueinfo),
        ONLY_ON_ITSELF(prlimit64), ONLY_ON_ITSELF(sched_setaffinity), ONLY_ON_ITSELF(sched_setattr),
        ONLY_ON_ITSELF(sched_setparam), ONLY_ON_ITSELF(sched_setscheduler),
        NEVER(setpriority), NEVER(ioprio_set), NEVER(ptrace), NEVER(process_vm_readv),
        NEVER(process_vm_writev), NEVER(kcmp), NEVER(migrate_pages), NEVER(move_pages),
        NEVER(perf_event_open), NEVER(bpf), NEVER(unshare), NEVER(setns),
        IF(SYS_clone, 0, 5), LOAD(args[0]), MASK(NAMESPACES), PERMIT_IF(0), REFUSE,
        /* What all processes of a user share */
        NEVER(add_key), NEVER(request_key), NEVER(keyctl), NEVER(mq_open), NEVER(mq_unlink),
        NEVER(shmget), NEVER(shmat), NEVER(shmctl), NEVER(semget), NEVER(semop), NEVER(semtimedop),
        NEVER(semctl), NEVER(msgget), NEVER(msgsnd), NEVER(msgrcv), NEVER(msgctl),
        PERMIT,
    };
    /* clang-format on */
    struct sock_fprog program = {.len = sizeof rules / sizeof rules[0], .filter = rules};

    /* `novacron doctor` reports a host on whose architecture VMs run without the filter. */
    return ARCHITECTURE == 0 || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program) == 0;
}
