// Preloaded by slowness.py and `cargo xtask bench`. Delays syncs, or blocks the file calls below SLOW_DISK_DIRECTORY.
// SLOW_DISK_FILE holds a `struct fault`. A change also applies to the calls that are waiting.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <limits.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

static volatile struct fault {
    int64_t sync_ms;
    int64_t frozen;
} *fault;
static const char *directory;

static int64_t now_us(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1000000 + time.tv_nsec / 1000;
}

static void wait_for_path(const char *path) {
    while (fault && fault->frozen && path && strncmp(path, directory, strlen(directory)) == 0) usleep(5000);
}

static void wait_for_file(int fd) {
    if (!fault || !fault->frozen) return;
    char link[32], path[PATH_MAX] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) > 0) wait_for_path(path);
}

static void wait_for_sync(int fd) {
    wait_for_file(fd);
    int64_t start = now_us(), left;
    while (fault && (left = start + fault->sync_ms * 1000 - now_us()) > 0) usleep(left < 5000 ? left : 5000);
}

// On 64-bit Linux, all arguments and results of these functions are passed in integer registers.
#define WRAP(name, wait)                                           \
    long slow_##name(long, long, long, long, long) __asm__(#name); \
    long slow_##name(long a, long b, long c, long d, long e) {     \
        static long (*_Atomic real)(long, long, long, long, long); \
        if (!real) real = dlsym(RTLD_NEXT, #name);                 \
        wait;                                                      \
        return real(a, b, c, d, e);                                \
    }
#define ON_FILE(name) WRAP(name, wait_for_file(a))
#define ON_PATH(name) WRAP(name, wait_for_path((char *)a))
#define ON_BOTH(name) WRAP(name, wait_for_file(a); wait_for_path((char *)b))

WRAP(fsync, wait_for_sync(a))
WRAP(fdatasync, wait_for_sync(a))
ON_FILE(write)
ON_FILE(writev)
ON_FILE(pwrite64)
ON_FILE(ftruncate64)
ON_PATH(open)
ON_PATH(open64)
ON_PATH(opendir)
ON_PATH(mkdir)
ON_PATH(rename)
ON_PATH(unlink)
ON_BOTH(openat64)
ON_BOTH(unlinkat)

__attribute__((constructor)) static void install(void) {
    directory = getenv("SLOW_DISK_DIRECTORY");
    fault = mmap(NULL, sizeof *fault, PROT_READ, MAP_SHARED, open(getenv("SLOW_DISK_FILE"), O_RDONLY), 0);
}
