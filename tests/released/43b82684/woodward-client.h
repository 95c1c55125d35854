/* Query and control woodward, follow its events, or run as one of its services.
 *
 * C99 for Linux, libc alone, no threads, no global state. Link with -lwoodward-client, or compile
 * woodward-client.c with the program.
 *
 * `socket` is the path of a daemon's socket. If it is NULL, WOODWARD_SOCKET is used. If that is not set,
 * the daemons of this host are searched and the path selects one. A `path` is either complete
 * ("site/mount") or a suffix that matches only one child ("mount").
 */
#ifndef WOODWARD_CLIENT_H
#define WOODWARD_CLIENT_H

#include <stddef.h>

#ifdef __cplusplus
extern "C" {
#endif

/* The daemon's description of a failure. Text that does not fit is truncated. */
typedef struct woodward_error {
  int code; /* an exit code of `woodward`: 0 success, 1 failed, 64 usage, 69 no daemon, 75 try again,
               77 not permitted */
  char message[1024]; /* "cannot ...: ..." */
  char hint[512];     /* how to fix the problem, or "" */
  char output[512];   /* if a start failed, the last line of output, or "" */
} woodward_error;

/* One supervisor or worker. Missing strings are "". */
typedef struct woodward_row {
  const char *path;
  const char *kind;        /* supervisor, service, oneshot, unit, task */
  const char *state;       /* waiting, starting, up, backoff, stopping, stopped, done, parked */
  const char *reason;      /* a short description of the last change */
  const char *exit;        /* the last exit status: "exit 1", "SIGKILL" */
  const char *status_text; /* the status text that the service has reported */
  long pid;                /* main process; 0: none */
  long long generation;
  long restarts;
} woodward_row;

/* An event. Missing strings are "". */
typedef struct woodward_fact {
  long long at;         /* milliseconds since 1970, UTC */
  const char *path;     /* the child that it concerns, or "" for the daemon */
  const char *kind;     /* started, ready, ended, restart, parked, ...; dropped: events were missed */
  const char *text;     /* a description for people */
  long long generation; /* the number of the start attempt, or 0 */
  long long dropped;    /* how many events were missed because they were not read fast enough */
} woodward_fact;

/* Returns the rows of `path` and everything below it, or all rows if `path` is NULL, in start order.
 * Release the result with one free(). On failure, returns NULL and fills in `error`. Waits at most ten
 * seconds for the daemon. `error` may be NULL in all functions. */
woodward_row *woodward_status(const char *socket, const char *path, size_t *count, woodward_error *error);

/* Start, stop or restart a child, without counting toward the restart limit. A restart affects the same
 * siblings as a crash. `reason` may be NULL, and is recorded with the requesting user. With `wait`, the
 * functions return when the operation has finished, however long that takes. Otherwise they return once it
 * has begun. The result is 0, or the code of `error`. */
int woodward_start(const char *socket, const char *path, const char *reason, int wait, woodward_error *error);
int woodward_stop(const char *socket, const char *path, const char *reason, int wait, woodward_error *error);
int woodward_restart(const char *socket, const char *path, const char *reason, int wait, woodward_error *error);

/* The flags of the three functions below. */
enum {
  WOODWARD_NO_WAIT = 1, /* return once the operation has begun */
  WOODWARD_NOW = 2      /* do not wait for busy services */
};

/* Like the three functions above, with flags and a timeout for the whole call. If `seconds` is negative,
 * there is no timeout. When it expires, the result is 75, and the daemon cancels the operation only if it is
 * still waiting for a busy service. */
int woodward_start_with(const char *socket, const char *path, const char *reason, int flags, double seconds,
                        woodward_error *error);
int woodward_stop_with(const char *socket, const char *path, const char *reason, int flags, double seconds,
                       woodward_error *error);
int woodward_restart_with(const char *socket, const char *path, const char *reason, int flags, double seconds,
                          woodward_error *error);

/* Follows new events about `path`, or about everything if it is NULL. In your event loop, poll the
 * descriptor for input, then take events until none is left. If you also need the current state, call
 * woodward_status() after woodward_follow(). */
typedef struct woodward_facts woodward_facts;
woodward_facts *woodward_follow(const char *socket, const char *path, woodward_error *error);
int woodward_facts_fd(const woodward_facts *facts);

/* Takes the next event without blocking. Returns 1 if `fact` was filled in, 0 if no event is available,
 * and -1 if the daemon is gone. The strings are valid until the next call. */
int woodward_facts_next(woodward_facts *facts, woodward_fact *fact);
void woodward_facts_close(woodward_facts *facts);

/* Report the state of a service to woodward or systemd. The functions return 1, or 0 if there is no
 * service manager, as when the program is run manually. */
int woodward_service_ready(void);              /* ready = { notify = true } */
int woodward_service_alive(void);              /* health = { watchdog = "10s" } */
int woodward_service_status(const char *text); /* shown by `woodward status` */
int woodward_service_stopping(void);

/* Declares a service with `busy = { notify = true }` busy (1) or idle (0). Planned stops and restarts wait
 * while it is busy. The last call counts, so calls do not nest. The result is as above. */
int woodward_service_busy(int is_busy);

#ifdef __cplusplus
}
#endif

#endif
