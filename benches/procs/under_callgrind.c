/* A library for LD_PRELOAD that runs woodward's daemon under callgrind, which writes to the file in CALLGRIND_OUT.
 *
 * Valgrind cannot run the keeper, because it does not support the way in which the keeper starts processes. The keeper
 * starts the daemon, so the daemon has to put itself under valgrind.
 */
#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* glibc passes the program's arguments to constructors. */
__attribute__((constructor)) static void run_under_callgrind(int argc, char **argv)
{
    const char *out = getenv("CALLGRIND_OUT");
    if (!out || argc < 2 || strcmp(argv[1], "daemon") != 0) return;
    char *out_option;
    if (asprintf(&out_option, "--callgrind-out-file=%s", out) < 0) _exit(1);
    char *options[] = {"valgrind", "--tool=callgrind", "--quiet", "--vgdb=no", out_option};
    char **command = calloc(sizeof options / sizeof *options + argc + 1, sizeof *command);
    if (!command) _exit(1);
    memcpy(mempcpy(command, options, sizeof options), argv, argc * sizeof *argv);
    unsetenv("LD_PRELOAD");
    execvp(command[0], command);
    perror("cannot run valgrind");
    _exit(1);
}
