/* A vendor library that resets its device when it is loaded. It appends a line to the file "calls" whenever its code runs. */
#include <pthread.h>
#include <stdio.h>

void note(const char *what) {
  FILE *file = fopen("calls", "a");
  fprintf(file, "%s\n", what);
  fclose(file);
}

static void before_fork(void) { note("fork"); }

__attribute__((constructor)) static void reset(void) {
  note("library");
  pthread_atfork(before_fork, NULL, NULL);
}
