// A C++11 wrapper for woodward.h. Tasks are functions or lambdas. An exception that escapes a task counts as a crash, and its
// message is recorded. Destroying the Host stops the tree, but only finish() reports whether it has stopped cleanly.
#ifndef WOODWARD_HPP
#define WOODWARD_HPP

#include <cstdio>
#include <exception>
#include <functional>
#include <list>
#include <map>
#include <mutex>
#include <stdexcept>
#include <string>
#include <vector>

#include "woodward.h"

namespace woodward {

// The handle that a running task receives. See the woodward_task_* functions in woodward.h.
class Task {
 public:
  explicit Task(woodward_task *task) : task_(task) {}
  std::string path() const { return woodward_task_path(task_); }
  long long generation() const { return woodward_task_generation(task_); }
  bool stopping() const { return woodward_task_stopping(task_) != 0; }
  // Returns false as soon as a stop is requested: `while (task.sleep(0.1)) ...`
  bool sleep(double seconds) const { return woodward_task_sleep(task_, seconds) == 0; }
  int fd() const { return woodward_task_fd(task_); }
  void ready() const { woodward_task_ready(task_); }
  void alive() const { woodward_task_alive(task_); }
  void status(const std::string &text) const { woodward_task_status(task_, text.c_str()); }

 private:
  woodward_task *task_;
};

// The variables of a tree file, by name.
using Variables = std::map<std::string, std::string>;

// A copy of a woodward_event.
struct Event {
  long long seq, at, incident, generation;
  std::string path, kind, text, json;
};

// How a tree has ended. See woodward_host_wait() and woodward_host_exit_status().
struct End {
  woodward_end reason;
  std::string message;
  int exit_status;
};

// A supervision tree embedded in this program. Errors are thrown as std::runtime_error.
class Host {
 public:
  explicit Host(const std::string &file) : host_(woodward_host_read(file.c_str(), error_, sizeof error_)) {
    if (host_ == nullptr) throw std::runtime_error(error_);
  }
  Host(const std::string &file, const Variables &variables) {
    std::list<std::string> entries;
    std::vector<const char *> list;
    for (const auto &variable : variables) {
      entries.push_back(variable.first + "=" + variable.second);
      list.push_back(entries.back().c_str());
    }
    list.push_back(nullptr);
    host_ = woodward_host_read_with(file.c_str(), list.data(), error_, sizeof error_);
    if (host_ == nullptr) throw std::runtime_error(error_);
  }
  Host(const Host &) = delete;
  Host &operator=(const Host &) = delete;
  // Stops the tree, and waits for the stored functions before they are destroyed. If finish() has reported a function that is
  // still running, the functions are leaked instead, so that the program can exit.
  ~Host() {
    if (abandoned_ == nullptr) {
      woodward_host_free(host_);
      return;
    }
    // Splicing keeps the addresses of the functions.
    abandoned_->bodies.splice(abandoned_->bodies.end(), bodies_);
    abandoned_->probes.splice(abandoned_->probes.end(), probes_);
    abandoned_->listeners.splice(abandoned_->listeners.end(), listeners_);
  }

  void task(const std::string &child, std::function<void(Task &)> body) {
    bodies_.push_back(std::move(body));
    woodward_host_task(host_, child.c_str(), &Host::call, &bodies_.back());
  }
  void check(const std::string &name, std::function<bool()> probe) {
    probes_.push_back(std::move(probe));
    woodward_host_check(host_, name.c_str(), &Host::ask, &probes_.back());
  }
  // An exception that escapes the listener is printed to standard error, and the next event is still delivered.
  void on_event(std::function<void(const Event &)> listener) {
    listeners_.push_back(std::move(listener));
    woodward_host_on_event(host_, &Host::notify, &listeners_.back());
  }
  void history(const std::string &directory) { woodward_host_history(host_, directory.c_str()); }
  void console(bool enabled = true) { woodward_host_console(host_, enabled); }
  void socket(const std::string &file) { woodward_host_socket(host_, file.c_str()); }
  // The destructor still stops the services. To leave them running, exit without destroying the Host.
  void outlive(const std::string &directory) { woodward_host_outlive(host_, directory.c_str()); }
  void start() { done(woodward_host_start(host_, error_, sizeof error_)); }
  bool ready(double seconds = -1) { return woodward_host_ready(host_, seconds) == 1; }
  bool ended(double seconds = -1) { return woodward_host_ended(host_, seconds) == 1; }
  // Waits until the tree has ended. Throws if it gave up or its supervision was lost. Prefer wait() and then finish(), which also
  // reports a failed cleanup, and lets the program exit although a task hangs.
  End run() {
    End end = wait();
    if (end.reason == WOODWARD_END_GAVE_UP || end.reason == WOODWARD_END_LOST) throw std::runtime_error(end.message);
    return end;
  }
  // Like run(), but never throws. On timeout, the reason is WOODWARD_END_RUNNING.
  End wait(double seconds = -1) {
    char message[4096];
    woodward_end reason = woodward_host_wait(host_, seconds, message, sizeof message);
    return End{reason, message, reason == WOODWARD_END_ESSENTIAL ? woodward_host_exit_status(host_) : -1};
  }
  void stop() { woodward_host_stop(host_); }
  // Stops the tree, and throws unless it has ended cleanly. See woodward_host_finish(). Exit after the exception, because a
  // function that hangs may wake up and use the variables that it has captured by reference.
  void finish() {
    char error[4096];
    const int code = woodward_host_finish(host_, error, sizeof error);
    if (code == WOODWARD_STILL_RUNNING) abandon();
    if (code != 0) throw std::runtime_error(error);
  }
  std::vector<Event> past_events() {
    std::vector<Event> events;
    std::function<void(const Event &)> add = [&events](const Event &event) { events.push_back(event); };
    char error[1024];
    if (woodward_host_past_events(host_, &Host::notify, &add, error, sizeof error) != 0) throw std::runtime_error(error);
    return events;
  }
  std::string state(const std::string &path) { return woodward_host_state(host_, path.c_str()); }
  void restart(const std::string &path) { ask_for(woodward_host_restart, path); }
  void stop_child(const std::string &path) { ask_for(woodward_host_stop_child, path); }
  void start_child(const std::string &path) { ask_for(woodward_host_start_child, path); }

 private:
  // The parts of a Host that outlive it for the sake of a hung function. They form a list, so that leak checkers can reach them.
  struct Abandoned {
    Abandoned *next;
    woodward_host *host;
    std::list<std::function<void(Task &)>> bodies;
    std::list<std::function<bool()>> probes;
    std::list<std::function<void(const Event &)>> listeners;
  };
  void abandon() {
    static std::mutex mutex;
    static Abandoned *all = nullptr;
    std::lock_guard<std::mutex> lock(mutex);
    if (abandoned_ == nullptr) all = abandoned_ = new Abandoned{all, host_, {}, {}, {}};
  }
  // Returns the text of the exception that is being handled, followed by the texts of its nested causes.
  static std::string describe() {
    // pthread_exit() and cancellation unwind the stack without a C++ exception. Stopping them would abort the program.
    if (!std::current_exception()) throw;
    try {
      throw;
    } catch (const std::exception &error) {
      try {
        auto nested = nested_cause();
        if (nested) std::rethrow_exception(nested);
      } catch (...) {
        return error.what() + (": " + describe());
      }
      return error.what();
    } catch (const std::string &text) {
      return text;
    } catch (const char *text) {
      return text ? text : "an exception without a text";
    } catch (...) {
      return "an exception without a text";
    }
  }
  // Returns the cause of the exception that is being handled, if it has one. Unlike std::rethrow_if_nested, it needs no RTTI.
  static std::exception_ptr nested_cause() {
    try {
      throw;
    } catch (const std::nested_exception &nested) {
      return nested.nested_ptr();
    } catch (...) {
      return nullptr;
    }
  }
  static int call(woodward_task *raw, void *data) {
    Task task(raw);
    try {
      (*static_cast<std::function<void(Task &)> *>(data))(task);
      return 0;
    } catch (...) {
      woodward_task_fail(raw, describe().c_str());
      return 1;
    }
  }
  static int ask(void *data) {
    try {
      return (*static_cast<std::function<bool()> *>(data))() ? 0 : 1;
    } catch (...) {
      woodward_check_fail(describe().c_str());
      return 1;
    }
  }
  static void notify(const woodward_event *raw, void *data) {
    try {
      Event event{raw->seq, raw->at, raw->incident, raw->generation, raw->path, raw->kind, raw->text, raw->json};
      (*static_cast<std::function<void(const Event &)> *>(data))(event);
    } catch (...) {
      std::fprintf(stderr, "woodward: warning: an event listener failed: %s\n", describe().c_str());
    }
  }
  void done(int code) {
    if (code != 0) throw std::runtime_error(error_);
  }
  void ask_for(int (*what)(woodward_host *, const char *, char *, size_t), const std::string &path) {
    char error[1024];
    if (what(host_, path.c_str(), error, sizeof error) != 0) throw std::runtime_error(error);
  }

  char error_[4096];
  std::list<std::function<void(Task &)>> bodies_;
  std::list<std::function<bool()>> probes_;
  std::list<std::function<void(const Event &)>> listeners_;
  woodward_host *host_;
  Abandoned *abandoned_ = nullptr;
};

}  // namespace woodward

#endif
