//! Tests the column of the table of keys that says what is proved under systemd, and the choice of
//! `auto`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Command;

use serde_json::Value;

use super::random_tree;
use crate::config::key_table::{self, Key, Keys, Kind, Proof};
use crate::support::bed::{Bed, repository};
use crate::support::random::Random;

/// The keywords that each key is used with. A key is identified by its dotted name and its
/// description.
type Used = BTreeMap<(String, &'static str), BTreeSet<String>>;

/// The keys that become one directive, and what systemd shows for them.
const DIRECTIVES: &[(&str, &str)] = &[
    ("memory_max = '64M'", "MemoryMax=67108864"),
    ("memory_high = '32M'", "MemoryHigh=33554432"),
    ("cpu_weight = 200", "CPUWeight=200"),
    ("cpu_quota = '50%'", "CPUQuotaPerSecUSec=500ms"),
    ("tasks_max = 77", "TasksMax=77"),
    ("io_weight = 300", "IOWeight=300"),
    ("cpu_affinity = '0'", "CPUAffinity=0"),
    ("cpu_scheduling_policy = 'batch'", "CPUSchedulingPolicy=3"),
    ("cpu_scheduling_reset_on_fork = true", "CPUSchedulingResetOnFork=yes"),
    ("io_scheduling_class = 'best-effort'", "IOSchedulingClass=2"),
    ("io_scheduling_priority = 6", "IOSchedulingPriority=6"),
    ("read_only_paths = ['/srv']", "ReadOnlyPaths=/srv"),
    ("credentials = { key = '/etc/passwd' }", ""),
    ("limits.as = 4000000001", "LimitAS=4000000001"),
    ("limits.cpu = 1002", "LimitCPU=1002"),
    ("limits.data = 4000000003", "LimitDATA=4000000003"),
    ("limits.fsize = 1000004", "LimitFSIZE=1000004"),
    ("limits.locks = 105", "LimitLOCKS=105"),
    ("limits.msgqueue = 1006", "LimitMSGQUEUE=1006"),
    ("limits.nice = 0", "LimitNICE=0"),
    ("limits.rss = 4000000007", "LimitRSS=4000000007"),
    ("limits.rtprio = 0", "LimitRTPRIO=0"),
    ("limits.rttime = 1008", "LimitRTTIME=1008"),
    ("limits.sigpending = 109", "LimitSIGPENDING=109"),
    // A test system may lack real-time scheduling, so this service is not started.
    (
        "[[child]]\nid = 'b'\ncommand = 'true'\nautostart = false\ncpu_scheduling_policy = 'rr'\ncpu_scheduling_priority = 7",
        "CPUSchedulingPriority=7",
    ),
    ("optional_after = ['a']", ""),
];

/// Returns the texts of the first trees of each generator.
fn random_trees() -> Vec<String> {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let mut python = Command::new("python3");
    python
        .arg("-B")
        .arg(repository("tests/systemd/units/ordinary/random_trees.py"))
        .arg(dir.path())
        .arg("150");
    let files = String::from_utf8(python.output().expect("Python is installed").stdout)
        .expect("it is text");

    let mut texts: Vec<String> =
        files.lines().map(|file| fs::read_to_string(file).expect(file)).collect();
    for tree in [random_tree::tree, random_tree::realistic_tree, random_tree::tree_with_followers] {
        texts.extend((1..=50).map(|seed| tree("t", &mut Random::new(seed))));
    }
    texts
}

fn collect(table: &toml::Table, at: Keys, prefix: &str, used: &mut Used) {
    for (name, value) in table {
        let key =
            key_table::find(at, name).unwrap_or_else(|| panic!("{prefix}{name} is not a key"));
        let words = used.entry((format!("{prefix}{name}"), key.about)).or_default();
        words.extend(value.as_str().map(str::to_owned));

        let values = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        for inner in values.iter().filter_map(toml::Value::as_table) {
            match key.kind {
                Kind::Children if inner.contains_key("child") => {
                    collect(inner, key_table::AT_INNER, "", used)
                }
                Kind::Children => collect(inner, key_table::AT_WORKER, "", used),
                Kind::Defaults => collect(inner, key_table::AT_DEFAULTS, "", used),
                kind if kind.inner_keys().is_empty() => {}
                kind => collect(inner, kind.inner_keys(), &format!("{name}."), used),
            }
        }
    }
}

/// Returns what is wrong with the proof of a key, if anything is.
fn complaint(key: &Key, words: Option<&BTreeSet<String>>) -> Option<String> {
    let is_table = matches!(key.kind, Kind::Table(_) | Kind::Tables(_));
    let page = || {
        fs::read_to_string(repository("docs/reference/unit-deviations.md")).expect("it is there")
    };

    match (key.proof, words) {
        (Proof::Equal | Proof::EqualFor(_), None) => {
            Some("is marked as proved, but no tree has it".to_owned())
        }
        (Proof::Directive, _)
            if !DIRECTIVES.iter().any(|(keys, _)| keys.contains(&format!("{} =", key.name))) =>
        {
            Some("is marked as a directive, but is not in DIRECTIVES".to_owned())
        }
        (Proof::None, Some(_)) if !is_table => {
            Some("is exercised, so mark it as proved".to_owned())
        }
        (Proof::EqualFor(proved), Some(words)) => {
            let unused =
                proved.iter().find(|word| **word != key.default && !words.contains(**word))?;
            Some(format!("is marked as proved for {unused}, but no tree has that value"))
        }
        (Proof::Differs(name), _) if !page().contains(&format!("| `{name}` |")) => {
            Some(format!("names {name}"))
        }
        _ => None,
    }
}

#[test]
fn the_random_trees_have_exactly_the_keys_that_are_marked_as_proved() {
    let mut used = Used::new();
    for text in random_trees() {
        collect(&text.parse().expect(&text), key_table::AT_ROOT, "", &mut used);
    }

    let mut wrong = BTreeSet::new();
    for key in [key_table::AT_ROOT, key_table::AT_INNER, key_table::AT_WORKER]
        .concat()
        .into_iter()
        .flatten()
    {
        // Standard error has no proof of its own, so the keys in its table do not matter.
        let is_excluded = matches!(key.proof, Proof::Differs(_)) || key.name == "stderr";
        let inner = key.kind.inner_keys().iter().copied().flatten().filter(|_| !is_excluded);
        let inner = inner.map(|inner| (format!("{}.{}", key.name, inner.name), inner));

        for (name, key) in inner.chain([(key.name.to_owned(), key)]) {
            wrong.extend(
                complaint(key, used.get(&(name.clone(), key.about)))
                    .map(|why| format!("{name} {why}")),
            );
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Returns the supervised subtrees of a tree file, each as its path and its reason.
fn supervised(bed: &Bed, file: &str, flags: &[&str]) -> Vec<String> {
    let args = [&["units", "generate", file, "--json", "--systemd=252"], flags].concat();
    let report: Value = serde_json::from_str(&bed.client_ok(&args)).expect("the report is JSON");

    let choices = report["choices"].as_array().expect("an array").iter();
    let text = |value: &Value| value.as_str().expect("a string").to_owned();
    let describe =
        |choice: &Value| format!("{}: {}", text(&choice["path"]), text(&choice["reason"]));
    choices.filter(|choice| choice["mode"] == "supervised").map(describe).collect()
}

fn nested(keys: &str) -> String {
    format!(
        "id = 't'\n[[child]]\nid = 's'\n[[child.child]]\nid = 'a'\ncommand = 'sleep infinity'\n{keys}\n"
    )
}

#[test]
fn auto_supervises_the_smallest_subtree_with_a_key_that_is_not_proved() {
    let bed = Bed::new();
    let check = |keys: &str, flags: &[&str], expected: &[&str]| {
        bed.write("t.toml", &nested(keys));
        assert_eq!(supervised(&bed, "t.toml", flags), expected, "{keys}");
    };

    check("user = 'nobody'\nstdin = 'null'\nconsole = false\nready.tcp = '127.0.0.1:7'", &[], &[]);
    let reason = "t/s: `stdin` of t/s/a is not proved to work in native units";
    check("tasks_max = 9", &[], &[]);
    check("stdin = 'open'", &[], &[reason]);
    check("stdin = 'open'\nready.fd = 3", &[], &[&format!("{reason}; further keys: ready.fd")]);
    check("stdin = 'open'", &["--mode=native"], &[]);
    check(
        "output = 'raw'",
        &[],
        &["t/s: `output = \"raw\"` of t/s/a is not proved to work in native units"],
    );

    let limited = "log_rate_limit.lines = 9";
    check(
        limited,
        &[],
        &["t/s: with native units, `log_rate_limit` of t/s/a would have the deviation log-rate"],
    );
    check(limited, &["--accept=log-rate"], &[]);
    check("output = { file = '/var/log/a', max_size = '1M' }", &["--accept=log-rotation"], &[]);
}

#[test]
fn auto_supervises_the_parent_of_a_transient_supervisor() {
    let bed = Bed::new();
    let inner = "[[child.child]]\nid = 'u'\nrestart = 'transient'\n\
                 [[child.child.child]]\nid = 'b'\ncommand = 'sleep infinity'";
    bed.write("t.toml", &nested(inner));

    let reason =
        "t/s: with native units, `restart` of t/s/u would have the deviation transient-stays-down";
    assert_eq!(supervised(&bed, "t.toml", &[]), [reason]);
    assert_eq!(supervised(&bed, "t.toml", &["--accept=transient-stays-down"]), [""; 0]);

    let report =
        bed.client_ok(&["units", "generate", "t.toml", "--json", "--systemd=252", "--mode=native"]);
    assert!(report.contains("transient-stays-down"), "{report}");

    bed.write("t.toml", &nested("restart = 'transient'"));
    assert_eq!(supervised(&bed, "t.toml", &[]), [""; 0]);
}

#[test]
fn the_acs_trees_stay_native() {
    let bed = Bed::new();
    let imported = ["gas01", "dome01"]
        .map(|host| format!("tests/config/acs-cdb/sample/expected/{host}/acs.toml"));

    for file in imported
        .iter()
        .map(String::as_str)
        .chain(["supervisors/acs.toml", "supervisors/acs-real.toml"])
    {
        assert_eq!(supervised(&bed, &repository(file).to_string_lossy(), &[]), [""; 0], "{file}");
    }
}

#[test]
fn a_key_that_becomes_one_directive_works_in_native_units() {
    let keys: Vec<&str> = DIRECTIVES.iter().map(|(keys, _)| *keys).collect();
    let script = "cmp $CREDENTIALS_DIRECTORY/key /etc/passwd && ! touch /srv/a && echo ready; exec sleep infinity";
    let tree = format!(
        "order = 'dependencies'\n[[child]]\nid = 'a'\ncommand = ['sh', '-c', '{script}']\nready.log = 'ready'\n{}",
        keys.join("\n")
    );
    // systemd mounts the credentials from another mount namespace, which relies on shared
    // propagation.
    let mut bed = super::bed::Bed::with_tree("mount --make-shared /run", &tree, "--now");

    let shown = bed.sh("systemctl show t-a t-b");
    for (keys, property) in DIRECTIVES {
        assert!(shown.lines().any(|line| line == *property), "{keys}: {shown}");
    }
    let relations =
        bed.sh("systemctl show -p After,Wants,Requires,BindsTo,PartOf t-b | grep t-a.service");
    assert!(relations.starts_with("After=") && relations.lines().count() == 1, "{relations}");

    let kernel = bed.sh(
        "pid=$(systemctl show -P MainPID t-a); cat /proc/$pid/limits; chrt -p $pid; ionice -p $pid",
    );
    for text in
        ["4000000001", "4000000003", "SCHED_BATCH|SCHED_RESET_ON_FORK", "best-effort: prio 6"]
    {
        assert!(kernel.contains(text), "{text}: {kernel}");
    }
}

#[test]
fn units_in_a_directory_keep_their_mode() {
    let bed = Bed::new();
    let generate = |keys: &str, flags: &[&str]| {
        bed.write("t.toml", &nested(keys));
        supervised(&bed, "t.toml", &[&["-o", "units"], flags].concat()).len()
    };

    assert_eq!(generate("", &[]), 0);
    assert_eq!(generate("stdin = 'open'", &[]), 0);
    bed.client_ok(&["units", "check", "t.toml", "--systemd=252", "-o", "units"]);

    bed.write("t.toml", &nested("console = true"));
    let mut refused = Command::new(crate::support::bed::program());
    refused.current_dir(bed.path()).args([
        "units",
        "generate",
        "t.toml",
        "--systemd=252",
        "-o",
        "units",
    ]);
    let refused = refused.output().expect("the program starts");
    assert_eq!(refused.status.code(), Some(78));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("--mode"), "{refused:?}");

    assert_eq!(generate("console = true", &["--mode=auto"]), 1);
    assert_eq!(generate("", &[]), 1);
    assert_eq!(generate("", &["--mode=native"]), 0);
    assert_eq!(generate("console = true", &[]), 0);
}
