//! The web console of a release: its routes, its metrics and its accounts file.

use std::collections::BTreeSet;
use std::fs;

use super::{assert_lines_kept, assert_none_broken, name, read, recording, releases_with, write};
use crate::support::bed::{Bed, kill};
use crate::web::{Console, basic_auth, create_accounts, fetch};

const TREE: &str = r#"
id = "t"

[[child]]
id      = "a"
command = ["sleep", "1000"]
health  = { exec = "true", every = "100ms" }
reload  = { signal = "SIGCONT" }
"#;

/// The requests that `tests/released/make` records, in this order. The tree is not in a cluster, so
/// the cluster routes respond with an error.
const REQUESTS: &str = "GET /, GET /session, GET /metrics, GET /changes, GET /v1/status, GET /v1/status/t/a, GET /v1/show/t/a, \
    GET /v1/why?path=a, GET /v1/up, GET /v1/events?n=1, GET /v1/logs?n=1, GET /v1/availability, GET /v1/stretches, GET /v1/usage, \
    GET /logs?path=t/a, GET /v1/stretches?path=a, GET /v1/strips, GET /v1/incidents, GET /v1/impact?path=a, GET /v1/actions?path=a, \
    POST /v1/signal?path=a&signal=SIGCONT, POST /v1/apply?dry_run=true, \
    GET /v1/cluster, GET /v1/cluster/foresee?dead=n, POST /v1/stop?path=a&text=x, POST /v1/start?path=a, \
    POST /v1/restart?path=a&only=true, POST /v1/hold?path=a&for=1h, POST /v1/release?path=a, POST /v1/reload?path=a, POST /v1/set?path=a, \
    POST /v1/cluster/move?group=t&node=n, POST /v1/cluster/drain?node=n, POST /v1/cluster/undrain?node=n, \
    POST /v1/cluster/forgive?group=t, POST /v1/cluster/start?group=t, POST /v1/cluster/maintenance?on=true, POST /v1/apply, POST /logout";

#[test]
fn released_routes_answer_with_the_same_status() {
    let status = |console: &Console, request: &str| {
        fetch(console.address(), request, &[&console.auth_header()], "")
            .expect("the console answers")
            .status
    };
    let bed = Bed::up(TREE);
    let console = Console::start(&bed, &[]);
    if let Some(release) = recording() {
        let lines = REQUESTS
            .split(", ")
            .map(|request| format!("{} {request}\n", status(&console, request)));
        return write(&release.join("web-routes"), &lines.collect::<String>());
    }
    let mut broken = Vec::new();
    for release in releases_with("web-routes") {
        for line in read(&release.join("web-routes")).lines() {
            let (expected, request) = line.split_once(' ').expect("a status and a request");
            let actual = status(&console, request).to_string();
            if actual != expected {
                broken
                    .push(format!("{}: {request}: {actual} instead of {expected}", name(&release)));
            }
        }
    }
    assert_none_broken(&broken);
}

#[test]
fn released_metrics_keep_their_names_types_and_labels() {
    let bed =
        Bed::up(&format!("{TREE}memory_max = \"1G\"\ntasks_max = 100\ncpu_quota = \"100%\"\n"));
    kill(bed.pid("t/a"), libc::SIGKILL);
    bed.wait("a health check after the restart", |bed| {
        let row = bed.row("t/a");
        row["restarts"] == 1 && row["state"] == "up" && !row["health"].is_null()
    });
    bed.client_ok(&["hold", "a"]);
    assert_lines_kept("metrics", &metric_names(&bed));
}

/// Returns a line for the type of each metric, and one for each of its labels.
pub(super) fn metric_names(bed: &Bed) -> BTreeSet<String> {
    let mut today = BTreeSet::new();
    for line in bed.client_ok(&["metrics"]).lines() {
        if let Some(family) = line.strip_prefix("# TYPE ") {
            today.insert(family.to_owned());
        } else if let Some((metric, labels)) = line.split_once('{') {
            let names = labels.split("\",").filter_map(|label| Some(label.split_once("=\"")?.0));
            today.extend(names.map(|label| format!("{metric}{{{label}}}")));
        }
    }
    today
}

#[test]
fn released_accounts_keep_their_passwords_and_roles() {
    let bed = Bed::up(TREE);
    let setting = create_accounts(&bed);
    if let Some(release) = recording() {
        return write(&release.join("accounts"), &bed.read("accounts"));
    }
    for release in releases_with("accounts") {
        fs::write(bed.path().join("accounts"), read(&release.join("accounts")))
            .expect("the file is writable");
        let console = Console::start(&bed, &["--set", &setting]);
        let status = |request: &str, account: &str| {
            fetch(console.address(), request, &[&basic_auth(account)], "")
                .expect("the console answers")
                .status
        };
        assert_eq!(status("POST /v1/restart?path=a", "ana"), 200);
        assert_eq!(status("GET /v1/status", "vic"), 200);
        assert_eq!(status("POST /v1/restart?path=a", "vic"), 403);
        assert_eq!(status("GET /v1/status", "wrong"), 401);
    }
}
