/* The program of every service and hook in the ordinary random trees.
 *
 *   service DIR NAME serve HOST PORT [WORD]   Becomes ready after a moment, and then answers probes and clients.
 *   service DIR NAME once                     Exits at once. Both fail instead if DIR/NAME.broken exists.
 *   service DIR NAME note WORD                Appends WORD to DIR/NAME.log, as a hook.
 *   service DIR NAME check                    Succeeds if the service is ready and healthy.
 *
 * A service is alive while it holds the lock on DIR/NAME.lock. DIR/NAME.facts describes its last process.
 *
 *   SIGUSR1 exits with 0       SIGRTMIN exits with 78     SIGHUP notes a reload
 *   SIGUSR2 exits with 3       SIGRTMIN+1 exits with 75   SIGALRM makes the service fail its health checks
 *
 * After SIGTERM or SIGINT it exits with 128 plus the signal, as a Java program does. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/signalfd.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <unistd.h>

static const char *directory, *name;

static int must(int result, const char *what) {
    if (result < 0) {
        perror(what);
        exit(9);
    }
    return result;
}

static const char *file_of(const char *service, const char *ending) {
    static char path[100];
    snprintf(path, sizeof path, "%s/%s.%s", directory, service, ending);
    return path;
}

static int create(const char *ending, int flags) {
    return must(open(file_of(name, ending), O_WRONLY | O_CREAT | O_CLOEXEC | flags, 0666), ending);
}

static void note(const char *word) {
    int log = create("log", O_APPEND);
    dprintf(log, "%s\n", word);
    close(log);
}

static const char *variable(const char *key) {
    const char *value = getenv(key);
    return value ? value : "unset";
}

static void describe(const char *word, mode_t mask) {
    char text[4096] = "";
    int facts = create("new", O_TRUNC);
    dprintf(facts, "pid %d\ncommand_on_restart %s\numask %o\n", getpid(), word, mask);
    dprintf(facts, "nice %d\nworking_directory %s\n", getpriority(PRIO_PROCESS, 0), getcwd(text, sizeof text));
    dprintf(facts, "environment %s\nenvironment_file %s\n", variable("COLOUR"), variable("SHAPE"));
    dprintf(facts, "pass_environment %s\nlisten %s\n", variable("INHERITED"), variable("LISTEN_FDNAMES"));
    dprintf(facts, "private_tmp %d\nharden %d\n", access("/tmp/shared", F_OK), access("/var/tmp/..", W_OK));

    struct stat own = {0};
    stat(file_of(name, "d"), &own);
    dprintf(facts, "directories %d:%d\n", own.st_uid, own.st_gid);

    const char *earlier = getenv("EARLIER");
    dprintf(facts, "order %d\n", earlier ? access(file_of(earlier, "ready"), F_OK) : 0);
    close(facts);

    strcpy(text, file_of(name, "new"));
    must(rename(text, file_of(name, "facts")), "rename");
}

static int listen_at(const void *address, socklen_t size) {
    int s = socket(((const struct sockaddr *)address)->sa_family, SOCK_STREAM, 0), yes = 1;
    setsockopt(s, SOL_SOCKET, SO_REUSEADDR, &yes, sizeof yes);
    must(bind(s, address, size), "bind");
    must(listen(s, 16), "listen");
    return s;
}

static void announce_readiness(void) {
    int ready = create("ready", O_TRUNC);
    dprintf(ready, "is up\n");
    close(ready);
    dprintf(1, "is up\n");

    const char *path = getenv("NOTIFY_SOCKET");
    struct sockaddr_un to = {.sun_family = AF_UNIX};
    if (!path || !getenv("NOTIFIES") || strlen(path) >= sizeof to.sun_path) return;
    memcpy(to.sun_path, path, strlen(path));
    if (*path == '@') to.sun_path[0] = 0;
    socklen_t size = offsetof(struct sockaddr_un, sun_path) + strlen(path);
    must(sendto(socket(AF_UNIX, SOCK_DGRAM, 0), "READY=1", 7, 0, (struct sockaddr *)&to, size), "READY=1");
}

/* Answers a client, an HTTP request, or a GIOP LocateRequest or Request. */
static void answer(int listener) {
    static const char located[] = "GIOP\1\0\1\4\10\0\0\0\1\0\0\0\1\0\0\0";
    static const char returned[] = "GIOP\1\0\1\1\15\0\0\0\0\0\0\0\1\0\0\0\0\0\0\0\0";
    char request[1024] = "";
    int client = accept(listener, NULL, NULL);
    if (client < 0 || read(client, request, sizeof request - 1) <= 0) {
    } else if (!strncmp(request, "GIOP", 4)) {
        int is_call = request[7] == 0;
        send(client, is_call ? returned : located, (is_call ? sizeof returned : sizeof located) - 1, MSG_NOSIGNAL);
    } else if (!strncmp(request, "GET", 3)) {
        dprintf(client, "HTTP/1.1 %d Fine\r\nContent-Length: 0\r\n\r\n", strcasestr(request, "accept: red") ? 202 : 500);
    } else {
        note("served");
    }
    close(client);
}

static int serve(const char *host, int port, int signals) {
    struct sockaddr_in tcp = {.sin_family = AF_INET, .sin_port = htons(port), .sin_addr.s_addr = inet_addr(host)};
    struct sockaddr_un local = {.sun_family = AF_UNIX};
    strcpy(local.sun_path, file_of(name, "probe"));
    unlink(local.sun_path);

    /* A dependent that does not wait for the probe starts during this pause. */
    usleep(100000);
    struct pollfd inputs[] = {
        {signals, POLLIN, 0},
        {listen_at(&tcp, sizeof tcp), POLLIN, 0},
        {listen_at(&local, sizeof local), POLLIN, 0},
        {getenv("LISTEN_FDS") ? 3 : -1, POLLIN, 0},
    };
    announce_readiness();

    for (struct signalfd_siginfo info;;) {
        poll(inputs, 4, -1);
        for (int i = 1; i < 4; i++)
            if (inputs[i].revents) answer(inputs[i].fd);
        if (!inputs[0].revents || read(signals, &info, sizeof info) < 0) continue;

        int signal = info.ssi_signo;
        if (signal == SIGHUP) {
            note("reload");
        } else if (signal == SIGALRM) {
            unlink(file_of(name, "ready"));
            for (int i = 1; i < 3; i++) inputs[i].fd = close(inputs[i].fd) - 1;
        } else {
            unlink(file_of(name, "ready"));
            if (signal == SIGTERM || signal == SIGINT) return 128 + signal;
            return signal == SIGUSR1 ? 0 : signal == SIGUSR2 ? 3 : signal == SIGRTMIN ? 78 : 75;
        }
    }
}

int main(int count, char **words) {
    if (count < 4) return 9;
    directory = words[1], name = words[2];
    /* Services of different users share the files. */
    mode_t mask = umask(0);

    if (!strcmp(words[3], "note")) return note(words[4]), 0;
    if (!strcmp(words[3], "check")) return access(file_of(name, "ready"), F_OK) != 0;

    sigset_t handled;
    sigemptyset(&handled);
    int all[] = {SIGTERM, SIGINT, SIGUSR1, SIGUSR2, SIGHUP, SIGALRM, SIGRTMIN, SIGRTMIN + 1};
    for (size_t i = 0; i < sizeof all / sizeof *all; i++) sigaddset(&handled, all[i]);
    sigprocmask(SIG_BLOCK, &handled, NULL);
    signal(SIGPIPE, SIG_IGN);

    unlink(file_of(name, "ready"));
    describe(count > 6 ? words[6] : "first", mask);
    if (access(file_of(name, "broken"), F_OK) == 0) return note("start"), 1;
    if (!strcmp(words[3], "once")) {
        note("start");
        return create("ready", 0) < 0;
    }

    struct flock lock = {.l_type = F_WRLCK, .l_whence = SEEK_SET};
    note(fcntl(create("lock", 0), F_SETLK, &lock) == 0 ? "start" : "TWICE");
    return serve(words[4], atoi(words[5]), signalfd(-1, &handled, 0));
}
