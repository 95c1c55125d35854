/* A supervision tree inside this program: its services and its tasks are children of equal right.
 *
 * The tree stands in a file, in the format of `woodward run`; children with `kind = "task"` are functions of this program.
 * Link with `pkg-config --libs woodward`. For C++ there is woodward.hpp.
 *
 *   woodward_host *host = woodward_host_read("site.toml", error, sizeof error);
 *   woodward_host_task(host, "mount", mount, &encoder);
 *   if (woodward_host_start(host, error, sizeof error) != 0) ...
 *   ...
 *   woodward_host_free(host);
 *
 * Services end with the program, whatever ends it. The library installs no signal handler and waits for no child of the
 * program. Functions may be called from any thread, but of one host those that prepare it (until woodward_host_start has
 * returned) and woodward_host_free by one at a time. Where there is room for an `error`, a text that ends with a zero is
 * written, cut to `size`; it may be NULL. Texts that are given are copied.
 */
#ifndef WOODWARD_H
#define WOODWARD_H

#include <stddef.h>

#ifdef __cplusplus
extern "C" {
#endif

typedef struct woodward_host woodward_host;
typedef struct woodward_task woodward_task;

/* What a task does, in a thread of its own, once for each start; never twice at a time, even if it did not return when it
 * was asked to. 0: its work is done; anything else is a crash. */
typedef int (*woodward_body)(woodward_task *task, void *data);

/* 0: all is well. Called in a thread of the library; one that has not answered is not asked again. */
typedef int (*woodward_probe)(void *data);

/* Reads a tree file. NULL: `error` has everything that is wrong with it, each with its place. */
woodward_host *woodward_host_read(const char *file, char *error, size_t size);

/* The same from a text. */
woodward_host *woodward_host_parse(const char *text, char *error, size_t size);

/* What the task `child` does: its id, or its path where two have the same. Every task of the tree needs one. */
void woodward_host_task(woodward_host *host, const char *child, woodward_body body, void *data);

/* A check for all `ready = { exec = "@NAME" }` and `health = { exec = "@NAME" }` of the tree. */
void woodward_host_check(woodward_host *host, const char *name, woodward_probe probe, void *data);

/* A socket for `woodward status --socket FILE`, the other verbs, and libwoodward-client. */
void woodward_host_socket(woodward_host *host, const char *file);

/* Services outlive this program; the next one that names the same directory takes them over. */
void woodward_host_outlive(woodward_host *host, const char *directory);

/* Starts the tree. -1: `error` says which child could not be started and why; nothing runs, and only
 * woodward_host_free() is left to be called. */
int woodward_host_start(woodward_host *host, char *error, size_t size);

/* Waits until every child is up or has done its work: 1. 0: not within so many seconds (below 0: any time); -1: the tree is
 * over. */
int woodward_host_ready(woodward_host *host, double seconds);

/* Waits until the tree has ended by itself, or is lost: 1. 0: not within so many seconds (below 0: any time). */
int woodward_host_ended(woodward_host *host, double seconds);

/* How a child is: waiting, starting, up, backoff, stopping, stopped, done, parked; "": there is none. `path` is a full
 * one: "site/mount". The text stays. */
const char *woodward_host_state(woodward_host *host, const char *path);

/* What a person does with a child; returns when it is done: 0, or -1 and `error`. */
int woodward_host_restart(woodward_host *host, const char *path, char *error, size_t size);
int woodward_host_stop_child(woodward_host *host, const char *path, char *error, size_t size);
int woodward_host_start_child(woodward_host *host, const char *path, char *error, size_t size);

/* Stops everything in order and waits for that, and for every function of the program that has not returned. Not to be called by
 * one of them. NULL is allowed. */
void woodward_host_free(woodward_host *host);

/* For the task itself, while its function runs. */
const char *woodward_task_path(const woodward_task *task);
long long woodward_task_generation(const woodward_task *task);  /* the number of this start; greater at each */
int woodward_task_stopping(const woodward_task *task);          /* 1: it is asked to return */
int woodward_task_sleep(const woodward_task *task, double seconds); /* 1: as soon as it is asked to return */
int woodward_task_fd(const woodward_task *task);                /* readable when it is asked to return: for poll() */
void woodward_task_ready(const woodward_task *task);            /* ready = { notify = true } */
void woodward_task_alive(const woodward_task *task);            /* health = { watchdog = "2s" } */
void woodward_task_status(const woodward_task *task, const char *text); /* shown by `woodward status` */
void woodward_task_fail(woodward_task *task, const char *text); /* why it is about to return something else than 0 */

#ifdef __cplusplus
}
#endif

#endif
