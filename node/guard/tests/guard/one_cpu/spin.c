/* Preloaded into a guard, this imitates a busy-wait in the kernel for a thread of ordinary priority.
 * A process whose name is that of a file in SPIN_DIR removes the file in its next recv(2), and then spins until it is demoted. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

/* The test fails after this time instead of hanging the machine. */
#define SECONDS_MAX 5

static char directory[1024];

/* The guard's helpers overwrite their environment with a title. */
__attribute__((constructor)) static void read_environment(void) {
    const char *value = getenv("SPIN_DIR");
    snprintf(directory, sizeof directory, "%s", value ? value : "/nonexistent");
}

static int is_realtime(void) {
    struct sched_param parameters;
    return sched_getparam(0, &parameters) == 0 && parameters.sched_priority > 0;
}

ssize_t recv(int fd, void *buffer, size_t length, int flags) {
    ssize_t received = syscall(SYS_recvfrom, fd, buffer, length, flags, NULL, NULL);
    if (received < 0) {
        return received;
    }

    char name[16], trigger[sizeof directory + sizeof name + 1];
    prctl(PR_GET_NAME, name);
    snprintf(trigger, sizeof trigger, "%s/%s", directory, name);
    if (unlink(trigger) == 0) {
        time_t end = time(NULL) + SECONDS_MAX;
        while (is_realtime() && time(NULL) < end) {
        }
    }
    return received;
}
