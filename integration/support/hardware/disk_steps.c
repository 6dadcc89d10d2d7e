/* A library for LD_PRELOAD that pauses a thread before each sync and after each change of a name.
 * It also sees the calls of RocksDB. power_cuts.py compiles it, and listens at SOCKET_PATH. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#define REAL(function) ((__typeof__(&function))dlsym(RTLD_NEXT, #function))

/* Reports a step, and waits until the test closes the connection. */
static void pause_at(const char *call, const char *path) {
    struct sockaddr_un address = {AF_UNIX, SOCKET_PATH};
    char text[PATH_MAX + 16];
    int connection = socket(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0);

    if (connect(connection, (struct sockaddr *)&address, sizeof address) == 0) {
        snprintf(text, sizeof text, "%s %s", call, path);
        send(connection, text, strlen(text), MSG_NOSIGNAL);
        while (read(connection, text, 1) < 0 && errno == EINTR) {
        }
    }
    close(connection);
}

static void pause_before_sync(int descriptor) {
    char entry[32];
    char path[PATH_MAX] = "";

    snprintf(entry, sizeof entry, "/proc/self/fd/%d", descriptor);
    if (readlink(entry, path, sizeof path - 1) > 0) {
        pause_at("sync", path);
    }
}

static int pause_after(const char *call, const char *path, int result) {
    if (result == 0) {
        pause_at(call, path);
    }
    return result;
}

int fsync(int descriptor) {
    pause_before_sync(descriptor);
    return REAL(fsync)(descriptor);
}

int fdatasync(int descriptor) {
    pause_before_sync(descriptor);
    return REAL(fdatasync)(descriptor);
}

int rename(const char *source, const char *target) {
    return pause_after("rename", target, REAL(rename)(source, target));
}

int renameat(int from, const char *source, int to, const char *target) {
    return pause_after("rename", target, REAL(renameat)(from, source, to, target));
}

int link(const char *source, const char *target) {
    return pause_after("link", target, REAL(link)(source, target));
}

int unlink(const char *path) {
    return pause_after("unlink", path, REAL(unlink)(path));
}

int unlinkat(int directory, const char *path, int flags) {
    return pause_after("unlink", path, REAL(unlinkat)(directory, path, flags));
}
