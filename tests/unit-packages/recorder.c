/* Replaces every program of a package. It records how it was started, and exits successfully.
 *
 * It writes a file in /records/SIDE, where SIDE is the first word of /records/side. The file contains the
 * cgroup, the directory, "UID GID UMASK", the number of arguments, the arguments and the environment, each
 * followed by a NUL. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <time.h>
#include <unistd.h>

extern char **environ;

static void ready(void) {
    const char *path = getenv("NOTIFY_SOCKET");
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    if (!path || strlen(path) >= sizeof address.sun_path) return;
    strcpy(address.sun_path, path);
    if (path[0] == '@') address.sun_path[0] = 0;
    int out = socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    socklen_t length = offsetof(struct sockaddr_un, sun_path) + strlen(path);
    sendto(out, "READY=1", 7, MSG_NOSIGNAL, (struct sockaddr *)&address, length);
    close(out);
}

int main(int count, char **words) {
    char side[32] = "", group[4096] = "", name[96], new[96], directory[4096] = "";
    FILE *in = fopen("/records/side", "r");
    if (!in || fscanf(in, "%31s", side) != 1) return 3;
    fclose(in);
    if ((in = fopen("/proc/self/cgroup", "r"))) {
        group[fread(group, 1, sizeof group - 1, in)] = 0;
        fclose(in);
    }
    if (!getcwd(directory, sizeof directory)) directory[0] = 0;
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    snprintf(name, sizeof name, "/records/%s/%lld.%09ld-%d", side, (long long)now.tv_sec, now.tv_nsec, getpid());
    snprintf(new, sizeof new, "%s.new", name);
    mode_t mask = umask(0);
    FILE *out = fopen(new, "w");
    if (!out) return 4;
    fprintf(out, "%s%c%s%c%d %d %04o%c%d%c", group, 0, directory, 0, getuid(), getgid(), mask, 0, count, 0);
    for (int at = 0; at < count; at++) fprintf(out, "%s%c", words[at], 0);
    for (char **entry = environ; *entry; entry++) fprintf(out, "%s%c", *entry, 0);
    if (fclose(out) != 0 || rename(new, name) != 0) return 5;
    ready();
    return 0;
}
