// Preloaded by test_logging.py. A node panics when it draws a random 64-bit number.

#include <errno.h>
#include <sys/syscall.h>
#include <unistd.h>

ssize_t getrandom(void *buffer, size_t length, unsigned flags) {
    if (length != 8) return syscall(SYS_getrandom, buffer, length, flags);
    errno = EIO;
    return -1;
}
