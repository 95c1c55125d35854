//! Tests the metrics of real services, and a real Prometheus with the rules in
//! `examples/monitoring`.

use std::io::{Read, Write};
use std::process::{Child, Command, Output, Stdio};

use serde_json::Value;

use crate::sites::acs::Acs;
use crate::support::bed::{Bed, free_port, kill, repository};
use crate::web::{Console, create_accounts, fetch};

const TREE: &str = r#"
id       = "t"
strategy = "rest_for_one"

[[child]]
id      = "first"
command = ["sleep", "1000"]

[[child]]
id      = "second"
command = ["sleep", "1000"]
"#;

/// Returns the value of the sample with this name and these labels.
fn value(text: &str, sample: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(sample)?.strip_prefix(' ')?.parse().ok())
}

#[test]
fn restarts_are_counted_by_reason_including_siblings() {
    let bed = Bed::up(TREE);
    let up = |path: &str| format!("woodward_child_up{{tree=\"t\",path=\"{path}\"}}");
    assert_eq!(value(&bed.client_ok(&["metrics"]), &up("t/first")), Some(1.0));
    let before = bed.generation("t/second");
    kill(bed.pid("t/first"), libc::SIGKILL);
    bed.wait("the second to be restarted", |bed| bed.generation("t/second") > before);
    bed.wait_until_up();
    bed.client_ok(&["restart", "second"]);
    let text = bed.client_ok(&["metrics"]);
    let restarts = |path: &str, reason: &str| {
        value(
            &text,
            &format!("woodward_restarts_total{{tree=\"t\",path=\"{path}\",reason=\"{reason}\"}}"),
        )
    };
    assert_eq!(restarts("t/first", "signal"), Some(1.0), "{text}");
    assert_eq!(restarts("t/second", "sibling"), Some(1.0), "{text}");
    assert_eq!(restarts("t/second", "manual"), Some(1.0), "{text}");
    assert_eq!(restarts("t/first", "manual"), None, "{text}");
    // A process that has just been executed uses hardly any memory.
    bed.wait("its memory", |bed| {
        let memory = value(
            &bed.client_ok(&["metrics"]),
            "woodward_child_memory_bytes{tree=\"t\",path=\"t/first\"}",
        );
        memory.is_some_and(|bytes| bytes > 4096.0)
    });
    bed.stop();
}

#[test]
fn without_a_daemon_the_metrics_command_fails_with_a_reason() {
    let out = Bed::new().client(&["metrics"]);
    assert_eq!((out.status.code(), out.stdout.len()), (Some(69), 0));
    assert!(String::from_utf8_lossy(&out.stderr).contains("cannot reach a daemon"));
}

fn promtool(args: &[&str]) -> Output {
    let mut command = Command::new("promtool");
    command
        .args(args)
        .current_dir(repository("examples/monitoring"))
        .output()
        .expect("tests/beds/web/install")
}

#[test]
fn the_classic_format_can_be_read_by_the_classic_parser() {
    let bed = Bed::up(TREE);
    bed.client_ok(&["restart", "second"]);
    let text = bed.client_ok(&["metrics", "--format", "prometheus"]);
    assert!(
        text.contains("# TYPE woodward_restarts_total counter") && !text.contains("# EOF"),
        "{text}"
    );
    let file = std::fs::File::open(bed.write("page", &text)).expect("it was written");
    let checked =
        Command::new("promtool").args(["check", "metrics"]).stdin(file).output().expect("it runs");
    // The exit code 3 stands for remarks about style, and 1 for a page that cannot be read.
    assert!(matches!(checked.status.code(), Some(0 | 3)), "{checked:?}");
    bed.stop();
}

#[test]
fn limits_are_reported_with_either_version_of_cgroups() {
    let bed = Bed::up(&format!("{TREE}memory_max = \"64M\"\n"));
    let text = bed.client_ok(&["metrics"]);
    let limit = |path: &str| {
        value(&text, &format!("woodward_child_memory_limit_bytes{{tree=\"t\",path=\"{path}\"}}"))
    };
    assert_eq!((limit("t/first"), limit("t/second")), (None, Some(67_108_864.0)), "{text}");
    bed.stop();
}

#[test]
fn the_example_alerting_rules_pass_their_tests() {
    for args in [["test", "rules", "woodward.test.yml"], ["check", "rules", "woodward.rules.yml"]] {
        let out = promtool(&args);
        assert!(out.status.success(), "{args:?}: {}", String::from_utf8_lossy(&out.stdout));
    }
}

/// A Prometheus server that scrapes one console every second.
struct Prometheus {
    process: Child,
    address: String,
}

impl Prometheus {
    fn start(bed: &Bed, console: &Console) -> Prometheus {
        let rules = repository("examples/monitoring/woodward.rules.yml");
        let config = format!(
            "global: {{ scrape_interval: 1s, evaluation_interval: 1s }}\nrule_files: [{}]\nscrape_configs:\n  \
             - job_name: woodward\n    basic_auth: {{ username: vic, password: vic }}\n    \
             static_configs: [{{ targets: [\"{}\"] }}]\n",
            rules.display(),
            console.address()
        );
        let config = bed.write("prometheus.yml", &config);
        // Choose the port here, because Prometheus does not report one that it picks itself.
        let address = format!("127.0.0.1:{}", free_port());
        let process = Command::new("prometheus")
            .arg(format!("--config.file={}", config.display()))
            .arg(format!("--storage.tsdb.path={}", bed.path().join("tsdb").display()))
            .arg(format!("--web.listen-address={address}"))
            .stderr(Stdio::null())
            .spawn()
            .expect("tests/beds/web/install");
        Prometheus { process, address }
    }

    /// Returns the value of the first series that a query returns.
    fn value(&self, expression: &str) -> Option<f64> {
        let query = woodward::internal::control::client::encode(expression);
        let answer = fetch(&self.address, &format!("GET /api/v1/query?query={query}"), &[], "")?;
        if answer.status == 503 {
            // Prometheus is still starting.
            return None;
        }
        let found: Value = answer.json();
        assert_eq!(found["status"], "success", "{expression}: {found}");
        found["data"]["result"][0]["value"][1].as_str()?.parse().ok()
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

#[test]
fn prometheus_counts_restarts_and_alerts_on_a_parked_service() {
    let acs = Acs::up();
    let bed = &acs.bed;
    let console = Console::start(bed, &["--set", &create_accounts(bed)]);
    let prometheus = Prometheus::start(bed, &console);
    let up = || prometheus.value("sum(woodward_child_up{tree=\"acs\"})");
    bed.wait("the first scrape", |_| up() == Some(14.0));
    // In the other order, the exit of the channel would be charged to the naming service.
    acs.restarted_by_kill_of("acs/logging/channel");
    acs.restarted_by_kill_of("acs/naming");
    // Retrying cannot fix this exit code, so the container is parked at once.
    let parked = "acs/containers/ScheduleContainer";
    acs.ctl(&["fault", "ScheduleContainer", "exit", "43"]).expect("it takes a fault");
    bed.wait("it to be parked", |bed| bed.state(parked) == "parked");
    let restarts = |path: &str, reason: &str| {
        prometheus.value(&format!("woodward_restarts_total{{path=\"{path}\",reason=\"{reason}\"}}"))
    };
    for (path, reason) in [
        ("acs/naming", "signal"),
        ("acs/logging/channel", "signal"),
        ("acs/logging/logger", "sibling"),
    ] {
        bed.wait("the count", |_| restarts(path, reason) == Some(1.0));
    }
    let alarm = format!(
        "ALERTS{{alertname=\"WoodwardProblem\",kind=\"parked\",alertstate=\"firing\",path=\"{parked}\"}}"
    );
    bed.wait("the alarm", |_| prometheus.value(&alarm) == Some(1.0));
    bed.wait("all other services to be up", |_| up() == Some(13.0));
    // Check that Prometheus accepts every query in the dashboard.
    let dashboard = repository("examples/monitoring/dashboard.json");
    let dashboard = std::fs::read_to_string(dashboard).expect("the dashboard is there");
    let dashboard: Value = serde_json::from_str(&dashboard).expect("the dashboard is JSON");
    let panels = dashboard["panels"].as_array().expect("it has panels").iter();
    for target in panels.flat_map(|panel| panel["targets"].as_array().into_iter().flatten()) {
        let expression = target["expr"].as_str().expect("a target asks something");
        let set = [("$instance", ".*"), ("$tree", ".*"), ("$__rate_interval", "1m")];
        let expression =
            set.iter().fold(expression.to_owned(), |text, (name, value)| text.replace(name, value));
        prometheus.value(&expression);
    }
    drop(prometheus);
    drop(console);
    acs.bed.stop();
}

#[test]
fn a_daemon_exiting_during_a_scrape_does_not_affect_the_others() {
    let mut bed = Bed::up(TREE);
    let sockets = bed.path().join("sockets");
    std::fs::create_dir(&sockets).expect("a directory");
    std::os::unix::fs::symlink(bed.socket(), sockets.join("t.sock")).expect("a link");
    let listener =
        std::os::unix::net::UnixListener::bind(sockets.join("away.sock")).expect("a socket");
    bed.settings(&format!("runtime_directory = \"{}\"\n", sockets.display()));
    std::thread::spawn(move || {
        let daemon =
            r#"{"woodward":"0.1.0","pid":1,"host":"h","started":"","trees":["away"],"dropped":0}"#;
        let (mut stream, _) = listener.accept().expect("it is looked for");
        let mut question = [0; 4096];
        let _ = stream.read(&mut question);
        let _ =
            write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{daemon}", daemon.len());
    });
    let out = bed
        .command()
        .arg("metrics")
        .env_remove("WOODWARD_SOCKET")
        .output()
        .expect("it can be started");
    let (text, said) = (String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr));
    assert!(out.status.success(), "{said}");
    assert_eq!(value(&text, "woodward_child_up{tree=\"t\",path=\"t/first\"}"), Some(1.0), "{text}");
    assert_eq!(value(&text, "woodward_silent"), Some(1.0), "{text}");
    assert!(said.contains("away.sock") && said.contains("its metrics are missing"), "{said}");
    bed.stop();
}

#[test]
fn commands_about_all_trees_name_an_unresponsive_daemon() {
    let mut bed = Bed::up("id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n");
    let sockets = bed.path().join("sockets");
    std::fs::create_dir(&sockets).expect("a directory");
    std::os::unix::fs::symlink(bed.socket(), sockets.join("t.sock")).expect("a link");
    let silent =
        std::os::unix::net::UnixListener::bind(sockets.join("silent.sock")).expect("a socket");
    bed.settings(&format!("runtime_directory = \"{}\"\n", sockets.display()));
    let ask = |args: &[&str]| {
        let mut command = bed.command();
        command.args(args).env_remove("WOODWARD_SOCKET");
        command.stdout(std::process::Stdio::piped()).stderr(std::process::Stdio::piped());
        command.spawn().expect("the program can be started")
    };
    let all: [&[&str]; 7] = [
        &["metrics"],
        &["events"],
        &["logs"],
        &["availability"],
        &["settings"],
        &["why"],
        &["restart", "--all"],
    ];
    for (args, asked) in all.map(|args| (args, ask(args))) {
        let out = asked.wait_with_output().expect("it ends");
        let said = String::from_utf8_lossy(&out.stderr);
        assert!(
            out.status.success() && said.contains("silent.sock: silent for"),
            "{args:?}: {said}"
        );
    }
    drop(silent);
    bed.stop();
}

#[test]
fn the_console_reports_a_tree_that_gave_up_after_its_daemon_has_exited() {
    let mut bed = Bed::up(&TREE.replace("strategy", "intensity = 0\nstrategy"));
    let state = bed.path().join("state").display().to_string();
    kill(bed.pid("t/first"), libc::SIGKILL);
    bed.wait_for_exit();
    let console = Console::start(&bed, &["--state", &state]);
    let text = console.request("GET /metrics", &[&console.auth_header()], "").body;
    assert_eq!(value(&text, "woodward_up"), Some(0.0), "{text}");
    assert_eq!(
        value(&text, "woodward_condition{tree=\"t\",path=\"t\",condition=\"failed\"}"),
        Some(1.0),
        "{text}"
    );
}

#[test]
fn a_memory_limit_that_is_set_at_run_time_does_not_reset_the_memory_metric() {
    let script =
        "import time; data = b'x' * (60 << 20); print('loaded', flush=True); time.sleep(1000)";
    let bed = Bed::up(&format!(
        "id = \"t\"\n[[child]]\nid = \"db\"\ncommand = [\"python3\", \"-c\", \"{script}\"]\nready.log = \"loaded\"\n"
    ));
    bed.client_ok(&["set", "t/db", "memory_max=500M"]);
    let metrics = bed.client_ok(&["metrics"]);
    let line = metrics.lines().find(|line| line.starts_with("woodward_child_memory_bytes{"));
    let bytes = line.and_then(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    assert!(bytes.is_some_and(|bytes| bytes > 50e6), "{line:?}");
    bed.stop();
}

#[test]
fn a_tree_whose_woodward_has_died_is_a_problem_beside_a_healthy_one() {
    let healthy = Bed::up(&TREE.replace("\"t\"", "\"other\""));
    let mut bed = Bed::up(TREE);
    let state = bed.path().join("state").display().to_string();
    let problem = r#"woodward_problem{tree="t",path="t",kind="unsupervised",severity="critical",silenced="false"}"#;
    let printed = || value(&healthy.client_ok(&["metrics", "--state", &state]), problem);
    assert_eq!(printed(), None, "its woodward only has another socket");

    let console = Console::start(&healthy, &["--state", &state]);
    let get = |request| console.request(request, &[&console.auth_header()], "");
    bed.kill_keeper();
    healthy.wait("the problem", |_| value(&get("GET /metrics").body, problem) == Some(1.0));
    assert_eq!(printed(), Some(1.0));
    assert_eq!(get("GET /v1/problems").json()["problems"][0]["root"], "t");
}

#[test]
fn the_last_success_of_a_job_is_reported() {
    let bed = Bed::up(super::actions::MIXED);
    let sample = r#"woodward_job_last_success_time_seconds{tree="t",path="t/job"}"#;
    let last_success = |bed: &Bed| value(&bed.client_ok(&["metrics"]), sample);
    assert_eq!(last_success(&bed), Some(0.0));

    bed.client_ok(&["start", "t/job"]);
    bed.wait("the time of the run", |bed| last_success(bed) > Some(1e9));
    bed.stop();
}
