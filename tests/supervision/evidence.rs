//! Tests the `before_kill` hook, and the location of core dumps in `why`.

use crate::support::bed::{Bed, kill};

fn service(keys: &str) -> String {
    format!("id = \"t\"\nintensity = 50\n[[child]]\nid = \"a\"\n{keys}\n")
}

#[test]
fn an_unhealthy_service_is_examined_while_it_still_runs() {
    let bed = Bed::up(&service(
        r#"command = "sleep 1000"
health = { exec = ["test", "!", "-e", "hung"], every = "100ms", timeout = "1m", misses = 1, shutdown = "brutal_kill" }
before_kill = { command = ["sh", "-c", "rm hung; kill -0 $MAINPID && echo $WOODWARD_KILL_REASON of $MAINPID"] }"#,
    ));
    let pid = bed.pid("t/a");
    bed.write("hung", "");
    bed.wait("the restart", |bed| {
        bed.row("t/a")["pid"].as_i64().is_some_and(|new| new != i64::from(pid))
    });
    let why = bed.client_ok(&["why", "t/a"]);
    assert!(
        why.contains("before_kill: exit 0") && why.contains(&format!("health of {pid}")),
        "{why}"
    );
    bed.client_ok(&["stop", "t/a"]);
    assert!(
        !bed.client_ok(&["why", "t/a"]).contains("before_kill"),
        "an orderly stop runs no hook"
    );
    bed.stop();
}

#[test]
fn a_hook_that_hangs_after_a_stop_timeout_is_killed() {
    let bed = Bed::up(&service(
        r#"command = ["sh", "-c", "trap '' TERM; touch deaf; exec sleep 1000"]
ready = { file = "deaf" }
shutdown = "100ms"
before_kill = { command = ["sh", "-c", "echo $WOODWARD_KILL_REASON; sleep 1000"], within = "3s" }"#,
    ));
    bed.client_ok(&["stop", "t/a"]);
    let why = bed.client_ok(&["why", "t/a"]);
    assert!(why.contains("did not finish") && why.contains("      stop_timeout\n"), "{why}");
    bed.stop();
}

#[test]
fn why_says_where_the_core_is_as_root() {
    let bed = Bed::up(&service("command = \"sleep 1000\"\nlimits = { core = \"infinity\" }"));
    kill(bed.pid("t/a"), libc::SIGSEGV);
    let pattern = std::fs::read_to_string("/proc/sys/kernel/core_pattern").expect("a core pattern");
    let find = |bed: &Bed| {
        let why: serde_json::Value =
            serde_json::from_str(&bed.client_ok(&["why", "--json", "t/a"])).ok()?;
        let step =
            why["facts"].as_array()?.iter().find(|step| step["fact"]["kind"] == "core_dump")?;
        step["text"].as_str().map(str::to_owned)
    };
    bed.wait("the location of the core", |bed| find(bed).is_some());
    let text = find(&bed).expect("it was just seen");
    if pattern.starts_with(['|', '@']) {
        assert!(text.starts_with("cores go to ") || text.contains("coredumpctl info"), "{text}");
    } else {
        let file = text.strip_prefix("core dumped to ").expect("a file");
        assert!(std::fs::read(file).expect("the core").starts_with(b"\x7fELF"));
        std::fs::remove_file(file).expect("the core can be removed");
    }
    bed.stop();
}
