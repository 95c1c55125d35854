//! Tests the image of `examples/container` under podman with runc, which
//! `tests/beds/container/install` installs. Images, containers and mounts are in a temporary
//! directory, and no registry or network is used.

use super::*;

/// A podman storage directory with the image `web`. Dropping it removes all its containers.
struct Podman {
    dir: tempfile::TempDir,
}

impl Podman {
    /// Loads the archive of `make image`, and builds the unchanged Containerfile. Its base image is
    /// replaced by one that has only a shell and `sleep`.
    fn with_the_image() -> Podman {
        let engine = Podman { dir: directory() };
        let at = |name: &str| engine.dir.path().join(name);
        let text = |path: &Path| path.to_str().expect("a path").to_owned();

        install_binary(&bed::program(), &at("stripped"), "woodward");
        let mut pack = Command::new(bed::repository("units/package/image"));
        pack.arg(at("stripped/woodward")).arg(at("packages")).env("COMPRESS", "none");
        let packed = pack.output().expect("the script can be started");
        assert!(packed.status.success(), "{packed:?}");
        engine.podman_ok(&[
            "load",
            "--quiet",
            "--input",
            String::from_utf8_lossy(&packed.stdout).trim(),
        ]);

        for name in ["sh", "sleep"] {
            install_binary(
                Path::new("/bin").join(name).as_path(),
                &at("base"),
                &format!("bin/{name}"),
            );
        }
        // A dynamically linked woodward also needs its libraries.
        install_libraries(&bed::program(), &at("base"));
        let archived = Command::new("tar")
            .arg("-cf")
            .arg(at("base.tar"))
            .arg("-C")
            .arg(at("base"))
            .arg(".")
            .status();
        assert!(archived.is_ok_and(|status| status.success()));
        let base = "docker.io/library/debian:bookworm-slim";
        engine.podman_ok(&[
            "import",
            "--quiet",
            "--change",
            "ENV PATH=/usr/bin:/bin",
            &text(&at("base.tar")),
            base,
        ]);

        let recipe = bed::repository("examples/container");
        let copied = Command::new("cp").arg("-r").arg(&recipe).arg(at("context")).status();
        assert!(copied.is_ok_and(|status| status.success()));
        // The timeouts are chosen for Docker's ten seconds, which may be too short on a busy
        // machine.
        let tree = fs::read_to_string(recipe.join("tree.toml")).expect("the tree");
        let tree = tree.replace("\"8s\"", "\"50s\"").replace("\"3s\"", "\"25s\"");
        fs::write(at("context/tree.toml"), tree).expect("written");
        let context = text(&at("context"));
        engine.podman_ok(&[
            "build",
            "--quiet",
            "--pull=never",
            "--format",
            "docker",
            "--tag",
            "web",
            &context,
        ]);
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

    /// Runs podman, asserts that it succeeds, and returns its standard output.
    fn podman_ok(&self, args: &[&str]) -> String {
        let output = self.podman(args);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(
            output.status.success(),
            "podman {args:?}: {text}{}",
            String::from_utf8_lossy(&output.stderr)
        );
        text
    }

    /// Starts a container and waits until `woodward is-up` succeeds in it.
    fn run(&self, name: &str, options: &[&str]) {
        // The ulimits must not exceed the host's hard limits, and podman's periodic health check
        // would need systemd.
        let fixed = ["run", "--detach", "--name", name, "--no-healthcheck", "--network", "none"];
        let limits = ["--ulimit", "nofile=1024:1024", "--ulimit", "nproc=1024:1024"];
        self.podman_ok(&[fixed.as_slice(), &limits, options, &["web"]].concat());
        self.wait_until_up(name);
    }

    fn wait_until_up(&self, name: &str) {
        let output = self.podman(&["exec", name, "/usr/bin/woodward", "is-up", "--wait", "60s"]);
        assert!(
            output.status.success(),
            "{name} does not come up: {output:?}{}",
            self.output(name)
        );
    }

    /// Returns the container's output so far.
    fn output(&self, name: &str) -> String {
        let output = self.podman(&["logs", name]);
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    }

    /// Waits until the container's output contains this text at least `times` times.
    fn wait_for_output(&self, name: &str, word: &str, times: usize) {
        until_described(
            || format!("{word:?} {times} times in {:?}", self.output(name)),
            || (self.output(name).matches(word).count() >= times).then_some(()),
        );
    }

    /// Waits for the container to exit and returns its exit code.
    fn exit_code(&self, name: &str) -> i32 {
        self.podman_ok(&["wait", name]).trim().parse().expect("a number")
    }
}

impl Drop for Podman {
    fn drop(&mut self) {
        self.podman(&["rm", "--all", "--force", "--time", "0"]);
        // podman bind-mounts its image directory onto itself and does not unmount it.
        Command::new("umount")
            .arg("-l")
            .arg(self.dir.path().join("images/overlay"))
            .stderr(Stdio::null())
            .status()
            .ok();
    }
}

fn install_binary(file: &Path, root: &Path, at: &str) {
    let to = root.join(at);
    fs::create_dir_all(to.parent().expect("a directory")).expect("a directory can be made");
    // Stripping removes the debug information, which is most of the file.
    let copied = Command::new("strip").arg("-o").arg(&to).arg(file).status();
    assert!(copied.is_ok_and(|status| status.success()), "{} cannot be copied", file.display());
    install_libraries(file, root);
}

fn install_libraries(file: &Path, root: &Path) {
    let linked = Command::new("ldd").arg(file).output().expect("ldd is there");
    let text = String::from_utf8_lossy(&linked.stdout).into_owned();
    for library in text.split_whitespace().filter(|word| word.starts_with('/')) {
        let to = root.join(&library[1..]);
        fs::create_dir_all(to.parent().expect("a directory")).expect("a directory can be made");
        fs::copy(library, to).expect("a library can be copied");
    }
}

#[test]
fn under_podman_the_image_runs_stops_and_starts_again() {
    let engine = Podman::with_the_image();

    // Registries and clusters that forbid root expect a numeric user, a stop signal and a health
    // check.
    let says = "{{.Config.User}} {{.Config.StopSignal}} {{.HealthCheck.Test}}";
    let said = engine.podman_ok(&["image", "inspect", "web", "--format", says]);
    assert_eq!(said.trim(), "65532:65532 SIGTERM [CMD /usr/bin/woodward is-up]");

    // A command after the image's name replaces the tree. The licences came with the program.
    let limits = ["--ulimit", "nofile=1024:1024", "--ulimit", "nproc=1024:1024"];
    let options = ["run", "--rm", "--no-healthcheck", "--network", "none"];
    let script = "test -s /usr/share/doc/woodward/LICENSE-MIT && echo shell $$";
    let shell = [options.as_slice(), &limits, &["web", "sh", "-c", script]].concat();
    assert_eq!(engine.podman_ok(&shell), "shell 1\n");

    // With a read-only root, as the Containerfile recommends, a graceful stop exits with the
    // essential service's code.
    engine.run("web", &["--read-only", "--env", "FAREWELL=3"]);
    engine.podman_ok(&["stop", "--time", "60", "web"]);
    assert_eq!(engine.exit_code("web"), 3, "{}", engine.output("web"));
    assert!(engine.output("web").contains("web/server: finishing"));

    // The same works with another image's stop signal, and as an arbitrary unnamed user in group 0.
    engine.run(
        "quit",
        &["--user", "1000620000:0", "--stop-signal", "SIGQUIT", "--env", "FAREWELL=4"],
    );
    engine.podman_ok(&["stop", "--time", "60", "quit"]);
    assert_eq!(engine.exit_code("quit"), 4, "{}", engine.output("quit"));

    // A container that is killed and restarted with its files starts afresh, rather than as if all
    // services had crashed.
    engine.run("again", &[]);
    engine.wait_for_output("again", "web ready", 1);
    engine.podman_ok(&["kill", "again"]);
    assert_eq!(engine.exit_code("again"), 137);
    engine.podman_ok(&["start", "again"]);
    engine.wait_until_up("again");
    engine.wait_for_output("again", "web ready", 2);
    let output = engine.output("again");
    assert!(
        !output.contains("previous keeper") && output.matches("web ready").count() == 2,
        "{output}"
    );

    // Two containers in one pod share /dev/shm, which is their only writable directory. It is a
    // volume, because podman 5 makes its own /dev/shm read-only with these options.
    let shared = tempfile::tempdir_in("/dev/shm").expect("a directory can be made");
    let for_all = std::os::unix::fs::PermissionsExt::from_mode(0o1777);
    fs::set_permissions(shared.path(), for_all).expect("its mode can be set");
    let volume = format!("--volume={}:/dev/shm", shared.path().display());
    let read_only = ["--read-only", "--read-only-tmpfs=false", &volume];
    engine.run("one", &[read_only.as_slice(), &["--ipc", "shareable", "--user", "1000"]].concat());
    engine.run(
        "two",
        &[read_only.as_slice(), &["--ipc", "container:one", "--user", "1000"]].concat(),
    );
    engine.podman_ok(&["stop", "--time", "60", "one"]);
    engine.wait_until_up("two");
}
