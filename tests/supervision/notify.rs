//! Tests of sd_notify(3) with real services: which senders are accepted, and the effect of each
//! message.

use std::process::Command;

use serde_json::Value;

use crate::support::bed::{Bed, is_alive, kill};
use crate::support::daemon::kill_the_daemon;

/// The Python prelude of a test service. `say` sends a message, optionally with descriptors, and
/// `wait` waits for a file.
const SERVICE: &str = "\
import os, signal, socket, sys, time
a = os.environ['NOTIFY_SOCKET']
s = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
s.connect('\\0' + a[1:] if a[0] == '@' else a)
def say(text, fds=[]): socket.send_fds(s, [text.encode()], fds)
def wait(name):
    while not os.path.exists(name): time.sleep(0.01)
";

/// Returns a child that runs `text` after [`SERVICE`], with an interpreter that every user may
/// execute.
pub fn child(id: &str, text: &str, keys: &str) -> String {
    format!(
        "[[child]]\nid = {id:?}\ncommand = [\"/usr/bin/python3\", \"-c\", {:?}]\n{keys}\n",
        format!("{SERVICE}{text}")
    )
}

fn facts(bed: &Bed, path: &str, kind: &str) -> usize {
    let output = bed.client(&["events", "--json", path]);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let all = text.lines().map(|line| serde_json::from_str::<Value>(line).expect("a fact a line"));
    all.filter(|fact| fact["kind"] == kind).count()
}

#[test]
fn passed_descriptors_are_closed_and_the_message_is_still_handled() {
    let text = "r, w = os.pipe()\nsay('FDSTORE=1\\nFDNAME=x\\nREADY=1', [w, w, w])\nos.close(w)\n\
                os.read(r, 1)\nsay('STATUS=closed')\ntime.sleep(1000)";
    let bed = Bed::up(&format!("id = \"t\"\n{}", child("s", text, "ready = { notify = true }")));
    bed.wait("the last copy to be closed", |bed| bed.row("t/s")["status_text"] == "closed");
    bed.stop();
}

#[test]
fn extend_timeout_prolongs_both_start_and_stop() {
    let text = "signal.signal(signal.SIGTERM, lambda *_: sys.exit(stop()))\n\
                def stop():\n    say('EXTEND_TIMEOUT_USEC=60000000'); open('asked', 'w').close()\n    \
                time.sleep(3.3); open('written', 'w').close()\n\
                say('EXTEND_TIMEOUT_USEC=60000000')\ntime.sleep(3.3)\nsay('READY=1')\n\
                while True: time.sleep(1000)";
    let keys = "ready = { notify = true, within = \"3s\" }\nshutdown = \"3s\"";
    // On a busy machine, the service may time out before it has asked for more time, so it must be
    // retried.
    let bed = Bed::up(&format!(
        "id = \"t\"\nintensity = 1000\n{}backoff = false\n",
        child("s", text, keys)
    ));
    for _ in 0..5 {
        bed.client_ok(&["stop", "t/s"]);
        if bed.path().join("asked").exists() {
            break;
        }
        // The same can happen at its stop, so start it and try again.
        bed.client(&["start", "t/s"]);
        bed.wait_until_up();
    }
    assert!(bed.path().join("written").exists(), "it was killed before it had written everything");
    bed.stop();
}

#[test]
fn mainpid_hands_the_service_over_to_another_process() {
    // The first process exits as soon as the second has sent `MAINPID=` and `READY=1`.
    let text = "if os.fork() == 0:\n    say(f'MAINPID={os.getpid()}\\nREADY=1'); open('next', 'w').close()\n    \
                time.sleep(1000)\nwait('next'); os.remove('next')\nsys.exit(3)";
    let bed = Bed::up(&format!("id = \"t\"\n{}", child("s", text, "ready = { notify = true }")));
    bed.wait("the first process to be gone", |bed| facts(bed, "t/s", "main_process") == 1);
    let (second, generation) = (bed.pid("t/s"), bed.generation("t/s"));
    kill_the_daemon(&bed);
    assert_eq!(
        (bed.pid("t/s"), bed.generation("t/s")),
        (second, generation),
        "the next daemon finds it"
    );
    kill(second, libc::SIGKILL);
    bed.wait("its restart", |bed| bed.row("t/s")["restarts"] == 1);
    assert!(!is_alive(second));
    bed.stop();
}

#[test]
fn reported_status_is_shown_and_survives_a_daemon_restart() {
    let text = "say('READY=1\\nWATCHDOG_USEC=0\\nSTATUS=serving')\nwait('reload')\nsay('RELOADING=1')\n\
                wait('reloaded')\nsay('READY=1')\ntime.sleep(1000)";
    let keys = "ready = { notify = true }\nhealth = { watchdog = \"1s\" }";
    let bed = Bed::up(&format!("id = \"t\"\n{}", child("s", text, keys)));
    let shows = |text: &'static str| move |bed: &Bed| bed.row("t/s")["status_text"] == text;
    bed.wait("its status", shows("serving"));
    bed.write("reload", "");
    bed.wait("its reload", shows("reloading: serving"));
    kill_the_daemon(&bed);
    bed.wait("its reload again", shows("reloading: serving"));
    assert!(bed.row("t/s")["health"].is_null(), "it has turned its watchdog off");
    bed.write("reloaded", "");
    bed.wait("the end of its reload", shows("serving"));
    bed.stop();
}

#[test]
fn watchdog_trigger_restarts_a_service_without_a_configured_watchdog() {
    let text = "say('READY=1')\nwait('hang')\nos.remove('hang')\nsay('WATCHDOG=trigger')\ntime.sleep(1000)";
    let bed = Bed::up(&format!("id = \"t\"\n{}", child("s", text, "ready = { notify = true }")));
    bed.write("hang", "");
    bed.wait("its restart", |bed| bed.row("t/s")["restarts"] == 1);
    assert_eq!(facts(&bed, "t/s", "sick"), 1);
    bed.stop();
}

#[test]
fn a_reported_errno_explains_the_failure() {
    let text = "say('READY=1')\nwait('fail')\nsay('ERRNO=28')\nsys.exit(1)";
    let bed = Bed::up(&format!(
        "id = \"t\"\n{}",
        child("s", text, "ready = { notify = true }\nrestart = \"temporary\"")
    ));
    bed.write("fail", "");
    bed.wait("its end", |bed| facts(bed, "t/s", "ended") == 1);
    let why = bed.client_ok(&["why", "t/s"]);
    assert!(why.contains("No space left on device"), "{why}");
    bed.stop();
}

/// A service that reports an error and exits before woodward can inspect the sender.
const QUICK: &str = r#"
#include <stddef.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>
int main(void) {
  struct sockaddr_un to = {.sun_family = AF_UNIX};
  const char *name = getenv("NOTIFY_SOCKET");
  size_t length = offsetof(struct sockaddr_un, sun_path) + strlen(name);
  strncpy(to.sun_path, name, sizeof to.sun_path - 1);
  if (name[0] == '@') to.sun_path[0] = 0;
  sendto(socket(AF_UNIX, SOCK_DGRAM, 0), "ERRNO=28", 8, 0, (struct sockaddr *)&to, length);
  _exit(1);
}
"#;

#[test]
fn a_message_sent_just_before_exit_is_not_lost() {
    let mut bed = Bed::new();
    let source = bed.write("quick.c", QUICK);
    let quick = bed.path().join("quick");
    let built = Command::new("cc").arg("-o").arg(&quick).arg(source).status().expect("cc is there");
    assert!(built.success());
    let child = |n| {
        format!(
            "[[child]]\nid = \"s{n}\"\ncommand = {quick:?}\nrestart = \"temporary\"\nready = {{ notify = true }}\n"
        )
    };
    let tree = (0..50).map(child).collect::<String>();
    let file = bed.write("tree.toml", &format!("id = \"t\"\n{tree}"));
    bed.run(&[file]);
    let ends = |bed: &Bed| {
        let output = bed.client(&["events", "--json"]);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let ends =
            text.lines().filter(|line| line.contains("\"kind\":\"ended\"")).map(str::to_owned);
        ends.collect::<Vec<String>>()
    };
    bed.wait("all to have ended", |bed| ends(bed).len() == 50);
    let ends = ends(&bed);
    let silent = ends.iter().filter(|line| !line.contains("No space left on device"));
    assert_eq!(silent.count(), 0, "{ends:#?}");
    bed.stop();
}
