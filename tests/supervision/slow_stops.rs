//! In an apply, a service that is slow to stop keeps no unrelated service down.

use crate::support::bed::Bed;

/// Applies a second release, in which `web` runs `script` first. The worker holds the file `port`
/// and exits only when `is_due` has returned true.
fn deploy(script: &str, is_due: fn(&Bed) -> bool) {
    for order in ["listed", "dependencies"] {
        let tree = |release: u32, script: &str| {
            format!(
                "id = 't'\norder = '{order}'\nenvironment.RELEASE = '{release}'
                 [[child]]\nid = 'worker'\nshutdown = '10m'\nready.log = 'working'
                 command = ['sh', '-c', 'trap \"until test -e finish; do sleep 0.1; done; rm -f port; exit\" TERM; echo working; while sleep 0.1; do :; done']
                 [[child]]\nid = 'web'\ncommand = ['sh', '-c', '{script} && exec sleep 1000']"
            )
        };
        let bed = Bed::up(&tree(1, "true"));
        bed.write("port", "");
        bed.write("started", "");
        bed.write("tree.toml", &tree(2, script));

        std::thread::scope(|scope| {
            scope.spawn(|| bed.client_ok(&["apply"]));
            bed.wait("web to start beside the stop", is_due);
            assert_eq!(bed.state("t/worker"), "stopping");
            bed.write("finish", "");
        });
        assert_eq!(bed.state("t/web"), "up");
    }
}

#[test]
fn a_service_starts_while_an_unrelated_one_finishes_its_job() {
    deploy("echo $RELEASE >started", |bed| bed.read("started") == "2\n");
}

#[test]
fn an_apply_succeeds_if_a_start_has_failed_only_because_of_the_old_process() {
    deploy("sleep 0.3; test ! -e port", |bed| bed.state("t/web") == "backoff");
}
