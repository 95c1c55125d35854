//! Walks the table of keys and checks that `apply` notices a change of each one, with the documented effect.
//!
//! A new key fails this test until it has a row in [`CHANGES`]. The keys of `[failover]` are walked by the cluster's tests.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::support::bed::Bed;

/// One change per line: the place, the key, what `apply` reports, the text before and the text after.
///
/// The report is the most disruptive effect (`restart`, `next_start`, `now`), `children` if children start or stop, or
/// `refused`. A `;` stands for a line break.
const CHANGES: &str = r#"
root | id | refused | id = "t" | id = "renamed"
root | description | now | | description = "x"
root | strategy | now | | strategy = "one_for_all"
root | intensity | now | | intensity = 9
root | period | now | | period = "9s"
root | semantics | now | | semantics = "otp"
root | order | now | | order = "dependencies"
root | initial_start | now | | initial_start = "fail"
root | auto_shutdown | now | | auto_shutdown = "any_significant"
root | exhausted | now | | exhausted = "park"
root | retry_after | now | exhausted = "park" | exhausted = "park"; retry_after = "9s"
root | shutdown | now | | shutdown = "9s"
root | environment | restart | | environment.A = "1"
root | environment_file | restart | | environment_file = "env"
root | defaults | restart | | defaults.nice = 9
root | vars | restart | vars.a = "1"; environment.A = "${a}" | vars.a = "2"; environment.A = "${a}"
root | before_apply | now | | before_apply = "true"
root | failover | refused | | failover = { nodes = ["a", "b"], gate = false }
supervisor | id | children | id = "s" | id = "other"
supervisor | description | now | | description = "x"
supervisor | strategy | now | | strategy = "one_for_all"
supervisor | intensity | now | | intensity = 9
supervisor | period | now | | period = "9s"
supervisor | semantics | now | | semantics = "otp"
supervisor | order | now | | order = "dependencies"
supervisor | initial_start | now | | initial_start = "fail"
supervisor | auto_shutdown | now | | auto_shutdown = "any_significant"
supervisor | exhausted | now | | exhausted = "park"
supervisor | retry_after | now | exhausted = "park" | exhausted = "park"; retry_after = "9s"
supervisor | shutdown | now | | shutdown = "9s"
supervisor | environment | restart | | environment.A = "1"
supervisor | environment_file | restart | | environment_file = "env"
supervisor | defaults | restart | | defaults.nice = 9
supervisor | child | children | child = [{ id = "a", command = "sleep 1000" }] | child = [{ id = "b", command = "sleep 1000" }]
supervisor | include | children | | include = "included.toml"
supervisor | vars | restart | include = "included.toml" | include = "included.toml"; vars.n = "2"
supervisor | restart | now | | restart = "transient"
supervisor | significant | now | restart = "transient" | restart = "transient"; significant = true
supervisor | after | now | | after = ["first"]
supervisor | autostart | now | | autostart = false
supervisor | enabled | children | | enabled = false
supervisor | only | children | | only.host = "elsewhere"
supervisor | each | children | id = "s${n}"; each.n = 1 | id = "s${n}"; each.n = 2
supervisor | backoff.* | now | backoff = {} | backoff = { KEY }
worker | id | children | id = "w" | id = "other"
worker | description | now | | description = "x"
worker | kind | restart | | kind = "oneshot"
worker | command | restart | | command = "sleep 2000"
worker | command_on_restart | next_start | | command_on_restart = "sleep 2000"
worker | unit | restart | | unit = "woodward-test-absent.service"
worker | container.* | restart | | container = { image = "absent", engine = "podman", KEY }
worker | container.image | restart | | container = { image = "absent", engine = "podman" }
worker | container.engine | restart | | container = { image = "absent", engine = "docker" }
worker | container.rootfs | restart | | container = { rootfs = "/", engine = "crun" }
worker | environment | restart | | environment.A = "1"
worker | environment_file | restart | | environment_file = "env"
worker | pass_environment | restart | | pass_environment = ["PATH"]
worker | restart | now | | restart = "transient"
worker | significant | now | restart = "transient" | restart = "transient"; significant = true
worker | after | now | | after = ["first"]
worker | autostart | now | | autostart = false
worker | enabled | children | | enabled = false
worker | only | children | | only.host = "elsewhere"
worker | each | children | id = "w${n}"; each.n = 1 | id = "w${n}"; each.n = 2
worker | shutdown | now | | shutdown = "9s"
worker | schedule.at | now | kind = "oneshot"; schedule.at = "2190-01-01" | kind = "oneshot"; schedule.at = "2191-01-01"
worker | schedule.every | now | kind = "oneshot"; schedule.every = "900d" | kind = "oneshot"; schedule.every = "901d"
worker | schedule.zone | now | kind = "oneshot"; schedule.at = "2190-01-01" | kind = "oneshot"; schedule.at = "2190-01-01"; schedule.zone = "UTC"
worker | schedule.late | now | kind = "oneshot"; schedule.at = "2190-01-01" | kind = "oneshot"; schedule.at = "2190-01-01"; schedule.late = "9s"
worker | schedule.overlap | now | kind = "oneshot"; schedule.at = "2190-01-01" | kind = "oneshot"; schedule.at = "2190-01-01"; schedule.overlap = "wait"
worker | schedule.spread | now | kind = "oneshot"; schedule.at = "2190-01-01" | kind = "oneshot"; schedule.at = "2190-01-01"; schedule.spread = "9s"
worker | runtime_max | next_start | kind = "oneshot" | kind = "oneshot"; runtime_max = "1h"
worker | apply_first | now | kind = "oneshot" | kind = "oneshot"; apply_first = true
worker | backoff.* | now | | backoff = { KEY }
worker | limit.* | now | limit = {} | limit = { KEY }
worker | success_exit_status | now | | success_exit_status = [9]
worker | restart_prevent_exit_status | now | | restart_prevent_exit_status = [9]
worker | restart_force_exit_status | now | | restart_force_exit_status = [9]
worker | essential | now | | essential = true
worker | user | restart | | user = "nobody"
worker | group | restart | | group = 1
worker | supplementary_groups | restart | | supplementary_groups = ["root"]
worker | umask | restart | | umask = "0077"
worker | nice | restart | | nice = 9
worker | oom_score_adjust | restart | | oom_score_adjust = 9
worker | limits.* | restart | | limits = { NAME = 9 }
worker | working_directory | restart | | working_directory = "/"
worker | directories | next_start | | directories = ["made"]
worker | stdin | restart | | stdin = "open"
worker | lost_timeout | now | kind = "external"; autostart = false; ready.service = "other/a" | kind = "external"; autostart = false; ready.service = "other/a"; lost_timeout = "9s"
worker | ready.service | restart | kind = "external"; autostart = false; ready.service = "other/a" | kind = "external"; autostart = false; ready.service = "other/b"
worker | console | restart | | console = true
worker | stop.input | now | console = true | console = true; stop.input = "exit"
worker | before_start | next_start | | before_start = "true"
worker | after_ready | next_start | | after_ready = "true"
worker | after_stop | now | | after_stop = "true"
worker | before_kill.command | now | | before_kill.command = "true"
worker | before_kill.within | now | before_kill.command = "true" | before_kill = { command = "true", within = "7s" }
worker | output.file | restart | | output.file = "log"
worker | output.* | restart | output.file = "log" | output = { file = "log", KEY }
worker | stderr | restart | | stderr = "separate"
worker | stderr.file | restart | | stderr.file = "log"
worker | stderr.* | restart | stderr.file = "log" | stderr = { file = "log", KEY }
worker | credentials | restart | | credentials.key = "/etc/passwd"
worker | log_rate_limit.lines | restart | | log_rate_limit.lines = 9
worker | log_rate_limit.per | restart | log_rate_limit.lines = 9 | log_rate_limit = { lines = 9, per = "9s" }
worker | ready.* | next_start | | ready = { KEY }
worker | ready.status | next_start | | ready = { http = "http://127.0.0.1:9/", status = 204 }
worker | ready.headers | next_start | ready.http = "https://127.0.0.1:9/" | ready = { http = "https://127.0.0.1:9/", headers = { Accept = "x" } }
worker | ready.ca_file | next_start | ready.http = "https://127.0.0.1:9/" | ready = { http = "https://127.0.0.1:9/", ca_file = "/x" }
worker | ready.insecure_skip_verify | next_start | ready.http = "https://127.0.0.1:9/" | ready = { http = "https://127.0.0.1:9/", insecure_skip_verify = true }
worker | ready.contains | next_start | | ready = { file = "x", contains = "y" }
worker | health.* | now | health.exec = "true" | health = { exec = "true", KEY }
worker | health.exec | now | | health.exec = "true"
worker | health.tcp | now | | health.tcp = "127.0.0.1:9"
worker | health.unix | now | | health.unix = "x"
worker | health.http | now | | health.http = "http://127.0.0.1:9/"
worker | health.status | now | | health = { http = "http://127.0.0.1:9/", status = 204 }
worker | health.headers | now | health.http = "https://127.0.0.1:9/" | health = { http = "https://127.0.0.1:9/", headers = { Accept = "x" } }
worker | health.ca_file | now | health.http = "https://127.0.0.1:9/" | health = { http = "https://127.0.0.1:9/", ca_file = "/x" }
worker | health.insecure_skip_verify | now | health.http = "https://127.0.0.1:9/" | health = { http = "https://127.0.0.1:9/", insecure_skip_verify = true }
worker | health.corbaloc | now | | health.corbaloc = "corbaloc::127.0.0.1:9/x"
worker | health.file | now | | health = { file = "x", max_age = "1h" }
worker | health.max_age | now | health = { file = "x", max_age = "1h" } | health = { file = "x", max_age = "2h" }
worker | health.watchdog | restart | | health.watchdog = "9s"
worker | stop.* | now | | stop = { KEY }
worker | stop.kill | restart | | stop.kill = "group"
worker | reload.* | now | | reload = { KEY }
worker | listen.* | restart | listen = [{ unix = "a" }] | listen = [{ unix = "a", KEY }]
worker | listen.unix | restart | | listen = [{ unix = "a" }]
worker | listen.stream | restart | | listen = [{ stream = "127.0.0.1:9" }]
worker | listen.datagram | restart | | listen = [{ datagram = "127.0.0.1:9" }]
worker | memory_max | limit | | memory_max = "9G"
worker | memory_high | limit | | memory_high = "9G"
worker | cpu_weight | limit | | cpu_weight = 9
worker | cpu_quota | limit | | cpu_quota = "90%"
worker | tasks_max | limit | | tasks_max = 900
worker | io_weight | limit | | io_weight = 9
worker | no_new_privileges | restart | | no_new_privileges = true
worker | capabilities | restart | | capabilities = []
worker | private_tmp | restart | | private_tmp = true
worker | read_only_paths | restart | | read_only_paths = ["/usr"]
worker | harden | restart | | harden = "strict"
supervisor | template | children | | strategy = "simple_one_for_one"; template = { id = "x", command = "sleep 1" }
"#;

/// Values for `KEY` in the rows with `*`, which stand for all other keys of their table.
const VALUES: &str = r#"
immediate = 9; first = "9s"; factor = 9; max = "9s"; jitter = "9%"; reset_after = "9s"; intensity = 9; period = "9s"
exhausted = "escalate"; retry_after = "9s"; min_uptime = "9s"; max_size = "9M"; keep = 9; user = "nobody"; group = 1; mode = "0600"; stamp = "time"
notify = true; fd = 9; tcp = "127.0.0.1:9"; unix = "x"; http = "http://127.0.0.1:9/"; exec = "true"; log = "x"; file = "x"
corbaloc = "corbaloc::127.0.0.1:9/x"; within = "9s"; settle = "9s"; class = "critical"; every = "9s"; timeout = "2s"; misses = 9
retry_every = "2s"; start_after = "9s"; shutdown = "9s"; command = "true"; signal = "SIGUSR1"; name = "other"; backlog = 9; lazy = true
mounts = ["/usr:/x"]; ports = ["9:9"]; network = "none"; read_only = true; options = ["--x"]
"#;

/// Keys of the root that the rows of a supervisor cover, or that belong to `[failover]`.
const COVERED_ELSEWHERE: [&str; 3] = ["child", "template", "before_move"];

/// Returns the keys of a table in the schema, with the keys of its own tables as `table.key`.
fn keys(table: &Value) -> BTreeSet<String> {
    fn inner(value: &Value) -> Option<&serde_json::Map<String, Value>> {
        let alternatives = || value["anyOf"].as_array()?.iter().find_map(inner);
        value["properties"]
            .as_object()
            .or_else(|| value["items"]["properties"].as_object())
            .or_else(alternatives)
    }
    let mut found = BTreeSet::new();
    for (name, value) in inner(table).expect("a table") {
        // `{ split = "..." }` is only another way to write a command.
        match inner(value).filter(|inner| name != "failover" && !inner.contains_key("split")) {
            Some(inner) => found.extend(inner.keys().map(|key| format!("{name}.{key}"))),
            None => found.extend([name.clone()]),
        }
    }
    found
}

/// Returns a tree with `text` at `place`.
fn tree(place: &str, text: &str) -> String {
    let text = text.replace("; ", "\n") + "\n";
    let has =
        |keys: &[&str]| text.lines().any(|line| keys.iter().any(|key| line.starts_with(&format!("{key} ="))));
    let unless = |keys: &[&str], line: &str| if has(keys) { String::new() } else { format!("{line}\n") };
    let first = "[[child]]\nid = \"first\"\ncommand = \"sleep 1000\"\n";
    let runs = match place {
        "root" => return unless(&["id"], "id = \"t\"") + &text + first,
        "supervisor" => {
            unless(&["child", "include", "template"], "child = [{ id = \"a\", command = \"sleep 1000\" }]")
        }
        _ if text.contains("\"external\"") => String::new(),
        _ => unless(&["command", "unit"], "command = \"sleep 1000\""),
    };
    let id = unless(&["id"], "id = \"x\"");
    format!(
        "id = \"t\"\norder = \"dependencies\"\nauto_shutdown = \"any_significant\"\n{first}[[child]]\n{id}{runs}{text}"
    )
}

/// Returns what a dry run reports.
fn dry_run_effect(bed: &Bed) -> String {
    let out = bed.client(&["apply", "--dry-run", "--json"]);
    if !out.status.success() {
        return format!("refused {}", String::from_utf8_lossy(&out.stderr));
    }
    let forecast: Value = serde_json::from_slice(&out.stdout).expect("a forecast");
    let paths = forecast["paths"].as_array().expect("paths");
    let effects =
        paths.iter().flat_map(|path| path["changed"].as_array().expect("keys")).map(|key| &key["effect"]);
    let effects: Vec<&Value> = effects.collect();
    let has = |effect: &&str| effects.iter().any(|found| found == effect);
    match ["restart", "next_start", "now"].into_iter().find(has) {
        _ if paths.iter().any(|path| path["what"] == "start" || path["what"] == "stop") => "children",
        Some(effect) => effect,
        // A key that only `apply` itself reads is shown with its values.
        None if paths.iter().any(|path| path.get("values").is_some())
            && bed.read("tree.toml").contains("apply_first") =>
        {
            "now"
        }
        None => "nothing",
    }
    .to_owned()
}

#[test]
fn apply_reports_a_change_of_every_key() {
    let schema: Value = serde_json::from_str(&woodward::tree::schema::schema()).expect("the schema is JSON");
    let rows: Vec<Vec<&str>> =
        CHANGES.trim().lines().map(|line| line.split('|').map(str::trim).collect()).collect();
    let mut changes = Vec::new();
    let definitions = &schema["definitions"];
    for (place, table) in
        [("root", &schema), ("supervisor", &definitions["supervisor"]), ("worker", &definitions["worker"])]
    {
        for key in keys(table)
            .into_iter()
            .filter(|key| place != "root" || !COVERED_ELSEWHERE.contains(&key.as_str()))
        {
            let (table, name) = key.split_once('.').unwrap_or_default();
            let find = |key: &str| rows.iter().find(|row| row[0] == place && row[1] == key);
            let row = find(&key).or_else(|| find(&format!("{table}.*")));
            let row = row.unwrap_or_else(|| {
                panic!("add a row for the {place} key {key}, and handle it in plan/diff.rs")
            });
            let value = VALUES
                .split([';', '\n'])
                .map(str::trim)
                .find(|value| value.starts_with(&format!("{name} =")));
            assert!(value.is_some() || !row[4].contains("KEY"), "add a value for {key}");
            let after = row[4].replace("KEY", value.unwrap_or_default()).replace("NAME", name);
            changes.push((tree(place, row[3]), tree(place, &after), row[2], key));
        }
    }
    changes.sort();

    let bed = Bed::up(&tree("root", ""));
    bed.write("env", "A=1\n");
    bed.write(
        "included.toml",
        "id = \"i\"\nvars.n = \"1\"\n[[child]]\nid = \"b\"\ncommand = \"sleep 100${n}\"\n",
    );
    let mut wrong = Vec::new();
    for group in changes.chunk_by(|one, other| one.0 == other.0) {
        bed.write("tree.toml", &group[0].0);
        bed.client_ok(&["apply", "--no-wait"]);
        bed.wait("the apply to finish", |bed| dry_run_effect(bed) == "nothing");
        for (_, after, expected, key) in group {
            bed.write("tree.toml", after);
            let reported = dry_run_effect(&bed);
            // A limit takes effect at once where a cgroup enforces it, and by a restart elsewhere.
            let is_limit = *expected == "limit" && ["now", "restart"].contains(&reported.as_str());
            if !reported.starts_with(expected) && !is_limit {
                wrong.push(format!("{key}: expected {expected}, got {reported}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    bed.stop();
}
