/* Embeds a supervision tree in this program. The tree supervises services (processes) and tasks (functions) by the same rules.
 *
 * The tree is defined in a file with the format that `woodward run` reads. Children with `kind = "task"` are functions of this
 * program. Link with `pkg-config --libs woodward`. For C++, use woodward.hpp.
 *
 *   woodward_host *host = woodward_host_read("site.toml", error, sizeof error);
 *   woodward_host_task(host, "mount", mount, &encoder);
 *   if (woodward_host_start(host, error, sizeof error) != 0) ...
 *   ...
 *   woodward_host_free(host);
 *
 * Services are terminated when the program exits, for any reason. The library installs no signal handlers and does not reap the
 * program's own child processes.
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

/* The function of a task. It is called in its own thread each time the task starts. Calls never overlap, even if the previous
 * call ignored a stop request. Return 0 if the work is complete. Any other value counts as a crash. */
typedef int (*woodward_body)(woodward_task *task, void *data);

/* A readiness or health probe. Return 0 on success. It is called in a library thread, and is not called again until it returns. */
typedef int (*woodward_probe)(void *data);

/* Reads a tree file. On failure, returns NULL and writes every problem and its location to `error`. */
woodward_host *woodward_host_read(const char *file, char *error, size_t size);

/* Like woodward_host_read(), but parses the tree from a string. */
woodward_host *woodward_host_parse(const char *text, char *error, size_t size);

/* Registers the function of the task `child`. Pass the task's ID, or its path if the ID is ambiguous. Every task needs a function. */
void woodward_host_task(woodward_host *host, const char *child, woodward_body body, void *data);

/* Registers the probe for every `ready = { exec = "@NAME" }` and `health = { exec = "@NAME" }` in the tree. */
void woodward_host_check(woodward_host *host, const char *name, woodward_probe probe, void *data);

/* Sets the control socket for `woodward status --socket FILE`, the other commands and libwoodward-client. */
void woodward_host_socket(woodward_host *host, const char *file);

/* Keeps services running after this program exits. The next program that specifies the same directory takes them over. */
void woodward_host_outlive(woodward_host *host, const char *directory);

/* Starts the tree. On failure, returns -1, and `error` reports which child could not start and why. Nothing is then running, and
 * the only valid call is woodward_host_free(). */
int woodward_host_start(woodward_host *host, char *error, size_t size);

/* Waits until every child is up or has completed. Returns 1 on success, 0 on timeout and -1 if the tree has terminated.
 * If `seconds` is negative, there is no timeout. */
int woodward_host_ready(woodward_host *host, double seconds);

/* Waits until the tree terminates on its own or contact with it is lost, and returns 1. Returns 0 on timeout.
 * If `seconds` is negative, there is no timeout. */
int woodward_host_ended(woodward_host *host, double seconds);

/* Returns the state of a child: waiting, starting, up, backoff, stopping, stopped, done or parked. Returns "" if there is no such
 * child. `path` must be a full path, such as "site/mount". The returned string is static. */
const char *woodward_host_state(woodward_host *host, const char *path);

/* Restart, stop or start a child, as an operator would. These functions block until the operation is complete.
 * They return 0 on success. On failure, they return -1 and write `error`. */
int woodward_host_restart(woodward_host *host, const char *path, char *error, size_t size);
int woodward_host_stop_child(woodward_host *host, const char *path, char *error, size_t size);
int woodward_host_start_child(woodward_host *host, const char *path, char *error, size_t size);

/* Stops all children in order and frees the host. Blocks until the children have stopped and all task and probe functions have
 * returned, so do not call it from one of those functions. `host` may be NULL. */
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
