//! The image of `examples/container` under a real engine: podman with runc, both installed by
//! `tests/beds/container/install`. Images, containers and mounts are in a directory of the test's own, no registry is
//! asked, no network is there.

use super::*;

/// The engine and one image, `web`. Dropping it removes every container of it.
struct Engine {
    dir: tempfile::TempDir,
}

impl Engine {
    /// Builds the last stage of the Containerfile upon what stands for its base image: a shell and `sleep`.
    fn with_the_image() -> Engine {
        let engine = Engine { dir: directory() };
        let context = engine.dir.path().join("context");
        let base = context.join("base");
        put(&bed::program(), &context, "target/small/woodward");
        for name in ["sh", "sleep"] {
            put(Path::new("/bin").join(name).as_path(), &base, &format!("bin/{name}"));
        }
        // What a program that is not static is linked with.
        put_libraries(&bed::program(), &base);
        let recipe = bed::repository("examples/container");
        fs::create_dir(context.join("examples")).expect("a directory can be made");
        let copied = Command::new("cp").arg("-r").arg(&recipe).arg(context.join("examples")).status();
        assert!(copied.is_ok_and(|status| status.success()));
        // docker's ten seconds may be too short for a busy machine.
        let tree = fs::read_to_string(recipe.join("tree.toml")).expect("the tree");
        let tree = tree.replace("\"8s\"", "\"50s\"").replace("\"3s\"", "\"25s\"");
        fs::write(context.join("examples/container/tree.toml"), tree).expect("written");
        let text = fs::read_to_string(recipe.join("Containerfile")).expect("the recipe");
        let (_, last) = text.rsplit_once("\nFROM ").expect("its last stage");
        let (_, last) = last.split_once('\n').expect("what is done there");
        let last = last.replace("--from=build /src/", "");
        fs::write(context.join("Containerfile"), format!("FROM scratch\nCOPY base /\n{last}"))
            .expect("written");
        let context = context.to_str().expect("a path").to_owned();
        engine.done(&["build", "--quiet", "--format", "docker", "--tag", "web", &context]);
        engine
    }

    fn podman(&self, args: &[&str]) -> std::process::Output {
        let at = |name: &str| self.dir.path().join(name);
        let mut command = Command::new("podman");
        command.args(["--runtime", "runc", "--cgroup-manager", "cgroupfs", "--log-level", "fatal"]);
        command
            .arg("--root")
            .arg(at("images"))
            .arg("--runroot")
            .arg(at("run"))
            .arg("--tmpdir")
            .arg(at("tmp"));
        command.args(args).output().expect("podman is there: tests/beds/container/install")
    }

    /// What it says; it must succeed.
    fn done(&self, args: &[&str]) -> String {
        let output = self.podman(args);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(
            output.status.success(),
            "podman {args:?}: {text}{}",
            String::from_utf8_lossy(&output.stderr)
        );
        text
    }

    /// Starts a container and waits until its own health check is content.
    fn run(&self, name: &str, options: &[&str]) {
        // Nobody has more than the hard limits, and a health check by timer needs systemd.
        let fixed = ["run", "--detach", "--name", name, "--no-healthcheck", "--network", "none"];
        let limits = ["--ulimit", "nofile=1024:1024", "--ulimit", "nproc=1024:1024"];
        self.done(&[fixed.as_slice(), &limits, options, &["web"]].concat());
        self.wait_for(name);
    }

    fn wait_for(&self, name: &str) {
        let output = self.podman(&["exec", name, "/usr/bin/woodward", "is-up", "--wait", "60s"]);
        assert!(output.status.success(), "{name} does not come up: {output:?}{}", self.output(name));
    }

    /// What the container has written.
    fn output(&self, name: &str) -> String {
        let output = self.podman(&["logs", name]);
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    }

    /// Waits until the container has written this so many times.
    fn says(&self, name: &str, word: &str, times: usize) {
        until_because(
            || format!("{word:?} {times} times in {:?}", self.output(name)),
            || (self.output(name).matches(word).count() >= times).then_some(()),
        );
    }

    /// Waits for its end; its exit code.
    fn code(&self, name: &str) -> i32 {
        self.done(&["wait", name]).trim().parse().expect("a number")
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        self.podman(&["rm", "--all", "--force", "--time", "0"]);
        // The engine mounts the directory of its images upon itself, and leaves that.
        Command::new("umount")
            .arg("-l")
            .arg(self.dir.path().join("images/overlay"))
            .stderr(Stdio::null())
            .status()
            .ok();
    }
}

fn put(file: &Path, root: &Path, at: &str) {
    let to = root.join(at);
    fs::create_dir_all(to.parent().expect("a directory")).expect("a directory can be made");
    // Without what only a debugger reads: it is most of it.
    let copied = Command::new("strip").arg("-o").arg(&to).arg(file).status();
    assert!(copied.is_ok_and(|status| status.success()), "{} cannot be copied", file.display());
    put_libraries(file, root);
}

fn put_libraries(file: &Path, root: &Path) {
    let linked = Command::new("ldd").arg(file).output().expect("ldd is there");
    let text = String::from_utf8_lossy(&linked.stdout).into_owned();
    for library in text.split_whitespace().filter(|word| word.starts_with('/')) {
        let to = root.join(&library[1..]);
        fs::create_dir_all(to.parent().expect("a directory")).expect("a directory can be made");
        fs::copy(library, to).expect("a library can be copied");
    }
}

#[test]
fn under_a_real_engine_the_image_runs_stops_and_starts_again() {
    let engine = Engine::with_the_image();
    let read_only = ["--read-only", "--read-only-tmpfs=false"];

    // A registry's rules, and those of a cluster that takes nobody's root: a user by number, a stop signal, a health check.
    let says = "{{.Config.User}} {{.Config.StopSignal}} {{.HealthCheck.Test}}";
    let said = engine.done(&["image", "inspect", "web", "--format", says]);
    assert_eq!(said.trim(), "65532:65532 SIGTERM [CMD /usr/bin/woodward is-up]");

    // As the recipe says, with a root that cannot be written; stopped in order, with the essential service's code.
    engine.run("web", &["--read-only", "--env", "FAREWELL=3"]);
    engine.done(&["stop", "--time", "60", "web"]);
    assert_eq!(engine.code("web"), 3, "{}", engine.output("web"));
    assert!(engine.output("web").contains("web/server: finishing"));

    // With the stop signal of another image, as an arbitrary user of group 0 without a name.
    engine.run("quit", &["--user", "1000620000:0", "--stop-signal", "SIGQUIT", "--env", "FAREWELL=4"]);
    engine.done(&["stop", "--time", "60", "quit"]);
    assert_eq!(engine.code("quit"), 4, "{}", engine.output("quit"));

    // Killed, and started again with its files: a life of its own, not a crash of all services.
    engine.run("again", &[]);
    engine.says("again", "web ready", 1);
    engine.done(&["kill", "again"]);
    assert_eq!(engine.code("again"), 137);
    engine.done(&["start", "again"]);
    engine.wait_for("again");
    engine.says("again", "web ready", 2);
    let output = engine.output("again");
    assert!(!output.contains("previous keeper") && output.matches("web ready").count() == 2, "{output}");

    // Two in one pod: they share /dev/shm, which is all that can be written.
    engine.run("one", &[read_only.as_slice(), &["--ipc", "shareable", "--user", "1000"]].concat());
    engine.run("two", &[read_only.as_slice(), &["--ipc", "container:one", "--user", "1000"]].concat());
    engine.done(&["stop", "--time", "60", "one"]);
    engine.wait_for("two");
}
