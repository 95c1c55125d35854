/* Runs site.toml until it ends, and prints its events and its end:  host MODE [NAME=VALUE...]
 * MODE names the function of the task "work". It can also be "fork", "outlive" or "history", for a tree without tasks. */
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>
#include <woodward.h>

void note(const char *what);

__attribute__((constructor)) static void initialize(void) { note("program"); }

static void print(const woodward_event *event, void *label) { printf("%s %s\n", (const char *)label, event->json); }

static int use_stack(woodward_task *task, void *data) {
  volatile char frame[4 << 20];
  for (long at = sizeof frame - 1; at >= 0; at -= 1024) frame[at] = 0;
  (void)task, (void)data;
  return frame[sizeof frame - 1];
}

static int exit_thread(woodward_task *task, void *data) {
  (void)task;
  pthread_exit(data);
}

static int cancel_thread(woodward_task *task, void *data) {
  (void)task, (void)data;
  pthread_cancel(pthread_self());
  pthread_testcancel();
  return 0;
}

int main(int count, char **arguments) {
  char text[4096];
  const char *mode = count > 1 ? arguments[1] : "";
  setvbuf(stdout, NULL, _IOLBF, 0);
  woodward_host *host = woodward_host_read_with("site.toml", (const char *const *)arguments + 2, text, sizeof text);
  if (!host) return printf("refused %s\n", text), 3;
  woodward_host_on_event(host, print, "event");
  if (!strcmp(mode, "stack")) woodward_host_task(host, "work", use_stack, NULL);
  if (!strcmp(mode, "exit")) woodward_host_task(host, "work", exit_thread, NULL);
  if (!strcmp(mode, "cancel")) woodward_host_task(host, "work", cancel_thread, NULL);
  if (!strcmp(mode, "history")) woodward_host_history(host, "history");
  if (!strcmp(mode, "outlive")) woodward_host_outlive(host, "state");
  if (woodward_host_start(host, text, sizeof text) != 0) {
    woodward_host_free(host);
    return printf("refused %s\n", text), 3;
  }
  if (!strcmp(mode, "fork") || !strcmp(mode, "outlive")) {
    woodward_host_ready(host, -1);
    if (fork() == 0) {
      woodward_host_restart(host, "site/camera", text, sizeof text);
      woodward_host_free(host);
      dprintf(1, "child %s\n", text);
      /* The child keeps its copy of the channel until the test closes the standard input. */
      _exit(getchar() != EOF);
    }
  }
  woodward_end end = woodward_host_wait(host, -1, text, sizeof text);
  int status = woodward_host_exit_status(host);
  if (!strcmp(mode, "history")) woodward_host_past_events(host, print, "past", NULL, 0);
  woodward_host_free(host);
  printf("end %d %d %s\n", end, status, text);
  return 0;
}
