//! Limits that `woodward set` changes while a service runs. They need cgroups.

use super::apply::{sleeper, tree};
use super::deploy::apply;
use super::revisions::{revisions, start};
use crate::support::bed::Bed;

#[test]
fn runtime_limits_survive_daemon_restarts_and_applies_as_root() {
    let bed = Bed::up(&tree("", &[sleeper("a", 1000), sleeper("b", 1000)]));
    let file = bed.path().join("tree.toml").display().to_string();
    let run = (bed.pid("t/a"), bed.generation("t/a"));
    let shown = |bed: &Bed| bed.client_ok(&["status", "t/a"]);
    bed.client_ok(&["set", "t/a", "memory_max=64M", "cpu_weight=200"]);
    assert!(
        shown(&bed).contains("64M, set at runtime; the tree file has nothing"),
        "{}",
        shown(&bed)
    );
    crate::support::daemon::kill_the_daemon(&bed);
    bed.wait_until_up();
    bed.client_ok(&["apply", &file]);
    assert!(shown(&bed).contains("64M, set at runtime"), "{}", shown(&bed));
    bed.client_ok(&["set", "t/a", "cpu_weight=", "--save"]);
    let layer = bed.read("tree.d/99-set.toml");
    assert!(layer.contains("memory_max = \"64M\"") && !layer.contains("cpu_weight"), "{layer}");
    assert!(!shown(&bed).contains("set at runtime"), "{}", shown(&bed));
    assert_eq!((bed.pid("t/a"), bed.generation("t/a")), run, "the service does not restart");
    for (wrong, output) in [
        (["t/a", "command=x"], "cannot set t/a: `command` cannot change while a service runs"),
        (["t", "memory_max=1G"], "a tree has no limits of its own"),
        (["t/a", "memory_max=much"], "cannot set t/a: "),
    ] {
        let out = bed.client(&[&["set"], &wrong[..]].concat());
        let text = String::from_utf8_lossy(&out.stderr).into_owned();
        assert!(out.status.code() == Some(64) && text.contains(output), "{text}");
    }
    bed.stop();
}

#[test]
fn an_apply_drops_the_limits_of_services_that_are_gone_as_root() {
    let [kept, unsaved, saved, grown] =
        ["kept", "unsaved", "saved", "grown"].map(|id| sleeper(id, 1000));
    let bed = Bed::up(&tree("", &[kept.clone(), unsaved.clone(), saved.clone(), grown.clone()]));
    bed.client_ok(&["set", "t/saved", "tasks_max=71", "--save"]);
    for path in ["t/kept", "t/unsaved", "t/grown"] {
        bed.client_ok(&["set", path, "tasks_max=72"]);
    }
    let has_limit = |path: &str| bed.client_ok(&["status", path]).contains("tasks_max");
    let apply_to = |children: &[String]| {
        bed.write("tree.toml", &tree("", children));
        let out = bed.client(&["apply"]);
        assert!(out.status.success(), "{out:?}");
        String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned()
    };

    let text = apply_to(&[kept.clone(), sleeper("renamed", 1000), grown]);
    assert!(
        text.contains("dropping the limits that woodward set gave t/saved, t/unsaved"),
        "{text}"
    );
    assert_eq!(bed.read("tree.d/99-set.toml").trim(), "");

    // A supervisor cannot have the limit of the service that it replaces.
    let supervisor =
        "[[child]]\nid = 'grown'\nchild = [{ id = 'a', command = 'sleep 1000' }]\n".to_owned();
    let text = apply_to(&[kept, unsaved, saved, supervisor]);
    assert!(text.contains("gave t/grown, because"), "{text}");
    crate::support::daemon::kill_the_daemon(&bed);
    bed.wait_until_up();
    assert_eq!(["t/kept", "t/unsaved", "t/saved"].map(has_limit), [true, false, false]);
    bed.stop();
}

#[test]
fn a_change_of_limits_is_recorded_with_its_service_key_and_value_as_root() {
    let bed = Bed::up(&tree("", &[sleeper("a", 1000)]));
    bed.client_ok(&["set", "t/a", "memory_max=64M", "tasks_max=77"]);
    bed.client_ok(&["set", "t/a", "tasks_max="]);
    bed.client_ok(&["apply", "--undo"]);

    let events = bed.client_ok(&["events", "--json"]);
    let events = events.lines().map(|line| serde_json::from_str(line).expect("an event is JSON"));
    let changes: Vec<String> = events
        .filter(|it: &serde_json::Value| it["kind"] == "limit_set" || it["kind"] == "applied")
        .map(|it| format!("{} {} {}", it["path"], it["fields"]["key"], it["fields"]["value"]))
        .collect();
    let expected = [
        r#""t/a" "memory_max" "64M""#,
        r#""t/a" "tasks_max" "77""#,
        r#""t/a" "tasks_max" null"#,
        r#""t/a" "tasks_max" "77""#,
    ];
    assert_eq!(changes, expected);
    let incidents = bed.client_ok(&["incidents"]);
    assert!(incidents.contains("memory_max set to 64M by "), "{incidents}");
    bed.stop();
}

#[test]
fn a_limit_is_in_force_or_else_neither_applied_nor_saved_as_root() {
    let service = "[[child]]\nid = \"a\"\ncommand = \"chrt -f 1 sleep 1000\"\n".to_owned();
    let bed = Bed::up(&tree("", &[service]));
    bed.wait("the real-time policy", |bed| bed.is_sleeping("t/a"));
    // With real-time group scheduling, Linux refuses to move this process into a new cgroup of the
    // CPU controller.
    let out = bed.client(&["set", "t/a", "cpu_quota=50%", "--save"]);
    let groups =
        std::fs::read_to_string(format!("/proc/{}/cgroup", bed.pid("t/a"))).expect("it is running");
    let in_v1 = groups.lines().find_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        controllers
            .split(',')
            .any(|name| name == "cpu")
            .then(|| format!("/sys/fs/cgroup/cpu{group}/cpu.cfs_quota_us"))
    });
    let files = in_v1.map_or_else(
        || bed.cgroup_dir("t/a").ancestors().map(|group| group.join("cpu.max")).collect(),
        |file| vec![std::path::PathBuf::from(file)],
    );
    let is_in_force = files
        .iter()
        .any(|file| std::fs::read_to_string(file).is_ok_and(|text| text.starts_with("50000")));
    assert_eq!(out.status.success(), is_in_force, "{out:?}");
    assert_eq!(bed.client_ok(&["status", "t/a"]).contains("50%"), is_in_force);
    assert_eq!(bed.read("tree.d/99-set.toml").contains("50%"), is_in_force);
    bed.stop();
}

#[test]
fn a_new_limit_can_be_undone_as_root() {
    let bed = start("");
    let has_limit = || bed.client_ok(&["status", "web"]).contains("tasks_max");
    bed.client_ok(&["set", "web", "tasks_max=77"]);
    for expected in [false, true] {
        apply(&bed, &["--undo"], 0);
        assert_eq!(has_limit(), expected);
    }
    assert_eq!(revisions(&bed).len(), 1);
    bed.stop();
}

#[test]
fn a_memory_limit_below_the_present_use_is_refused_with_that_cause_as_root() {
    // Locked memory cannot be reclaimed, even on a host with swap.
    let program = "import ctypes, time; data = b'x' * (48 << 20); ctypes.CDLL(None).mlockall(1); print('up', flush=True); time.sleep(1000)";
    let service = format!(
        "[[child]]\nid = 'a'\ncommand = ['python3', '-c', \"{program}\"]\nready = {{ log = 'up' }}\nmemory_max = '300M'\n"
    );
    let bed = Bed::up(&tree("", &[service]));
    let groups =
        std::fs::read_to_string(format!("/proc/{}/cgroup", bed.pid("t/a"))).expect("it is running");

    // With cgroup v2, Linux accepts the limit and kills the service.
    let is_v1 = groups.contains(":memory:");
    let out = bed.client(&["set", "t/a", "memory_max=16M"]);
    let error = String::from_utf8_lossy(&out.stderr);
    assert_eq!(error.contains("is using more memory than the new `memory_max`"), is_v1, "{error}");
}
