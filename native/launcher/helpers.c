#include "launcher.h"

#include <fcntl.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

/* Any call on a pool can hang, so the launcher leaves them to short-lived forks of itself. They
 * send their findings through one pipe. What a full pipe or an upgrade loses, the next one finds.
 */

enum { FINDINGS_FD = 3 };

static int findings_writer = -1;

static void close_all_but_findings(void)
{
    long limit = sysconf(_SC_OPEN_MAX);

    for (int descriptor = 0; descriptor < FINDINGS_FD; descriptor++)
        (void)close(descriptor);
#ifdef SYS_close_range
    if (syscall(SYS_close_range, FINDINGS_FD + 1U, ~0U, 0U) == 0)
        return;
#endif
    for (int descriptor = FINDINGS_FD + 1; descriptor < limit; descriptor++)
        (void)close(descriptor);
}

pid_t helper_fork(const char *name)
{
    pid_t parent = getpid(), pid;
    int ends[2];

    if (launcher.findings < 0) {
        if (pipe2(ends, O_CLOEXEC | O_NONBLOCK) != 0)
            return -1;
        launcher.findings = ends[0];
        findings_writer = ends[1];
    }
    if ((pid = fork()) != 0)
        return pid;
    if (dup2(findings_writer, FINDINGS_FD) != FINDINGS_FD)
        _exit(EXIT_FAILURE);
    close_all_but_findings();
    (void)prctl(PR_SET_NAME, name);
    if (!process_enter_identity())
        _exit(EXIT_FAILURE);
    process_die_with_parent(parent);
    return 0;
}

void helper_report(struct finding finding)
{
    (void)!write(FINDINGS_FD, &finding, sizeof finding);
}

void helpers_receive(void)
{
    struct finding finding;

    while (read(launcher.findings, &finding, sizeof finding) == (ssize_t)sizeof finding)
        if (finding.kind == NOTICE_FOUND)
            notice_found(finding.number, finding.value);
        else
            barrier_passed(finding.number, finding.value);
}

void helpers_reap(pid_t pid)
{
    lock_holder_reap(pid);
    for (int i = 0; i < MAX_POOLS; i++) {
        if (launcher.pools[i].reader == pid)
            launcher.pools[i].reader = 0;
        if (launcher.pools[i].barrier_helper == pid)
            launcher.pools[i].barrier_helper = 0;
    }
}
