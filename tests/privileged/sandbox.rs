//! Tests of resource limits and sandboxes, as seen from inside a service.

use std::fs;
use std::path::Path;

use crate::support::bed::{Bed, is_alive, kill};

/// Creates a directory that a private `/tmp` does not hide.
fn directory_outside_tmp() -> tempfile::TempDir {
    tempfile::Builder::new()
        .prefix("woodward-outside")
        .tempdir_in("/var")
        .expect("/var can be written")
}

/// Returns a tree with one service, `t/s`, that has these keys, runs the script and then sleeps.
/// Its output goes to the harness's output.
fn script_tree(keys: &str, script: &str) -> String {
    format!(
        "id = \"t\"\n[[child]]\nid = \"s\"\noutput = \"inherit\"\nready.log = \"that is all\"\n{keys}\n\
         command = [\"sh\", \"-c\", '''{script}\necho that is all; exec sleep 1000''']\n"
    )
}

/// Waits until the service is up and its whole output has arrived, which a separate thread writes.
fn wait_for_script(bed: &Bed) {
    bed.wait_until_up();
    bed.wait("the whole output", |bed| bed.output().lines().any(|line| line == "t/s: that is all"));
}

/// Starts a [`script_tree`] and waits until the script has run.
fn run_script(keys: &str, script: &str) -> Bed {
    let bed = Bed::started(&script_tree(keys, script));
    wait_for_script(&bed);
    bed
}

/// Returns the text after `start` in the first line of output that contains it.
fn line(bed: &Bed, start: &str) -> String {
    let output = bed.output();
    let line = output.lines().find_map(|line| line.split_once(start));
    line.unwrap_or_else(|| panic!("no {start} in {output}")).1.trim().to_owned()
}

fn field(text: &str, name: &str) -> String {
    let line = text.lines().find_map(|line| line.strip_prefix(&format!("{name}:")));
    line.unwrap_or_else(|| panic!("no {name} in {text}")).trim().to_owned()
}

fn status_of(pid: i32) -> String {
    fs::read_to_string(format!("/proc/{pid}/status")).expect("the process runs")
}

#[test]
fn memory_max_kills_and_is_explained() {
    let bed = Bed::started(
        "id = \"t\"\n[[child]]\nid = \"s\"\nmemory_max = \"48M\"\nbackoff = { immediate = 0, first = \"10m\", max = \"10m\" }\n\
         command = [\"python3\", \"-c\", \"import time; time.sleep(0.2); b = bytearray(400 << 20); time.sleep(1000)\"]\n",
    );
    let text = "killed by the kernel: out of memory, memory_max 48M";
    bed.wait("the end of it", |bed| bed.state("t/s") == "backoff");
    assert_eq!(bed.row("t/s")["reason"].as_str(), Some(text), "{}", bed.output());
    let why = bed.client_ok(&["why", "t/s"]);
    assert!(why.split_whitespace().collect::<Vec<_>>().join(" ").contains(text), "{why}");
    bed.stop();
}

#[test]
fn an_oom_kill_is_explained_for_a_limit_set_at_run_time() {
    let bed = Bed::up(
        "id = \"t\"\n[[child]]\nid = \"s\"\nbackoff = { immediate = 0, first = \"10m\", max = \"10m\" }\n\
         command = [\"python3\", \"-c\", '''\nimport os, time\nwhile not os.path.exists(\"go\"): time.sleep(0.01)\n\
         b = bytearray(400 << 20)\ntime.sleep(1000)''']\n",
    );
    bed.client_ok(&["set", "t/s", "memory_max=64M"]);
    bed.client_ok(&["set", "t/s", "memory_max=48M"]);
    bed.write("go", "");
    bed.wait("the end of it", |bed| bed.state("t/s") == "backoff");
    let text = "killed by the kernel: out of memory, memory_max 48M";
    assert_eq!(bed.row("t/s")["reason"].as_str(), Some(text), "{}", bed.output());
    bed.stop();
}

#[test]
fn an_oom_kill_that_the_main_process_survives_is_reported_once_and_restarts_nothing() {
    let bed = Bed::up(
        "id = \"t\"\n[[child]]\nid = \"s\"\nmemory_max = \"48M\"\ncommand = [\"sh\", \"-c\", \
         \"until [ -e go ]; do sleep 0.05; done; python3 -c 'bytearray(400 << 20)'; exec sleep 1000\"]\n",
    );
    let pid = bed.pid("t/s");
    crate::support::daemon::kill_the_daemon(&bed);
    bed.write("go", "");

    let text = "still running after the kernel killed 1 of its processes: out of memory, memory_max is 48M";
    bed.wait("the event", |bed| bed.client_ok(&["events", "--json"]).contains(text));
    assert_eq!(bed.pid("t/s"), pid);
    bed.client_ok(&["is-up"]);

    bed.client_ok(&["stop", "t/s"]);
    assert_eq!(
        bed.client_ok(&["events", "--json"]).matches("\"kind\":\"out_of_memory\"").count(),
        1
    );
    bed.stop();
}

#[test]
fn tasks_max_stops_a_fork_bomb() {
    let bed = Bed::up(
        "id = \"t\"\n[[child]]\nid = \"s\"\ntasks_max = 12\noutput = \"inherit\"\nready.log = \"that is all\"\n\
         command = [\"python3\", \"-c\", '''\nimport os, time\nfor _ in range(200):\n\
         \x20   try:\n\x20       if os.fork() == 0: time.sleep(1000)\n\x20   except OSError: pass\n\
         print(\"that is all\", flush=True)\ntime.sleep(1000)''']\n",
    );
    let text = bed.output();
    let count = bed.leftovers().iter().filter(|line| line.contains("os.fork")).count();
    assert_eq!(count, 12, "{text}");
    bed.stop();
}

#[test]
fn limits_are_set_on_cgroups_that_are_removed_on_exit() {
    let bed = Bed::up(&script_tree(
        "memory_max = \"64M\"\nmemory_high = \"48M\"\ncpu_weight = 200\ncpu_quota = \"150%\"\ntasks_max = 20\nio_weight = 50",
        "cat /proc/self/cgroup",
    ));
    let groups =
        fs::read_to_string(format!("/proc/{}/cgroup", bed.pid("t/s"))).expect("the process runs");
    let mut found = Vec::new();
    for (controller, file, value) in [
        ("memory", "memory.limit_in_bytes", "67108864"),
        ("memory", "memory.max", "67108864"),
        ("cpu", "cpu.shares", "2048"),
        ("cpu", "cpu.cfs_quota_us", "150000"),
        ("cpu", "cpu.max", "150000 100000"),
        ("pids", "pids.max", "20"),
    ] {
        for dir in ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].map(Path::new) {
            for line in groups.lines() {
                let mut fields = line.splitn(3, ':').skip(1);
                let (names, path) =
                    (fields.next().unwrap_or_default(), fields.next().unwrap_or_default());
                let base = if names.is_empty() { dir.to_path_buf() } else { dir.join(controller) };
                // The limits may be set on the cgroup of the service, one level above that of the
                // generation.
                for place in [path, path.rsplit_once('/').map_or("", |(above, _)| above)] {
                    let file = base.join(place.trim_start_matches('/')).join(file);
                    if file.components().any(|c| c.as_os_str() == "t")
                        && fs::read_to_string(&file).is_ok_and(|text| text.trim() == value)
                    {
                        found.push((controller, file));
                    }
                }
            }
        }
    }
    for controller in ["memory", "cpu", "pids"] {
        assert!(
            found.iter().any(|(of, _)| *of == controller),
            "no {controller} in {found:?}\n{groups}"
        );
    }
    bed.stop();
    assert!(found.iter().all(|(_, file)| !file.exists()), "{found:?} are left");
}

/// A script that prints what the sandbox allows, one finding per line.
const INSPECT_SANDBOX: &str = "grep -E \"^(NoNewPrivs|Cap(Inh|Prm|Eff|Bnd|Amb)|Seccomp|Uid|Groups):\" /proc/self/status\n\
                    for f in /usr/x /etc/x /boot/x /var/x /tmp/x /var/tmp/x /run/x /dev/x; do \
                    if ( : > $f ) 2>/dev/null; then echo can write $f; fi; done\n\
                    echo in tmp: $(ls -A /tmp | tr \"\\n\" \" \")\n\
                    echo in dev: $(ls /dev | tr \"\\n\" \" \")\n\
                    if ( : > /proc/sys/kernel/hostname ) 2>/dev/null; then echo can set the kernel; fi";

/// Returns this process's mounts at the paths that a sandbox changes and below `dir`. Other mounts
/// are ignored, because the containers of other tests add and remove them.
fn mounts(dir: &Path) -> Vec<String> {
    let is_ours = |line: &&str| {
        let at = Path::new(line.split(' ').nth(4).expect("where it is mounted"));
        ["/", "/tmp", "/var/tmp"].iter().any(|place| at == Path::new(place))
            || [Path::new("/dev"), Path::new("/proc"), dir]
                .iter()
                .any(|above| at.starts_with(above))
    };
    let all = fs::read_to_string("/proc/self/mountinfo").expect("/proc is there");
    all.lines().filter(is_ours).map(str::to_owned).collect()
}

fn lines<'o>(output: &'o str, start: &str) -> Vec<&'o str> {
    output.lines().filter_map(|line| line.split_once(start)).map(|(_, rest)| rest.trim()).collect()
}

#[test]
fn strict_hardening_restricts_files_devices_and_capabilities() {
    let dir = directory_outside_tmp();
    let before = mounts(dir.path());
    let own = dir.path().join("own");
    let (own, path) = (own.display(), dir.path().display());
    let bed = run_script(
        &format!("harden = \"strict\"\nuser = \"nobody\"\ndirectories = [\"{own}\"]"),
        &format!(
            "{INSPECT_SANDBOX}\n: > {own}/mine && echo own directory\n( : > {path}/x ) 2>/dev/null && echo beside it\npwd"
        ),
    );
    let status = status_of(bed.pid("t/s"));
    assert_eq!(field(&status, "NoNewPrivs"), "1");
    for set in ["CapInh", "CapPrm", "CapEff", "CapBnd", "CapAmb"] {
        assert_eq!(field(&status, set), "0000000000000000", "{set}");
    }
    assert_eq!(field(&status, "Seccomp"), "2");
    assert!(field(&status, "Uid").starts_with("65534"), "{status}");
    let output = bed.output();
    assert_eq!(lines(&output, "can write "), ["/tmp/x", "/var/tmp/x"], "{output}");
    assert_eq!(lines(&output, "in tmp: "), ["x"]);
    let devices = line(&bed, "in dev: ");
    let allowed = [
        "fd",
        "full",
        "hugepages",
        "mqueue",
        "null",
        "ptmx",
        "pts",
        "random",
        "shm",
        "stderr",
        "stdin",
        "stdout",
        "tty",
        "urandom",
        "zero",
    ];
    assert!(
        devices.split(' ').all(|device| allowed.contains(&device)) && devices.contains("urandom"),
        "{devices}"
    );
    assert!(output.contains("own directory") && !output.contains("beside it"), "{output}");
    assert!(!output.contains("can set the kernel"), "{output}");
    assert!(!Path::new("/var/tmp/x").exists());
    bed.stop();
    assert_eq!(mounts(dir.path()), before);
}

#[test]
fn strict_hardening_also_restricts_root() {
    let bed = run_script(
        "harden = \"strict\"",
        &format!("{INSPECT_SANDBOX}\nmount -t tmpfs x /mnt 2>&1 | head -1"),
    );
    let status = status_of(bed.pid("t/s"));
    assert_eq!(field(&status, "CapEff"), "0000000000000000");
    assert_eq!(field(&status, "CapBnd"), "0000000000000000");
    let output = bed.output();
    assert_eq!(lines(&output, "can write "), ["/tmp/x", "/var/tmp/x", "/dev/x"], "{output}");
    assert!(!output.contains("can set the kernel"), "{output}");
    bed.stop();
}

#[test]
fn a_user_has_exactly_the_capabilities_that_are_listed() {
    let bed = Bed::up(&script_tree(
        "user = \"nobody\"\ncapabilities = [\"CAP_NET_BIND_SERVICE\", \"CAP_BPF\"]",
        "",
    ));
    let status = status_of(bed.pid("t/s"));
    for set in ["CapInh", "CapPrm", "CapEff", "CapBnd", "CapAmb"] {
        assert_eq!(field(&status, set), "0000008000000400", "{set}");
    }
    assert_eq!(
        (field(&status, "NoNewPrivs"), field(&status, "Seccomp")),
        ("0".to_owned(), "0".to_owned())
    );
    bed.stop();
    let bed = Bed::up(&script_tree("capabilities = [\"CAP_CHOWN\"]\nno_new_privileges = true", ""));
    let status = status_of(bed.pid("t/s"));
    for set in ["CapPrm", "CapEff", "CapBnd"] {
        assert_eq!(field(&status, set), "0000000000000001", "{set}");
    }
    assert_eq!(field(&status, "NoNewPrivs"), "1");
    bed.stop();
}

#[test]
fn read_only_paths_cannot_be_written_and_a_private_tmp_is_empty_at_each_start() {
    let dir = directory_outside_tmp();
    let before = mounts(dir.path());
    let path = dir.path().display();
    fs::create_dir(dir.path().join("ro")).expect("a directory can be made");
    let bed = run_script(
        &format!("read_only_paths = [\"{path}/ro\"]\nprivate_tmp = true"),
        &format!(
            "( : > {path}/ro/x ) 2>/dev/null && echo written\n: > {path}/beside\necho in tmp: $(ls -A /tmp)\n: > /tmp/left"
        ),
    );
    let first = bed.pid("t/s");
    kill(first, libc::SIGKILL);
    bed.wait("the next one", |bed| bed.output().matches("in tmp:").count() == 2);
    bed.wait_until_up();
    assert_eq!(lines(&bed.output(), "in tmp: "), Vec::<&str>::new(), "{}", bed.output());
    assert_eq!(bed.output().matches("in tmp:").count(), 2);
    assert!(!bed.output().contains("written") && dir.path().join("beside").exists());
    assert!(!Path::new("/tmp/left").exists() && !is_alive(first));
    bed.stop();
    assert_eq!(mounts(dir.path()), before);
}

#[test]
fn a_sandbox_setup_error_is_a_failed_start_with_its_reason() {
    let check = |keys: &str, command: &str, why: &str| {
        let bed = Bed::started(&format!(
            "id = \"t\"\n[[child]]\nid = \"s\"\n{keys}\nbackoff = {{ immediate = 0, first = \"10m\", max = \"10m\" }}\n\
             command = [{command}]\n"
        ));
        bed.wait("the failed start", |bed| bed.state("t/s") == "backoff");
        let row = bed.row("t/s");
        assert!(
            row["reason"].as_str().is_some_and(|reason| reason.contains(why)),
            "{row}\n{}",
            bed.output()
        );
        bed.wait("the failure to be reported", |bed| bed.output().contains("start failed: "));
        bed.stop();
    };
    check(
        "read_only_paths = [\"/no/such\"]",
        "\"sleep\", \"9\"",
        "read-only path /no/such: No such file",
    );
    check("no_new_privileges = true", "\"/no/such/program\"", "/no/such/program: not found");
    check("no_new_privileges = true", "\"/etc/passwd\"", "/etc/passwd: not executable");
    check(
        "no_new_privileges = true\nworking_directory = \"/no/such\"",
        "\"/bin/sleep\", \"9\"",
        "working directory /no/such: No such file",
    );
}

#[test]
fn a_sandboxed_service_keeps_its_descriptors_pid_and_limits() {
    let sockets = tempfile::tempdir().expect("a directory can be made");
    let file = sockets.path().join("s.sock").display().to_string();
    let dir = directory_outside_tmp();
    let output = dir.path().join("said");
    let bed = Bed::up(&format!(
        "id = \"t\"\n[[child]]\nid = \"s\"\nharden = \"strict\"\nready.fd = 4\nlimits.nofile = 77\numask = \"0027\"\n\
         directories = [\"{}\"]\nworking_directory = \"{}\"\nlisten = [{{ unix = \"{file}\", mode = \"0666\" }}]\n\
         command = [\"sh\", \"-c\", 'echo $LISTEN_PID $$ $LISTEN_FDS $(ulimit -n) $(umask) > said; ls /proc/$$/fd >> said; \
         echo >&4; exec sleep 1000']\n",
        dir.path().display(),
        dir.path().display()
    ));
    let text = fs::read_to_string(output).expect("it has said something");
    let words: Vec<&str> = text.split_whitespace().collect();
    let pid = bed.pid("t/s").to_string();
    assert_eq!(words[..5], [&pid, &pid, "1", "77", "0027"]);
    let open = &words[5..];
    assert!(open.contains(&"3") && open.contains(&"4"), "{text}");
    assert!(!open.contains(&"5") && !open.contains(&"6"), "{text}");
    bed.stop();
}

/// Runs woodward as the user `nobody`.
fn unprivileged(tree: &str) -> Bed {
    let mut bed = Bed::new();
    std::os::unix::fs::chown(bed.path(), Some(65534), Some(65534)).expect("root runs this");
    let file = bed.write("tree.toml", tree);
    bed.run_as(65534, &[file.as_os_str()]);
    bed.wait("the daemon to answer", |bed| bed.client(&["status", "--json"]).status.success());
    bed
}

#[test]
fn set_names_the_missing_controller_without_root() {
    let bed = unprivileged("id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n");
    bed.wait_until_up();
    let out = bed.client(&["set", "t/a", "memory_max=1G"]);
    assert_eq!(out.status.code(), Some(64), "{out:?}");
    assert!(
        String::from_utf8_lossy(&out.stderr).contains("the cgroup controller for this limit"),
        "{out:?}"
    );
    bed.stop();
}

#[test]
fn without_root_the_sandbox_uses_landlock_and_user_namespaces() {
    let dir = directory_outside_tmp();
    let path = dir.path().display();
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o777);
    for name in ["ro", "rw"] {
        fs::create_dir(dir.path().join(name)).expect("a directory can be made");
        fs::set_permissions(
            dir.path().join(name),
            std::os::unix::fs::PermissionsExt::from_mode(0o777),
        )
        .expect("it is ours");
    }
    fs::set_permissions(dir.path(), mode).expect("it is ours");
    // The PID keeps concurrent test runs on this machine from sharing the file.
    let seen = format!("/tmp/woodward-unprivileged-{}", std::process::id());
    let script = format!(
        "( : > {path}/ro/x ) 2>/dev/null && echo wrote it\n: > {path}/rw/x && echo beside\n: > {seen}"
    );
    let bed = unprivileged(&script_tree(
        &format!("read_only_paths = [\"{path}/ro\"]\ncapabilities = []"),
        &script,
    ));
    wait_for_script(&bed);
    assert_eq!(field(&status_of(bed.pid("t/s")), "NoNewPrivs"), "1");
    assert!(
        bed.output().contains("beside") && !bed.output().contains("wrote it"),
        "{}",
        bed.output()
    );
    assert!(bed.output().contains("without root this is enforced by Landlock"), "{}", bed.output());
    assert!(fs::remove_file(&seen).is_ok());
    bed.stop();

    let keys = format!(
        "read_only_paths = [\"{path}/ro\"]\nharden = \"strict\"\ndirectories = [\"{path}/rw\"]"
    );
    let bed = unprivileged(&script_tree(&keys, &format!("{script}\n{INSPECT_SANDBOX}")));
    wait_for_script(&bed);
    let output = bed.output();
    assert_eq!(lines(&output, "can write "), ["/tmp/x", "/var/tmp/x", "/dev/x"], "{output}");
    assert!(output.contains("beside") && !output.contains("wrote it"), "{output}");
    assert!(!Path::new(&seen).exists());
    let status = status_of(bed.pid("t/s"));
    assert_eq!(
        (field(&status, "CapEff").as_str(), field(&status, "Seccomp").as_str()),
        ("0000000000000000", "2")
    );
    bed.stop();

    let bed = unprivileged(
        "id = \"t\"\n[[child]]\nid = \"s\"\ncommand = \"sleep 9\"\ncapabilities = [\"CAP_CHOWN\"]\nbackoff = { immediate = 0, first = \"10m\", max = \"10m\" }\n",
    );
    bed.wait("the failed start", |bed| bed.state("t/s") == "backoff");
    assert!(bed.output().contains("only root can grant capabilities"), "{}", bed.output());
    bed.wait("the failure to be reported", |bed| {
        bed.output().contains("start failed: capabilities: Operation not permitted")
    });
    bed.stop();
}

/// Returns the memory limit of a service's cgroup.
fn memory_limit(bed: &Bed, path: &str) -> String {
    let groups =
        fs::read_to_string(format!("/proc/{}/cgroup", bed.pid(path))).expect("the process runs");
    let v1 = groups.lines().find_map(|line| line.split_once(":memory:/"));
    let file = match v1 {
        Some((_, group)) => {
            Path::new("/sys/fs/cgroup/memory").join(group).join("memory.limit_in_bytes")
        }
        None => bed.cgroup_dir(path).join("memory.max"),
    };
    fs::read_to_string(&file)
        .unwrap_or_else(|e| panic!("{}: {e}", file.display()))
        .trim()
        .to_owned()
}

#[test]
fn a_changed_limit_survives_a_reload_command() {
    let child =
        "command = \"sleep 1000\"\nmemory_max = \"64M\"\nreload = { command = \"touch reloaded\" }";
    let bed = Bed::up(&format!("id = \"t\"\n[[child]]\nid = \"s\"\n{child}\n"));
    assert_eq!(memory_limit(&bed, "t/s"), "67108864");
    bed.client_ok(&["set", "t/s", "memory_max=128M"]);
    bed.client_ok(&["reload", "t/s"]);
    assert!(bed.path().join("reloaded").exists());
    assert_eq!(memory_limit(&bed, "t/s"), "134217728");
    bed.stop();
}

#[test]
fn status_has_one_note_about_the_limits_that_are_not_enforced() {
    let mut bed = Bed::new();
    let program = crate::support::bed::program();
    let without_cgroups = bed.path().join("without-cgroups");
    crate::support::bed::write_program(
        &without_cgroups,
        &format!(
            "#!/bin/sh\nexec unshare --mount --propagation private sh -c 'umount -l /sys/fs/cgroup && exec \"$@\"' sh {program:?} \"$@\"\n"
        ),
    );
    let child =
        |id: &str, keys: &str| format!("[[child]]\nid = '{id}'\ncommand = 'sleep 1000'\n{keys}\n");
    let children = [child("a", "cpu_weight = 50"), child("b", "io_weight = 50"), child("c", "")];
    bed.write("tree.toml", &format!("id = 't'\n{}", children.concat()));
    bed.set_program(&without_cgroups);
    bed.run(&["tree.toml"]);
    bed.set_program(&program);
    bed.wait_until_up();

    let status = bed.client_ok(&["status"]);
    assert_eq!(status.matches("not enforced").count(), 1, "{status}");
    assert!(
        status.contains(
            "note: resource limits are not enforced for t/a (cpu_weight), t/b (io_weight): "
        ),
        "{status}"
    );

    bed.client_ok(&["stop", "t/a", "t/b"]);
    assert!(!bed.client_ok(&["status"]).contains("not enforced"));
    bed.stop();
}
