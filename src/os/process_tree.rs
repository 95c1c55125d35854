//! Without control groups: who belongs to a generation, by what processes cannot easily shake off.
//!
//! Every service begins a session and a process group of its own. What leaves both and loses its parent comes
//! to the keeper, the sub-reaper; there its environment tells whose it is ([`MARK`]), or else its session and its
//! parents do: a program that sets its title overwrites its environment. Weaker than a control group: a process that
//! leaves its session, overwrites its environment and loses its parent is not found, nor in library mode one that has
//! lost its parent.

use std::fs;
use std::io::{self, Read};
use std::os::fd::{AsFd, FromRawFd, OwnedFd};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// Variable that marks the processes of a generation: `path#generation`.
pub(super) use woodward_keeper::wire::MARK;

/// The processes of one generation.
#[derive(Clone, Debug)]
pub(super) struct ProcessTree {
    /// The keeper's process id.
    pub keeper: i32,
    /// Main process, leader of the session; 0: there was none.
    pub leader: i32,
    /// The value of [`MARK`].
    pub mark: String,
}

impl ProcessTree {
    /// Those left when the main process has been reaped: of its process group, and the keeper's orphans
    /// with this mark. Fails if nobody can be seen, as without a free descriptor.
    pub fn left(&self) -> io::Result<Vec<i32>> {
        let own = std::process::id() as i32;
        let mut orphans = children_of(self.keeper)?;
        orphans.retain(|&pid| pid != own && pid != self.leader && !is_zombie(pid));
        let mut left: Vec<i32> = orphans
            .iter()
            .copied()
            .filter(|&pid| session(pid) == self.leader || self.is_marked(pid))
            .collect();
        // Whoever is in one session with them, and whom they have started, may have overwritten its environment.
        let sessions: Vec<i32> = left.iter().map(|&pid| session(pid)).collect();
        let ours = [session(0), session(self.keeper), 0];
        let related = |pid: &i32| {
            let session = session(*pid);
            !ours.contains(&session) && sessions.contains(&session) && !left.contains(pid)
        };
        let more: Vec<i32> = orphans.iter().copied().filter(related).collect();
        left.extend(more);
        let mut at = 0;
        while let Some(&pid) = left.get(at) {
            let below = children(pid);
            left.extend(below.into_iter().filter(|&pid| !is_zombie(pid)));
            at += 1;
        }
        if self.leader > 1 && group_lives(self.leader) {
            left.push(-self.leader);
        }
        Ok(left)
    }

    /// The same, each by its own number.
    pub fn members(&self) -> Vec<i32> {
        let mut members = self.left().unwrap_or_default();
        if members.iter().any(|pid| *pid < 0) {
            members.retain(|pid| *pid > 0);
            members.extend(woodward_keeper::process_tree(&[self.leader], &[]));
        }
        members.sort_unstable();
        members.dedup();
        members
    }

    /// Returns when nothing is left; with `kill` it kills, again and again. Nothing tells when: it looks,
    /// more and more seldom.
    pub async fn emptied(&self, kill: bool) {
        let mut pause = Duration::from_millis(1);
        loop {
            let left = self.left();
            if left.as_ref().is_ok_and(Vec::is_empty) {
                return;
            }
            for pid in left.into_iter().flatten().filter(|_| kill) {
                // SAFETY: plain call; a negative one is a process group.
                unsafe { libc::kill(pid, libc::SIGKILL) };
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(Duration::from_secs(1));
        }
    }

    fn is_marked(&self, pid: i32) -> bool {
        is_marked(pid, &self.mark)
    }
}

/// Every process with this mark.
pub(super) fn marked(mark: &str) -> Vec<i32> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(|&pid| is_marked(pid, mark)).collect()
}

/// Every process of a tree. `leaders`: its main processes, as far as they are known.
pub(super) fn of_tree(tree: &str, leaders: &[i32]) -> Vec<i32> {
    woodward_keeper::process_tree(leaders, &[format!("{MARK}={tree}/").into_bytes()])
}

/// Kills everything of a tree, again and again, and returns when nothing is left.
pub(super) async fn tree_cleared(tree: &str, leaders: &[i32]) {
    loop {
        let left = of_tree(tree, leaders);
        // Without a free descriptor nobody is seen, and that proves nothing.
        if left.is_empty() && fs::read_dir("/proc").is_ok() {
            return;
        }
        for pid in left {
            // SAFETY: plain call.
            unsafe { libc::kill(pid, libc::SIGKILL) };
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn is_marked(pid: i32, mark: &str) -> bool {
    let environment = woodward_keeper::environment(pid);
    let mark = format!("{MARK}={mark}");
    environment.split(|&b| b == 0).any(|variable| variable == mark.as_bytes())
}

/// These processes in a few words: `nginx, pid 4711, and 3 more`; none: they are ending just now.
pub(super) fn told(mut pids: Vec<i32>) -> Option<String> {
    pids.retain(|&pid| !is_zombie(pid));
    pids.sort_unstable();
    let first = *pids.first()?;
    let name = fs::read(format!("/proc/{first}/comm")).ok()?;
    let name = String::from_utf8_lossy(&name);
    let more = match pids.len() - 1 {
        0 => String::new(),
        more => format!(", and {more} more"),
    };
    Some(format!("{}, pid {first}{more}", name.trim_end()))
}

/// The session of a process; 0: there is no such process.
pub(super) fn session(pid: i32) -> i32 {
    // SAFETY: plain call.
    unsafe { libc::getsid(pid) }.max(0)
}

/// Somebody in this process group is more than a zombie.
fn group_lives(group: i32) -> bool {
    // SAFETY: asks only.
    if unsafe { libc::kill(-group, 0) } != 0 && io::Error::last_os_error().raw_os_error() == Some(libc::ESRCH)
    {
        return false;
    }
    let Ok(processes) = fs::read_dir("/proc") else { return true };
    processes.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).any(|pid| {
        let stat = stat(pid);
        !has_ended(&stat) && stat.split(' ').nth(2) == Some(&group.to_string())
    })
}

/// A descriptor of a process. Fails with ESRCH if there is none.
pub(super) fn pidfd(pid: i32) -> io::Result<OwnedFd> {
    // SAFETY: plain call; the result is a descriptor of our own or an error.
    let fd = unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    let fd = i32::try_from(fd).map_err(io::Error::other)?;
    // SAFETY: just opened, and nobody else knows of it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Whether a process has ended by then; returns as soon as it has.
pub fn ends_within(pid: i32, time: Duration) -> bool {
    let pidfd = match pidfd(pid) {
        Ok(pidfd) => pidfd,
        Err(error) => return error.raw_os_error() == Some(libc::ESRCH),
    };
    let time = PollTimeout::try_from(time).unwrap_or(PollTimeout::MAX);
    poll(&mut [PollFd::new(pidfd.as_fd(), PollFlags::POLLIN)], time).is_ok_and(|ended| ended > 0)
}

/// Whether a process is stopped (SIGSTOP); one that a debugger looks at is not.
pub fn is_suspended(pid: i32) -> bool {
    stat(pid).starts_with('T')
}

/// The children of a process, of its first thread.
pub(super) fn children(pid: i32) -> Vec<i32> {
    children_of(pid).unwrap_or_default()
}

fn children_of(pid: i32) -> io::Result<Vec<i32>> {
    let children = of_process(&format!("/proc/{pid}/task/{pid}/children"))?;
    Ok(children.split_ascii_whitespace().filter_map(|pid| pid.parse().ok()).collect())
}

/// A zombie, or nobody.
pub(super) fn is_zombie(pid: i32) -> bool {
    of_process(&format!("/proc/{pid}/stat")).is_ok_and(|stat| has_ended(behind_name(&stat)))
}

/// By what stands behind the name. Where `main` has ended by pthread_exit(3) the others of its threads go on.
fn has_ended(stat: &str) -> bool {
    let mut fields = stat.split_ascii_whitespace();
    match fields.next() {
        Some("Z" | "X") => fields.nth(16).is_none_or(|threads| matches!(threads, "0" | "1")),
        state => state.is_none(),
    }
}

pub(super) fn parent(pid: i32) -> Option<i32> {
    stat(pid).split_ascii_whitespace().nth(1)?.parse().ok()
}

/// What `/proc/PID/stat` says behind the name: state, parent, process group.
pub(super) fn stat(pid: i32) -> String {
    behind_name(&of_process(&format!("/proc/{pid}/stat")).unwrap_or_default()).to_owned()
}

fn behind_name(stat: &str) -> &str {
    stat.rsplit_once(") ").map_or("", |(_, rest)| rest)
}

/// The text of a file of a process; empty: there is no such process. The name of one is any bytes: in Latin-1, or cut in the
/// middle of a letter.
pub(super) fn of_process(file: &str) -> io::Result<String> {
    // Such a file tells no size, and `fs::read` would find it out by six reads: each health check over TCP comes here.
    let mut bytes = Vec::with_capacity(1024);
    let read = fs::File::open(file).and_then(|file| file.take(u64::MAX).read_to_end(&mut bytes));
    match read.map(|_| bytes) {
        Err(e) if matches!(e.raw_os_error(), Some(libc::ENOENT | libc::ESRCH)) => Ok(String::new()),
        text => text.map(|text| String::from_utf8_lossy(&text).into_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_known_whatever_its_name_is_written_in() {
        // A thread has a place of its own in `/proc`, under its own name.
        // SAFETY: a C string, and a plain call.
        let thread = unsafe {
            libc::prctl(libc::PR_SET_NAME, c"Gr\xf6\xdfe".as_ptr());
            libc::syscall(libc::SYS_gettid) as i32
        };
        assert!(stat(thread).starts_with(['R', 'S']), "{}", stat(thread));
        assert!(crate::os::clock::started(thread) > 0);
    }

    #[test]
    fn who_has_lost_the_first_thread_alone_has_not_ended() {
        let of = |state: &str, threads: u8| {
            format!("{state} 1 7 7 0 -1 4227084 9 0 0 0 5 3 0 0 20 0 {threads} 0 29659 0 0")
        };
        let ended = [("S", 1), ("Z", 2), ("Z", 1)].map(|(state, threads)| has_ended(&of(state, threads)));
        assert_eq!(ended, [false, false, true]);
        assert!(has_ended(""), "nobody");
    }
}
