// A control program with its own supervision: mount, dome and camera are functions of it, the weather station is a service.
//
//   c++ -std=c++14 observatory.cpp $(pkg-config --cflags --libs woodward) -o observatory && ./observatory site.toml
//
// At its first start each of the three fails in its own way: the mount loses its encoder, the motor of the dome blocks, the
// camera gets warm. Only what has failed starts again. When all are back and ten exposures are taken, the program ends.
#include <atomic>
#include <cstdio>
#include <stdexcept>

#include <woodward.hpp>

namespace {

constexpr double kStep = 0.02;  // seconds between two looks at the hardware

struct Observatory {
  std::atomic<double> azimuth{0};
  std::atomic<bool> cold{true};
  std::atomic<int> mount_starts{0}, dome_starts{0}, camera_starts{0}, exposures{0};

  void mount(woodward::Task &task) {
    std::printf("mount: start %d\n", ++mount_starts);
    for (int step = 0; task.sleep(kStep); ++step) {
      azimuth = azimuth + (180 - azimuth) / 4;
      if (step == 5) task.ready();
      if (step == 20 && mount_starts == 1) throw std::runtime_error("no answer from the encoder");
      task.alive();
    }
  }

  void dome(woodward::Task &task) {
    std::printf("dome: start %d\n", ++dome_starts);
    for (int step = 0; task.sleep(kStep); ++step) {
      if (step == 10 && dome_starts == 1) {
        task.status("the motor blocks");
        task.sleep(3600);  // silent, until the watchdog has it ended
      }
      task.alive();
    }
  }

  void camera(woodward::Task &task) {
    std::printf("camera: start %d\n", ++camera_starts);
    cold = true;
    while (task.sleep(kStep)) {
      std::printf("exposure %d at %.0f degrees\n", ++exposures, azimuth.load());
      if (exposures >= 3 && camera_starts == 1) cold = false;  // seen by the check below
    }
  }

  bool done() const { return exposures >= 10 && mount_starts > 1 && dome_starts > 1 && camera_starts > 1; }
};

}  // namespace

int main(int argc, char **argv) try {
  std::setvbuf(stdout, nullptr, _IOLBF, 0);
  static Observatory observatory;  // A task that hangs can outlive main.
  woodward::Host host(argc > 1 ? argv[1] : "site.toml");
  host.task("mount", [&](woodward::Task &task) { observatory.mount(task); });
  host.task("dome", [&](woodward::Task &task) { observatory.dome(task); });
  host.task("camera", [&](woodward::Task &task) { observatory.camera(task); });
  host.check("cold", [&] { return observatory.cold.load(); });
  host.start();
  std::printf("all up: %s\n", host.ready() ? "yes" : "no");
  while (!observatory.done()) {
    if (host.ended(kStep)) {
      host.finish();  // Throws with the cause if the tree has given up.
      return 0;
    }
  }
  host.ready();  // the last of them has started, and may need a moment
  host.stop_child("observatory/camera");
  std::printf("the camera is %s, the mount is %s\n", host.state("observatory/camera").c_str(),
              host.state("observatory/mount").c_str());
  host.finish();
} catch (const std::exception &error) {
  std::fprintf(stderr, "%s\n", error.what());
  return 1;
}
