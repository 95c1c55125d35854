//! Tests of what the commands predict and show when a failure climbs a nested tree.

use serde_json::{Value, json};

use crate::support::bed::{Bed, kill};

/// The fourth crash of `encoder` parks `mount`.
pub const TELESCOPE: &str = r#"
id = "t"
defaults.backoff = false

[[child]]
id      = "dome"
command = "sleep 1000"

[[child]]
id        = "mount"
intensity = 1
exhausted = "park"

[[child.child]]
id      = "plc"
command = "sleep 1000"

[[child.child]]
id        = "axes"
intensity = 1
child = [
  { id = "motor", command = "sleep 1000" },
  { id = "encoder", command = ["sh", "-c", "echo no index pulse; exec sleep 1000"], ready.log = "pulse" },
]
"#;
const ENCODER: &str = "t/mount/axes/encoder";

/// A restart of `a` leaves `once` down, and also `client` while `db` is stopped.
const SIBLINGS: &str = "id = 't'
order = 'dependencies'
strategy = 'rest_for_one'
intensity = 100
defaults.backoff = false
child = [
  { id = 'a', command = 'sleep 1000' },
  { id = 'db', command = 'sleep 1000' },
  { id = 'client', command = 'sleep 1000', after = ['a', 'db'] },
  { id = 'once', command = 'sleep 1000', after = ['a'], restart = 'temporary' },
  { id = 'tool', command = 'sleep 1000', after = ['a'], autostart = false },
]";

pub fn crash_encoder(bed: &Bed, times: usize) {
    for _ in 0..times {
        let generation = bed.generation(ENCODER);
        kill(bed.pid(ENCODER), libc::SIGKILL);
        bed.wait("the end of the restart", |bed| {
            bed.generation(ENCODER) > generation && bed.state(ENCODER) == "up"
                || bed.state("t/mount") == "parked"
        });
    }
}

fn parse(text: &str) -> Value {
    serde_json::from_str(text).expect("the output is JSON")
}

#[test]
fn an_escalation_is_predicted_shown_and_repaired() {
    let bed = Bed::up(TELESCOPE);
    let next = || {
        parse(&bed.client_ok(&["why", "encoder", "--json"]))["next"]
            .as_str()
            .expect("a text")
            .to_owned()
    };
    assert_eq!(
        next(),
        "after 2 crashes of encoder in the next 10m, axes gives up; axes restarts; dome and plc stay up"
    );

    crash_encoder(&bed, 3);
    assert_eq!(
        [ENCODER, "t/mount/axes/motor"].map(|path| bed.row(path)["restarts"].clone()),
        [3, 1]
    );
    bed.client_ok(&["stop", "motor"]);
    let end =
        "axes gives up, then mount; mount is parked; plc and encoder stay down; dome stays up";
    assert!(next().starts_with("after 1 crash of encoder") && next().ends_with(end), "{}", next());

    crash_encoder(&bed, 1);
    bed.wait("the problem", |bed| bed.client_ok(&["status"]).contains("t/mount is parked"));
    let status = bed.client_ok(&["status"]);
    for text in [
        "down with encoder",
        "why: woodward why encoder",
        "it is parked because t/mount/axes/encoder kept failing: killed by SIGKILL",
        "> no index pulse",
        "escalation: axes used up 1 restart in 10m, then mount used up 1 restart in 10m",
    ] {
        assert!(status.contains(text), "{text}: {status}");
    }

    assert_eq!(next(), "fix the cause, then run woodward restart t/mount");
    bed.client_ok(&["restart", "t/mount"]);
    let status = bed.client_ok(&["status"]);
    assert!(!status.contains("failing: started with"), "{status}");
    assert_eq!([ENCODER, "t/mount/axes/motor"].map(|path| bed.state(path)), ["up", "stopped"]);
    bed.stop();
}

#[test]
fn a_transient_supervisor_stays_down_and_the_advice_brings_it_back() {
    let bed = Bed::up(
        &TELESCOPE
            .replace("\"axes\"\nintensity = 1", "'axes'\nintensity = 0\nrestart = 'transient'"),
    );
    bed.client_ok(&["stop", "motor"]);
    kill(bed.pid(ENCODER), libc::SIGKILL);
    bed.wait("axes to give up", |bed| bed.state("t/mount/axes") == "stopped");

    let why = parse(&bed.client_ok(&["why", "encoder", "--json"]));
    assert_eq!(why["next"], "fix the cause, then run woodward restart --only t/mount/axes");
    bed.client_ok(&["restart", "--only", "t/mount/axes"]);
    assert_eq!([ENCODER, "t/mount/axes/motor"].map(|path| bed.state(path)), ["up", "stopped"]);
    bed.stop();
}

#[test]
fn plan_dry_runs_and_chaos_know_which_siblings_stay_down() {
    let mut bed = Bed::new();
    bed.write("tree.toml", SIBLINGS);
    let plan = parse(&bed.client_ok(&["plan", "tree.toml", "--json"]));
    assert_eq!(plan["children"][0]["crash_restarts"], json!(["t/a", "t/client"]));

    bed.run(&["--set", "chaos=on", "tree.toml"]);
    bed.wait_until_up();
    bed.client_ok(&["stop", "db"]);
    let preview = bed.client_ok(&["restart", "a", "--dry-run"]);
    assert_eq!(preview, "would restart t/a\n  would stop and not start again: t/client, t/once\n");
    let preview = parse(&bed.client_ok(&["restart", "a", "--dry-run", "--json"]));
    assert_eq!(preview["stops"], json!(["t/client", "t/once"]));
    assert_eq!(bed.client_ok(&["restart", "a", "--only", "--dry-run"]), "would restart t/a\n");

    let chaos = [
        "chaos", "t", "--on", "a", "--faults", "kill", "--seed", "1", "--for", "1s", "--rate",
        "5/s",
    ];
    let report = bed.client_ok(&chaos);
    assert!(
        report.lines().last().is_some_and(|line| line.starts_with("all checks passed")),
        "{report}"
    );
    assert_eq!(bed.state("t/client"), "waiting");

    let announced = bed.client_ok(&["restart", "a", "client", "--no-wait"]);
    assert!(announced.starts_with("restarting t/a also affects: client\n"), "{announced}");
    assert_eq!(announced.matches("restart requested").count(), 1, "{announced}");
    bed.stop();
}

#[test]
fn simulate_follows_a_crash_loop_through_a_supervisor_with_a_dependency() {
    let bed = Bed::new();
    let tree = "id = 't'\norder = 'dependencies'\nintensity = 1\nchild = [
        { id = 'db', command = 'true' },
        { id = 'bus', command = 'true' },
        { id = 'camera', after = ['db'], intensity = 1, child = [{ id = 'ccd', command = 'true' }] }]";
    bed.write("tree.toml", tree);

    let simulation = bed.client_ok(&["simulate", "tree.toml", "--fault", "ccd*always"]);
    assert!(simulation.ends_with("the tree gave up; nothing is left running\n"), "{simulation}");
}
