//! Checks what a release keeps in etcd beside the cluster state: the saved stops and variables of a
//! failover group, the claims of its jobs, and the service directory.

use super::register::{dump, restore};
use super::saved::{has_event, three_days_ago};
use super::web::metric_names;
use super::{assert_lines_kept, recording, releases_with};
use crate::support::bed::Bed;
use crate::support::etcd::Etcd;

const PROVIDER: &str = r#"
id = "g"
[vars]
speed = "1"
[failover]
nodes  = ["n0"]
timing = { beat = "500ms", hold = "6s", wait = "7s" }
gate   = false
[[child]]
id      = "motor"
command = "sleep 1000"
[[child]]
id      = "pump"
command = ["sh", "-c", "echo ${speed} >speed; exec sleep 1000"]
[[child]]
id       = "nightly"
kind     = "oneshot"
command  = "true"
schedule = { at = "03:00", zone = "UTC" }
"#;

const DEPENDENT: &str = r#"
id = "d"
strategy = "rest_for_one"
[[child]]
id    = "pump"
kind  = "external"
ready = { service = "g/pump" }
[[child]]
id      = "user"
command = "sleep 1000"
"#;

const JOB_KEY: &str = "/woodward/woodward.jobs/g/nightly";
const OFFER_KEY: &str = "/woodward/.services/woodward/providers/g/pump//n0";

fn host(etcd: &Etcd, node: &str, tree: &str) -> Bed {
    let mut bed = Bed::new();
    bed.settings(&format!("node = \"{node}\"\netcd = [\"{}\"]\n", etcd.url(0)));
    bed.write("tree.toml", tree);
    bed.run(&["tree.toml"]);
    bed
}

fn value(etcd: &Etcd, key: &str) -> String {
    etcd.ctl(&["get", key, "--print-value-only"])
}

#[test]
fn a_site_resumes_from_the_keys_of_a_release() {
    let etcd = Etcd::with_members(1);
    if let Some(release) = recording() {
        let provider = host(&etcd, "n0", PROVIDER);
        provider.wait("the job's first claim", |_| !value(&etcd, JOB_KEY).is_empty());
        provider.client_ok(&["stop", "--save", "-m", "hands inside", "g/motor"]);
        provider.client_ok(&["apply", "--var", "speed=2", "--save"]);
        let dependent = host(&etcd, "n1", DEPENDENT);
        dependent.wait_until_up();
        let claims = ["get", "--prefix", "/woodward/.services/woodward/dependents/"];
        dependent.wait("its claim on the provider", |_| etcd.ctl(&claims).contains("uses"));
        dump(&etcd, &release.join("site.json"));
        return assert_lines_kept("cluster-metrics", &cluster_metrics(&provider));
    }
    for release in releases_with("site.json") {
        // No provider runs, so the dependent can start only because of the release's offer.
        restore(&etcd, &release.join("site.json"));
        let dependent = host(&etcd, "n1", DEPENDENT);
        dependent.wait_until_up();
        dependent.stop();

        let mut keys = restore(&etcd, &release.join("site.json"));
        let claim = keys.get_mut(JOB_KEY).expect("the job has a claim");
        *claim.get_mut("due").expect("a claim has a due time") = three_days_ago().into();
        etcd.ctl(&["put", JOB_KEY, &claim.to_string()]);
        etcd.ctl(&["del", OFFER_KEY]);
        let provider = host(&etcd, "n0", PROVIDER);
        provider.wait("the saved variable to be used", |bed| bed.read("speed") == "2\n");
        provider.wait("the missed runs to be reported", |bed| {
            has_event(bed, "g/nightly", "job_missed")
        });
        let motor = provider.row("g/motor");
        assert!(
            motor["state"] == "stopped" && motor["reason"].to_string().contains("hands inside"),
            "{motor}"
        );
        // No dependent runs, so the provider makes an offer only because of the release's claim.
        provider.wait("a new offer", |_| value(&etcd, OFFER_KEY).contains("ready"));
        assert_lines_kept("cluster-metrics", &cluster_metrics(&provider));
    }
}

fn cluster_metrics(bed: &Bed) -> std::collections::BTreeSet<String> {
    metric_names(bed).into_iter().filter(|line| line.starts_with("woodward_cluster_")).collect()
}
