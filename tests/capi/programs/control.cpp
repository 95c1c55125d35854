// Runs site.toml with the C++ API, and prints its events and its end:  control MODE
#include <pthread.h>

#include <iostream>
#include <woodward.hpp>

struct Shutter {
  ~Shutter() { std::cerr << "shutter closed\n"; }
};

int main(int, char **arguments) {
  const std::string mode = arguments[1];
  std::string result;
  try {
    woodward::Host host("site.toml", {{"check", "@cooled"}});
    host.on_event([](const woodward::Event &event) { std::cout << "event " << event.json << std::endl; });
    host.on_event([](const woodward::Event &event) {
      if (event.kind == "tree_ended") throw std::runtime_error("the log is full");
    });
    host.check("cooled", []() -> bool { throw std::runtime_error("the sensor is at 20 C"); });
    host.task("work", [&](woodward::Task &task) {
      Shutter shutter;
      if (mode == "exit") pthread_exit(nullptr);
      if (mode == "nested") {
        try {
          throw std::runtime_error("no answer on ttyS0");
        } catch (...) {
          std::throw_with_nested(std::runtime_error("cannot read the encoder"));
        }
      }
      if (mode == "stop" && host.wait(0).reason == WOODWARD_END_RUNNING && host.ready()) host.stop();
      task.sleep(1000);
    });
    host.start();
    woodward::End end = host.run();
    result = "end " + std::to_string(end.reason) + " " + host.past_events().back().kind + " " + end.message;
  } catch (const std::runtime_error &error) {
    result = std::string("threw ") + error.what();
  }
  std::cout << result << std::endl;
}
