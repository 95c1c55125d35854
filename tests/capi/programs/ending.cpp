// Runs site.toml, whose task is "work", and ends in the way that the words of MODE name:  ending MODE
#include <signal.h>
#include <unistd.h>

#include <atomic>
#include <cstdlib>
#include <memory>
#include <thread>
#include <woodward.hpp>

static std::string mode;
static std::atomic<int> calls{0}, hung{0}, polls{0};
static std::unique_ptr<woodward::Host> global;
static woodward::Host *freed;

static bool has(const char *word) { return mode.find(word) != std::string::npos; }

// Blocks until the test closes the standard input.
static void hang() {
  char byte;
  ++hung;
  while (read(0, &byte, 1) > 0) {}
  std::puts("returned");
}

static void print_mask(const char *function) {
  sigset_t mask;
  pthread_sigmask(SIG_BLOCK, nullptr, &mask);
  std::printf("mask of %s %d %d\n", function, sigismember(&mask, SIGTERM), sigismember(&mask, SIGUSR1));
}

// Takes several polls of main, each of which must find the tree running.
static void park_slowly() {
  for (const int first = polls; polls < first + 3;) usleep(1000);
  std::printf("the driver is %s\n", freed->state("site/driver").c_str());
}

static void work(woodward::Task &task) {
  ++calls;
  print_mask("task");
  task.ready();
  if (has("hung-task")) hang();
  if (has("task-exits")) std::exit(4);
  task.sleep(1000);
  if (has("jammed")) throw std::runtime_error("the shutter is jammed");
  if (has("slow-park")) park_slowly();
  std::puts("parked");
}

int main(int, char **arguments) try {
  std::setvbuf(stdout, nullptr, _IOLBF, 0);
  mode = arguments[1];
  std::unique_ptr<woodward::Host> local(new woodward::Host("site.toml"));
  woodward::Host &host = *local;
  if (has("global")) global = std::move(local);
  if (has("atexit")) {
    std::atexit([] {
      std::printf("at exit %s\n", global->state("site/work").c_str());
      global->stop();
      global->wait();
      global.reset();
    });
  }

  host.task("work", work);
  host.check("cooled", []() -> bool {
    print_mask("check");
    if (has("hung-check")) hang();
    if (has("warm")) throw std::runtime_error("the sensor is at 20 C");
    return true;
  });
  host.on_event([](const woodward::Event &event) {
    std::printf("%s: %s\n", event.path.c_str(), event.text.c_str());
    if (event.path != "site" || event.kind != "ready") return;
    print_mask("listener");
    if (has("hung-listener")) hang();
    if (has("listener-exits")) std::exit(4);
  });

  sigset_t signals;
  sigemptyset(&signals);
  sigaddset(&signals, SIGTERM);
  if (has("sigwait")) pthread_sigmask(SIG_BLOCK, &signals, nullptr);
  host.socket("sock");
  host.history("history");
  host.start();
  while (has("exits")) pause();
  host.ready();
  while (has("hung") && hung == 0) usleep(1000);
  std::printf("pid %d\n", getpid());

  if (has("slow-park")) {
    freed = &host;
    std::thread([] { std::exit(0); }).detach();
    while (!host.ended(0.5)) ++polls;
    _exit(0);
  }

  int number;
  if (has("sigwait")) sigwait(&signals, &number);
  if (has("chdir") && chdir("elsewhere") == 0) host.restart("site/driver");
  if (has("until-end")) host.wait();
#ifdef WOODWARD_STILL_RUNNING
  if (has("finish")) host.finish();
  if (has("finish")) std::printf("finished %d %s\n", host.wait().reason, host.past_events().front().kind.c_str());
#endif
} catch (const std::exception &error) {
  std::printf("threw after %d calls: %s\n", calls.load(), error.what());
  return 1;
}
