//! Checks what a release left on disk: a killed run whose services keep running, a stopped run, and
//! installed units.
//!
//! The boot ID, the PID namespace and the PIDs differ on every host and in every run, so the tests
//! patch them in.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use nix::time::{ClockId, clock_gettime};

use super::{files, name, read, recording, releases};
use crate::support::bed::{Bed, kill};
use crate::support::daemon::daemon_pid;
use crate::support::run_state;
use crate::systemd::Systemd;

/// A tree with one service that is restarted, one that is stopped, one that is held, and a nested
/// one after them.
const TREE: &str = r#"
id = "t"
intensity = 100

[[child]]
id      = "web"
command = ["sleep", "1000"]

[[child]]
id      = "stopped"
command = ["sleep", "1000"]

[[child]]
id      = "held"
command = ["sleep", "1000"]

[[child]]
id       = "pair"
strategy = "rest_for_one"

  [[child.child]]
  id      = "first"
  command = ["sleep", "1000"]
"#;

/// The placeholder for the run's directory in the recorded files.
const PLACEHOLDER_DIRECTORY: &str = "/run/kept";

/// Runs the tree, ends it as `left` says (`killed` or `stopped`), and saves its state in the
/// release's directory.
fn record_state(release: &Path, left: &str) {
    let mut bed = run_for_recording(TREE);
    kill(bed.pid("t/web"), libc::SIGKILL);
    bed.wait("the restart", |bed| {
        bed.row("t/web")["restarts"] == 1 && bed.client(&["is-up"]).status.success()
    });
    bed.client_ok(&["stop", "stopped"]);
    bed.client_ok(&["hold", "held", "-m", "measuring"]);
    end_and_pack(&mut bed, left == "killed", &release.join(left));
}

/// Runs a tree as `t.toml`, and waits until it is up.
pub(super) fn run_for_recording(tree: &str) -> Bed {
    let mut bed = Bed::new();
    let file = bed.write("t.toml", tree);
    run_without_environment(&mut bed, &file);
    bed.wait_until_up();
    bed
}

/// Runs a tree file with an almost empty environment, because the environment becomes part of the
/// state.
pub(super) fn run_without_environment(bed: &mut Bed, file: &Path) {
    let marked = bed.command();
    let marks: Vec<_> = marked
        .get_envs()
        .map(|(name, value)| (name.to_owned(), value.map(ToOwned::to_owned)))
        .collect();
    bed.run_with(&[file.as_os_str()], |command| {
        let mark =
            marks.iter().filter(|(name, _)| name == "WOODWARD_BED" || name == "WOODWARD_SETTINGS");
        command
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .envs(mark.filter_map(|(name, value)| Some((name, value.as_ref()?))))
    });
}

fn is_json(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "json")
}

/// Kills or stops woodward, and copies its state directory to `into`.
pub(super) fn end_and_pack(bed: &mut Bed, is_killed: bool, into: &Path) {
    if is_killed {
        kill(daemon_pid(bed).expect("a daemon runs"), libc::SIGKILL);
        bed.kill_keeper();
    } else {
        kill(bed.keeper_pid(), libc::SIGTERM);
        assert_eq!(bed.wait_for_exit().code(), Some(0));
    }
    let state = bed.path().join("state");
    for (name, file) in files(&state) {
        let mut bytes = fs::read(&file).expect("what was left can be read");
        let target = into.join(&name);
        if is_json(&name) {
            let text = String::from_utf8(bytes).expect("it is text");
            let host = format!(
                "\"host\":\"{}\"",
                woodward::internal::tree::Options::of_this_process().host
            );
            let text = text
                .replace(&bed.path().display().to_string(), PLACEHOLDER_DIRECTORY)
                .replace(&host, "\"host\":\"gas01\"");
            bytes = text.into_bytes();
        } else if name.ends_with("keeper.tab") {
            // The file is almost entirely sparse, so only its length and its start are saved.
            super::write(&target.with_extension("length"), &format!("{}\n", bytes.len()));
            bytes.truncate(bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1));
        }
        fs::create_dir_all(target.parent().expect("it is in a folder"))
            .expect("a folder can be made");
        fs::write(target, bytes).expect("it can be kept");
    }
}

/// Copies a release's saved state into the harness, as if it had been written during this boot.
pub(super) fn unpack(bed: &Bed, left: &Path) {
    let boot = read(Path::new("/proc/sys/kernel/random/boot_id"));
    let old = read(&left.join("t/run/facts.boot"));
    for (name, file) in files(left) {
        let target = bed.path().join("state").join(&name);
        fs::create_dir_all(target.parent().expect("it is in a folder"))
            .expect("a folder can be made");
        let mut bytes = fs::read(&file).expect("what was left can be read");
        if is_json(&name) || name.ends_with("facts.boot") {
            let text = String::from_utf8(bytes).expect("it is text");
            let text = text.replace(PLACEHOLDER_DIRECTORY, &bed.path().display().to_string());
            bytes = text.replace(old.trim(), boot.trim()).into_bytes();
        }
        fs::write(target, bytes).expect("it can be put back");
    }
}

/// Unpacks the state of a killed run, and starts a process in place of each of its services.
/// Returns the process and the generation of each path.
pub(super) fn unpack_killed(bed: &Bed, left: &Path) -> BTreeMap<String, (Child, u64)> {
    unpack(bed, left);
    let run = bed.path().join("state/t/run");
    run_state::move_to_namespace(
        &run,
        fs::metadata("/proc/self/ns/pid").expect("a namespace").ino(),
    );
    let length = read(&left.join("t/run/keeper.length")).trim().parse().expect("a number");
    table::respawn_services(bed, &run.join("keeper.tab"), length)
}

#[test]
fn a_killed_run_of_a_release_is_taken_over() {
    if let Some(release) = recording() {
        return record_state(&release, "killed");
    }
    for release in releases() {
        let mut bed = Bed::new();
        let mut services = unpack_killed(&bed, &release.join("killed"));
        let file = bed.write("t.toml", TREE);
        bed.run(&[file.as_os_str()]);
        let paths = ["t/web", "t/held", "t/pair/first"];
        bed.wait("its services to be up", |bed| {
            bed.client(&["status", "--json"]).status.success()
                && paths.iter().all(|path| bed.row(path)["pid"].is_i64())
        });
        let release = name(&release);
        for path in paths {
            let (service, generation) = &services[path];
            let now = (bed.pid(path), bed.generation(path));
            assert_eq!(
                now,
                (service.id() as i32, *generation),
                "{release}: {path} was started anew\n{}",
                bed.output()
            );
        }
        assert_eq!(bed.row("t/web")["restarts"], 1, "{release}: what was counted");
        assert_eq!(bed.state("t/stopped"), "stopped", "{release}: what a person stopped stays so");
        let output = bed.client_ok(&["status"]);
        assert!(
            output.contains("stopped by ") && output.contains("measuring"),
            "{release}: words of persons\n{output}"
        );
        let events = bed.client_ok(&["events", "t/web"]);
        assert!(events.contains("ended: SIGKILL"), "{release}: its facts\n{events}");
        bed.stop();
        for (service, _) in services.values_mut() {
            let _ = service.wait();
        }
    }
}

#[test]
fn the_history_of_a_release_is_read_and_continued() {
    if let Some(release) = recording() {
        return record_state(&release, "stopped");
    }
    for release in releases() {
        let mut bed = Bed::new();
        unpack(&bed, &release.join("stopped"));
        let ask = |bed: &Bed, verb: &[&str]| {
            let mut command = bed.command();
            command
                .env_remove("WOODWARD_SOCKET")
                .args(verb)
                .arg("--state")
                .arg(bed.path().join("state"));
            let output = command.output().expect("the program can be started");
            String::from_utf8_lossy(&output.stdout).into_owned()
        };
        let release = name(&release);
        let facts = read(&bed.path().join("state/t/history/history.jsonl"));
        let lines = facts.lines().filter(|line| line.contains("\"path\":\"t")).count();
        let events = ask(&bed, &["events", "--json"]);
        assert_eq!(events.lines().count(), lines, "{release}: events\n{events}");
        let why = ask(&bed, &["why", "t/web"]);
        assert!(why.contains("t/web was stopped"), "{release}: why\n{why}");
        let availability = ask(&bed, &["availability", "t"]);
        assert!(
            availability.contains("t/web: killed by SIGKILL"),
            "{release}: availability\n{availability}"
        );
        let file = bed.write("t.toml", TREE);
        bed.run(&[file.as_os_str()]);
        bed.wait_until_up();
        let after = bed.client_ok(&["events", "--json", "--since", "36500d"]);
        assert!(after.contains(&events), "{release}: the history does not go on\n{after}");
        bed.stop();
    }
}

#[test]
fn units_installed_by_a_release_are_recognized_as_generated() {
    let bed = Bed::new();
    let root = bed.path().join("root");
    let units = root.join("etc/systemd/system");
    let tree = bed.write("t.toml", TREE);
    fs::create_dir_all(&units).expect("a folder can be made");
    let does = |verb: &str, args: &[&str]| {
        let mut command = bed.command();
        command.args(["units", verb]).args(args).arg("--root").arg(&root);
        let output = command.output().expect("the program can be started");
        let text = String::from_utf8_lossy(&output.stdout).into_owned()
            + &String::from_utf8_lossy(&output.stderr);
        (output.status.code(), text)
    };
    let install = [
        tree.to_str().expect("a path"),
        "--mode",
        "native",
        "--systemd",
        "252",
        "--program",
        "/usr/bin/woodward",
        "--dir",
        "/etc/woodward/trees",
    ];
    if let Some(release) = recording() {
        let (code, text) = does("install", &install);
        assert_eq!(code, Some(0), "{text}");
        for (name, file) in files(&units).into_iter().filter(|(_, file)| !file.is_symlink()) {
            let text =
                read(&file).replace(&bed.path().display().to_string(), "/etc/woodward/trees");
            super::write(&release.join("units").join(name), &text);
        }
        return;
    }
    for release in releases() {
        let put = || restore_units(&release, &units);
        put();
        let (code, text) = does("install", &install);
        assert!(
            code == Some(0) && !text.contains("edited manually"),
            "{}: install: {text}",
            name(&release)
        );
        for file in files(&units).into_values() {
            fs::remove_file(file).expect("it can be removed");
        }
        put();
        let (code, text) = does("remove", &["t"]);
        assert_eq!(code, Some(0), "{}: remove: {text}", name(&release));
        assert_eq!(files(&units), BTreeMap::new(), "{}: what is left: {text}", name(&release));
    }
}

/// Copies the units of a release. The record has no links, so each child is enabled again beside
/// its hidden marker.
fn restore_units(release: &Path, into: &Path) {
    for (name, file) in files(&release.join("units")) {
        super::write(&into.join(&name), &read(&file));

        if let Some((wants, child)) = name.to_string_lossy().split_once("/.") {
            std::os::unix::fs::symlink(format!("../{child}"), into.join(wants).join(child))
                .expect("a link");
        }
    }
}

/// Patches `keeper.tab` in the format `woodtab1`.
mod table {
    use super::*;

    const HEADER: usize = 4096;
    const RECORD: usize = 328;

    /// Starts a process for each service that was running, and writes it into the table in place of
    /// the old one. The daemon's entry is cleared, so that no process is mistaken for it.
    pub fn respawn_services(bed: &Bed, file: &Path, length: u64) -> BTreeMap<String, (Child, u64)> {
        let mut bytes = fs::read(file).expect("the table can be read");
        bytes.resize(bytes.len().next_multiple_of(RECORD) + RECORD, 0);
        let mut services = BTreeMap::new();
        let places = bytes.len().saturating_sub(HEADER) / (2 * RECORD);
        for place in 0..places {
            let copies = [0, 1].map(|copy| HEADER + (2 * place + copy) * RECORD);
            let word =
                |at: usize| u64::from_ne_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
            let newer = copies.into_iter().max_by_key(|at| word(*at)).expect("two copies");
            let stage = bytes[newer + 56];
            if place == 0 || stage != 2 {
                copies
                    .into_iter()
                    .filter(|_| place == 0)
                    .for_each(|at| bytes[at..at + RECORD].fill(0));
                continue;
            }
            let generation = word(newer + 8);
            let name = bytes[newer + 64..][..usize::from(bytes[newer + 58])].to_vec();
            let name = String::from_utf8(name).expect("a path is text");
            let before = now();
            let service = service(bed, &name, generation);
            let mut put =
                |at: usize, value: &[u8]| bytes[newer + at..][..value.len()].copy_from_slice(value);
            put(16, &before.to_ne_bytes());
            put(24, &now().to_ne_bytes());
            // Identify the process by its start time, because not every kernel gives a pidfd a
            // unique inode number.
            put(32, &0u64.to_ne_bytes());
            put(48, &(service.id() as i32).to_ne_bytes());
            let sum = bytes[newer..newer + RECORD - 8].chunks(8).fold(
                0x5bd1_e995_9d1b_54a5u64,
                |sum, word| {
                    let word = u64::from_ne_bytes(word.try_into().expect("eight bytes"));
                    (sum ^ word).wrapping_mul(0x2545_f491_4f6c_dd1d).rotate_left(29)
                },
            );
            bytes[newer + RECORD - 8..newer + RECORD].copy_from_slice(&sum.to_ne_bytes());
            services.insert(name, (service, generation));
        }
        let mut file = File::create(file).expect("the table can be written");
        file.write_all(&bytes).expect("the table can be written");
        file.set_len(length).expect("the rest is a hole");
        services
    }

    /// Returns the boot clock in nanoseconds.
    fn now() -> u64 {
        let now = clock_gettime(ClockId::CLOCK_BOOTTIME).expect("there is such a clock");
        now.tv_sec() as u64 * 1_000_000_000 + now.tv_nsec() as u64
    }

    fn service(bed: &Bed, path: &str, generation: u64) -> Child {
        let mut command = Command::new("sleep");
        command.arg("1000").env_clear().env("PATH", "/usr/bin:/bin");
        command
            .env("WOODWARD_BED", bed.path())
            .env("WOODWARD_PATH", path)
            .env("WOODWARD_GENERATION", generation.to_string());
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
        command.spawn().expect("sleep is there")
    }
}

/// The release's helper units are removed while its services run, and the next crash counts against
/// the current restart budget.
#[test]
fn running_units_of_a_release_survive_installing_the_current_ones() {
    if recording().is_some() {
        return;
    }
    for release in releases() {
        let bed = Systemd::with(TREE, |_, into| restore_units(&release, into));
        // The exit status of `is-active` would be 0 as soon as one of the units is active.
        let all_up = "[ $(systemctl is-active t t-web t-stopped t-held t-pair t-pair-first | grep -cx active) = 6 ]";
        bed.sh("systemctl start t");
        bed.wait(all_up);
        let main = |unit: &str| bed.sh(&format!("systemctl show -P MainPID {unit}"));
        let before = [main("t-web"), main("t-pair-first")];
        bed.sh("woodward units install /etc/woodward/trees/t.toml --mode native 2>&1");
        assert!(!bed.succeeds("ls /etc/systemd/system | grep -q meter"));
        assert_eq!([main("t-web"), main("t-pair-first")], before);
        bed.sh("systemctl kill -s KILL t-web");
        bed.wait(&format!("[ $(systemctl show -P MainPID t-web) != {} ] && {all_up}", before[0]));
        bed.sh("systemctl stop t");
        assert!(!bed.succeeds("pgrep -x sleep"), "{}", bed.sh("ps ax"));
        bed.sh("systemctl start t.target");
        bed.wait(all_up);
    }
}
