/* Ask and steer woodward, follow what happens, and be one of its services.
 *
 * C99 for Linux, libc alone, no threads, no global state. Link with -lwoodward-client, or compile
 * woodward-client.c with the program.
 *
 * `socket` is the path of a daemon's socket. NULL: WOODWARD_SOCKET names it, or the daemons of this host are
 * looked for and the path says which one is meant. A `path` is a full one ("site/mount") or any end of it that
 * only one child has ("mount").
 */
#ifndef WOODWARD_CLIENT_H
#define WOODWARD_CLIENT_H

#include <stddef.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Why something was not done, in the daemon's words. What does not fit is cut. */
typedef struct woodward_error {
  int code; /* as `woodward` exits: 1 failed, 64 wrong use, 69 no daemon, 75 try again, 77 not permitted; 0:
               done */
  char message[1024]; /* "cannot ...: ..." */
  char hint[512];     /* what a person can do about it, or "" */
  char output[512];   /* if a start failed, the last line of output, or "" */
} woodward_error;

/* One supervisor or worker. Texts that there are none of are "". */
typedef struct woodward_row {
  const char *path;
  const char *kind;        /* supervisor, service, oneshot, unit, task */
  const char *state;       /* waiting, starting, up, backoff, stopping, stopped, done, parked */
  const char *reason;      /* the last change in one clause */
  const char *exit;        /* how it ended last: "exit 1", "SIGKILL" */
  const char *status_text; /* what the service says of itself */
  long pid;                /* main process; 0: none */
  long long generation;
  long restarts;
} woodward_row;

/* Something that happened. Texts that there are none of are "". */
typedef struct woodward_fact {
  long long at;         /* milliseconds since 1970, UTC */
  const char *path;     /* whom it is about; "": the daemon */
  const char *kind;     /* started, ready, ended, restart, parked, ...; dropped: facts were missed */
  const char *text;     /* the clause a person reads */
  long long generation; /* which attempt; 0: none */
  long long dropped;    /* so many were missed, because they were not read fast enough */
} woodward_fact;

/* All rows in start order, or those of `path` (NULL: all) and everything below it. One free() for the whole;
 * NULL: `error`. Waits at most ten seconds for the daemon. `error` may be NULL, here and below. */
woodward_row *woodward_status(const char *socket, const char *path, size_t *count, woodward_error *error);

/* Starts, stops, or restarts as a crash would, uncounted. `reason` (or NULL) is recorded with who asked. With
 * `wait` they return when it is done, however long that takes; without, when it is under way. They return 0, or
 * the code of `error`. */
int woodward_start(const char *socket, const char *path, const char *reason, int wait, woodward_error *error);
int woodward_stop(const char *socket, const char *path, const char *reason, int wait, woodward_error *error);
int woodward_restart(const char *socket, const char *path, const char *reason, int wait, woodward_error *error);

/* Facts about `path` (NULL: everything) from now on, for the loop of the host: poll the descriptor for input,
 * then take facts until there is none. Who also wants to know how things are asks woodward_status() after this.
 */
typedef struct woodward_facts woodward_facts;
woodward_facts *woodward_follow(const char *socket, const char *path, woodward_error *error);
int woodward_facts_fd(const woodward_facts *facts);

/* 1: `fact` is filled in, its texts hold until the next call; 0: none now; -1: the daemon is gone. Never waits.
 */
int woodward_facts_next(woodward_facts *facts, woodward_fact *fact);
void woodward_facts_close(woodward_facts *facts);

/* What a service says of itself, under woodward and under systemd. They return 1, or 0 where nobody listens: by
 * hand. */
int woodward_service_ready(void);              /* ready = { notify = true } */
int woodward_service_alive(void);              /* health = { watchdog = "10s" } */
int woodward_service_status(const char *text); /* shown by `woodward status` */
int woodward_service_stopping(void);

#ifdef __cplusplus
}
#endif

#endif
