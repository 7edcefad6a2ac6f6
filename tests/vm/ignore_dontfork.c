/* In User-mode Linux 6.1, a child keeps the parent's MADV_DONTFORK pages, and they hide its own later mappings at those addresses.
 * An init would then read the timer page of another task. The guard uses that advice only to avoid lock contention. */
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

int madvise(void *address, size_t length, int advice) {
    return advice == MADV_DONTFORK ? 0 : (int)syscall(SYS_madvise, address, length, advice);
}
