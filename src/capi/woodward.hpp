// A C++11 wrapper for woodward.h. Tasks are functions or lambdas. An exception that escapes a task counts as a crash, and its
// message is recorded. Destroying the Host stops the tree.
#ifndef WOODWARD_HPP
#define WOODWARD_HPP

#include <exception>
#include <functional>
#include <list>
#include <stdexcept>
#include <string>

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

// A supervision tree embedded in this program. Errors are thrown as std::runtime_error.
class Host {
 public:
  explicit Host(const std::string &file) : host_(woodward_host_read(file.c_str(), error_, sizeof error_)) {
    if (host_ == nullptr) throw std::runtime_error(error_);
  }
  Host(const Host &) = delete;
  Host &operator=(const Host &) = delete;
  // Stops the tree before the stored task and probe functions are destroyed.
  ~Host() { woodward_host_free(host_); }

  void task(const std::string &child, std::function<void(Task &)> body) {
    bodies_.push_back(std::move(body));
    woodward_host_task(host_, child.c_str(), &Host::run, &bodies_.back());
  }
  void check(const std::string &name, std::function<bool()> probe) {
    probes_.push_back(std::move(probe));
    woodward_host_check(host_, name.c_str(), &Host::ask, &probes_.back());
  }
  void socket(const std::string &file) { woodward_host_socket(host_, file.c_str()); }
  void outlive(const std::string &directory) { woodward_host_outlive(host_, directory.c_str()); }
  void start() { done(woodward_host_start(host_, error_, sizeof error_)); }
  bool ready(double seconds = -1) { return woodward_host_ready(host_, seconds) == 1; }
  bool ended(double seconds = -1) { return woodward_host_ended(host_, seconds) == 1; }
  std::string state(const std::string &path) { return woodward_host_state(host_, path.c_str()); }
  void restart(const std::string &path) { ask_for(woodward_host_restart, path); }
  void stop_child(const std::string &path) { ask_for(woodward_host_stop_child, path); }
  void start_child(const std::string &path) { ask_for(woodward_host_start_child, path); }

 private:
  static int run(woodward_task *raw, void *data) {
    Task task(raw);
    try {
      (*static_cast<std::function<void(Task &)> *>(data))(task);
      return 0;
    } catch (const std::exception &error) {
      woodward_task_fail(raw, error.what());
    } catch (...) {
      woodward_task_fail(raw, "an exception without a text");
    }
    return 1;
  }
  static int ask(void *data) {
    try {
      return (*static_cast<std::function<bool()> *>(data))() ? 0 : 1;
    } catch (...) {
      return 1;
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
  woodward_host *host_;
};

}  // namespace woodward

#endif
