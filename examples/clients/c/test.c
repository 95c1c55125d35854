/* Tests the client against a running woodward, and its JSON parser against text that woodward never sends.
 * The tree is test.toml, and WOODWARD_SOCKET names its socket. */
#include "woodward-client.c"

#include <assert.h>
#include <poll.h>

#define CHECK(condition)                                                                  \
  do {                                                                                    \
    if (!(condition)) {                                                                   \
      fprintf(stderr, "%s:%d: %s: %s; %s\n", __FILE__, __LINE__, #condition, error.message, \
              error.output);                                                              \
      exit(1);                                                                            \
    }                                                                                     \
  } while (0)

static woodward_error error;

/* Parses the strings `a` and `b` from a copy that ends at the end of its allocation. */
static void reads(const char *json, const char *a, const char *b) {
  char *copy = malloc(strlen(json) + 1);
  const char *found[] = {"", ""};
  assert(copy != NULL);
  strcpy(copy, json);
  const wish wishes[] = {{"a", &found[0], NULL, NULL}, {"b", &found[1], NULL, NULL}};
  PICK(copy, wishes);
  if (strcmp(found[0], a) != 0 || strcmp(found[1], b) != 0) {
    fprintf(stderr, "%s: \"%s\" and \"%s\"\n", json, found[0], found[1]);
    exit(1);
  }
  free(copy);
}

static void reader(void) {
  reads("{\"a\":\"1\",\"x\":{\"a\":\"no\",\"y\":[\"}\",\"\\\"]\"]},\"b\":\"2\"}", "1", "2");
  reads("{\"a\":\"\\u00e9\\ud83d\\ude00\\n\\\\\\/\\\"\",\"b\":null}", "\xc3\xa9\xf0\x9f\x98\x80\n\\/\"", "");
  reads("{\"a\":\"\\ud83d!\\u0000\",\"b\":\"\\uzzzz\"}", "\xef\xbf\xbd!\xef\xbf\xbd", "\xef\xbf\xbd");
  static const char whole[] = "{\"a\":\"\\ud83d\\ude00\",\"n\":[{\"x\":-1.5e3},\"\\\\\"],\"b\":\"2\"}";
  for (size_t length = 0; length < sizeof whole - 2; length++) {
    char part[sizeof whole] = "";
    memcpy(part, whole, length);
    reads(part, length > 18 ? "\xf0\x9f\x98\x80" : "", "");
  }
}

static woodward_row *row_of(const char *path) {
  size_t count;
  woodward_row *row = woodward_status(NULL, path, &count, &error);
  CHECK(row != NULL && count == 1);
  return row;
}

/* The service `other` is always busy. */
static void flags_and_timeouts(void) {
  woodward_row *before = row_of("other");
  CHECK(woodward_restart_with(NULL, "other", NULL, 0, 0.3, &error) == 75 && strstr(error.message, "timeout"));
  CHECK(woodward_stop_with(NULL, "other", NULL, WOODWARD_NOW, 0, &error) == 75);
  CHECK(woodward_stop_with(NULL, "other", NULL, 64, -1, &error) == 64);
  woodward_row *after = row_of("other");
  CHECK(after->pid == before->pid);
  free(before);
  free(after);

  CHECK(woodward_stop_with(NULL, "other", NULL, WOODWARD_NOW, 120, &error) == 0);
  after = row_of("other");
  CHECK(after->pid == 0);
  free(after);
  CHECK(woodward_start_with(NULL, "other", NULL, WOODWARD_NOW | WOODWARD_NO_WAIT, -1, &error) == 0);
}

static void busy_messages(const char *directory) {
  struct sockaddr_un address = {.sun_family = AF_UNIX};
  snprintf(address.sun_path, sizeof address.sun_path, "%.100s/notify", directory);
  int manager = socket(AF_UNIX, SOCK_DGRAM, 0);
  CHECK(bind(manager, (struct sockaddr *)&address, sizeof address) == 0);
  setenv("NOTIFY_SOCKET", address.sun_path, 1);

  char message[32] = "";
  CHECK(woodward_service_busy(1) && recv(manager, message, 31, 0) > 0 && !strcmp(message, "X_WOODWARD_BUSY=1"));
  CHECK(woodward_service_busy(0) && recv(manager, message, 31, 0) > 0 && !strcmp(message, "X_WOODWARD_BUSY=0"));
  close(manager);
}

int main(void) {
  reader();

  size_t count;
  woodward_row *rows = woodward_status(NULL, NULL, &count, &error);
  CHECK(rows != NULL && count == 4 && error.code == 0);
  CHECK(strcmp(rows[0].path, "site") == 0 && strcmp(rows[0].kind, "supervisor") == 0 && rows[0].pid == 0);
  CHECK(strcmp(rows[1].path, "site/web") == 0 && strcmp(rows[1].state, "up") == 0 && rows[1].pid > 0);
  long pid = rows[1].pid;
  free(rows);

  woodward_facts *facts = woodward_follow(NULL, "web", &error);
  woodward_fact fact;
  CHECK(facts != NULL && woodward_facts_next(facts, &fact) == 0);
  CHECK(woodward_restart(NULL, "web", "\"new\" firmware & m\xc3\xb6re", 1, &error) == 0);
  int asked = 0, ready = 0;
  while (!ready) {
    struct pollfd descriptor = {woodward_facts_fd(facts), POLLIN, 0};
    CHECK(poll(&descriptor, 1, 60000) == 1);
    while (woodward_facts_next(facts, &fact) == 1) {
      CHECK(strcmp(fact.path, "site/web") == 0 && fact.at > 0);
      asked |= strcmp(fact.kind, "restart") == 0;
      ready |= strcmp(fact.kind, "ready") == 0;
    }
  }
  CHECK(asked);
  woodward_facts_close(facts);
  woodward_row *web = row_of("web");
  CHECK(web->pid != pid && web->restarts == 1);
  free(web);

  CHECK(woodward_stop(NULL, "web", NULL, 1, &error) == 0);
  web = row_of("web");
  CHECK(strcmp(web->state, "stopped") == 0 && web->pid == 0);
  free(web);
  CHECK(woodward_start(NULL, "web", NULL, 0, &error) == 0);
  flags_and_timeouts();

  CHECK(woodward_restart(NULL, "wep", NULL, 1, &error) == 64 &&
        strcmp(error.hint, "did you mean site/web?") == 0);
  CHECK(woodward_restart(NULL, "wep", NULL, 1, NULL) == 64);
  CHECK(woodward_start(NULL, "broken", NULL, 1, &error) == 1 && strcmp(error.output, "no lamp") == 0);
  CHECK(woodward_restart(NULL, "a b&c=\xc3\xa4/?#%", NULL, 1, &error) == 64 &&
        strstr(error.message, "a b&c=\xc3\xa4/?#%") != NULL);
  CHECK(woodward_follow(NULL, "nobody", &error) == NULL && error.code == 64);
  CHECK(woodward_status("/nobody", NULL, &count, &error) == NULL && error.code == 69 && count == 0);
  CHECK(woodward_stop("/nobody", "web", NULL, 1, NULL) == 69);

  /* Without the variable, only the socket directory is searched. */
  char own[SOCKET_SIZE], directory[SOCKET_SIZE], other[SOCKET_SIZE + 16];
  strcpy(own, getenv("WOODWARD_SOCKET"));
  strcpy(directory, own);
  *strrchr(directory, '/') = '\0';
  setenv("WOODWARD_RUNTIME_DIRECTORY", directory, 1);
  roots = directory;
  unsetenv("WOODWARD_SOCKET");
  free(row_of("web"));
  snprintf(other, sizeof other, "%s/other.sock", directory);
  CHECK(symlink(own, other) == 0);
  CHECK(woodward_stop(NULL, "web", NULL, 1, &error) == 64 && strstr(error.message, "2 daemons") != NULL);
  CHECK(unlink(other) == 0);

  CHECK(woodward_service_ready() == 0);
  setenv("NOTIFY_SOCKET", "/nobody", 1);
  CHECK(woodward_service_status("x") == 0);
  busy_messages(directory);
  puts("the client for C does what its header says");
  return 0;
}
