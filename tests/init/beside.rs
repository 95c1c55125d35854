//! Tests `run TREE -- COMMAND`.

use super::*;
use crate::support::transcript::assert_transcript;

/// A service that notes its start and its stop.
const SERVICE: &str = "trap 'echo stopped >> log; exit' TERM; echo started >> log; echo ready; while :; do sleep 0.01; done";

/// Returns a tree with the service `side`, and before it a step with these keys.
fn tree(step: &str) -> String {
    format!(
        "id = 'box'\nshutdown = '50s'\n[[child]]\nid = 'step'\n{step}\n\
         [[child]]\nid = 'side'\nready.log = 'ready'\nshutdown = '40s'\ncommand = ['sh', '-c', \"{SERVICE}\"]\n"
    )
}

fn run_in(how: InitMode, dir: tempfile::TempDir, options: &[&str], script: &str) -> Init {
    fs::write(dir.path().join("input"), "typed\n").expect("a file can be written");
    let start = ["run", "tree.toml", "--socket", "sock", "--state", "state"];
    Init::shell(how, dir, "exec < input", &[&start, options, &["--", "sh", "-c", script]].concat())
}

fn run(how: InitMode, tree: &str, options: &[&str], script: &str) -> Init {
    let dir = directory();
    fs::write(dir.path().join("tree.toml"), tree).expect("a file can be written");
    run_in(how, dir, options, script)
}

const GOOD_STEP: &str = "kind = 'init'\ncommand = 'true'";

#[test]
fn the_command_runs_with_the_input_between_the_start_and_the_stop_of_the_tree() {
    for how in BOTH_MODES {
        let mut init = run(how, &tree(GOOD_STEP), &[], "cat >> log; exit 7");
        assert_eq!(init.exit_code(), 7, "{}", init.output());
        assert_eq!(init.read("log"), "started\ntyped\nstopped\n");
        assert!(
            init.output().contains("sh failed with status 7; stopping the tree"),
            "{}",
            init.output()
        );
    }
}

/// A tree with a silent step that runs `step`, and a silent service.
fn silent_tree(step: &str) -> String {
    format!(
        "id = 'box'\nshutdown = '50s'\n[[child]]\nid = 'step'\nkind = 'init'\ncommand = '{step}'\n\
         [[child]]\nid = 'side'\nshutdown = '40s'\ncommand = ['sh', '-c', 'echo $$ > pid; exec sleep 1000']\n"
    )
}

/// Returns woodward's own lines, without the report of a disk that is too slow for its exit.
fn own_log(init: &Init) -> String {
    init.read("errors").split_inclusive('\n').filter(|line| !line.contains("unwritten")).collect()
}

#[test]
fn the_transcript_of_a_container() {
    let script = "until grep -q 'box ready' errors; do sleep 0.01; done";
    let mut init = run(InitMode::Pid1, &silent_tree("true"), &[], script);
    assert_eq!(init.exit_code(), 0);
    assert_transcript(
        &own_log(&init),
        "woodward: box/side ready
         woodward: box ready
         woodward: sh exited with status 0; stopping the tree",
    );
}

#[test]
fn the_log_reports_a_failed_step_and_no_command_that_never_ran() {
    let mut init = run(InitMode::Pid1, &silent_tree("false"), &[], "true");
    assert_eq!(init.exit_code(), 1);

    let log = init.read("errors");
    assert!(
        log.contains("box/step start failed: exit 1") && log.contains("box/step is not retried"),
        "{log}"
    );
    assert!(
        ["manually", "with status", "essential"].iter().all(|text| !log.contains(text)),
        "{log}"
    );
}

#[test]
fn the_log_reports_a_crash_and_its_recovery_and_routine_events_only_on_request() {
    let script =
        "until [ -s pid ] && grep -q 'box ready' errors; do sleep 0.01; done; kill -KILL $(cat pid)
        until sed 1,/SIGKILL/d errors | grep -q 'box/side ready'; do sleep 0.01; done";

    for (options, is_verbose) in [(&[][..], false), (&["--set", "log_level=info"], true)] {
        let mut init = run(InitMode::Pid1, &silent_tree("true"), options, script);
        assert_eq!(init.exit_code(), 0);

        let log = init.read("errors");
        assert!(log.contains("box/side ended: SIGKILL"), "{log}");
        assert_eq!(log.contains("box/step done"), is_verbose, "{log}");
    }
}

#[test]
fn the_command_runs_only_if_the_steps_that_must_succeed_have() {
    for (keys, code, log) in [
        ("kind = 'init'", 3, ""),
        ("kind = 'oneshot'\nlimit.intensity = 0", 1, ""),
        ("kind = 'oneshot'\nrestart = 'temporary'", 0, "started\nran\nstopped\n"),
    ] {
        let tree = tree(&format!("{keys}\ncommand = ['sh', '-c', 'exit 3']"));
        let mut init = run(InitMode::Pid1, &tree, &[], "echo ran >> log");
        assert_eq!(
            (init.exit_code(), init.read("log").as_str()),
            (code, log),
            "{keys}: {}",
            init.output()
        );
    }
}

#[test]
fn the_command_does_not_wait_for_the_retries_of_a_missing_program() {
    let missing = "command = './missing'\nbackoff = { first = '1h', max = '1h' }";
    let tree = format!("order = 'dependencies'\n{}", tree(missing));
    let mut init = run(InitMode::Pid1, &tree, &[], "echo ran >> log");
    assert_eq!((init.exit_code(), init.read("log").as_str()), (0, "started\nran\nstopped\n"));
}

/// The process that waits for the tree gets SIGPIPE if the daemon closes a connection early.
#[test]
fn sigpipe_kills_the_command_but_not_the_process_that_waits_for_the_tree() {
    let step = "kind = 'init'\ncommand = ['sh', '-c', 'echo started; until [ -e go ]; do sleep 0.01; done']";
    let mut init = run(InitMode::Pid1, &tree(step), &[], "echo ran >> log; kill -PIPE $$");
    init.wait_for_output("box/step: started");

    // The first child is the keeper.
    let waiting = until("the process of the command", || children(init.pid()).get(1).copied());
    send_signal(waiting, libc::SIGPIPE);
    init.write("go", "");

    assert_eq!(init.exit_code(), 128 + libc::SIGPIPE, "{}", init.output());
    assert_eq!(init.read("log"), "started\nran\nstopped\n");
    assert!(init.output().contains("sh failed with status 141 (SIGPIPE)"), "{}", init.output());
}

#[test]
fn a_step_that_fails_at_once_leaves_no_data_unwritten() {
    // An exiting daemon rightly gives up on a disk that takes this long.
    const DISK_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

    let begun = std::time::Instant::now();
    let mut init = run(InitMode::Pid1, &tree("kind = 'init'\ncommand = 'false'"), &[], "true");
    assert_eq!(init.exit_code(), 1, "{}", init.output());
    assert!(
        !init.output().contains("unwritten") || begun.elapsed() >= DISK_TIMEOUT,
        "{}",
        init.output()
    );
}

#[test]
fn a_stop_signal_reaches_the_command_before_the_services() {
    let script =
        "trap 'echo command >> log; exit 5' TERM; echo waiting; while :; do sleep 0.01; done";
    let mut init = run(InitMode::Pid1, &tree(GOOD_STEP), &["--grace", "10m"], script);
    init.wait_for_output("waiting\n");

    init.signal(libc::SIGTERM);
    assert_eq!(init.exit_code(), 5, "{}", init.output());
    assert_eq!(init.read("log"), "started\ncommand\nstopped\n");
}

#[test]
fn with_the_lines_of_the_guide_a_worker_finishes_its_job_in_a_child_process() {
    let guide = fs::read_to_string(bed::repository("docs/guides/containers.md"))
        .expect("the guide is there");
    let lines: Vec<Vec<String>> = guide
        .lines()
        .filter_map(|line| serde_json::from_str(line.strip_prefix("ENTRYPOINT ")?).ok())
        .collect();
    assert_eq!(lines.len(), 2);

    let worker = "trap ': >stopping; wait $!; exit $?' TERM
        sh -c 'echo working; until [ -e stopping ]; do sleep 0.01; done' & wait";
    for line in lines {
        let dir = directory();
        fs::write(dir.path().join("tree.toml"), tree(GOOD_STEP)).expect("a file can be written");
        let mut args = Vec::new();
        for word in &line[1..] {
            match word.as_str() {
                "/app/tree.toml" => {
                    args.extend(["tree.toml", "--socket", "sock", "--state", "state"])
                }
                word => args.push(word),
            }
        }

        let mut init =
            Init::run_in(InitMode::Pid1, dir, &[&args[..], &["sh", "-c", worker]].concat());
        init.wait_for_output("working\n");
        init.signal(libc::SIGTERM);
        assert_eq!(init.exit_code(), 0, "{line:?}: {}", init.output());
    }
}

#[test]
fn the_services_stop_even_if_the_command_ignores_the_stop_signal() {
    let script =
        "trap '' TERM; echo ignoring; until grep -q stopped log; do sleep 0.01; done; exit 6";
    let mut init = run(InitMode::Pid1, &tree(GOOD_STEP), &["--grace", "50ms"], script);
    init.wait_for_output("ignoring");

    init.signal(libc::SIGTERM);
    assert_eq!(init.exit_code(), 6, "{}", init.output());
}

#[test]
fn the_hook_of_an_idle_service_runs_last_like_a_script_in_cont_finish_d() {
    let finish = "command = 'sleep infinity'\nafter_stop = [['sh', '-c', 'echo finished >> log']]";
    let tree = format!("order = 'dependencies'\n{}after = ['step']\n", tree(finish));
    let mut init = run(InitMode::Pid1, &tree, &[], "echo ran >> log");
    assert_eq!(
        (init.exit_code(), init.read("log").as_str()),
        (0, "started\nran\nstopped\nfinished\n")
    );
}

#[test]
fn a_tree_that_fails_stops_the_command_and_sets_the_exit_code() {
    let service = "essential = true\nrestart = 'temporary'\ncommand = ['sh', '-c', 'until [ -e go ]; do sleep 0.01; done; exit 9']";
    let mut init = run(
        InitMode::Pid1,
        &tree(service),
        &["--grace", "50ms"],
        "trap '' TERM; touch go; sleep 1000",
    );
    assert_eq!(init.exit_code(), 9, "{}", init.output());
}

#[test]
fn the_example_outlasts_a_crashing_service_and_stops_within_the_time_of_docker() {
    let dir = directory();
    let example = bed::repository("examples/beside/tree.toml");
    fs::copy(&example, dir.path().join("tree.toml")).expect("the example is there");
    for (name, script) in [
        ("prepare", "echo KEY=generated > generated.env"),
        ("cron", "trap '' TERM; echo $KEY > key; exec sleep 1000"),
        ("proxy", "echo >> crashes; exit 1"),
    ] {
        bed::write_program(&dir.path().join(name), &format!("#!/bin/sh\n{script}\n"));
    }

    let script = "until [ -s key ] && [ -e crashes ] && [ $(wc -l < crashes) -gt 1 ]; do sleep 0.01; done; exit 4";
    let mut init = run_in(InitMode::Pid1, dir, &[], script);
    assert_eq!(
        (init.exit_code(), init.read("key").as_str()),
        (4, "generated\n"),
        "{}",
        init.output()
    );
    assert!(!init.output().contains("warning"), "{}", init.output());

    let (plan, _) =
        woodward::internal::tree::load(&init.path().join("tree.toml"), &Default::default())
            .expect("it is valid");
    let longest =
        woodward::internal::tree::outline::longest_stop(&plan).expect("the stop has a limit");
    assert!(woodward_keeper::init::GRACE + longest < std::time::Duration::from_secs(10));
}

/// A tree whose service finishes its stop when the file `go` exists.
const SLOW_TREE: &str = r#"id = 'box'
shutdown = '20m'
[[child]]
id = 'side'
ready.log = 'ready'
shutdown = '10m'
command = ['sh', '-c', "trap 'echo stopping' TERM; echo ready; until [ -e go ]; do sleep 0.01; done; echo parked >log"]
"#;

#[test]
fn the_exit_of_the_command_is_not_a_stop_request_but_a_later_second_signal_kills() {
    for is_repeated in [false, true] {
        let mut init = run(InitMode::Process, SLOW_TREE, &[], "true");
        init.wait_for_output("side: stopping");
        wait::outlast_stop_request();
        init.signal(libc::SIGTERM);
        init.signal(libc::SIGINT);
        wait::outlast_stop_request();

        if is_repeated {
            init.signal(libc::SIGTERM);
        } else {
            init.write("go", "");
        }
        assert_eq!(init.exit_code(), 0, "{}", init.output());
        assert_eq!(init.read("log"), if is_repeated { "" } else { "parked\n" });
    }
}
