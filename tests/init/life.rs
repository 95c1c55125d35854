//! Tests containers that are killed and restarted, and several containers in one pod. State files
//! left by another container must not affect them.

use std::os::unix::fs::MetadataExt;

use super::*;
use crate::support::run_state;

/// A tree with a one-shot that prepares something, and a service that needs it.
const TREE: &str = "id = \"box\"\nshutdown = \"5s\"\n\
    [[child]]\nid = \"prepare\"\nkind = \"oneshot\"\ncommand = [\"sh\", \"-c\", \"echo prepared\"]\n\
    [[child]]\nid = \"server\"\ncommand = [\"sh\", \"-c\", \"echo serving; exec sleep 1000\"]\nready.log = \"serving\"\n";

#[test]
fn a_container_restarted_with_its_old_files_starts_afresh() {
    let files = directory();
    let state = files.path().to_str().expect("a path");
    for is_restart in [false, true] {
        let dir = directory();
        fs::write(dir.path().join("tree.toml"), TREE).expect("a file can be written");
        let args = ["run", "tree.toml", "--socket", "sock", "--state", state];
        let mut init =
            Init::shell(InitMode::Pid1, dir, "until [ -e go ]; do sleep 0.01; done", &args);
        if is_restart {
            // Linux reuses the number of a namespace at once, but another test could take it first.
            let namespace =
                fs::metadata(format!("/proc/{}/ns/pid", init.pid())).expect("the shell runs");
            run_state::move_to_namespace(&files.path().join("box/run"), namespace.ino());
        }
        init.write("go", "");
        init.wait_for_output("box ready");
        init.wait_for_output("prepared");
        let output = init.output();
        assert!(!output.contains("previous keeper"), "{output}");
        init.signal(libc::SIGKILL);
        init.exit_code();
    }
}

/// Starts a container with a read-only root, so that its socket and run state are in the shared
/// `/dev/shm`.
fn in_a_pod(shm: &Path, tree: &str) -> Init {
    let dir = directory();
    fs::write(dir.path().join("tree.toml"), tree).expect("a file can be written");
    let before = format!(
        "mount --make-rprivate /; mount --bind {} /dev/shm; mount -o remount,bind,ro / || exit 99
        for d in /run /tmp /var/lib; do mount --bind $d $d; mount -o remount,bind,ro $d; done",
        shm.display()
    );
    Init::shell(InitMode::Pid1, dir, &before, &["run", "tree.toml"])
}

/// Runs `woodward is-up` as a health check would: inside the container, without naming the socket.
fn is_up(init: &Init) -> bool {
    let target = init.pid().to_string();
    let mut command = Command::new("nsenter");
    command
        .args(["--target", &target, "--mount", "--pid", "--wd=/"])
        .arg(bed::program())
        .arg("is-up");
    command.env_remove("WOODWARD_SOCKET").output().expect("util-linux is there").status.success()
}

#[test]
fn containers_that_share_dev_shm_have_their_own_trees_and_clients() {
    let pod = directory();
    let one = in_a_pod(pod.path(), TREE);
    one.wait_for_output("box ready");
    let slow =
        in_a_pod(pod.path(), &TREE.replace("box", "slow").replace("\"serving\"\n", "\"never\"\n"));
    slow.wait_for_output("slow/server: serving");
    // The log line appears slightly before the status reflects it.
    until("the first to be up", || is_up(&one).then_some(()));
    assert!(!is_up(&slow), "each is asked for itself");
    // With two replicas in one pod, the first one gets the plain socket name.
    let two = in_a_pod(pod.path(), TREE);
    two.wait_for_output("box ready");
    assert!(
        two.read("errors").contains("the socket is /dev/shm/woodward-0/box~2.sock"),
        "{}",
        two.read("errors")
    );
    until("the second to be up", || is_up(&two).then_some(()));
    assert!(is_up(&one) && !is_up(&slow));
}
