//! Tests of supervised units, which run a tree or subtree with `woodward run`, on a real systemd.

use std::fs;
use std::path::{Path, PathBuf};

use woodward::internal::tree;
use woodward::internal::units::{self, Deviation, Mode, Options, Release, Scope};

use crate::support::wait;
use crate::systemd::Systemd;

fn options(mode: Mode) -> Options {
    Options {
        mode,
        release: Release::default(),
        scope: Scope::System,
        prefix: String::new(),
        source: PathBuf::from("/etc/woodward/trees/t.toml"),
        program: PathBuf::from("/usr/bin/woodward"),
        vars: Vec::new(),
        environment: Vec::new(),
        accepted: Vec::new(),
    }
}

/// Boots a systemd with the units of a tree.
fn boot_with_units(text: &str, options: &Options) -> Systemd {
    Systemd::with(text, |file, units| write(file, units, options))
}

fn write(file: &Path, into: &Path, options: &Options) {
    let plan = match tree::load(file, &tree::Options::default()) {
        Ok((plan, _)) => plan,
        Err(errors) => panic!("{errors:?}"),
    };
    let rendering = units::generate(&plan, options).expect("it can be rendered");
    for unit in rendering.units {
        fs::write(into.join(&unit.name), unit.to_string()).expect("written");
    }
}

fn child(id: &str, more: &str) -> String {
    format!("[[child]]\nid = {id:?}\ncommand = [\"sleep\", \"1000\"]\nbackoff = false\n{more}\n")
}

const UP: &str = "systemctl -q is-active t && woodward is-up";

#[test]
fn a_supervised_unit_restarts_applies_and_stops_like_woodward_run() {
    let bed = boot_with_units(
        &format!("id = \"t\"\n{}{}", child("a", ""), child("b", "")),
        &options(Mode::Supervised),
    );
    bed.sh("systemctl start t");
    assert!(bed.succeeds(UP));
    let (main, a, b) = (bed.sh("systemctl show -P MainPID t"), bed.pid("t/a"), bed.pid("t/b"));
    // woodward restarts a crashed service.
    bed.sh(&format!("kill -KILL {a}"));
    bed.wait_for_successor("t/a", a);
    assert_eq!(bed.pid("t/b"), b);
    // systemd restarts a killed keeper, and its services keep running.
    let a = bed.pid("t/a");
    bed.sh(&format!("kill -KILL {main}"));
    bed.wait(&format!("[ $(systemctl show -P MainPID t) != {main} ] && {UP}"));
    assert_eq!((bed.pid("t/a"), bed.pid("t/b")), (a, b));
    // `systemctl reload` applies the tree file.
    bed.sh("sed -i '0,/1000/s//2000/' /etc/woodward/trees/t.toml; systemctl reload t");
    bed.wait("pgrep -fx 'sleep 2000' && woodward is-up");
    assert_eq!(bed.pid("t/b"), b);
    assert_eq!(bed.sh("systemctl show -P Slice t"), "t.slice");
    bed.sh("systemctl stop t");
    assert!(!bed.succeeds("pgrep -x 'sleep|woodward'"));
    assert_eq!(bed.sh("systemctl show -P Result t"), "success");
    let journal = bed.journal_of("t");
    let (b, a) = (journal.rfind("t/b: asked to stop"), journal.rfind("t/a: asked to stop"));
    assert!(b.is_some() && b < a, "{journal}");
}

#[test]
fn an_exited_tree_stays_down_and_its_unit_shows_the_status() {
    let bed = boot_with_units(
        &format!("id = \"t\"\nintensity = 0\n{}", child("a", "")),
        &options(Mode::Supervised),
    );
    let ended = "[ $(systemctl show -P ActiveState t) = STATE ]";
    // The tree gives up.
    bed.sh("systemctl start t");
    bed.wait(UP);
    bed.sh(&format!("kill -KILL {}", bed.pid("t/a")));
    bed.wait(&ended.replace("STATE", "failed"));
    assert_eq!(bed.sh("systemctl show -P ExecMainStatus t"), "1");
    assert_eq!(bed.sh("systemctl show -P NRestarts t"), "0");
    assert!(!bed.succeeds("pgrep -x 'sleep|woodward'"));
    // The tree receives SIGTERM.
    bed.sh("systemctl start t; systemctl kill --kill-who=main --signal=TERM t");
    bed.wait(&ended.replace("STATE", "inactive"));
    assert_eq!(bed.sh("systemctl show -P Result t"), "success");
    // The tree file is invalid.
    bed.sh("echo nonsense >> /etc/woodward/trees/t.toml; systemctl start t || true");
    bed.wait(&ended.replace("STATE", "failed"));
    assert_eq!(bed.sh("systemctl show -P ExecMainStatus t"), "78");
    assert_eq!(bed.sh("systemctl show -P NRestarts t"), "0");
}

/// Returns a tree that gives up at its second restart, and whose subtree `t/s` must be supervised
/// because it rotates a log file.
fn mixed() -> String {
    let inner = |id: &str, more: &str| child(id, more).replace("[[child]]", "[[child.child]]");
    let flags = "strategy = \"one_for_all\"\nintensity = 1\nperiod = \"1h\"";
    format!(
        "id = \"t\"\n{}\n{}[[child]]\nid = \"s\"\n{flags}\n{}{}{}",
        flags.replace("all", "rest").replace("one_for_rest", "rest_for_one"),
        child("a", ""),
        inner("b", "output = { file = \"/tmp/b.log\", max_size = \"1M\" }"),
        inner("c", ""),
        child("z", "")
    )
}

/// The condition that all units of that tree are up. A plain `is-active` would succeed if any one
/// is.
const ALL_UP: &str =
    "[ $(systemctl is-active t t-a t-s t-z | grep -cx active) = 4 ] && woodward is-up";

fn mostly_native() -> Options {
    let but_one = Deviation::ALL.iter().copied().filter(|name| *name != Deviation::LogRotation);
    Options { accepted: but_one.collect(), ..options(Mode::Auto) }
}

#[test]
fn a_supervised_subtree_is_a_worker_of_its_native_parent() {
    let bed = boot_with_units(&mixed(), &mostly_native());
    assert_eq!(
        bed.sh("cd /etc/systemd/system; ls t*.service | tr '\\n' ' '"),
        "t-a.service t-s.service t-z.service t.service"
    );
    let main = |unit: &str| bed.sh(&format!("systemctl show -P MainPID {unit}"));
    let mains = || ["t", "t-a", "t-s", "t-z"].map(main);
    bed.sh("systemctl start t");
    bed.wait(ALL_UP);
    let crash = |path: &str| {
        let pid = bed.pid(path);
        bed.sh(&format!("kill -KILL {pid}"));
        pid
    };
    // woodward handles a crash inside the subtree, and no unit restarts.
    let (before, c) = (mains(), bed.pid("t/s/c"));
    crash("t/s/b");
    bed.wait_for_successor("t/s/c", c);
    assert_eq!(mains(), before);
    // A second crash makes the subtree give up. The tree treats that as a crash, and also restarts
    // the later sibling.
    crash("t/s/c");
    bed.wait(&format!("[ $(systemctl show -P MainPID t-z) != {} ] && {ALL_UP}", before[3]));
    let now = mains();
    assert_eq!((&now[0], &now[1]), (&before[0], &before[1]));
    assert_ne!(now[2], before[2]);
    assert_eq!(bed.sh("pgrep -cx sleep"), "5");
    // The second time, the tree itself gives up.
    let b = crash("t/s/b");
    bed.wait_for_successor("t/s/b", b);
    crash("t/s/b");
    bed.wait("! systemctl is-active t t-a t-s t-z | grep -qvE 'inactive|failed'");
    assert!(!bed.succeeds("pgrep -x 'sleep|woodward'"), "{}", bed.sh("ps ax"));
}

#[test]
fn a_mixed_tree_stops_in_order_across_native_and_supervised_units() {
    let bed = boot_with_units(&mixed(), &mostly_native());
    bed.sh("systemctl start t");
    bed.wait(ALL_UP);
    bed.sh("systemctl stop t");
    assert!(!bed.succeeds("pgrep -x 'sleep|woodward'"), "{}", bed.sh("ps ax"));
    let journal = bed.journal_of("t*");
    let ends = [
        "Stopped t-z",
        "t/s/c: asked to stop",
        "t/s/b: asked to stop",
        "Stopped t-s",
        "Stopped t-a",
    ];
    let places = ends.map(|end| journal.find(end).unwrap_or_else(|| panic!("no {end}: {journal}")));
    assert!(places.is_sorted(), "{journal}");
}

/// Returns a unit's `systemd-analyze security` score, from 0 (nothing exposed) to 10.
fn score(bed: &Systemd, unit: &str) -> f64 {
    let out = bed.sh(&format!(
        "systemd-analyze security --offline=true --no-pager /etc/systemd/system/{unit}.service"
    ));
    let overall =
        out.lines().find(|line| line.contains("Overall exposure level")).expect("a score");
    overall.split_whitespace().find_map(|word| word.parse().ok()).expect("a number")
}

#[test]
fn woodward_works_in_a_unit_hardened_like_all_its_services() {
    let strict =
        |id: &str| child(id, "harden = \"strict\"\nuser = \"nobody\"\nmemory_max = \"64M\"");
    let text = format!("id = \"t\"\n{}{}", strict("a"), strict("b"));
    let bed = boot_with_units(&text, &options(Mode::Supervised));
    bed.sh("systemctl start t");
    assert!(bed.succeeds(UP), "{}", bed.journal_of("t"));
    let a = bed.pid("t/a");
    assert_eq!(bed.sh(&format!("ps -o user= -p {a}")), "nobody");
    assert_eq!(bed.sh(&format!("grep NoNewPrivs /proc/{a}/status | cut -f2")), "1");
    // Sandboxing, a restart, a killed keeper and an apply must all work under the unit's
    // restrictions.
    bed.sh(&format!("kill -KILL {a}"));
    bed.wait_for_successor("t/a", a);
    let (main, a) = (bed.sh("systemctl show -P MainPID t"), bed.pid("t/a"));
    bed.sh(&format!("kill -KILL {main}"));
    bed.wait(&format!("[ $(systemctl show -P MainPID t) != {main} ] && {UP}"));
    assert_eq!(bed.pid("t/a"), a);
    bed.sh("sed -i '0,/1000/s//2000/' /etc/woodward/trees/t.toml; systemctl reload t");
    bed.wait("pgrep -fx 'sleep 2000' && woodward is-up");
    let hardened = score(&bed, "t");
    bed.sh("systemctl stop t");
    assert!(!bed.succeeds("pgrep -x 'sleep|woodward'"));
    let free =
        boot_with_units(&text.replace("harden = \"strict\"\n", ""), &options(Mode::Supervised));
    let open = score(&free, "t");
    assert!(hardened < 7.0 && open > 9.0, "{hardened} of {open}");
}

#[test]
fn a_supervised_unit_works_under_a_user_manager() {
    let text = format!("id = \"t\"\n{}", child("a", ""));
    let bed = boot_with_units(&text, &Options { scope: Scope::User, ..options(Mode::Supervised) });
    bed.sh("mkdir -p /etc/systemd/user; mv /etc/systemd/system/t.service /etc/systemd/user/; mkdir -p /run/user/0");
    bed.sh("systemctl start user@0.service");
    let user = "XDG_RUNTIME_DIR=/run/user/0 systemctl --user";
    bed.sh(&format!("{user} start t"));
    assert!(bed.succeeds(&format!("{user} -q is-active t && woodward is-up")));
    let (main, a) = (bed.sh(&format!("{user} show -P MainPID t")), bed.pid("t/a"));
    bed.sh(&format!("kill -KILL {main}"));
    bed.wait(&format!(
        "[ $({user} show -P MainPID t) != {main} ] && {user} -q is-active t && woodward is-up"
    ));
    assert_eq!(bed.pid("t/a"), a);
    bed.sh(&format!("{user} stop t"));
    assert!(!bed.succeeds("pgrep -x 'sleep|woodward'"));
}

#[test]
fn exhausted_reboot_reboots_only_when_the_tree_gives_up() {
    let text = format!("id = \"t\"\nintensity = 0\nexhausted = \"reboot\"\n{}", child("a", ""));
    let bed = boot_with_units(&text, &options(Mode::Supervised));
    bed.sh("systemctl start t");
    let main = bed.sh("systemctl show -P MainPID t");
    bed.sh(&format!("kill -KILL {main}"));
    bed.wait(&format!("[ $(systemctl show -P MainPID t) != {main} ] && {UP}"));
    bed.sh("systemctl stop t; cp /etc/woodward/trees/t.toml /root/t.toml; echo nonsense >> /etc/woodward/trees/t.toml");
    bed.sh("systemctl start t || true");
    bed.wait("[ $(systemctl show -P ActiveState t) = failed ]");
    bed.sh("cat /root/t.toml > /etc/woodward/trees/t.toml; systemctl start t");
    assert!(bed.succeeds(UP));
    let a = bed.pid("t/a");
    bed.succeeds(&format!("kill -KILL {a}"));
    let deadline = wait::Deadline::long();
    while bed.succeeds("! systemctl is-system-running | grep -q stopping") {
        deadline.pause(|| "it does not go down".into());
    }
}
