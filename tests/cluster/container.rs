//! Tests that a container fails over with its tree.

use std::fs;

use super::bed::{Bed, HOSTS, timing};
use crate::support::bed::{program, repository};

#[test]
fn a_container_moves_with_its_tree() {
    let place = repository("target/tmp");
    fs::create_dir_all(&place).expect("a directory");
    let root = tempfile::Builder::new().prefix("root-").tempdir_in(place).expect("a directory");
    fs::create_dir(root.path().join("bin")).expect("a directory");
    for name in ["sh", "sleep"] {
        fs::copy("/bin/busybox", root.path().join("bin").join(name)).expect("busybox is there");
    }
    let bed = Bed::up("container");
    bed.etcd();
    let tree = format!(
        "id = \"t\"\n[failover]\nnodes = [\"h1\", \"h2\", \"h3\"]\ntiming = {}\nfailback = \"manual\"\n\
         [[child]]\nid = \"a\"\ncommand = [\"sleep\", \"4711\"]\nshutdown = \"1s\"\n\
         container = {{ rootfs = {:?}, network = \"host\", engine = \"runc\" }}\n",
        timing(),
        root.path()
    );
    for host in HOSTS {
        bed.woodward(host, &[("t", tree.clone())]);
    }
    let runs = |host: &str| !bed.lines(host, "pgrep -fx 'sleep 4711'").is_empty();
    let first = bed.wait("the container to run", |_| HOSTS.into_iter().find(|host| runs(host)));
    bed.run(&["kill", first]);
    let second = bed.wait("it to run elsewhere", |_| {
        HOSTS.into_iter().find(|host| *host != first && runs(host))
    });
    let other =
        HOSTS.into_iter().find(|host| *host != first && *host != second).expect("three hosts");
    let woodward = program().canonicalize().expect("the program is built").display().to_string();
    bed.wait("it to follow the operator's request", |bed| {
        // Repeating the move is harmless, and may be needed if etcd had no leader.
        bed.exec(other, &[&woodward, "cluster", "move", "t", other]);
        runs(other) && !runs(second)
    });
}
