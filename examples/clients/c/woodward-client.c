#define _GNU_SOURCE
#include "woodward-client.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <math.h>
#include <poll.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/time.h>
#include <sys/un.h>
#include <time.h>
#include <unistd.h>

enum { FAILED = 1, WRONG_USE = 64, NO_DAEMON = 69, TRY_AGAIN = 75, NOT_PERMITTED = 77 };

/* A daemon that does not respond within this many seconds is considered hung. */
enum { RESPONSE_TIMEOUT = 10 };

enum { SOCKET_SIZE = sizeof(((struct sockaddr_un *)0)->sun_path) };

/* ---- errors */

/* Copies a string, and truncates it at a character boundary if it does not fit. */
static void copy(char *to, size_t size, const char *from) {
  size_t length = strlen(from);
  if (length >= size) {
    length = size - 1;
    while (length > 0 && ((unsigned char)from[length] & 0xC0) == 0x80) length--;
  }
  memcpy(to, from, length);
  to[length] = '\0';
}

__attribute__((format(printf, 4, 5))) static int fail(woodward_error *error, int code, const char *hint,
                                                      const char *format, ...) {
  if (error == NULL) return code;
  va_list arguments;
  va_start(arguments, format);
  vsnprintf(error->message, sizeof error->message, format, arguments);
  va_end(arguments);
  copy(error->hint, sizeof error->hint, hint);
  error->output[0] = '\0';
  error->code = code;
  return code;
}

static void clear(woodward_error *error) {
  if (error != NULL) memset(error, 0, sizeof *error);
}

/* ---- growable strings */

struct text {
  char *data; /* ends with a NUL */
  size_t length, size;
};

static int reserve(struct text *text, size_t more) {
  if (text->length + more < text->size) return 1;
  size_t size = text->size * 2 + more + 1;
  char *data = realloc(text->data, size);
  if (data == NULL) return 0;
  text->data = data;
  text->data[text->length] = '\0';
  text->size = size;
  return 1;
}

static int append(struct text *text, const char *more) {
  size_t length = strlen(more);
  if (!reserve(text, length)) return 0;
  memcpy(text->data + text->length, more, length + 1);
  text->length += length;
  return 1;
}

/* Percent-encodes everything except the characters that occur in paths. */
static int append_encoded(struct text *text, const char *more) {
  static const char plain[] = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.~/:";
  if (!reserve(text, 3 * strlen(more))) return 0;
  for (; *more != '\0'; more++) {
    if (strchr(plain, *more) != NULL) {
      text->data[text->length++] = *more;
    } else {
      text->length += (size_t)sprintf(text->data + text->length, "%%%02X", (unsigned)(unsigned char)*more);
    }
  }
  text->data[text->length] = '\0';
  return 1;
}

/* ---- JSON, parsed in place: strings are unquoted, unescaped and terminated with a NUL */

typedef struct value {
  char kind;  /* '"', '{', '[', 't', 'f', 'n', '0' for a number, or '\0' if invalid */
  char *text; /* the content of a string, or the start of any other value */
} value;

static char *blank(char *at) {
  while (*at == ' ' || *at == '\t' || *at == '\n' || *at == '\r' || *at == ',' || *at == ':') at++;
  return at;
}

static unsigned hex(const char *digits) {
  unsigned number = 0;
  for (int n = 0; n < 4; n++) {
    char digit = digits[n];
    if (digit >= '0' && digit <= '9') number = number * 16 + (unsigned)(digit - '0');
    else if ((digit | 32) >= 'a' && (digit | 32) <= 'f')
      number = number * 16 + (unsigned)((digit | 32) - 'a' + 10);
    else return 0xFFFD;
  }
  return number;
}

static char *put_character(char *to, unsigned code) {
  if (code < 0x80) {
    *to++ = (char)code;
  } else if (code < 0x800) {
    *to++ = (char)(0xC0 | code >> 6);
    *to++ = (char)(0x80 | (code & 0x3F));
  } else if (code < 0x10000) {
    *to++ = (char)(0xE0 | code >> 12);
    *to++ = (char)(0x80 | (code >> 6 & 0x3F));
    *to++ = (char)(0x80 | (code & 0x3F));
  } else {
    *to++ = (char)(0xF0 | code >> 18);
    *to++ = (char)(0x80 | (code >> 12 & 0x3F));
    *to++ = (char)(0x80 | (code >> 6 & 0x3F));
    *to++ = (char)(0x80 | (code & 0x3F));
  }
  return to;
}

/* Unescapes the string that starts after the opening quote. The result is never longer than the input.
 * Returns the position after the closing quote, or NULL if there is none. */
static char *unquote(char *at) {
  char *to = at;
  for (; *at != '"'; at++) {
    if (*at == '\0') return NULL;
    if (*at != '\\') {
      *to++ = *at;
      continue;
    }
    switch (*++at) {
      case '\0': return NULL;
      case 'n': *to++ = '\n'; break;
      case 't': *to++ = '\t'; break;
      case 'r': *to++ = '\r'; break;
      case 'b': *to++ = '\b'; break;
      case 'f': *to++ = '\f'; break;
      case 'u': {
        if (strnlen(at + 1, 4) < 4) return NULL;
        unsigned code = hex(at + 1);
        at += 4;
        if (code >= 0xD800 && code < 0xDC00 && at[1] == '\\' && at[2] == 'u' && strnlen(at + 3, 4) == 4) {
          unsigned low = hex(at + 3);
          if (low >= 0xDC00 && low < 0xE000) {
            code = 0x10000 + ((code - 0xD800) << 10) + (low - 0xDC00);
            at += 6;
          }
        }
        /* NUL and unpaired surrogates become the replacement character. */
        if (code == 0 || (code >= 0xD800 && code < 0xE000)) code = 0xFFFD;
        to = put_character(to, code);
        break;
      }
      default: *to++ = *at;
    }
  }
  *to = '\0';
  return at + 1;
}

/* Returns the next value and advances past it. The contents of an object or array are not parsed. */
static value take(char **at) {
  char *from = blank(*at);
  value found = {*from, from};
  if (*from == '"') {
    found.text = from + 1;
    *at = unquote(from + 1);
  } else if (*from == '{' || *from == '[') {
    int depth = 0, quoted = 0;
    do {
      if (quoted && *from == '\\' && from[1] != '\0') from++;
      else if (*from == '"') quoted = !quoted;
      else if (!quoted && (*from == '{' || *from == '[')) depth++;
      else if (!quoted && (*from == '}' || *from == ']')) depth--;
    } while (depth > 0 && *++from != '\0');
    *at = depth > 0 ? NULL : from + 1;
  } else {
    size_t length = strcspn(from, ",]} \t\r\n");
    if (strchr("tfn", *from) == NULL || *from == '\0') found.kind = '0';
    *at = length > 0 ? from + length : NULL;
  }
  if (*at == NULL) {
    found.kind = '\0';
    *at = from + strlen(from);
  }
  return found;
}

/* Reads the next member of an object. The first call starts after the opening brace. */
static int member(char **at, const char **key, value *of) {
  *at = blank(*at);
  if (**at != '"') return 0;
  *key = take(at).text;
  *of = take(at);
  return of->kind != '\0';
}

/* A member to extract from an object. */
typedef struct wish {
  const char *key;
  const char **text;
  long long *number;
  value *whole;
} wish;

static void pick(char *object, const wish *wishes, size_t count) {
  const char *key;
  value of;
  char *at = object + (*object == '{');
  while (member(&at, &key, &of)) {
    for (size_t n = 0; n < count; n++) {
      if (strcmp(key, wishes[n].key) != 0) continue;
      if (wishes[n].text != NULL && of.kind == '"') *wishes[n].text = of.text;
      if (wishes[n].number != NULL && of.kind == '0') *wishes[n].number = strtoll(of.text, NULL, 10);
      if (wishes[n].whole != NULL) *wishes[n].whole = of;
    }
  }
}

#define PICK(object, wishes) pick(object, wishes, sizeof(wishes) / sizeof *(wishes))

static int problem(woodward_error *error, char *object) {
  const char *message = "cannot parse the response", *hint = "";
  long long code = FAILED;
  const wish wishes[] = {
      {"error", &message, NULL, NULL}, {"hint", &hint, NULL, NULL}, {"code", NULL, &code, NULL}};
  PICK(object, wishes);
  return fail(error, code == 0 ? FAILED : (int)code, hint, "%s", message);
}

/* ---- requests and responses */

/* A deadline is a time in seconds on the monotonic clock. */
#define NO_DEADLINE HUGE_VAL

static double monotonic(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

/* Returns the milliseconds for which one step may wait, or 0 if the deadline has passed. */
static int step_timeout(double deadline) {
  double left = deadline - monotonic();
  if (left <= 0) return 0;
  return left < RESPONSE_TIMEOUT ? (int)(left * 1000) + 1 : RESPONSE_TIMEOUT * 1000;
}

/* Returns 1 when there is input, or 0 with errno set. Signals do not extend the wait. */
static int await_input(int fd, double deadline) {
  for (int timeout; (timeout = step_timeout(deadline)) > 0;) {
    struct pollfd input = {fd, POLLIN, 0};
    int ready = poll(&input, 1, timeout);
    if (ready > 0) return 1;
    if (ready < 0 && errno != EINTR) return 0;
  }
  errno = ETIMEDOUT;
  return 0;
}

static int timed_out(woodward_error *error) {
  return fail(error, TRY_AGAIN,
              "the operation continues unless it was waiting for a busy service; check with woodward status",
              "cannot wait any longer: the timeout has expired");
}

struct answer {
  int fd;
  double deadline;
  int is_head;      /* the head is read byte by byte, so that poll() still sees the body */
  struct text text; /* the received bytes */
  size_t taken;     /* how many of them have been consumed */
};

static void hang_up(struct answer *answer) {
  if (answer->fd >= 0) close(answer->fd);
  free(answer->text.data);
  answer->fd = -1;
  answer->text = (struct text){NULL, 0, 0};
}

/* Receives more bytes. Returns 1 on success, 0 at the end of the stream, or -1 with errno set. */
static int more(struct answer *answer) {
  struct text *text = &answer->text;
  if (answer->taken > 0) {
    text->length -= answer->taken;
    memmove(text->data, text->data + answer->taken, text->length + 1);
    answer->taken = 0;
  }
  if (!reserve(text, 16384)) {
    errno = ENOMEM;
    return -1;
  }
  if (answer->deadline < NO_DEADLINE && !await_input(answer->fd, answer->deadline)) return -1;
  size_t room = answer->is_head ? 1 : text->size - text->length - 1;
  ssize_t got;
  do got = recv(answer->fd, text->data + text->length, room, 0);
  while (got < 0 && errno == EINTR);
  if (got <= 0) return (int)got;
  text->length += (size_t)got;
  text->data[text->length] = '\0';
  return 1;
}

/* Consumes everything up to the mark, which is replaced by a NUL. The result is that of more(). */
static int take_until(struct answer *answer, const char *mark, char **found) {
  size_t seen = 0, length = strlen(mark);
  for (;;) {
    size_t left = answer->text.length - answer->taken;
    if (left > seen) {
      char *start = answer->text.data + answer->taken;
      char *end = memmem(start + seen, left - seen, mark, length);
      if (end != NULL) {
        *end = '\0';
        *found = start;
        answer->taken += (size_t)(end - start) + length;
        return 1;
      }
    }
    seen = left >= length ? left - length + 1 : 0;
    int got = more(answer);
    if (got <= 0) return got;
  }
}

static int unheard(woodward_error *error, const char *path, int got) {
  if (got < 0 && errno == ETIMEDOUT) return timed_out(error);
  if (got < 0 && (errno == EAGAIN || errno == EWOULDBLOCK))
    return fail(error, TRY_AGAIN, "", "no response from the daemon at %s: silent for %ds", path, RESPONSE_TIMEOUT);
  return fail(error, TRY_AGAIN, "", "cannot read the response of the daemon at %s: %s", path,
              got < 0 ? strerror(errno) : "the connection closed too early");
}

static int reach(const char *path, double deadline) {
  int timeout = step_timeout(deadline);
  if (timeout == 0) {
    errno = ETIMEDOUT;
    return -1;
  }
  struct sockaddr_un address = {.sun_family = AF_UNIX};
  if (strlen(path) >= sizeof address.sun_path) {
    errno = ENAMETOOLONG;
    return -1;
  }
  strcpy(address.sun_path, path);
  int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
  if (fd < 0) return -1;
  struct timeval patience = {.tv_sec = timeout / 1000, .tv_usec = timeout % 1000 * 1000};
  setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &patience, sizeof patience);
  setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &patience, sizeof patience);
  if (connect(fd, (struct sockaddr *)&address, sizeof address) == 0) return fd;
  int why = errno;
  close(fd);
  errno = why;
  return -1;
}

/* Sends a request and reads the response head. An unsuccessful response fills in `error`. */
static int ask(struct answer *answer, const char *path, const char *method, const char *target, double deadline,
               woodward_error *error) {
  *answer = (struct answer){.fd = reach(path, deadline), .deadline = deadline, .is_head = 1};
  if (answer->fd < 0) {
    if (step_timeout(deadline) == 0) return timed_out(error);
    if (errno == EACCES)
      return fail(error, NOT_PERMITTED, "connect as that user or as root",
                  "cannot connect to the daemon at %s: it belongs to another user", path);
    const char *why = errno == ENOENT         ? "no such socket"
                      : errno == ECONNREFUSED ? "no process is listening on it"
                                              : strerror(errno);
    return fail(error, NO_DAEMON, "start one with woodward run FILE, or choose another socket",
                "cannot reach a daemon at %s: %s",
                path, why);
  }
  struct text question = {NULL, 0, 0};
  /* With HTTP/1.0, the response ends when the connection closes. */
  int whole = append(&question, method) && append(&question, " ") && append(&question, target) &&
              append(&question, " HTTP/1.0\r\nhost: woodward\r\n\r\n");
  for (size_t sent = 0; whole && sent < question.length;) {
    ssize_t some = send(answer->fd, question.data + sent, question.length - sent, MSG_NOSIGNAL);
    if (some > 0) sent += (size_t)some;
    else if (errno != EINTR) whole = 0;
  }
  free(question.data);
  char *head = NULL;
  int got = whole ? take_until(answer, "\r\n\r\n", &head) : -1;
  answer->is_head = 0;
  int code;
  if (got <= 0) {
    code = unheard(error, path, got);
  } else {
    const char *status = strchr(head, ' ');
    if (status != NULL && strncmp(status, " 200", 4) == 0) return 0;
    while ((got = more(answer)) > 0) {
    }
    code = got == 0 ? problem(error, answer->text.data + answer->taken) : unheard(error, path, got);
  }
  hang_up(answer);
  return code;
}

/* ---- finding the daemon */

/* Containers may share a socket directory. The daemon of another container has no PID in this namespace,
 * or has a different root directory. */
static int is_of_another(int fd) {
  struct ucred peer;
  socklen_t size = sizeof peer;
  if (getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &peer, &size) != 0) return 0;
  char root[64];
  struct stat theirs, ours;
  snprintf(root, sizeof root, "/proc/%ld/root/", (long)peer.pid);
  return peer.pid == 0 || (stat(root, &theirs) == 0 && stat("/", &ours) == 0 &&
                           (theirs.st_dev != ours.st_dev || theirs.st_ino != ours.st_ino));
}

/* Returns whether the daemon at this socket has the path. */
static int has(const char *socket, const char *path, double deadline) {
  struct text target = {NULL, 0, 0};
  struct answer answer;
  value paths = {'\0', NULL};
  if (append(&target, "/v1/find?path=") && append_encoded(&target, path) &&
      ask(&answer, socket, "GET", target.data, deadline, NULL) == 0) {
    while (more(&answer) > 0) {
    }
    const wish wishes[] = {{"paths", NULL, NULL, &paths}};
    PICK(blank(answer.text.data + answer.taken), wishes);
    char *first = paths.kind == '[' ? blank(paths.text + 1) : NULL;
    paths.kind = first != NULL && *first == '"' ? '"' : '\0';
    hang_up(&answer);
  }
  free(target.data);
  return paths.kind == '"';
}

struct search {
  const char *path; /* NULL: any daemon will do */
  double deadline;
  int daemons, found, others;
  char sockets[2][SOCKET_SIZE]; /* the daemon that has the path, and the last one that responded */
};

static void look(struct search *search, const char *directory, int shared) {
  DIR *entries = opendir(directory);
  if (entries == NULL) return;
  for (struct dirent *entry; (entry = readdir(entries)) != NULL;) {
    size_t length = strlen(entry->d_name);
    char socket[SOCKET_SIZE];
    if (length < 5 || strcmp(entry->d_name + length - 5, ".sock") != 0) continue;
    if ((size_t)snprintf(socket, sizeof socket, "%s/%s", directory, entry->d_name) >= sizeof socket) continue;
    int fd = reach(socket, search->deadline);
    if (fd < 0) {
      search->others += errno == EACCES;
      continue;
    }
    int skip = shared && is_of_another(fd);
    close(fd);
    if (skip) continue;
    search->daemons++;
    strcpy(search->sockets[1], socket);
    if (search->path != NULL && has(socket, search->path, search->deadline)) {
      search->found++;
      strcpy(search->sockets[0], socket);
    }
  }
  closedir(entries);
}

/* The socket directory of root's daemons, which every user searches. */
static const char *roots = "/run/woodward";

static const char *variable(const char *name) {
  const char *said = getenv(name);
  return said != NULL && *said != '\0' ? said : NULL;
}

/* Finds the socket to use: the specified one, or else the only daemon, or else the daemon that has the
 * path. */
static int locate(char *found, const char *socket, const char *path, double deadline, woodward_error *error) {
  if (socket == NULL) socket = variable("WOODWARD_SOCKET");
  if (socket != NULL) {
    if (strlen(socket) >= SOCKET_SIZE)
      return fail(error, WRONG_USE, "", "cannot reach %s: the path is too long", socket);
    strcpy(found, socket);
    return 0;
  }
  struct search search = {.path = path, .deadline = deadline};
  char directory[SOCKET_SIZE];
  const char *runtime = variable("WOODWARD_RUNTIME_DIRECTORY"), *own = variable("XDG_RUNTIME_DIR");
  if (runtime != NULL) {
    look(&search, runtime, 0);
  } else {
    if (own != NULL && geteuid() != 0 &&
        (size_t)snprintf(directory, sizeof directory, "%s/woodward", own) < sizeof directory)
      look(&search, directory, 0);
    /* Under su and cron, the variable is unset or belongs to another user. */
    if (geteuid() != 0 && search.daemons == 0) {
      snprintf(directory, sizeof directory, "/run/user/%lu/woodward", (unsigned long)geteuid());
      look(&search, directory, 0);
    }
    static const char *const shared[] = {"/tmp", "/dev/shm", "/dev"};
    for (size_t n = 0; n < 3; n++) {
      snprintf(directory, sizeof directory, "%s/woodward-%lu", shared[n], (unsigned long)geteuid());
      look(&search, directory, 1);
    }
  }
  if (runtime == NULL || strcmp(runtime, roots) != 0) look(&search, roots, 0);
  if (step_timeout(deadline) == 0) return timed_out(error);
  if (search.daemons == 0)
    return fail(
        error, NO_DAEMON,
        search.others > 0 ? "another user runs one; connect as that user or as root"
                          : "start one with woodward run FILE",
        "cannot reach a daemon: no woodward runs here");
  if (search.daemons > 1 && search.found != 1)
    return fail(error, WRONG_USE, "pass a socket, or set WOODWARD_SOCKET",
                "cannot choose among %d daemons%s%s", search.daemons, path != NULL ? " for " : "",
                path != NULL ? path : "");
  strcpy(found, search.sockets[search.daemons > 1 ? 0 : 1]);
  return 0;
}

/* ---- status */

static void read_row(char *object, woodward_row *row) {
  *row = (woodward_row){"", "", "", "", "", "", 0, 0, 0};
  long long pid = 0, restarts = 0;
  const wish wishes[] = {
      {"path", &row->path, NULL, NULL},    {"kind", &row->kind, NULL, NULL},
      {"state", &row->state, NULL, NULL},  {"reason", &row->reason, NULL, NULL},
      {"exit", &row->exit, NULL, NULL},    {"status_text", &row->status_text, NULL, NULL},
      {"pid", NULL, &pid, NULL},           {"generation", NULL, &row->generation, NULL},
      {"restarts", NULL, &restarts, NULL},
  };
  PICK(object, wishes);
  row->pid = (long)pid;
  row->restarts = (long)restarts;
}

woodward_row *woodward_status(const char *socket, const char *path, size_t *count, woodward_error *error) {
  clear(error);
  *count = 0;
  char where[SOCKET_SIZE];
  if (locate(where, socket, path, NO_DEADLINE, error) != 0) return NULL;
  struct text target = {NULL, 0, 0};
  struct answer answer;
  int whole = append(&target, "/v1/status") &&
              (path == NULL || (append(&target, "/") && append_encoded(&target, path)));
  int refused = whole ? ask(&answer, where, "GET", target.data, NO_DEADLINE, error)
                      : fail(error, FAILED, "", "out of memory");
  free(target.data);
  if (refused != 0) return NULL;
  int got;
  while ((got = more(&answer)) > 0) {
  }
  char *body = answer.text.data + answer.taken;
  value row = {'\0', NULL};
  size_t rows = 0;
  if (got == 0 && *body == '[') {
    char *at = body + 1;
    while (*(at = blank(at)) == '{' && (row = take(&at)).kind == '{') rows++;
    if (*at != ']') got = -2;
  } else if (got == 0) {
    got = -2;
  }
  woodward_row *all = NULL;
  if (got != 0) {
    unheard(error, where, got == -1 ? -1 : 0);
  } else {
    /* The strings are stored after the rows, so that one free() releases both. */
    size_t length = strlen(body) + 1;
    all = malloc((rows + 1) * sizeof *all + length);
    if (all == NULL) {
      fail(error, FAILED, "", "out of memory");
    } else {
      char *at = memcpy((char *)(all + rows + 1), body, length);
      at++;
      for (size_t n = 0; n < rows; n++) read_row(take(&at).text, &all[n]);
      *count = rows;
    }
  }
  hang_up(&answer);
  return all;
}

/* ---- commands */

static int last_step(char *line, woodward_error *error) {
  const char *what = "", *output = "";
  value why = {'\0', NULL}, lines = {'\0', NULL};
  const wish wishes[] = {
      {"what", &what, NULL, NULL}, {"problem", NULL, NULL, &why}, {"lines", NULL, NULL, &lines}};
  PICK(line, wishes);
  if (strcmp(what, "outcome") != 0) return -1;
  if (why.kind != '{') return 0;
  int code = problem(error, why.text);
  if (error != NULL && lines.kind == '[') {
    const wish of_line[] = {{"text", &output, NULL, NULL}};
    for (char *at = lines.text + 1; *(at = blank(at)) == '{';) {
      value one = take(&at);
      if (one.kind == '{') PICK(one.text, of_line);
    }
    copy(error->output, sizeof error->output, output);
  }
  return code;
}

static int change(const char *verb, const char *socket, const char *path, const char *reason, int flags,
                  double seconds, woodward_error *error) {
  clear(error);
  if ((flags & ~(WOODWARD_NO_WAIT | WOODWARD_NOW)) != 0)
    return fail(error, WRONG_USE, "", "cannot %s %s: unknown flags %#x", verb, path, (unsigned)flags);
  double deadline = seconds >= 0 ? monotonic() + seconds : NO_DEADLINE;

  char where[SOCKET_SIZE];
  int code = locate(where, socket, path, deadline, error);
  if (code != 0) return code;
  struct text target = {NULL, 0, 0};
  struct answer answer;
  int whole = append(&target, "/v1/") && append(&target, verb) && append(&target, "?path=") &&
              append_encoded(&target, path) &&
              (reason == NULL || (append(&target, "&text=") && append_encoded(&target, reason))) &&
              (!(flags & WOODWARD_NO_WAIT) || append(&target, "&no_wait=true")) &&
              (!(flags & WOODWARD_NOW) || append(&target, "&now=true"));
  code = whole ? ask(&answer, where, "POST", target.data, deadline, error)
               : fail(error, FAILED, "", "out of memory");
  free(target.data);
  if (code != 0) return code;
  /* The rest of the response takes as long as the services do. */
  struct timeval forever = {0, 0};
  setsockopt(answer.fd, SOL_SOCKET, SO_RCVTIMEO, &forever, sizeof forever);
  char *line;
  do {
    int got = take_until(&answer, "\n", &line);
    code = got > 0 ? last_step(line, error) : unheard(error, where, got);
  } while (code < 0);
  hang_up(&answer);
  return code;
}

int woodward_start(const char *socket, const char *path, const char *reason, int wait, woodward_error *error) {
  return change("start", socket, path, reason, wait ? 0 : WOODWARD_NO_WAIT, -1, error);
}

int woodward_stop(const char *socket, const char *path, const char *reason, int wait, woodward_error *error) {
  return change("stop", socket, path, reason, wait ? 0 : WOODWARD_NO_WAIT, -1, error);
}

int woodward_restart(const char *socket, const char *path, const char *reason, int wait,
                     woodward_error *error) {
  return change("restart", socket, path, reason, wait ? 0 : WOODWARD_NO_WAIT, -1, error);
}

int woodward_start_with(const char *socket, const char *path, const char *reason, int flags, double seconds,
                        woodward_error *error) {
  /* A start never waits for a busy service. */
  return change("start", socket, path, reason, flags & ~WOODWARD_NOW, seconds, error);
}

int woodward_stop_with(const char *socket, const char *path, const char *reason, int flags, double seconds,
                       woodward_error *error) {
  return change("stop", socket, path, reason, flags, seconds, error);
}

int woodward_restart_with(const char *socket, const char *path, const char *reason, int flags, double seconds,
                          woodward_error *error) {
  return change("restart", socket, path, reason, flags, seconds, error);
}

/* ---- events */

struct woodward_facts {
  struct answer answer;
};

woodward_facts *woodward_follow(const char *socket, const char *path, woodward_error *error) {
  clear(error);
  char where[SOCKET_SIZE];
  if (locate(where, socket, path, NO_DEADLINE, error) != 0) return NULL;
  struct text target = {NULL, 0, 0};
  woodward_facts *facts = malloc(sizeof *facts);
  int whole = facts != NULL && append(&target, "/v1/events?follow=true&n=0") &&
              (path == NULL || (append(&target, "&path=") && append_encoded(&target, path)));
  int refused = whole ? ask(&facts->answer, where, "GET", target.data, NO_DEADLINE, error)
                      : fail(error, FAILED, "", "out of memory");
  free(target.data);
  if (refused != 0) {
    free(facts);
    return NULL;
  }
  fcntl(facts->answer.fd, F_SETFL, O_NONBLOCK);
  return facts;
}

int woodward_facts_fd(const woodward_facts *facts) { return facts->answer.fd; }

int woodward_facts_next(woodward_facts *facts, woodward_fact *fact) {
  char *line;
  int got = take_until(&facts->answer, "\n", &line);
  if (got <= 0) return got < 0 && (errno == EAGAIN || errno == EWOULDBLOCK) ? 0 : -1;
  *fact = (woodward_fact){0, "", "dropped", "", 0, 0};
  const wish wishes[] = {
      {"at", NULL, &fact->at, NULL},
      {"path", &fact->path, NULL, NULL},
      {"kind", &fact->kind, NULL, NULL},
      {"text", &fact->text, NULL, NULL},
      {"generation", NULL, &fact->generation, NULL},
      {"dropped", NULL, &fact->dropped, NULL},
  };
  PICK(line, wishes);
  return 1;
}

void woodward_facts_close(woodward_facts *facts) {
  if (facts == NULL) return;
  hang_up(&facts->answer);
  free(facts);
}

/* ---- services */

/* Sends a notification. It waits for a busy manager, unless the message is going to be repeated anyway. */
static int say(const char *message, int again) {
  const char *address = variable("NOTIFY_SOCKET");
  struct sockaddr_un manager = {.sun_family = AF_UNIX};
  if (address == NULL || strlen(address) >= sizeof manager.sun_path) return 0;
  size_t length = strlen(address);
  memcpy(manager.sun_path, address, length);
  if (address[0] == '@') manager.sun_path[0] = '\0';
  int fd = socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0);
  if (fd < 0) return 0;
  struct timeval patience = {.tv_sec = 5};
  setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &patience, sizeof patience);
  socklen_t size = (socklen_t)(offsetof(struct sockaddr_un, sun_path) + length);
  ssize_t sent;
  do
    sent = sendto(fd, message, strlen(message), MSG_NOSIGNAL | (again ? MSG_DONTWAIT : 0),
                  (struct sockaddr *)&manager, size);
  while (sent < 0 && errno == EINTR);
  close(fd);
  return sent >= 0;
}

int woodward_service_ready(void) { return say("READY=1", 0); }

int woodward_service_alive(void) { return say("WATCHDOG=1", 1); }

int woodward_service_stopping(void) { return say("STOPPING=1", 0); }

int woodward_service_busy(int is_busy) { return say(is_busy ? "X_WOODWARD_BUSY=1" : "X_WOODWARD_BUSY=0", 0); }

int woodward_service_status(const char *words) {
  char message[1024] = "STATUS=";
  copy(message + 7, sizeof message - 7, words);
  /* A line break would start another message. */
  for (char *at = message; *at != '\0'; at++) {
    if (*at == '\n') *at = ' ';
  }
  return say(message, 1);
}
