//! Finds the processes of a service when cgroups are not available.
//!
//! Every process of a service inherits a marker variable. But a program that sets its process title
//! (nginx, redis, postgres) overwrites its environment, and the marker with it. So sessions and
//! parents are used too:
//!
//! * Every service starts in its own session, led by its main process. That PID is not reused while
//!   the session has members.
//! * The children of a service's process belong to the service, and so do all processes in the same
//!   session.
//!
//! This is weaker than a cgroup. A process that has left its session, lost its parent and
//! overwritten its environment is not found.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

use crate::adoption::ProcStat;
use crate::saved_table::{self, Stage};
use crate::{lock, sys};

/// How long to wait for an exec to finish before assuming that a process has no environment, in
/// milliseconds.
const EXEC_WAIT_MS: usize = 50;

/// A running process that a keeper has recorded in its state directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Noted {
    /// The path of the service.
    pub name: String,
    /// The generation that the process belongs to.
    pub generation: u64,
    /// The process ID.
    pub pid: i32,
}

/// Returns the running processes that are recorded in this state directory, whether or not a keeper
/// is running. Each is checked against PID reuse. The result is empty if there is no table from
/// this boot.
pub fn noted(state: &Path) -> Vec<Noted> {
    let entries = saved_table::read_entries(state).unwrap_or_default().into_iter();
    let alive = entries.filter(|entry| entry.stage == Stage::Alive && entry.identity.exists());
    alive
        .filter(|entry| ProcStat::read(entry.identity.pid).is_some_and(|stat| !stat.zombie))
        .map(|entry| Noted {
            name: String::from_utf8_lossy(&entry.name).into_owned(),
            generation: entry.generation,
            pid: entry.identity.pid,
        })
        .collect()
}

/// Returns the PID of the keeper that has locked this state directory, if there is one.
pub fn served(state: &Path) -> Option<i32> {
    lock::locked_by(state)
}

/// Returns the processes that are in a session created by one of `leaders`, or that have an
/// environment variable starting with one of `marks`. Their descendants and other members of their
/// sessions are included. Zombies, this process and its parent are not.
pub fn process_tree(leaders: &[i32], marks: &[Vec<u8>]) -> Vec<i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    process_tree_among(
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()),
        leaders,
        marks,
    )
}

/// Like [`process_tree`], but considers only `pids`.
///
/// No other process's environment is read. That read blocks while the process is stuck in a page
/// fault, for example on an unreachable file server.
pub(crate) fn process_tree_among(
    pids: impl Iterator<Item = i32>,
    leaders: &[i32],
    marks: &[Vec<u8>],
) -> Vec<i32> {
    // SAFETY: the calls take no arguments.
    let (own, parent) = unsafe { (libc::getpid(), libc::getppid()) };
    // SAFETY: the calls take no pointers.
    let sessions_of_ours = unsafe { [libc::getsid(0), libc::getsid(parent)] };

    let others = pids.filter(|pid| *pid > 1 && *pid != own && *pid != parent);
    let all: HashMap<i32, ProcStat> = others
        .filter_map(|pid| Some((pid, ProcStat::read(pid).filter(|stat| !stat.zombie)?)))
        .collect();

    let mut found: HashSet<i32> = all
        .iter()
        .filter(|(pid, stat)| leaders.contains(&stat.session) || is_marked(**pid, marks))
        .map(|(pid, _)| *pid)
        .collect();
    loop {
        let sessions: HashSet<i32> = found
            .iter()
            .map(|pid| all[pid].session)
            .filter(|session| *session > 0 && !sessions_of_ours.contains(session))
            .collect();
        let before = found.len();
        let related =
            |stat: &ProcStat| found.contains(&stat.parent) || sessions.contains(&stat.session);
        let more: Vec<i32> =
            all.iter().filter(|(_, stat)| related(stat)).map(|(pid, _)| *pid).collect();
        found.extend(more);
        if found.len() == before {
            return found.into_iter().collect();
        }
    }
}

/// Returns the initial environment of a process, or an empty vector if it cannot be read.
///
/// A process briefly has no environment during an exec. This function waits for that to pass, but
/// only for a limited time, because the exec may hang.
pub fn environment(pid: i32) -> Vec<u8> {
    // Use a single read for an environment of normal size. The process might exec between two
    // reads, and the rest would be lost.
    let read = || {
        let mut environment = vec![0; 1 << 17];
        let mut file = fs::File::open(format!("/proc/{pid}/environ"))?;
        let length = file.read(&mut environment)?;
        if length == environment.len() {
            file.read_to_end(&mut environment)?;
        } else {
            environment.truncate(length);
        }
        std::io::Result::Ok(environment)
    };
    for _ in 0..EXEC_WAIT_MS {
        match read() {
            Ok(none)
                if none.is_empty()
                    && ProcStat::read(pid).is_some_and(|stat| stat.may_have_environment()) =>
            {
                sys::sleep(Duration::from_millis(1));
            }
            found => return found.unwrap_or_default(),
        }
    }
    Vec::new()
}

fn is_marked(pid: i32, marks: &[Vec<u8>]) -> bool {
    if marks.is_empty() {
        return false;
    }
    let environment = environment(pid);
    let mut variables = environment.split(|&byte| byte == 0);
    variables.any(|variable| marks.iter().any(|mark| variable.starts_with(mark)))
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "a test starts programs")]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader};
    use std::os::unix::process::CommandExt;
    use std::process::{Command, Stdio};

    /// Runs `script` as a session leader, like a service. Returns the child and the two PIDs that
    /// the script prints.
    fn spawn_service(script: &str) -> (std::process::Child, Vec<i32>) {
        let mut command = Command::new("sh");
        command
            .args(["-c", script])
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .stdout(Stdio::piped());
        // SAFETY: `setsid` is safe to call between fork and exec.
        unsafe {
            command.pre_exec(|| {
                (libc::setsid() > 0).then_some(()).ok_or(std::io::Error::last_os_error())
            })
        };
        let mut child = command.spawn().expect("a shell");
        let out = child.stdout.take().expect("its output");
        let pids = BufReader::new(out)
            .lines()
            .take(2)
            .map(|line| line.expect("a line").parse().expect("a number"));
        let pids = pids.collect();
        (child, pids)
    }

    #[test]
    fn processes_without_a_marker_are_found_by_session_and_parent() {
        // `setsid` leaves the session. The shell that it runs has no marker, like a process that
        // has set its title.
        let (mut main, pids) =
            spawn_service("setsid sh -c 'echo $$; exec sleep 1000' & echo $$; wait");
        let leader = main.id() as i32;
        let other = *pids.iter().find(|pid| **pid != leader).expect("the child's number");
        let found = process_tree(&[leader], &[]);
        assert!(found.contains(&leader) && found.contains(&other), "{leader} {other} of {found:?}");
        assert!(!found.contains(&(std::process::id() as i32)));
        // The leader's PID still identifies the session after the leader has exited.
        let (mut short, pids) = spawn_service("sleep 1000 & echo $!; echo $$");
        short.wait().expect("reaped");
        let found_later = process_tree(&[short.id() as i32], &[]);
        assert_eq!(found_later, [pids[0]]);
        for pid in found.into_iter().chain(found_later) {
            crate::sys::kill(pid, libc::SIGKILL, false);
        }
        main.wait().expect("reaped");
    }

    #[test]
    fn a_process_is_found_by_its_marker_during_an_exec() {
        let mark = format!("WOODWARD_TEST_EXEC={}", std::process::id());
        let (name, value) = mark.split_once('=').expect("a variable");
        // The script executes itself in an endless loop.
        let script = "exec sh -c \"$0\" \"$0\"";
        let mut child = Command::new("sh")
            .args(["-c", script, script])
            .env(name, value)
            .spawn()
            .expect("a shell");
        let pid = child.id() as i32;
        let marks = [mark.into_bytes()];
        let is_found = |_: &usize| process_tree_among([pid].into_iter(), &[], &marks) == [pid];
        let found = (0..1000).filter(is_found).count();
        child.kill().and_then(|()| child.wait()).expect("reaped");
        // About one scan in five happens during an exec. On a busy machine a few of those execs
        // outlast the wait.
        assert!(found >= 990, "{found}");
    }

    #[test]
    fn only_the_given_pids_are_inspected() {
        let mark = format!("WOODWARD_TEST={}", std::process::id());
        let (name, value) = mark.split_once('=').expect("a variable");
        let mut both = [(); 2].map(|()| {
            let mut command = Command::new("sh");
            command.args(["-c", "echo; read line"]).env(name, value);
            let mut child =
                command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("a shell");
            // Wait for output, because the environment is only certain to be readable once the
            // program runs.
            let out = child.stdout.take().expect("its output");
            BufReader::new(out).read_line(&mut String::new()).expect("a line");
            child
        });
        let [asked, other] = both.each_ref().map(|child| child.id() as i32);
        let marks = [mark.into_bytes()];
        let all = process_tree(&[], &marks);
        let one = process_tree_among([asked].into_iter(), &[], &marks);
        for child in both.iter_mut() {
            child.kill().and_then(|()| child.wait()).map(drop).expect("reaped");
        }
        assert!(all.contains(&asked) && all.contains(&other), "{asked} {other} of {all:?}");
        assert_eq!(one, [asked]);
    }
}
