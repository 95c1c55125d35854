//! Stages a table of incidents in one tree, and checks that every view agrees on whether something
//! is wrong, on its root cause, and on whether it was planned.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;

use super::Console;
use super::browser::run_scenario;
use crate::support::bed::{Bed, kill, write_program};
use crate::support::wait::{Deadline, scaled};
use Expected::{Fine, Impaired, Outage, Planned, Silenced};

/// A service that exits with 1 at SIGUSR1 and with 0 at SIGUSR2. Files decide how its next start
/// goes.
const SERVICE: &str = "
    test -e $1.broken && exit 78
    trap 'exit 1' USR1
    trap 'exit 0' USR2
    test -e $1.hangs || echo ready
    sleep 1000 & wait
";

/// Abbreviations for the keys of children. In all texts of a case, `@` stands for its name.
const ABBREVIATIONS: [(&str, &str); 4] = [
    ("SERVICE", r#"command = "sh service.sh @", ready.log = "ready""#),
    ("USER", r#"command = "sh service.sh user", ready.log = "ready", after = ["a"]"#),
    ("FRAGILE", r#"limit = { intensity = 0, exhausted = "park" }"#),
    ("JOB", r#"kind = "oneshot", schedule = { at = "2199-01-01", zone = "UTC" }"#),
];

const REST_FOR_ONE: &str = r#"strategy = "rest_for_one""#;

/// What all views must report about the last child of a case. The root cause is the child `a`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Expected {
    Fine,
    /// It is down, and the root cause is an operator's decision about this path.
    Planned(&'static str),
    Outage,
    /// It is an outage that is not announced.
    Silenced,
    /// It has a problem, although it is running.
    Impaired,
}

/// The name of a supervisor, its keys, the keys of its children `a` and `b`, the steps, and the
/// result.
struct Case(&'static str, &'static str, &'static [&'static str], &'static str, Expected);

#[rustfmt::skip]
const AT_ONCE: &[Case] = &[
    Case("killed", "", &["SERVICE, FRAGILE"], "kill a", Outage),
    Case("exited", "", &["SERVICE, FRAGILE"], "signal t/@/a USR2", Outage),
    Case("temporary", "", &[r#"SERVICE, restart = "temporary""#], "signal t/@/a USR1", Outage),
    Case("misconfigured", "", &[r#"SERVICE, limit = { intensity = 1, exhausted = "park" }"#], "touch broken; kill a", Outage),
    Case("dependency", REST_FOR_ONE, &[r#"SERVICE, limit = { intensity = 1, exhausted = "park" }"#, "USER"], "touch broken; kill a", Outage),
    Case("blamed", "", &["SERVICE, FRAGILE", "USER"], "kill a; await a parked; signal t/@/b USR1", Outage),
    Case("gave-up", "intensity = 0\nexhausted = \"park\"", &["SERVICE", "SERVICE"], "kill a", Outage),
    Case("job", "", &[r#"JOB, command = "false""#], "start t/@/a", Outage),
    Case("slow-job", "", &[r#"JOB, command = "sleep 1000", runtime_max = "200ms""#], "start t/@/a", Outage),
    Case("unhealthy", "", &[r#"SERVICE, FRAGILE, health = { exec = "test -e @.there", every = "1s", timeout = "1m", misses = 1 }"#], "remove there", Outage),
    Case("hook", "", &[r#"SERVICE, FRAGILE, before_start = "test -e @.there""#], "remove there; restart t/@/a", Outage),
    Case("unready", "", &[r#"SERVICE, FRAGILE, ready.within = "200ms", autostart = false"#], "touch hangs; start t/@/a", Outage),
    Case("bad-repair", "", &["SERVICE, FRAGILE", "USER"], "stop t/@/a; signal t/@/b USR1; await b waiting; touch broken; start t/@/a", Outage),
    Case("bad-restart", REST_FOR_ONE, &["SERVICE, FRAGILE", "USER"], "touch broken; restart t/@/a", Outage),
    Case("silenced", "", &["SERVICE, FRAGILE"], "silence t/@/a --for 1h; kill a", Silenced),

    Case("stopped", "", &["SERVICE"], "stop t/@/a", Planned("t/@/a")),
    Case("saved", "", &["SERVICE"], "stop --save t/@/a", Planned("t/@/a")),
    Case("subtree", "", &["SERVICE", "SERVICE"], "stop t/@", Planned("t/@")),
    Case("maintenance", "", &["SERVICE", "USER"], "stop t/@/a; signal t/@/b USR1", Planned("t/@/a")),
    Case("held", "", &["SERVICE"], "hold t/@/a; kill a", Planned("t/@/a")),

    Case("restarted", REST_FOR_ONE, &["SERVICE", "USER"], "restart t/@/a", Fine),
    Case("recovered", "", &["SERVICE"], "kill a", Fine),
    Case("released", "", &["SERVICE"], "hold t/@/a; kill a; await a stopped; release t/@/a", Fine),
    Case("good-job", "", &[r#"JOB, command = "true""#], "start t/@/a", Fine),
];

/// The troubles that are announced only after they have lasted for a minute.
#[rustfmt::skip]
const AFTER_A_MINUTE: &[Case] = &[
    Case("external", REST_FOR_ONE, &[r#"kind = "external", ready.file = "@.there", health = { exec = "test -e @.there", every = "1s", timeout = "1m", misses = 1 }"#, "USER"], "remove there", Outage),
    Case("device", REST_FOR_ONE, &[r#"kind = "external", ready.device = "${dir}/@.there""#, "USER"], "remove there", Outage),
    Case("migration", REST_FOR_ONE, &[r#"kind = "oneshot", command = ["sh", "-c", "test -e @.there || exec sleep 1000"]"#, "USER"], "remove there; restart --no-wait t/@/a", Outage),
    Case("loop", "intensity = 1000", &["SERVICE"], "touch broken; kill a", Outage),
    Case("report-only", "", &[r#"SERVICE, health = { exec = "test -e @.there", every = "1s", timeout = "1m", misses = 1, action = "report" }"#], "remove there", Impaired),
    Case("hung-job", "", &[r#"kind = "oneshot", schedule.every = "10s", command = "sleep 1000""#], "await a up", Impaired),
];

impl Case {
    fn supervisor(&self) -> String {
        let Case(name, keys, children, ..) = self;
        let children: Vec<String> = children
            .iter()
            .zip(["a", "b"])
            .map(|(keys, id)| format!("{{ id = \"{id}\", {keys} }}"))
            .collect();
        let text = format!(
            "[[child]]\nid = \"@\"\norder = \"dependencies\"\n{keys}\nchild = [{}]\n",
            children.join(", ")
        );
        ABBREVIATIONS
            .iter()
            .fold(text, |text, (short, long)| text.replace(short, long))
            .replace('@', name)
    }

    fn path(&self, id: &str) -> String {
        format!("t/{}/{id}", self.0)
    }

    fn is_problem(&self) -> bool {
        matches!(self.4, Outage | Silenced | Impaired)
    }

    fn stage(&self, bed: &Bed) {
        let Case(name, _, _, steps, _) = self;
        for step in steps.replace('@', name).split("; ") {
            match step.split(' ').collect::<Vec<_>>().as_slice() {
                ["kill", id] => kill(bed.pid(&self.path(id)), libc::SIGKILL),
                ["await", id, state] => bed.wait(step, |bed| bed.state(&self.path(id)) == *state),
                ["touch", file] => drop(bed.write(&format!("{name}.{file}"), "")),
                ["remove", file] => {
                    std::fs::remove_file(bed.path().join(format!("{name}.{file}")))
                        .expect("the file exists");
                }
                args @ ["start" | "restart", ..] if self.is_problem() => drop(bed.client(args)),
                args => drop(bed.client_ok(args)),
            }
        }
    }

    /// Returns what each view reports that differs from the expected result.
    fn disagreements(&self, views: &Views<'_>) -> Vec<String> {
        let &Case(name, _, children, _, expected) = self;
        let subject = self.path(["a", "b"][children.len() - 1]);
        let is_mine = |path: &&str| path.split('/').nth(1) == Some(name);

        let root = match expected {
            Fine => None,
            Planned(path) => Some(path.replace('@', name)),
            Outage | Silenced | Impaired => Some(self.path("a")),
        };
        let judge = |path: &str, is_planned: bool| {
            format!("{path}{}", if is_planned { " (planned)" } else { "" })
        };
        let judgement = root.as_ref().map(|root| judge(root, !self.is_problem()));
        let problem = root.clone().filter(|_| self.is_problem());

        let mut found = Vec::new();
        let mut compare = |view: &str, actual: Vec<String>, wanted: Option<&String>| {
            if !actual.iter().eq(wanted) {
                found.push(format!("{name}: {view} reports {actual:?} instead of {wanted:?}"));
            }
        };
        let mine = |roots: &[String]| {
            roots.iter().filter(|root| is_mine(&root.as_str())).cloned().collect()
        };
        let judge_json =
            |it: &Value| Some(judge(it["path"].as_str().filter(is_mine)?, it["planned"] == true));

        compare("the list", mine(&views.listed), problem.as_ref());
        compare("metrics", mine(&views.measured), problem.as_ref());
        compare(
            "alerts",
            mine(&views.announced),
            problem.as_ref().filter(|_| expected != Silenced),
        );

        let row = views.rows.iter().filter(|row| row["path"] == subject);
        compare(
            "status",
            row.filter_map(|row| judge_json(&row["root_cause"])).collect(),
            judgement.as_ref(),
        );

        let open =
            items(&views.incidents["incidents"]).filter(|incident| incident["outcome"] == "open");
        compare("incidents", open.filter_map(judge_json).collect(), judgement.as_ref());

        if expected != Impaired {
            let stretches = get(views.console, &format!("stretches?path={subject}"));
            let last = items(&stretches).last().filter(|last| last["condition"] != "up");
            let last = last.map(|last| judge(text(&last["path"]), last["condition"] == "planned"));
            compare("availability", Vec::from_iter(last), judgement.as_ref());
        }

        let why = get(views.console, &format!("why?path={subject}"));
        let names_root = root.is_none_or(|root| {
            text(&why["answer"]).split([' ', ',', ':']).any(|word| word == root)
        });
        if !names_root || text(&why["now"]).contains("open problem") != self.is_problem() {
            found.push(format!("{name}: why reports {} and {}", why["answer"], why["now"]));
        }
        found
    }
}

/// What the views report at one moment. Three of them are reduced to the paths of their root
/// causes.
struct Views<'a> {
    console: &'a Console,
    rows: Vec<Value>,
    incidents: Value,
    listed: Vec<String>,
    measured: Vec<String>,
    announced: Vec<String>,
}

impl<'a> Views<'a> {
    fn read(bed: &Bed, console: &'a Console) -> Views<'a> {
        let roots = |list: &Value| -> Vec<String> {
            items(&list["problems"]).map(|problem| text(&problem["root"]).to_owned()).collect()
        };

        let metrics = bed.client_ok(&["metrics"]);
        let samples = metrics.lines().filter(|line| line.starts_with("woodward_problem_details{"));
        let measured = samples.filter_map(|line| line.split_once("root=\"")?.1.split('"').next());

        let alerts = bed.read("alerts");
        let messages =
            serde_json::Deserializer::from_str(&alerts).into_iter::<Value>().map_while(Result::ok);
        let announced: BTreeSet<String> = messages.flat_map(|message| roots(&message)).collect();

        Views {
            console,
            rows: bed.status(),
            incidents: get(console, "incidents"),
            listed: roots(&get(console, "problems")),
            measured: measured.map(str::to_owned).collect(),
            announced: announced.into_iter().collect(),
        }
    }
}

fn get(console: &Console, endpoint: &str) -> Value {
    console.request(&format!("GET /v1/{endpoint}"), &[&console.auth_header()], "").json()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn assert_agreement(cases: &[&Case], timeout: Duration) {
    let mut bed = Bed::new();
    let alert = bed.path().join("alert");
    write_program(&alert, &format!("#!/bin/sh\ncat >>{}s\n", alert.display()));
    bed.settings(&format!("alert_command = \"{}\"\n", alert.display()));

    bed.write("service.sh", SERVICE);
    for Case(name, ..) in cases {
        // One case needs this file to be a device.
        let link = bed.path().join(format!("{name}.there"));
        std::os::unix::fs::symlink("/dev/null", link).expect("a link can be made");
    }

    let supervisors: String = cases.iter().map(|case| case.supervisor()).collect();
    bed.write("tree.toml", &format!("id = \"t\"\norder = \"dependencies\"\n{supervisors}"));
    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    let console = Console::start(&bed, &[]);

    for case in cases.iter() {
        case.stage(&bed);
    }

    let deadline = Deadline::after(scaled(timeout));
    let listed = loop {
        let views = Views::read(&bed, &console);
        let found: Vec<String> = cases.iter().flat_map(|case| case.disagreements(&views)).collect();
        if found.is_empty() {
            break views.listed;
        }
        assert!(!deadline.has_passed(), "{}\n{}", found.join("\n"), bed.client_ok(&["incidents"]));
        // Each round makes dozens of requests.
        std::thread::sleep(Duration::from_secs(3));
    };

    run_scenario("problems", &console, &listed.iter().map(String::as_str).collect::<Vec<_>>());
    drop(console);
    bed.stop();
}

#[test]
fn all_views_agree_on_failures_and_planned_work() {
    assert_agreement(&Vec::from_iter(AT_ONCE), Duration::from_secs(90));
}

#[test]
fn long_all_views_agree_on_troubles_that_take_minutes() {
    assert_agreement(
        &Vec::from_iter(AT_ONCE.iter().chain(AFTER_A_MINUTE)),
        Duration::from_secs(200),
    );
}
