//! Tests `run -- COMMAND`: exit codes, signals, orphans, and the environment that the command
//! inherits.

use super::*;

/// A script that prints `ready` and then sleeps.
const SLEEPER: &str = "echo ready; exec sleep 1000";

// ---- exit codes

#[test]
fn every_exit_code_is_passed_on() {
    for code in 0..=255 {
        assert_eq!(Init::script(InitMode::Process, &[], &format!("exit {code}")).exit_code(), code);
    }
    for code in [0, 1, 2, 42, 126, 127, 128, 255] {
        assert_eq!(Init::script(InitMode::Pid1, &[], &format!("exit {code}")).exit_code(), code);
    }
}

#[test]
fn an_exit_code_can_be_mapped_to_success() {
    for code in (0..=255).step_by(5) {
        let option = format!("--success={code}");
        assert_eq!(
            Init::script(InitMode::Process, &[&option], &format!("exit {code}")).exit_code(),
            0
        );
        let other = (code + 1) % 256;
        assert_eq!(
            Init::script(InitMode::Process, &[&option], &format!("exit {other}")).exit_code(),
            other
        );
    }
    assert_eq!(Init::script(InitMode::Process, &["--success=143"], "kill -TERM $$").exit_code(), 0);
}

#[test]
fn death_by_a_signal_exits_with_128_plus_its_number() {
    for how in BOTH_MODES {
        for signal in [1, 2, 3, 6, 9, 10, 11, 12, 13, 14, 15] {
            assert_eq!(
                Init::script(how, &[], &format!("ulimit -c 0; kill -{signal} $$")).exit_code(),
                128 + signal
            );
        }
    }
}

#[test]
fn a_missing_command_exits_127_and_a_non_executable_one_126() {
    for how in BOTH_MODES {
        let mut init = Init::run(how, &["run", "--", "no-such-command"]);
        assert_eq!(init.exit_code(), 127);
        assert_eq!(init.read("errors"), "cannot run no-such-command: not found in PATH\n");
        let mut init = Init::run(how, &["run", "--", "/etc/passwd"]);
        assert_eq!(init.exit_code(), 126);
        assert_eq!(init.read("errors"), "cannot run /etc/passwd: not executable\n");
        assert_eq!(Init::run(how, &["run", "--", "/no/such/file"]).exit_code(), 127);
    }
}

#[test]
fn tree_options_and_command_options_cannot_be_combined() {
    assert_eq!(Init::run(InitMode::Process, &["run", "--init", "--", "true"]).exit_code(), 64);
    assert_eq!(
        Init::run(InitMode::Process, &["run", "--grace", "1s", "tree.toml"]).exit_code(),
        64
    );
    assert_eq!(
        Init::run(InitMode::Process, &["run", "--rewrite", "15", "--", "true"]).exit_code(),
        64
    );
}

// ---- signals

/// A program that prints each signal it receives, such as `got 15.`. It blocks the signals and uses
/// `sigwait`, because a handled signal that arrives just before pause(2) would be reported only
/// with the next one.
const LISTENER: &str = r#"
import os, signal
all = set(range(1, 65)) - {9, 17, 19, 32, 33}
signal.pthread_sigmask(signal.SIG_BLOCK, all)
os.write(1, b'ready\n')
while True:
    os.write(1, b'got %d.\n' % signal.sigwait(all))
"#;

fn listener(how: InitMode, options: &[&str]) -> Init {
    let init =
        Init::run(how, &[&["run"], options, &["--", "python3", "-S", "-c", LISTENER]].concat());
    init.wait_for_output("ready");
    init
}

#[test]
fn every_ordinary_signal_reaches_the_command() {
    for how in BOTH_MODES {
        let init = listener(how, &[]);
        // Stop signals follow a different rule, and the C library reserves 32 and 33.
        for signal in (1..=64).filter(|n| ![9, 17, 19, 20, 21, 22, 32, 33].contains(n)) {
            init.signal(signal);
            init.wait_for_output(&format!("got {signal}."));
        }
        assert_eq!(init.read("out").matches("got").count(), 56, "each once");
    }
}

#[test]
fn a_signal_can_be_rewritten_to_another() {
    for how in BOTH_MODES {
        // The rewrites cover a swap and the lowest and highest signal numbers.
        let options =
            ["--rewrite=15:3", "--rewrite=QUIT:TERM", "--rewrite=1:64", "--rewrite=64:SIGHUP"];
        let init = listener(how, &options);
        for (sent, got) in [(15, 3), (3, 15), (1, 64), (64, 1), (12, 12)] {
            init.signal(sent);
            init.wait_for_output(&format!("got {got}."));
        }
        assert_eq!(init.read("out").matches("got").count(), 5);
    }
}

#[test]
fn a_signal_rewritten_to_0_is_dropped() {
    let init = listener(InitMode::Process, &["--rewrite=10:0"]);
    init.signal(10);
    init.signal(12);
    init.wait_for_output("got 12.");
    assert!(!init.read("out").contains("got 10."));
}

#[test]
fn an_unhandled_signal_kills_the_command_and_sets_the_exit_code() {
    for how in BOTH_MODES {
        for signal in [libc::SIGTERM, libc::SIGUSR1, libc::SIGUSR2, libc::SIGINT, libc::SIGHUP] {
            let mut init = Init::script(how, &[], SLEEPER);
            init.wait_for_output("ready");
            init.signal(signal);
            assert_eq!(init.exit_code(), 128 + signal);
        }
    }
}

/// A command that ignores SIGUSR1, with a child in the same process group that handles it.
const IGNORING_PARENT: &str = "
    sh -c 'trap \"echo grandchild >> out; exit\" USR1; echo it listens; while :; do sleep 0.01; done' &
    trap '' USR1; echo it is deaf; wait; exit 7";

#[test]
fn a_signal_to_the_group_reaches_a_grandchild_whose_parent_ignores_it() {
    for how in BOTH_MODES {
        let mut init = Init::script(how, &["--signals=group"], IGNORING_PARENT);
        init.wait_for_output("it listens");
        init.wait_for_output("it is deaf");
        init.signal(libc::SIGUSR1);
        init.wait_for_output("grandchild");
        assert_eq!(init.exit_code(), 7);
    }
}

#[test]
fn sigterm_ends_a_whole_pipeline() {
    for how in BOTH_MODES {
        let mut init = Init::script(how, &[], "echo ready; sleep 1000 | sleep 1000 | sleep 1000");
        init.wait_for_output("ready");
        let below = until("the pipeline to run", || {
            Some(descendants(init.pid())).filter(|all| all.len() == 4)
        });
        init.signal(libc::SIGTERM);
        assert_eq!(init.exit_code(), 143);
        until("the pipeline to end", || {
            below.iter().all(|pid| state(*pid).is_none()).then_some(())
        });
    }
}

/// Three processes that each report SIGTERM: the command, a child in its process group, and a child
/// in its own session.
const TREE: &str = "
    told='echo told $0 >> out; exit 0'
    sh -c \"trap '$told' TERM; echo up group; while :; do sleep 0.01; done\" group &
    setsid sh -c \"trap '$told' TERM; echo up session; while :; do sleep 0.01; done\" session &
    trap 'echo told command >> out; exit 5' TERM
    echo up command; while :; do sleep 0.01; done";

#[test]
fn sigterm_reaches_the_whole_tree() {
    for how in BOTH_MODES {
        let mut init = Init::script(how, &["--grace=50s"], TREE);
        for word in ["up group", "up session", "up command"] {
            init.wait_for_output(word);
        }
        init.signal(libc::SIGTERM);
        assert_eq!(init.exit_code(), 5);
        let out = init.read("out");
        for who in ["told group", "told session", "told command"] {
            assert_eq!(out.matches(who).count(), 1, "{how:?}: {who} in {out}");
        }
    }
}

#[test]
fn in_process_mode_only_the_command_receives_signals() {
    let mut init = Init::script(InitMode::Process, &["--signals=process"], TREE);
    for word in ["up group", "up session", "up command"] {
        init.wait_for_output(word);
    }
    let below = children(children(init.pid())[0]);
    init.signal(libc::SIGTERM);
    assert_eq!(init.exit_code(), 5);
    assert!(init.read("out").contains("told command"));
    assert!(!init.read("out").contains("told session") && !init.read("out").contains("told group"));
    // In this mode, woodward leaves the command's children running.
    let left: Vec<i32> = below.into_iter().filter(|pid| state(*pid).is_some()).collect();
    assert!(left.len() >= 2, "{left:?}");
    for pid in left.iter() {
        send_signal(*pid, libc::SIGKILL);
    }
}

#[test]
fn a_stopped_command_is_continued_so_it_can_handle_sigterm() {
    for how in BOTH_MODES {
        let mut init = Init::script(
            how,
            &[],
            "trap 'echo told; exit 3' TERM; echo ready; kill -STOP $$; sleep 1000",
        );
        init.wait_for_output("ready");
        let command = children(init.pid())[0];
        until("the command to stop", || (state(command) == Some('T')).then_some(()));
        init.signal(libc::SIGTERM);
        assert_eq!(init.exit_code(), 3);
        init.wait_for_output("told");
    }
}

#[test]
fn job_control_stops_and_continues_both_init_and_command() {
    for signal in [libc::SIGTSTP, libc::SIGTTIN, libc::SIGTTOU] {
        let mut init = Init::script(InitMode::Process, &[], SLEEPER);
        init.wait_for_output("ready");
        let command = children(init.pid())[0];
        init.signal(signal);
        for pid in [init.pid(), command] {
            until("both to stop", || (state(pid) == Some('T')).then_some(()));
        }
        init.signal(libc::SIGCONT);
        for pid in [init.pid(), command] {
            until("both to go on", || (state(pid) == Some('S')).then_some(()));
        }
        init.signal(libc::SIGTERM);
        assert_eq!(init.exit_code(), 143);
    }
}

// ---- orphans

/// A program that creates twenty short-lived orphans, and then prints how many zombies and live
/// children woodward has.
const ORPHANS: &str = r#"
import os, time
for n in range(20):
    if os.fork() == 0:
        if os.fork() == 0:
            time.sleep(0.02)
        os._exit(n)
    os.wait()
def zombies():
    stats = []
    for pid in filter(str.isdigit, os.listdir('/proc')):
        try:
            stats.append(open(f'/proc/{pid}/stat').read().rsplit(')', 1)[1].split()[:2])
        except OSError:
            pass
    return [s for s in stats if s[1] == str(os.getppid()) and s[0] != 'Z'], [s for s in stats if s == ['Z', str(os.getppid())]]
end = time.monotonic() + 50
while zombies() != ([['R', str(os.getppid())]], []) and time.monotonic() < end:
    time.sleep(0.01)
print('zombies', len(zombies()[1]), 'children', len(zombies()[0]))
"#;

#[test]
fn orphans_are_reaped() {
    for how in BOTH_MODES {
        let mut init = Init::run(how, &["run", "--", "python3", "-S", "-c", ORPHANS]);
        assert_eq!(init.exit_code(), 0);
        assert_eq!(init.read("out"), "zombies 0 children 1\n", "{how:?}");
    }
}

#[test]
fn orphans_of_a_nested_subreaper_are_reaped_after_it_exits() {
    // The nested subreaper is a second woodward, which leaves its orphan behind.
    let program = bed::program();
    let inner = format!(
        "{} run --signals process -- sh -c '(until [ -e gone ]; do sleep 0.01; done) & exit 0'
        : >gone; until grep -q orphan errors; do sleep 0.01; done",
        program.display()
    );
    let mut init = Init::run(InitMode::Process, &["run", "--verbose", "--", "sh", "-c", &inner]);
    assert_eq!(init.exit_code(), 0);
    assert_eq!(init.read("errors").matches("reaped orphan").count(), 1, "{}", init.read("errors"));
}

#[test]
fn verbose_mode_reports_reaped_processes() {
    for how in BOTH_MODES {
        let script =
            "(sh -c 'exit 3' & ); until grep -q 'exit code 3' errors; do sleep 0.01; done; exit 0";
        let mut init = Init::script(how, &["--verbose"], script);
        assert_eq!(init.exit_code(), 0);
        let output = init.read("errors");
        assert!(
            output.contains("exit code 3") && output.contains("sh exited with code 0"),
            "{output}"
        );
    }
}

#[test]
fn leftover_processes_get_sigterm_and_are_waited_for() {
    for how in BOTH_MODES {
        let script =
            "setsid sh -c \"trap 'echo told >> out; sleep 0.3; echo done >> out; exit' TERM
            echo up; while :; do sleep 0.01; done\" &
            until grep -q up out; do sleep 0.01; done; exit 9";
        let mut init = Init::script(how, &["--grace=50s"], script);
        assert_eq!(init.exit_code(), 9);
        assert!(init.read("out").contains("told\ndone"), "{how:?}: {}", init.read("out"));
    }
}

#[test]
fn a_process_that_ignores_sigterm_is_killed_after_the_grace_period() {
    for how in BOTH_MODES {
        let script = "setsid sh -c \"trap '' TERM; echo up; while :; do sleep 0.01; done\" &
            until [ -e go ]; do sleep 0.01; done; exit 9";
        let mut init = Init::script(how, &["--grace=300ms"], script);
        init.wait_for_output("up");
        let below = descendants(init.pid());
        init.write("go", "");
        assert_eq!(init.exit_code(), 9);
        until("it to be killed", || below.iter().all(|pid| state(*pid).is_none()).then_some(()));
    }
}

#[test]
fn a_second_sigint_ends_the_grace_period() {
    let script =
        "trap 'exit 4' INT; setsid sh -c \"trap '' TERM; echo up; while :; do sleep 0.01; done\" &
        until grep -q up out; do sleep 0.01; done; echo ready; while :; do sleep 0.01; done";
    let mut init = Init::script(InitMode::Process, &["--grace=1h"], script);
    init.wait_for_output("ready");
    let command = children(init.pid())[0];
    init.signal(libc::SIGINT);
    until("the command to end", || state(command).is_none().then_some(()));
    wait::outlast_stop_request();
    init.signal(libc::SIGINT);
    assert_eq!(init.exit_code(), 4);
}

#[test]
fn a_doubled_sigint_kills_no_leftovers() {
    // The leftover sends the duplicate itself, as soon as the grace period has begun.
    let script = "trap 'exit 4' INT
        setsid sh -c \"trap 'kill -INT $PPID; sleep 0.5; echo cleaned; exit' TERM; echo up; while :; do sleep 0.01; done\" &
        while :; do sleep 0.01; done";
    let mut init = Init::script(InitMode::Process, &["--grace=1h"], script);
    init.wait_for_output("up");
    init.signal(libc::SIGINT);
    assert_eq!(init.exit_code(), 4);
    assert!(init.output().contains("cleaned"), "{}", init.output());
}

/// Ten processes that ignore SIGTERM and keep changing their PID by forking and exiting.
const HOPPERS: &str = r#"
import os, signal
signal.signal(15, signal.SIG_IGN)
for n in range(10):
    if os.fork() == 0:
        os.setsid()
        while True:
            if os.fork():
                os._exit(0)
"#;

#[test]
fn a_fork_bomb_does_not_survive_pid_1() {
    let script = "python3 -S -c \"$HOPPERS\"; exit 6";
    let before = format!("export HOPPERS='{HOPPERS}'");
    let args = ["run", "--grace=50ms", "--", "sh", "-c", script];
    let mut init = Init::shell(InitMode::Pid1, directory(), &before, &args);
    assert_eq!(init.exit_code(), 6);
}

// ---- what the command inherits

/// Returns the output of a script under woodward and without it.
fn output_with_and_without_init(how: InitMode, before: &str, script: &str) -> [String; 2] {
    let mut init = Init::shell(how, directory(), before, &["run", "--", "sh", "-c", script]);
    assert_eq!(init.exit_code(), 0);
    let bare = Command::new("sh")
        .args(["-c", &format!("{before}\nexec sh -c \"$0\""), script])
        .current_dir(init.path())
        .output()
        .expect("a shell");
    [init.read("out"), String::from_utf8_lossy(&bare.stdout).into_owned()]
}

#[test]
fn the_command_inherits_the_same_state_as_without_an_init() {
    for how in BOTH_MODES {
        for before in ["", "exec 7<>pipe", "trap '' HUP USR1", "ulimit -n 77; umask 027"] {
            let script = "grep -E 'SigBlk|SigIgn|SigCgt|Umask|NoNewPrivs|CapEff' /proc/self/status
                ls /proc/self/fd | tr '\\n' ' '; ulimit -n; env | grep -v ^D= | sort | grep -v ^_=";
            let [below, bare] = output_with_and_without_init(how, before, script);
            assert_eq!(below, bare, "{how:?}, {before:?}");
        }
    }
}

#[test]
fn the_command_inherits_ignored_and_blocked_signals() {
    // A shell cannot block signals, so Python blocks them and then executes woodward.
    let before = r#"
import os, signal, sys
signal.signal(1, signal.SIG_IGN); signal.signal(13, signal.SIG_IGN)
signal.pthread_sigmask(signal.SIG_BLOCK, {10, 64})
os.execv(sys.argv[1], sys.argv[1:])
"#;
    let program = bed::program();
    let start = ["-S", "-c", before, program.to_str().expect("a path"), "run", "--"];
    let list = ["/bin/grep", "-E", "SigBlk|SigIgn", "/proc/self/status"];
    let run = |args: &[&str]| {
        let out = Command::new("python3").args(args).output().expect("python3 is there");
        String::from_utf8_lossy(&out.stdout).into_owned()
    };
    let below = run(&[&start[..], &list].concat());
    assert_eq!(below, run(&[&start[..3], &list].concat()));
    assert!(below.contains("SigBlk:\t8000000000000200"), "{below}");
}

#[test]
fn the_init_keeps_no_descriptor_open() {
    let script = "while ls /proc/$PPID/fd | grep -q '[3-9]'; do sleep 0.01; done; echo none";
    let mut init = Init::shell(
        InitMode::Process,
        directory(),
        "exec 7<>pipe",
        &["run", "--", "sh", "-c", script],
    );
    assert_eq!(init.exit_code(), 0);
    assert_eq!(init.read("out"), "none\n");
}

#[test]
fn the_command_keeps_the_working_directory_and_the_init_leaves_it() {
    for how in BOTH_MODES {
        let mut init = Init::script(
            how,
            &[],
            "until [ $(readlink /proc/$PPID/cwd) = / ]; do sleep 0.01; done; pwd",
        );
        assert_eq!(init.exit_code(), 0);
        assert_eq!(init.read("out"), format!("{}\n", init.path().display()));
    }
}

#[test]
fn the_command_leads_a_process_group_of_its_own() {
    let mut init = Init::script(InitMode::Process, &[], "ps -o pgid= -p $$ | tr -d ' '; echo $$");
    assert_eq!(init.exit_code(), 0);
    let out = init.read("out");
    let mut lines = out.lines();
    assert_eq!(lines.next(), lines.next());
}

#[test]
fn arguments_are_passed_unchanged() {
    let mut init = Init::run(
        InitMode::Process,
        &["run", "--", "printf", "<%s>", "a b", "", "--", "--init", "$HOME"],
    );
    assert_eq!(init.exit_code(), 0);
    assert_eq!(init.read("out"), "<a b><><--><--init><$HOME>");
}

#[test]
fn the_death_of_the_parent_can_send_a_signal() {
    // When the shell exits, woodward loses its parent and receives SIGTERM.
    let script =
        "\"$0\" run --parent-death TERM -- sh -c 'trap \"echo told >> out; exit\" TERM; echo ready
        while :; do sleep 0.01; done' & until grep -q ready out; do sleep 0.01; done; exit 0";
    let dir = directory();
    let out = fs::File::create(dir.path().join("out")).expect("a file can be made");
    let mut shell = Command::new("sh");
    shell.args(["-c", script]).arg(bed::program()).current_dir(dir.path()).stdout(out);
    assert!(shell.status().expect("a shell").success());
    until("the command to be told", || {
        fs::read_to_string(dir.path().join("out")).ok().filter(|text| text.contains("told"))
    });
}
