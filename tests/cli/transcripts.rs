//! Snapshots of everything that the commands of a working day print. The rollout is in
//! `hosts/apply.rs`, and the life of a container in `init/beside.rs`.

use std::fs::File;
use std::process::Command;

use super::check;
use crate::support::bed::{Bed, program};
use crate::support::transcript::{SERVE, assert_transcript, web_stack};

/// Asserts the exit code of a command, and its standard output and error as a file would get them.
#[track_caller]
fn prints(bed: &Bed, args: &[&str], code: i32, expected: &str) {
    let file = File::create(bed.path().join("transcript")).expect("a file can be made");
    let mut command = bed.command();
    command.args(args).stdout(file.try_clone().expect("a descriptor can be doubled")).stderr(file);
    let status = command.status().expect("it starts");

    // Only on a slow machine is a service down for long enough to get these words.
    let transcript = bed.read("transcript").replace(" of downtime", "");
    assert_transcript(&transcript.replace(&*bed.path().to_string_lossy(), "DIR"), expected);
    assert_eq!(status.code(), Some(code));
}

fn first_start() -> Bed {
    let bed = Bed::new();
    bed.write("serve.sh", SERVE);
    bed.write("shop.toml", &web_stack("1"));

    prints(
        &bed,
        &["run", "-d", "shop.toml", "--state", "state"],
        0,
        "everything is up; woodward is running in the background, pid N; see woodward logs for service output, \
         and state/shop/history/woodward.log for its own messages",
    );
    bed
}

#[test]
fn a_first_start_a_good_deploy_and_a_restart() {
    let bed = first_start();

    bed.write("shop.toml", &web_stack("2"));
    prints(
        &bed,
        &["apply"],
        0,
        "shop/migrate  done
         shop/web  restarted, up after N, pid N (environment.RELEASE changed)
         shop/worker  restarted, up after N, pid N (environment.RELEASE changed)
         revision 2 of shop is up",
    );
    prints(&bed, &["apply"], 0, "shop is up; no service has changed");

    prints(&bed, &["restart", "worker"], 0, "shop/worker is up, pid N; restarted, ready after N");
    prints(
        &bed,
        &["shutdown"],
        0,
        "shop/worker  stopped after N: SIGTERM
         shop/web  stopped after N: SIGTERM
         shop/db  stopped after N: SIGTERM
         shop: stopped; woodward has exited",
    );
}

#[test]
fn a_bad_deploy() {
    let bed = first_start();

    bed.write("shop.toml", &web_stack("bad"));
    prints(&bed, &["apply", "--rollback"], 1, "shop/migrate  done
         shop/web  failed after N: exit 1 before it was ready (environment.RELEASE changed)
         the apply failed; rolling back
         note: going back to revision 1 (by run)
         note: going back skips shop/migrate; unless it is a migration, run woodward restart shop/migrate, \
         and then restart the services that need it
         shop/web  up after N, pid N (environment.RELEASE changed)
         shop/worker  restarted, up after N, pid N (environment.RELEASE changed)
         note: revision 2 of shop was rolled back, but is still on disk at DIR/shop.toml, and the next start, \
         such as at a boot, would run it; restore or fix the files, and run woodward apply DIR/shop.toml
         last output of shop/web in the failed release:
         | no module named shop
         shop is up
         cannot apply: shop/web failed (exit 1 before it was ready); rolled back to the previous configuration
         hint: fix the cause and apply again; for more output, run woodward logs shop/web");
    check(&bed, &["shutdown"], 0, &[]);
}

#[test]
fn a_terminal_shows_a_wait_in_a_line_that_the_result_replaces() {
    let bed = Bed::up(
        "id = 't'\n[[child]]\nid = 'a'\nautostart = false\ncommand = 'sleep 1000'\nready = { file = 'go', within = '1h' }",
    );
    let screen = File::create(bed.path().join("screen")).expect("a file can be made");
    let mut command = Command::new("script");
    command
        .args(["-qefc", &format!("{} start a", program().display()), "/dev/null"])
        .stdout(screen);
    command.envs(bed.command().get_envs().filter_map(|(name, value)| Some((name, value?))));
    let mut script = command
        .env("TERM", "xterm")
        .stdin(std::process::Stdio::piped())
        .spawn()
        .expect("script is there");
    // `wait` would close the input, and `script` would then type Ctrl-D.
    let _keyboard = script.stdin.take();

    bed.wait("the message", |bed| bed.read("screen").contains("waiting for t/a to become ready"));
    bed.write("go", "");
    assert!(script.wait().expect("it exits").success());

    // Each carriage return with an erase removes what the line has shown before.
    let screen = bed.read("screen");
    let visible: Vec<&str> =
        screen.lines().filter_map(|line| line.rsplit("\r\x1b[K").next()).collect();
    assert!(matches!(visible[..], [line] if line.starts_with("t/a is up, pid")), "{screen:?}");
    bed.stop();
}
