//! Runs an antenna array with real CORBA processes on one of three hosts, and kills that host.

use std::fs;
use std::path::Path;
use std::time::Instant;

use super::bed::{Bed, HOSTS, timing};
use crate::sites::examples::{Array, count_logins_command};
use crate::support::bed::repository;

const FAILOVER: &str = "
[failover]
nodes    = [\"h1\", \"h2\", \"h3\"]
timing   = TIMING
failback = \"manual\"
";

#[test]
fn an_array_fails_over_when_its_host_dies() {
    let place = repository("target/tmp");
    fs::create_dir_all(&place).expect("a directory");
    let home = tempfile::Builder::new().prefix("array-").tempdir_in(place).expect("a directory");
    let array = Array::new(home.path());
    let vars = array.vars(Path::new("/var/lib/acs"));
    let vars: String = vars.iter().map(|(name, value)| format!("{name} = {value:?}\n")).collect();
    let bed = Bed::up("array");
    bed.etcd();
    let trees = [
        ("acs", fs::read_to_string(&array.tree).expect("a tree")),
        ("acs.d/site", format!("[vars]\n{vars}{}", FAILOVER.replace("TIMING", timing()))),
    ];
    for host in HOSTS {
        bed.woodward(host, &trees);
    }
    let all = array.containers.to_string();
    let home_of_all = |hosts: &[&'static str]| {
        hosts
            .iter()
            .copied()
            .find(|host| bed.lines(host, &count_logins_command()).first() == Some(&all))
    };
    let first = bed.wait("all containers to be logged in", |_| home_of_all(&HOSTS));
    let others: Vec<&'static str> = HOSTS.into_iter().filter(|host| *host != first).collect();
    let dead = Instant::now();
    bed.run(&["kill", first]);
    bed.wait("the same on another machine", |_| home_of_all(&others));
    println!(
        "array: {first} died, all containers are logged in elsewhere after {:.1} s",
        dead.elapsed().as_secs_f64()
    );
}
