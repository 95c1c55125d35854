//! Cameras that take exposures back to back, while the manager that they follow on another host is
//! changed.

use std::fs;
use std::process::{Child, Stdio};

use serde_json::Value;

use super::namespace::{cluster_status, events, in_a_network, node, wait_until_on};
use crate::support::bed::{Bed, kill};
use crate::support::daemon::{daemon_pid, kill_the_daemon};
use crate::support::etcd::Etcd;

/// It pauses only while it is drained. An exposure lasts for as long as the file `long` exists.
const CAMERA: &str = r#"rm -f drained
echo ready
while :; do
  if [ -e drained ]; then rm -f exposing; sleep 0.2; continue; fi
  : >exposing
  [ ! -e drained ] || continue
  echo begin >>exposures
  sleep "$1"
  while [ -e long ]; do sleep 0.2; done
  echo end >>exposures
done
"#;

const ANTENNA: &str = r#"id = "dv"
strategy = "rest_for_one"
vars.release = "0"
[[child]]
id = "manager"
kind = "external"
ready = { service = "acs/manager" }
[[child]]
id = "camera"
command = "sh camera SECONDS ${release}"
working_directory = "${dir}"
ready.log = "ready"
busy = { file = "exposing", every = "200ms", drain = "touch drained", resume = "rm -f drained" }
"#;

const CENTRAL: &str = r#"id = "acs"
vars.release = "0"
[failover]
nodes = ["gas01", "gas02"]
failback = "never"
timing = { beat = "1s", hold = "30s", wait = "35s" }
[[child]]
id = "manager"
command = "sleep 10000 ${release}"
"#;

const NODES: [&str; 2] = ["gas01", "gas02"];

struct Site {
    centrals: [Bed; 2],
    antennas: [Bed; 2],
}

impl Site {
    fn start(etcd: &Etcd) -> Site {
        let centrals = NODES.map(|name| {
            let central = node(etcd, name, CENTRAL);
            wait_until_on(&central, NODES[0]);
            central
        });
        let antennas = [("dv01", "0.7"), ("dv02", "1.1")].map(|(name, seconds)| {
            let mut bed = Bed::new();
            bed.settings(&format!("node = \"{name}\"\netcd = [\"{}\"]\n", etcd.url(0)));
            bed.write("camera", CAMERA);
            bed.write("exposures", "");
            bed.write("g.toml", &ANTENNA.replace("SECONDS", seconds));
            bed.run(&["g.toml"]);
            bed
        });

        let site = Site { centrals, antennas };
        site.wait_until_working();
        site
    }

    fn owner(&self) -> &Bed {
        let group = || cluster_status(&self.centrals[0])["groups"][0].clone();
        self.centrals[0].wait("an active group", |_| group()["phase"] == "active");
        &self.centrals[usize::from(group()["node"] == NODES[1])]
    }

    fn hosts(&self) -> impl Iterator<Item = &Bed> {
        self.centrals.iter().chain(&self.antennas)
    }

    /// Waits until both cameras have begun another exposure, and checks that none has been cut.
    fn wait_until_working(&self) {
        let begun = |bed: &Bed| bed.read("exposures").matches("begin").count();
        let before = self.antennas.each_ref().map(begun);

        for (antenna, before) in self.antennas.iter().zip(before) {
            antenna.wait("another exposure", |bed| begun(bed) > before);
            assert_eq!(cuts(antenna), 0, "{}", antenna.client_ok(&["events"]));
        }
    }

    fn begin_long_exposures(&self) {
        for antenna in &self.antennas {
            antenna.write("long", "");
            antenna.wait("an exposure", |bed| bed.read("exposures").ends_with("begin\n"));
        }
    }

    fn end_long_exposures(&self) {
        for antenna in &self.antennas {
            fs::remove_file(antenna.path().join("long")).expect("the file exists");
        }
    }
}

fn cuts(antenna: &Bed) -> usize {
    antenna.read("exposures").matches("begin\nbegin").count()
}

fn waits(host: &Bed) -> Value {
    serde_json::from_slice(&host.client(&["waits", "--json"]).stdout).unwrap_or_default()
}

/// Starts a command, and returns it with the ID of its wait once it waits for this many busy
/// cameras.
fn begin_waiting(host: &Bed, args: &[&str], cameras: usize) -> (Child, String) {
    let client = host.command().args(args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let client = client.expect("the program starts");

    host.wait("the operation to wait for the cameras", |bed| {
        let services = waits(bed)[0]["services"].as_array().cloned().unwrap_or_default();
        services.iter().filter(|service| service["reason"] == "busy").count() == cameras
    });

    (client, waits(host)[0]["id"].as_str().expect("an ID").to_owned())
}

#[track_caller]
fn expect_result(client: Child, succeeds: bool) {
    let output = client.wait_with_output().expect("the client exits");
    assert_eq!(output.status.success(), succeeds, "{output:?}");
}

#[test]
fn a_provider_waits_for_cameras_on_other_hosts_unless_it_crashes_or_is_told_not_to() {
    in_a_network(|etcd| {
        let site = Site::start(etcd);
        let [first, second] = &site.centrals;
        let antenna = &site.antennas[0];

        site.begin_long_exposures();
        for command in [["cluster", "stop", "acs"], ["cluster", "drain", "gas01"]] {
            let (client, id) = begin_waiting(first, &command, 2);
            assert_eq!(waits(first)[0]["services"][0]["host"], "dv01");
            first.client_ok(&["waits", "--cancel", &id]);
            expect_result(client, false);
            antenna.wait("the camera to be resumed", |bed| !bed.path().join("drained").exists());
        }

        let (client, _) = begin_waiting(first, &["cluster", "move", "acs"], 2);
        kill(client.id().cast_signed(), libc::SIGINT);
        expect_result(client, false);
        antenna.wait("the camera to be resumed", |bed| !bed.path().join("drained").exists());

        // Ctrl-C on a drain leaves the move of another operator alone.
        let (client, _) = begin_waiting(first, &["cluster", "move", "acs"], 2);
        let (drain, _) = begin_waiting(first, &["cluster", "drain", "gas01"], 2);
        first.wait("the drain to be stored", |bed| {
            String::from_utf8_lossy(&bed.client(&["cluster", "status"]).stdout).contains("drained")
        });
        kill(drain.id().cast_signed(), libc::SIGINT);
        expect_result(drain, false);
        first.client_ok(&["cluster", "undrain", "gas01"]);
        site.end_long_exposures();
        expect_result(client, true);
        site.wait_until_working();
        assert!(!events(antenna).contains("\"busy_expired\""));

        site.begin_long_exposures();
        let (client, id) = begin_waiting(second, &["restart", "acs/manager"], 2);
        second.client_ok(&["waits", "--now", &id]);
        expect_result(client, true);
        antenna.wait("the override to cut an exposure", |bed| cuts(bed) == 1);

        let camera = antenna.pid("dv/camera");
        kill(second.pid("acs/manager"), libc::SIGKILL);
        antenna.wait("the camera to follow the crash", |bed| bed.row("dv/camera")["pid"] != camera);

        second.client_ok(&["cluster", "stop", "acs", "--now"]);
        antenna.wait("the stop to count as planned", |bed| {
            bed.row("dv/manager")["condition"] == "stopped"
        });
    });
}

#[test]
fn an_override_on_the_host_of_the_followers_reaches_all_of_them() {
    const FOLLOWER: &str = r#"[[child]]
id = "NAME"
strategy = "rest_for_one"
[[child.child]]
id = "manager"
kind = "external"
ready = { service = "acs/manager" }
[[child.child]]
id = "camera"
command = "sleep 10000"
busy = { exec = "true", every = "200ms" }
"#;

    in_a_network(|etcd| {
        let central = node(etcd, NODES[0], CENTRAL);
        wait_until_on(&central, NODES[0]);
        let mut antenna = Bed::new();
        antenna.settings(&format!("node = \"dv01\"\netcd = [\"{}\"]\n", etcd.url(0)));
        let followers = ["a", "b"].map(|name| FOLLOWER.replace("NAME", name)).concat();
        antenna.write("g.toml", &format!("id = \"dv\"\n{followers}"));
        antenna.run(&["g.toml"]);
        antenna.wait_until_up();

        let (mut client, id) = begin_waiting(&central, &["restart", "acs/manager"], 2);
        antenna.client_ok(&["waits", "--now", &id]);
        central.wait("the restart to go ahead", |bed| {
            waits(bed).as_array().is_some_and(Vec::is_empty)
        });
        assert!(client.wait().expect("the client exits").success());
    });
}

/// `WOODWARD_SEED` chooses another sequence.
#[test]
fn fifty_random_operations_cut_no_exposure() {
    in_a_network(|etcd| {
        let site = Site::start(etcd);
        let mut state: u64 =
            std::env::var("WOODWARD_SEED").map_or(1, |seed| seed.parse().expect("a number"));
        let mut below = |count: usize| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) as usize % count
        };

        for number in 1..=50 {
            let owner = site.owner();
            let antenna = &site.antennas[below(2)];
            let release = format!("release={number}");
            let (host, args, cameras) = match below(8) {
                0 | 1 => (owner, vec!["restart", "acs/manager"], 2),
                2 | 3 => (owner, vec!["apply", "g.toml", "--var", &release], 2),
                4 | 5 => (owner, vec!["cluster", "move", "acs"], 2),
                6 => (antenna, vec!["restart", "dv/camera"], 1),
                _ => (antenna, vec!["apply", "g.toml", "--var", &release], 1),
            };
            let disturbance =
                ["none", "none", "cancel", "Ctrl-C", "kill its daemon", "kill an antenna's"]
                    [below(6)];
            let takes_place = !matches!(disturbance, "cancel" | "Ctrl-C");
            let camera = antenna.pid("dv/camera");
            println!("{number}: {}, disturbance: {disturbance}", args.join(" "));

            if disturbance == "none" {
                host.client_ok(&args);
            } else {
                site.begin_long_exposures();
                let (client, id) = begin_waiting(host, &args, cameras);
                match disturbance {
                    "cancel" => drop(host.client_ok(&["waits", "--cancel", &id])),
                    "Ctrl-C" => kill(client.id() as i32, libc::SIGINT),
                    "kill its daemon" => kill_the_daemon(host),
                    _ => kill_the_daemon(antenna),
                }
                host.wait("the cancellation", |bed| takes_place || waits(bed)[0].is_null());
                site.end_long_exposures();
                expect_result(client, takes_place);
            }

            site.wait_until_working();
            assert_eq!(antenna.pid("dv/camera") != camera, takes_place);
        }

        for host in site.hosts() {
            assert!(!events(host).contains("\"busy_expired\""));
            assert_eq!(waits(host), serde_json::json!([]));
        }
        let exposures =
            site.antennas.each_ref().map(|bed| bed.read("exposures").matches("end").count());
        println!("complete exposures: {exposures:?}");
    });
}

#[test]
fn a_provider_records_the_work_that_it_cuts_on_another_host() {
    in_a_network(|etcd| {
        let site = Site::start(etcd);
        let central = site.owner();
        site.begin_long_exposures();
        let (client, _) = begin_waiting(central, &["restart", "acs/manager"], 2);

        for (antenna, name) in site.antennas.iter().zip(["dv01", "dv02"]) {
            antenna.write(
                "g.toml",
                &antenna.read("g.toml").replace("every =", "max = \"1s\", every ="),
            );
            // The result of the apply does not matter, because the restart may overtake it.
            antenna.client(&["apply"]);

            let text = format!("dv/camera on {name} is still busy");
            central.wait("the event", |bed| events(bed).contains(&text));
        }

        expect_result(client, true);
    });
}

#[test]
fn a_host_that_has_missed_the_restart_of_its_provider_reports_the_cut_work() {
    in_a_network(|etcd| {
        let site = Site::start(etcd);
        let antenna = &site.antennas[0];
        antenna.write("long", "");
        antenna.wait("an exposure", |bed| bed.read("exposures").ends_with("begin\n"));

        // A stopped keeper cannot replace its daemon.
        let daemon = daemon_pid(antenna).expect("a daemon runs");
        kill(antenna.keeper_pid(), libc::SIGSTOP);
        kill(daemon, libc::SIGKILL);
        let restart = site.owner().client(&["restart", "acs/manager"]);
        kill(antenna.keeper_pid(), libc::SIGCONT);
        assert!(restart.status.success(), "{restart:?}");

        antenna.wait("the exposure to be cut", |bed| cuts(bed) == 1);
        antenna
            .wait("the event", |bed| events(bed).contains("acs/manager went down without waiting"));
    });
}
