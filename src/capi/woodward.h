/* Embeds a supervision tree in this program. The tree supervises services (processes) and tasks (functions) by the same rules.
 *
 * The tree is defined in a file with the format that `woodward run` reads. Children with `kind = "task"` are functions of this
 * program. Link with `pkg-config --libs woodward`, or use `find_package(woodward)` in CMake. For C++, use woodward.hpp.
 *
 *   woodward_host *host = woodward_host_read("site.toml", error, sizeof error);
 *   if (host == NULL) ...
 *   woodward_host_task(host, "mount", mount, &encoder);
 *   if (woodward_host_start(host, error, sizeof error) == 0) woodward_host_ended(host, -1);
 *   if (woodward_host_finish(host, error, sizeof error) != 0) {
 *     fprintf(stderr, "%s\n", error);
 *     exit(1);
 *   }
 *   woodward_host_free(host);
 *
 * Services stop in order when the process that started the tree exits, for any reason, so daemonize before you create the host. The
 * library installs no signal handlers and does not reap the program's own child processes.
 *
 * The parent of the services is the executable woodward-keeper, which is installed with the library. No code of the program runs in
 * it. If the environment variable WOODWARD_KEEPER is set, the library uses that file, and the start fails if it cannot. Otherwise
 * the library searches these places in order:
 *
 * 1. The directory of the shared library, first in its subdirectory `woodward`.
 * 2. The directory of the program, in the same way.
 * 3. For the static library, the path at which the keeper was installed with it.
 * 4. The directories in PATH.
 *
 * The library skips a keeper of another version, whose protocol may differ. It also skips one that is not owned by root, the
 * current user, or the owner of the program or the library. A setuid, setgid or file-capability program uses only places 1 and 3,
 * because its caller controls the others.
 *
 * Without a usable keeper, the tree still starts, with a warning on standard error and a `keeper_fallback` event:
 *
 * - The keeper is then a second copy of the program. The constructors of its shared libraries run again, but main() does not. With
 *   the shared library, services cannot have a sandbox, a console or a separate stderr.
 * - If the program cannot be executed again either, for example because it is setuid and uses the shared library, the keeper is a
 *   thread. Services then keep running if the program is killed, and woodward_host_outlive() is refused.
 *
 * The tree cannot have a [failover] table, a `container`, a `unit`, a `mount` or `ready.service`, because these need `woodward
 * run`. Its relative paths refer to the working directory at its start, even after chdir(). That needs the system call unshare,
 * which Docker's default seccomp profile forbids, so use absolute paths if the program changes its directory there. Tasks, probes
 * and listeners share the program's current directory and umask.
 *
 * The library's own threads block asynchronous signals. Tasks, probes and listeners get the signal mask of the thread that called
 * woodward_host_start(), and services start with an empty mask. A program may block its stop signals before that call and receive
 * them with sigwait(). A process that a task starts then inherits the mask, so reset it with posix_spawnattr_setsigmask().
 *
 * A host belongs to the process that created it. In a forked child, functions fail and woodward_host_free() does nothing.
 *
 * Functions may be called from any thread. For a given host, do not call the setup functions (up to and including
 * woodward_host_start) or woodward_host_free concurrently.
 *
 * Functions that take an `error` buffer write a NUL-terminated message to it, truncated to `size` bytes. `error` may be NULL.
 * The library copies all strings that are passed to it.
 */
#ifndef WOODWARD_H
#define WOODWARD_H

#include <stddef.h>

#ifdef __cplusplus
extern "C" {
#endif

typedef struct woodward_host woodward_host;
typedef struct woodward_task woodward_task;

/* The function of a task. It is called in its own thread, with the default pthread attributes, each time the task starts. Calls
 * never overlap, even if the previous call ignored a stop request. Return 0 if the work is complete. Any other value counts as a
 * crash, and so do pthread_exit() and a cancellation. No callback may throw a C++ exception; woodward.hpp catches them. The
 * instances of a template share their function, so they run one at a time.
 *
 * A call that has not returned two seconds after the task's `shutdown` timeout is abandoned. The next start waits five seconds
 * for it. From then on, starts fail until it has returned, and count toward the restart limit. */
typedef int (*woodward_body)(woodward_task *task, void *data);

/* A readiness or health probe. Return 0 on success. It is called in a library thread, and is not called again until it returns.
 * It fails in the same ways as a task. */
typedef int (*woodward_probe)(void *data);

/* One line of `woodward events`. The event and its strings are valid only during the call. Later releases may append fields. */
typedef struct woodward_event {
  long long seq;        /* increases by one with each event */
  long long at;         /* milliseconds since 1970 (UTC) */
  long long incident;   /* shared by all events that have the same cause */
  long long generation; /* the run of the child, or 0 */
  const char *path;     /* the child, such as "site/mount", or "" */
  const char *kind;     /* such as "started", "ended" or "restart" */
  const char *text;     /* the description for operators, with the last output of a failed process */
  const char *json;     /* the whole event, as `woodward events --json` prints it */
} woodward_event;

/* A function that receives events. It is called in a library thread, with one event at a time and in order. */
typedef void (*woodward_listener)(const woodward_event *event, void *data);

/* How a tree has ended. */
typedef enum woodward_end {
  WOODWARD_END_RUNNING = 0,   /* It has not ended. */
  WOODWARD_END_STOPPED = 1,   /* The program or an operator stopped it. */
  WOODWARD_END_SHUTDOWN = 2,  /* Its significant children have exited (`auto_shutdown`). */
  WOODWARD_END_ESSENTIAL = 3, /* An `essential` child has exited; see woodward_host_exit_status(). */
  WOODWARD_END_GAVE_UP = 4,   /* The root exceeded its restart limit. */
  WOODWARD_END_LOST = 5       /* The keeper was killed, supervision failed, or the tree was never started. */
} woodward_end;

/* Reads a tree file. On failure, returns NULL and writes every problem and its location to `error`. */
woodward_host *woodward_host_read(const char *file, char *error, size_t size);

/* Like woodward_host_read(), but parses the tree from a string. */
woodward_host *woodward_host_parse(const char *text, char *error, size_t size);

/* Like the two functions above, but also set variables of the tree, as `woodward run --var` does. `variables` is a list of
 * "NAME=VALUE" strings that ends with NULL. */
woodward_host *woodward_host_read_with(const char *file, const char *const *variables, char *error, size_t size);
woodward_host *woodward_host_parse_with(const char *text, const char *const *variables, char *error, size_t size);

/* Registers the function of the task `child`. Pass the task's ID, or its path if the ID is ambiguous. Every task needs a function. */
void woodward_host_task(woodward_host *host, const char *child, woodward_body body, void *data);

/* Registers the probe for every `ready = { exec = "@NAME" }` and `health = { exec = "@NAME" }` in the tree.
 * woodward_host_start() fails if it would start a child whose probe is not registered. */
void woodward_host_check(woodward_host *host, const char *name, woodward_probe probe, void *data);

/* Sets the error message of a probe. Call it in the probe's own thread, before a nonzero return. */
void woodward_check_fail(const char *text);

/* Registers a listener for all events, from the first one to those of woodward_host_free(). Call it before woodward_host_start().
 * A slow listener does not delay supervision. If it falls too far behind, it misses the oldest events, and `seq` has a gap. */
void woodward_host_on_event(woodward_host *host, woodward_listener listener, void *data);

/* Stores the event history in this directory, so that it survives the program. By default, no history is kept. */
void woodward_host_history(woodward_host *host, const char *directory);

/* Sets whether events and service output are printed to standard error, in addition to journald. The default is 0. */
void woodward_host_console(woodward_host *host, int enabled);

/* Sets the control socket for `woodward status --socket FILE`, the other commands and libwoodward-client. `shutdown` and
 * `upgrade` are refused, and so is `apply` for a tree with tasks, because only this program can supply their code. */
void woodward_host_socket(woodward_host *host, const char *file);

/* Keeps services running after this program exits. The next program that specifies the same directory takes them over.
 * woodward_host_free() still stops the services, so exit without calling it. In C++, call std::quick_exit(). */
void woodward_host_outlive(woodward_host *host, const char *directory);

/* Starts the tree. On failure, returns -1, and `error` reports which child could not start and why. Nothing is then running, and
 * the only valid calls are woodward_host_finish() and woodward_host_free(). A child's failed start is retried instead, and does
 * not fail this function, unless the tree has `initial_start = "fail"`. */
int woodward_host_start(woodward_host *host, char *error, size_t size);

/* Waits until every child is up or has completed. Returns 1 on success, 0 on timeout and -1 if the tree has terminated,
 * or a child is stopped or parked for good. If `seconds` is negative, there is no timeout. */
int woodward_host_ready(woodward_host *host, double seconds);

/* Waits until the tree terminates on its own or contact with it is lost, and returns 1. Returns 0 on timeout.
 * If `seconds` is negative, there is no timeout. */
int woodward_host_ended(woodward_host *host, double seconds);

/* Like woodward_host_ended(), but returns how the tree has ended, and writes an explanation to `message` as to an `error` buffer.
 * Returns WOODWARD_END_RUNNING on timeout. It can be called repeatedly. */
woodward_end woodward_host_wait(woodward_host *host, double seconds, char *message, size_t size);

/* After WOODWARD_END_ESSENTIAL, returns the exit code of the essential child, or 128 plus the signal that killed it. For a task,
 * and for a child that failed to start or failed a check, returns 0 for success and 1 for failure. Otherwise, returns -1. */
int woodward_host_exit_status(woodward_host *host);

/* Begins to stop all children in order, and returns at once. woodward_host_wait() returns when they have stopped. Tasks and
 * listeners may call this function, but signal handlers may not. */
void woodward_host_stop(woodward_host *host);

/* Calls `listener` for each recorded event, oldest first, and returns 0 after the last call. With woodward_host_history(), this
 * includes the events of earlier programs. If the tree was not started, returns -1 and writes `error`. */
int woodward_host_past_events(woodward_host *host, woodward_listener listener, void *data, char *error, size_t size);

/* Returns the state of a child: waiting, starting, up, backoff, stopping, stopped, done or parked. Returns "" if there is no such
 * child. `path` must be a full path, such as "site/mount". The returned string is static. */
const char *woodward_host_state(woodward_host *host, const char *path);

/* Restart, stop or start a child, as an operator would. These functions block until the operation is complete.
 * They return 0 on success. On failure, they return -1 and write `error`. woodward_host_stop_child() also fails, when the child
 * is down, if its stop command has failed. */
int woodward_host_restart(woodward_host *host, const char *path, char *error, size_t size);
int woodward_host_stop_child(woodward_host *host, const char *path, char *error, size_t size);
int woodward_host_start_child(woodward_host *host, const char *path, char *error, size_t size);

/* Stops all children in order, and returns 0 if the tree has ended cleanly. Returns -1 and writes `error` if the tree did not
 * start, gave up or lost its supervision, if an essential child failed, or if a child did not stop cleanly.
 *
 * Once the tree has stopped, it waits at most five seconds for a task, probe or listener. If one has not returned by then, it
 * writes `error` and returns WOODWARD_STILL_RUNNING. That function may still use its data, and woodward_host_free() would wait
 * for it, so exit without freeing either. Use _Exit() if a destructor or a vendor's exit handler would wait for the hung call.
 * A probe or listener that is only slow causes the same result, so let woodward_host_free() wait for such a function.
 *
 * It does not free the host, and can be called repeatedly. No registered function is called after it has returned. To stop the
 * tree from such a function, call woodward_host_stop() instead. */
int woodward_host_finish(woodward_host *host, char *error, size_t size);
#define WOODWARD_STILL_RUNNING (-2)

/* Stops all children in order and frees the host. Blocks until the children have stopped and all tasks, probes and listeners have
 * returned, because their data may be freed next. After five seconds, it prints to standard error which function it waits for.
 * It also prints the children that did not stop cleanly, unless woodward_host_finish() has reported them. Until the tree has
 * stopped, other threads see it as they would during woodward_host_finish(). They must begin no call after this one has returned.
 *
 * It may be called from a static destructor or an atexit() handler. C++ destroys objects in the reverse order of their
 * construction, so construct a global host after the objects that its functions use.
 *
 * A task, probe or listener must not call it, except by way of exit(). A task that calls exit() cannot return, so the stop waits for
 * its `shutdown` timeout, and main() may exit with its own status first. `host` may be NULL. */
void woodward_host_free(woodward_host *host);

/* A task may call these functions while its own function is running. */
const char *woodward_task_path(const woodward_task *task);
long long woodward_task_generation(const woodward_task *task);  /* increases with each start */
int woodward_task_stopping(const woodward_task *task);          /* returns 1 if a stop was requested */
int woodward_task_sleep(const woodward_task *task, double seconds); /* returns 1 as soon as a stop is requested */
int woodward_task_fd(const woodward_task *task);                /* for poll(): readable once a stop is requested */
void woodward_task_ready(const woodward_task *task);            /* ready = { notify = true } */
void woodward_task_alive(const woodward_task *task);            /* health = { watchdog = "2s" } */
void woodward_task_status(const woodward_task *task, const char *text); /* shown by `woodward status` */
void woodward_task_fail(woodward_task *task, const char *text); /* sets the error message before a nonzero return */

#ifdef __cplusplus
}
#endif

#endif
