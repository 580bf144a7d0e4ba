// Preloaded by measure_instructions.py. After SIGUSR2, the monotonic clock stands still and no timer fires.

#define _GNU_SOURCE
#include <errno.h>
#include <signal.h>
#include <sys/epoll.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// The kernel compares absolute deadlines with its own clock. Ours is ahead, so that they never pass.
#define AHEAD_SECONDS 86400

static volatile sig_atomic_t is_frozen;
static struct timespec frozen_at;

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_MONOTONIC) {
        time->tv_sec += AHEAD_SECONDS;
        if (is_frozen) *time = frozen_at;
    }
    return result;
}

// Neither a timeout nor SIGCONT causes an extra iteration of an event loop.
int epoll_wait(int epoll, struct epoll_event *events, int capacity, int timeout_ms) {
    int ready;
    do {
        ready = epoll_pwait(epoll, events, capacity, is_frozen && timeout_ms > 0 ? -1 : timeout_ms, NULL);
    } while (ready < 0 && errno == EINTR);
    return ready;
}

// A thread that sleeps between periodic work, such as the dashboard's sampler, does not wake again.
int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *left) {
    int error = syscall(SYS_clock_nanosleep, clock, flags, time, left) ? errno : 0;
    while (is_frozen) pause();
    return error;
}

static void freeze(int number) {
    (void)number;
    clock_gettime(CLOCK_MONOTONIC, &frozen_at);
    is_frozen = 1;
}

__attribute__((constructor)) static void install(void) { signal(SIGUSR2, freeze); }
