/* Preloaded into a guard, this makes a FIFO answer the ioctls of a watchdog. The FIFO's reader is the timer.
 * The driver rounds the timeout up to an even number of seconds. Two file names select a faulty device. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/watchdog.h>
#include <stdarg.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int timeout = 60, magic_close = WDIOF_MAGICCLOSE;

int open(const char *path, int flags, ...) {
    va_list arguments;
    va_start(arguments, flags);
    int mode = va_arg(arguments, int);
    va_end(arguments);
    if (strstr(path, "watchdog-busy")) {
        errno = EBUSY;
        return -1;
    }
    if (strstr(path, "watchdog-"))
        magic_close = strstr(path, "watchdog-plain") ? 0 : WDIOF_MAGICCLOSE;
    return syscall(SYS_openat, AT_FDCWD, path, flags, mode);
}

int open64(const char *path, int flags, ...) __attribute__((alias("open")));

int ioctl(int fd, unsigned long request, ...) {
    va_list arguments;
    va_start(arguments, request);
    void *argument = va_arg(arguments, void *);
    va_end(arguments);
    struct stat status;
    if (_IOC_TYPE(request) != WATCHDOG_IOCTL_BASE || fstat(fd, &status) != 0 || !S_ISFIFO(status.st_mode))
        return syscall(SYS_ioctl, fd, request, argument);
    switch (request) {
    case WDIOC_GETSUPPORT:
        *(struct watchdog_info *)argument =
            (struct watchdog_info){.options = WDIOF_SETTIMEOUT | magic_close, .identity = "Test Watchdog"};
        return 0;
    case WDIOC_SETTIMEOUT:
        timeout = (*(int *)argument + 1) / 2 * 2;
        return write(fd, "", 1) == 1 ? 0 : -1;
    case WDIOC_GETTIMEOUT:
        *(int *)argument = timeout;
        return 0;
    default:
        errno = ENOTTY;
        return -1;
    }
}
