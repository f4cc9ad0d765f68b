// Usage: slow_fsync MICROSECONDS PROGRAM [ARGUMENT...]
//
// Runs a program so that each fsync and fdatasync of it and its descendants takes that much longer, as on a cloud's
// network disk. A seccomp filter holds these calls until this process lets them go on. Unlike LD_PRELOAD, that also
// reaches Go programs, which do not call libc. It needs Linux 5.19, and no privileges.
#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <signal.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { MOST_HELD = 4096, NANOS_PER_SECOND = 1000000000 };

// The calls that are held, in a ring. All wait equally long, so the oldest is due first.
static struct call {
    uint64_t id;
    int64_t due;
} held[MOST_HELD];
static size_t oldest;
static size_t held_count;

static int64_t now(void) {
    struct timespec time;
    if (clock_gettime(CLOCK_MONOTONIC, &time) < 0) err(1, "cannot read the clock");
    return (int64_t)time.tv_sec * NANOS_PER_SECOND + time.tv_nsec;
}

// Returns the descriptor on which the calls arrive.
static int intercept_syncs(void) {
    struct sock_filter steps[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
    };
    struct sock_fprog filter = {.len = sizeof steps / sizeof steps[0], .filter = steps};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) < 0) err(1, "cannot set no_new_privs");
    // As with a real disk, a signal does not interrupt a call that is held.
    unsigned flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    int listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &filter);
    if (listener < 0) err(1, "cannot install the seccomp filter");
    return listener;
}

static pid_t start(char **command) {
    pid_t child = fork();
    if (child < 0) err(1, "cannot fork");
    if (child > 0) return child;
    if (prctl(PR_SET_PDEATHSIG, SIGKILL) < 0) err(1, "cannot tie the program to this process");
    execvp(command[0], command);
    err(127, "cannot run %s", command[0]);
}

// Here and in `release_oldest`, ENOENT means that the caller no longer waits.
static void hold_next(int listener, int64_t delay) {
    struct seccomp_notif call = {0};
    if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call) < 0) {
        if (errno == ENOENT) return;
        err(1, "cannot receive a call");
    }
    if (held_count == MOST_HELD) errx(1, "more than %d calls at once", MOST_HELD);
    held[(oldest + held_count) % MOST_HELD] = (struct call){.id = call.id, .due = now() + delay};
    held_count++;
}

static void release_oldest(int listener) {
    struct seccomp_notif_resp answer = {.id = held[oldest].id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
    if (ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &answer) < 0 && errno != ENOENT) err(1, "cannot release a call");
    oldest = (oldest + 1) % MOST_HELD;
    held_count--;
}

static void delay_until_exit(int listener, pid_t child, int64_t delay) {
    int exited = syscall(SYS_pidfd_open, child, 0);
    if (exited < 0) err(1, "cannot watch the program");
    if (prctl(PR_SET_TIMERSLACK, 1) < 0) err(1, "cannot make timers exact");
    for (;;) {
        int64_t left = held_count > 0 ? held[oldest].due - now() : NANOS_PER_SECOND;
        if (left <= 0) {
            release_oldest(listener);
            continue;
        }
        struct timespec timeout = {.tv_sec = left / NANOS_PER_SECOND, .tv_nsec = left % NANOS_PER_SECOND};
        struct pollfd events[] = {{.fd = exited, .events = POLLIN}, {.fd = listener, .events = POLLIN}};
        if (ppoll(events, 2, &timeout, NULL) < 0) err(1, "cannot wait for calls");
        if (events[0].revents) return;
        if (events[1].revents & POLLIN) hold_next(listener, delay);
    }
}

int main(int argc, char **argv) {
    if (argc < 3) errx(2, "usage: slow_fsync MICROSECONDS PROGRAM [ARGUMENT...]");
    char *rest;
    int64_t micros = strtoll(argv[1], &rest, 10);
    if (*rest || micros < 1 || micros > 1000000) errx(2, "expected 1 to 1000000 microseconds, found %s", argv[1]);

    int listener = intercept_syncs();
    pid_t child = start(argv + 2);
    delay_until_exit(listener, child, micros * 1000);
    int status;
    if (waitpid(child, &status, 0) < 0) err(1, "cannot wait for the program");
    return WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status);
}
