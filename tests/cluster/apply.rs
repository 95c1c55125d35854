//! `apply` makes every key of `[failover]` effective, refuses the change, or says what else is
//! needed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use serde_json::{Value, json};

use super::namespace::{
    cluster_status, events, has_address, in_a_network, node, output, wait_until_on,
};
use crate::support::bed::{Bed, repository};
use crate::support::daemon::kill_the_daemon;

/// A `[failover]` table that is edited key by key.
struct Table {
    values: BTreeMap<&'static str, &'static str>,
    /// The keys that have been changed so far.
    tried: BTreeSet<String>,
}

impl Table {
    fn new() -> Table {
        let values = [
            ("nodes", r#"["n0"]"#),
            ("timing", r#"{ beat = "300ms", hold = "12s", wait = "14s" }"#),
            ("failback", r#""manual""#),
            ("gate", "false"),
        ];
        Table { values: values.into(), tried: BTreeSet::new() }
    }

    fn tree(&self) -> String {
        let table: String =
            self.values.iter().map(|(key, value)| format!("{key} = {value}\n")).collect();
        format!("id = \"g\"\n[failover]\n{table}[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n")
    }

    /// Applies a new value, which must succeed, and returns the output.
    fn apply(&mut self, bed: &Bed, key: &'static str, value: &'static str) -> String {
        self.tried.insert(key.to_owned());
        self.values.insert(key, value);
        bed.write("g.toml", &self.tree());
        let text = bed.client_ok(&["apply"]);
        assert!(!text.contains("not in effect"), "{key}: {text}");
        text
    }

    fn assert_refused(&mut self, bed: &Bed, key: &'static str, value: &'static str, reason: &str) {
        self.tried.insert(key.to_owned());
        let before = self.values.clone();
        self.values.insert(key, value);
        bed.write("g.toml", &self.tree());
        let out = bed.client(&["apply"]);
        assert!(
            out.status.code() == Some(78) && String::from_utf8_lossy(&out.stderr).contains(reason),
            "{out:?}"
        );
        self.values = before;
        bed.write("g.toml", &self.tree());
    }
}

fn published_timing(bed: &Bed) -> Value {
    cluster_status(bed)["nodes"][0]["timing"].clone()
}

#[test]
fn every_failover_key_takes_effect_or_is_refused_or_explained() {
    in_a_network(|etcd| {
        let mut table = Table::new();
        let bed = node(etcd, "n0", &table.tree());
        wait_until_on(&bed, "n0");
        let other = node(etcd, "n1", &table.tree());
        let pid = bed.pid("g/a");

        table.apply(&bed, "timing", r#"{ beat = "400ms", hold = "30s", wait = "35s" }"#);
        assert_eq!(published_timing(&bed), json!([400, 30_000, 35_000]));
        table.apply(&bed, "timing", r#"{ beat = "300ms", hold = "15s", wait = "18s" }"#);
        assert_eq!(published_timing(&bed), json!([300, 15_000, 18_000]));

        table.apply(&bed, "address", r#"["10.9.0.50/24 dev v0"]"#);
        assert!(has_address("10.9.0.50"));
        table.apply(&bed, "gate", "true");
        assert!(output("nft", "list ruleset").contains("10.9.0.50"));
        table.apply(&bed, "address", r#"["10.9.0.60/24 dev v0"]"#);
        assert!(has_address("10.9.0.60") && !has_address("10.9.0.50"));
        let rules = output("nft", "list ruleset");
        assert!(rules.contains("10.9.0.60") && !rules.contains("10.9.0.50"), "{rules}");
        table.apply(&bed, "gate", "false");
        assert!(!output("nft", "list ruleset").contains("10.9.0.60"));
        table.assert_refused(
            &bed,
            "address",
            r#"["10.9.0.70/24 dev v9"]"#,
            "no network interface v9",
        );
        table.assert_refused(&bed, "address", r#"["10.9.0.1/24 dev v0"]"#, "already on v0");
        table.apply(&bed, "address", "[]");
        assert!(!has_address("10.9.0.60") && has_address("10.9.0.1"));

        table.assert_refused(&bed, "engine", r#""pacemaker""#, "[failover]");
        assert!(table.apply(&bed, "with", r#"["x"]"#).contains("woodward cluster move g"));
        assert!(table.apply(&bed, "apart", r#"["y"]"#).contains("woodward cluster move g"));

        // These are rules for later decisions. `apply` reports no pending change only if the
        // cluster engine has the new rules.
        table.apply(&bed, "failback", r#""never""#);
        table.apply(&bed, "failure_timeout", r#""1m""#);
        table.apply(&bed, "start_within", r#""5m""#);
        table.apply(&bed, "priority", "5");
        table.apply(&bed, "failsafe", "true");
        bed.wait("failsafe mode to be shown", |bed| {
            cluster_status(bed)["groups"][0]["failsafe"].is_object()
        });
        table.apply(&bed, "failsafe", "false");
        table.apply(&bed, "fencing", r#"{ command = ["true"], policy = "best_effort" }"#);
        let fence = bed.client(&["cluster", "fence", "--test", "n0", "--json"]);
        assert!(String::from_utf8_lossy(&fence.stdout).contains("\"true\""), "{fence:?}");
        assert_eq!(bed.pid("g/a"), pid, "none of these changes restarts the service");

        table.apply(&bed, "isolate", r#""pid""#);
        assert_ne!(bed.pid("g/a"), pid);
        table.apply(&bed, "gate", "true");
        table.assert_refused(&bed, "policy", r#""strict""#, "g is strict");

        table.apply(&other, "nodes", r#"["n1"]"#);
        table.apply(&bed, "nodes", r#"["n1"]"#);
        wait_until_on(&other, "n1");
        assert!(!events(&bed).contains("\"term_over\""));

        let schema =
            fs::read_to_string(repository("supervisors/schema.json")).expect("the schema exists");
        let schema: Value = serde_json::from_str(&schema).expect("the schema is JSON");
        let keys = schema["properties"]["failover"]["anyOf"][0]["properties"]
            .as_object()
            .expect("a table");
        assert_eq!(
            table.tried,
            keys.keys().cloned().collect(),
            "every key of [failover] needs a step here"
        );
    });
}

#[test]
fn a_new_daemon_keeps_the_services_after_a_timing_change() {
    in_a_network(|etcd| {
        let mut table = Table::new();
        let bed = node(etcd, "n0", &table.tree());
        wait_until_on(&bed, "n0");
        let pid = bed.pid("g/a");
        table.apply(&bed, "timing", r#"{ beat = "300ms", hold = "40s", wait = "45s" }"#);
        bed.client_ok(&["upgrade"]);
        // A timing change completes only if the keeper accepts the new daemon's deadlines.
        table.apply(&bed, "timing", r#"{ beat = "300ms", hold = "20s", wait = "23s" }"#);
        kill_the_daemon(&bed);
        table.apply(&bed, "timing", r#"{ beat = "300ms", hold = "15s", wait = "18s" }"#);
        assert_eq!(published_timing(&bed), json!([300, 15_000, 18_000]));
        assert_eq!(bed.pid("g/a"), pid);
        assert!(!events(&bed).contains("\"term_over\""));
    });
}

#[test]
fn a_change_for_pacemaker_says_that_the_configuration_must_be_loaded_again() {
    let tree = "id = \"g\"\n[failover]\nengine = \"pacemaker\"\nnodes = [\"n0\"]\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n";
    let mut bed = Bed::new();
    bed.write("g.toml", tree);
    bed.run(&["g.toml"]);
    bed.wait_until_up();
    assert!(!bed.client_ok(&["apply"]).contains("pacemaker generate"));
    bed.write("g.toml", &tree.replace("[\"n0\"]", "[\"n0\", \"n1\"]"));
    assert!(bed.client_ok(&["apply"]).contains("woodward pacemaker generate"));
}
