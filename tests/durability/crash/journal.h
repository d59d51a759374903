// The part of interrupted.c that records each successful file operation, for the tests in syncs/.
//
// INTERRUPT_JOURNAL  the file that gets the entries. Without it, nothing is recorded
// INTERRUPT_AFTER    a pattern such as "rename */CURRENT": SIGKILL after the first operation that matches it
// INTERRUPT_SYNC_MS  a delay before each sync of a segment of the raft log
//
// An entry is a line, and then the first bytes of a write. The fields of the line are separated by tabs:
//
//     operation  thread  inode  offset  number of bytes that follow  path  source of a rename or link
//
// An operation and its entry are made under one lock, so the journal has the real order.

#include <fnmatch.h>
#include <pthread.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>

#define RECORDED_BYTES_MAX (64 * 1024)

struct entry {
    // NULL for a call that changes nothing and makes nothing durable.
    const char *operation;
    const char *source;
    const void *bytes;
    off64_t offset;
    // The absolute path. It is empty if the call is not recorded.
    char path[PATH_MAX];
};

static pthread_mutex_t journal_lock = PTHREAD_MUTEX_INITIALIZER;

// Returns what follows INTERRUPT_BELOW in a path, or NULL if the path is elsewhere.
static const char *below_root(const char *path) {
    const char *root = getenv("INTERRUPT_BELOW");
    if (!path || strncmp(path, root, strlen(root))) return NULL;
    return path + strlen(root);
}

// Finds the absolute path of `path` in the directory `fd`, or of `fd` itself if `path` is NULL.
static void resolve(int fd, const char *path, char found[PATH_MAX]) {
    char link[32];
    if (!path || path[0] != '/') {
        snprintf(link, sizeof link, fd == AT_FDCWD ? "/proc/self/cwd" : "/proc/self/fd/%d", fd);
        if (readlink(link, found, PATH_MAX - 1) < 0) return;
    }
    size_t used = strlen(found);
    if (path) snprintf(found + used, PATH_MAX - used, used ? "/%s" : "%s", path);
}

// Call this before the operation.
static void begin_entry(struct entry *entry, int fd, const char *path) {
    if (!entry->operation || !getenv("INTERRUPT_JOURNAL")) return;
    resolve(fd, path, entry->path);
    if (!below_root(entry->path)) {
        entry->path[0] = '\0';
        return;
    }
    const char *delay_ms = getenv("INTERRUPT_SYNC_MS");
    if (delay_ms && !strcmp(entry->operation, "sync") && !fnmatch("*.segment", entry->path, 0)) {
        usleep(1000 * atoi(delay_ms));
    }
    pthread_mutex_lock(&journal_lock);
}

static void append_entry(const struct entry *entry, size_t written) {
    struct stat status = {0};
    lstat(entry->path, &status);
    size_t len = entry->bytes ? written : 0;
    if (len > RECORDED_BYTES_MAX) len = RECORDED_BYTES_MAX;
    const char *source = below_root(entry->source);
    char line[3 * PATH_MAX];
    int line_len = snprintf(line, sizeof line, "%s\t%ld\t%llu\t%lld\t%zu\t%s\t%s\n", entry->operation,
                            syscall(SYS_gettid), (unsigned long long)status.st_ino, (long long)entry->offset, len,
                            below_root(entry->path), source ? source : "");
    struct iovec parts[] = {{line, line_len}, {(void *)entry->bytes, len}};
    int journal = REAL(open64)(getenv("INTERRUPT_JOURNAL"), O_WRONLY | O_APPEND | O_CLOEXEC);
    if (writev(journal, parts, 2) != (ssize_t)(line_len + len)) abort();
    close(journal);

    const char *last = getenv("INTERRUPT_AFTER");
    snprintf(line, sizeof line, "%s %s", entry->operation, below_root(entry->path));
    if (last && !fnmatch(last, line, 0)) kill(getpid(), SIGKILL);
}

// Call this with the result of the operation, which it returns.
static ssize_t end_entry(const struct entry *entry, ssize_t result) {
    if (!entry->path[0]) return result;
    if (result >= 0 && entry->operation) append_entry(entry, result);
    pthread_mutex_unlock(&journal_lock);
    return result;
}
