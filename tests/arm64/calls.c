/* Makes system calls that a sandbox can forbid, with arm64's numbers and argument orders, and prints the result of each. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/personality.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

static void report(const char *name, long result) {
    printf("%s=%s\n", name, result == -1 ? strerrorname_np(errno) : "ok");
}

static long fork_with(long flags) {
    long child = syscall(SYS_clone, flags | SIGCHLD, 0, 0, 0, 0);
    if (child == 0) _exit(0);
    return child == -1 ? -1 : waitpid(child, NULL, 0);
}

int main(void) {
    struct stat status;
    struct sched_param priority = {.sched_priority = 1};

    report("stat", syscall(SYS_newfstatat, AT_FDCWD, "/", &status, 0));
    report("fork", fork_with(0));
    report("unix", socket(AF_UNIX, SOCK_STREAM, 0));
    report("create", open("/tmp/plain", O_CREAT | O_WRONLY, 0600));

    report("inet", socket(AF_INET, SOCK_STREAM, 0));
    report("clone", fork_with(CLONE_NEWUTS));
    report("unshare", unshare(CLONE_NEWUTS));
    report("chmod", chmod("/tmp/plain", 04700));
    report("tmpfile", open("/tmp", O_TMPFILE | O_WRONLY, 04700));
    report("mmap", (long)mmap(NULL, 1, PROT_WRITE | PROT_EXEC, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0));
    report("personality", personality(ADDR_NO_RANDOMIZE));
    report("chroot", chroot("/"));
    report("write", open("/usr/written", O_CREAT | O_WRONLY, 0600));
    report("realtime", sched_setscheduler(0, SCHED_RR, &priority));
    return 0;
}
