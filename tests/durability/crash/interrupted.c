// A library for LD_PRELOAD that interrupts a process at one of its file operations. It counts the calls
// of all threads that change or sync something below a directory.
//
// INTERRUPT_BELOW  the directory, as an absolute path
// INTERRUPT_KINDS  the kinds of operations that count. s: syncs. g: needs space. c: other changes
// INTERRUPT_AT     the number of the operation, from 1
// INTERRUPT_HOW    kill: SIGKILL. once: ENOSPC. full: ENOSPC, also for all later operations that count
// INTERRUPT_TRACE  a file that gets one line for each operation: its kind, its number or 0, and more.
//                  Without it, no operation counts
//
// An interrupted write of several pages writes half of them first. journal.h has more variables.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/sendfile.h>
#include <unistd.h>

#define PAGE_BYTES 4096
#define CREATION(path) (access(path, F_OK) ? 'g' : 'c')
#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

#include "journal.h"

static long count;

// Counts an operation on `path`, or else on `fd`. Returns whether to interrupt it.
static int is_interrupted(const char *name, int fd, const char *path, char kind) {
    if (!getenv("INTERRUPT_TRACE")) return 0;
    char link[32], found[PATH_MAX] = "";
    if (!path || path[0] != '/') {
        snprintf(link, sizeof link, fd == AT_FDCWD ? "/proc/self/cwd" : "/proc/self/fd/%d", fd);
        if (readlink(link, found, sizeof found - 1) < 0) return 0;
        path = found;
    }
    const char *below = getenv("INTERRUPT_BELOW"), *how = getenv("INTERRUPT_HOW");
    if (strncmp(path, below, strlen(below))) return 0;
    long at = atol(getenv("INTERRUPT_AT"));
    long number = strchr(getenv("INTERRUPT_KINDS"), kind) ? __atomic_add_fetch(&count, 1, __ATOMIC_SEQ_CST) : 0;
    int trace = REAL(open64)(getenv("INTERRUPT_TRACE"), O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
    dprintf(trace, "%c %ld %s %s\n", kind, number, name, path + strlen(below));
    close(trace);
    return number == at || (number > at && strcmp(how, "once"));
}

static int interrupt(void) {
    if (!strcmp(getenv("INTERRUPT_HOW"), "kill")) kill(getpid(), SIGKILL);
    // Other threads have time to begin waiting for the operation.
    usleep(20000);
    errno = ENOSPC;
    return -1;
}

// The last arguments are fields of the entry for the journal.
#define WRAP(type, name, parameters, arguments, fd, path, kind, ...)   \
    type name parameters {                                             \
        if (is_interrupted(#name, fd, path, kind)) return interrupt(); \
        struct entry entry = {__VA_ARGS__};                            \
        begin_entry(&entry, fd, path);                                 \
        return end_entry(&entry, REAL(name) arguments);                \
    }

WRAP(int, fsync, (int fd), (fd), fd, NULL, 's', .operation = "sync")
WRAP(int, fdatasync, (int fd), (fd), fd, NULL, 's', .operation = "sync")
// It neither writes the size of the file nor flushes the cache of the disk, so the journal omits it.
WRAP(int, sync_file_range, (int fd, off64_t at, off64_t len, unsigned flags), (fd, at, len, flags), fd, NULL, 's',
     .operation = NULL)
WRAP(int, ftruncate64, (int fd, off64_t len), (fd, len), fd, NULL, 'c', .operation = "truncate", .offset = len)
WRAP(int, mkdir, (const char *path, mode_t mode), (path, mode), AT_FDCWD, path, CREATION(path), .operation = "create")
WRAP(int, rename, (const char *from, const char *to), (from, to), AT_FDCWD, to, 'g', .operation = "rename",
     .source = from)
WRAP(int, linkat, (int in, const char *from, int fd, const char *to, int flags), (in, from, fd, to, flags), fd, to, 'g',
     .operation = "link", .source = from)
WRAP(int, rmdir, (const char *path), (path), AT_FDCWD, path, 'c', .operation = "remove")
WRAP(int, unlink, (const char *path), (path), AT_FDCWD, path, 'c', .operation = "remove")
WRAP(int, unlinkat, (int fd, const char *path, int flags), (fd, path, flags), fd, path, 'c', .operation = "remove")
WRAP(ssize_t, copy_file_range, (int from, off64_t *in, int to, off64_t *out, size_t len, unsigned flags),
     (from, in, to, out, len, flags), to, NULL, 'g', .operation = "write")
WRAP(ssize_t, sendfile64, (int to, int from, off64_t *in, size_t len), (to, from, in, len), to, NULL, 'g',
     .operation = "write")

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int mode = flags & O_CREAT ? va_arg(rest, int) : 0;
    va_end(rest);
    if (flags & (O_CREAT | O_TRUNC) && is_interrupted("create", AT_FDCWD, path, CREATION(path))) return interrupt();
    struct entry entry = {.operation = flags & (O_CREAT | O_TRUNC) ? "create" : NULL};
    begin_entry(&entry, AT_FDCWD, path);
    if (entry.path[0] && !access(path, F_OK)) entry.operation = flags & O_TRUNC ? "truncate" : NULL;
    return end_entry(&entry, REAL(open64)(path, flags, mode));
}

ssize_t write(int fd, const void *bytes, size_t len) {
    if (is_interrupted("write", fd, NULL, 'g')) {
        REAL(write)(fd, bytes, len / 2 / PAGE_BYTES * PAGE_BYTES);
        return interrupt();
    }
    // The offset is left out. The files in which it matters are written with pwrite64.
    struct entry entry = {.operation = "write", .bytes = bytes};
    begin_entry(&entry, fd, NULL);
    return end_entry(&entry, REAL(write)(fd, bytes, len));
}

ssize_t pwrite64(int fd, const void *bytes, size_t len, off64_t at) {
    if (is_interrupted("write", fd, NULL, 'g')) {
        REAL(pwrite64)(fd, bytes, len / 2 / PAGE_BYTES * PAGE_BYTES, at);
        return interrupt();
    }
    struct entry entry = {.operation = "write", .bytes = bytes, .offset = at};
    begin_entry(&entry, fd, NULL);
    return end_entry(&entry, REAL(pwrite64)(fd, bytes, len, at));
}
