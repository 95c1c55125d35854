//! Ties a command to its supervising process, and kills that process if it is frozen for too long.
//!
//! ```text
//! supervisor ──► command     if the supervisor dies, so does the command (PDEATHSIG)
//!     └ a kernel timer kills the supervisor unless it is renewed
//! ```
//!
//! Kernel timers keep running while processes are frozen or stopped, and a frozen process can be
//! killed. So when a host thaws after a freeze that outlasted the timer, the supervisor and the
//! command are already dead. The command never runs before its supervisor has resumed.
//!
//! Processes that the command has forked are not killed this way. The owner of the cgroup must kill
//! them.
#![allow(
    clippy::disallowed_methods,
    reason = "there is no keeper here: the command is a child of this process"
)]

use std::ffi::OsString;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigEvent, SigSet, SigevNotify, SigmaskHow, Signal, kill, sigprocmask};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::timer::{Expiration, Timer, TimerSetTimeFlags};
use nix::sys::wait::{Id, WaitPidFlag, waitid, waitpid};
use nix::time::ClockId;
use nix::unistd::Pid;

use crate::os::procfs;

/// The signals that are forwarded to the command.
const FORWARDED: [Signal; 8] = [
    Signal::SIGTERM,
    Signal::SIGINT,
    Signal::SIGHUP,
    Signal::SIGQUIT,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
    Signal::SIGCONT,
    Signal::SIGWINCH,
];

/// A kernel timer that kills this process unless it is renewed in time, whatever the process is
/// doing.
pub struct DeadManTimer {
    timer: Timer,
    timeout: Duration,
}

impl DeadManTimer {
    /// Starts the timer. This process is killed after `timeout`, unless it calls
    /// [`DeadManTimer::renew`] first.
    pub fn arm(timeout: Duration) -> io::Result<DeadManTimer> {
        let end = SigevNotify::SigevSignal { signal: Signal::SIGKILL, si_value: 0 };
        let timer = Timer::new(ClockId::CLOCK_BOOTTIME, SigEvent::new(end))?;
        let mut dead_man_timer = DeadManTimer { timer, timeout };
        dead_man_timer.renew()?;
        Ok(dead_man_timer)
    }

    /// Restarts the countdown.
    pub fn renew(&mut self) -> io::Result<()> {
        self.timer.set(Expiration::OneShot(self.timeout.into()), TimerSetTimeFlags::empty())?;
        Ok(())
    }
}

/// A command that is killed when this process dies. Start it from the main thread, before any other
/// thread exists.
pub struct BoundCommand {
    child: Child,
    signals: SignalFd,
}

impl BoundCommand {
    /// Starts the command. From now on, signals sent to this process are forwarded to it.
    pub fn start(command: &[OsString]) -> io::Result<BoundCommand> {
        let mut set = SigSet::from_iter(FORWARDED);
        set.add(Signal::SIGCHLD);
        let mut before = SigSet::empty();
        sigprocmask(SigmaskHow::SIG_BLOCK, Some(&set), Some(&mut before))?;
        let signals = SignalFd::with_flags(&set, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?;

        let mut builder = Command::new(&command[0]);
        builder.args(&command[1..]);
        let supervisor = std::process::id();
        // SAFETY: the closure only makes system calls and does not allocate.
        unsafe {
            builder.pre_exec(move || {
                sigprocmask(SigmaskHow::SIG_SETMASK, Some(&before), None)?;
                if libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) != 0 {
                    return Err(io::Error::last_os_error());
                }
                // The supervisor may have died before the `prctl` call.
                if libc::getppid() as u32 != supervisor {
                    return Err(Errno::ESRCH.into());
                }
                Ok(())
            });
        }

        // Become a subreaper, so that the command's orphans are reparented to this process.
        // SAFETY: the call takes no pointers.
        unsafe { libc::prctl(libc::PR_SET_CHILD_SUBREAPER, 1) };
        Ok(BoundCommand { child: builder.spawn()?, signals })
    }

    /// Waits for up to `longest` and forwards signals. If the command has exited, returns its exit
    /// code as a shell would report it.
    pub fn wait(&mut self, longest: Duration) -> io::Result<Option<u8>> {
        let timeout = PollTimeout::try_from(longest).unwrap_or(PollTimeout::MAX);
        let mut on = [PollFd::new(self.signals.as_fd(), PollFlags::POLLIN)];
        match poll(&mut on, timeout) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(e) => return Err(e.into()),
        }
        while let Some(signal) = self.signals.read_signal()? {
            let signal = Signal::try_from(signal.ssi_signo as i32)?;
            if signal != Signal::SIGCHLD && self.child.try_wait()?.is_none() {
                let _ = kill(Pid::from_raw(self.child.id() as i32), signal);
            }
        }
        self.reap_orphans();
        let ended = self.child.try_wait()?;
        Ok(ended.map(|status| {
            let signalled = status.signal().map(|signal| 128 + signal);
            status.code().or(signalled).map_or(1, |code| code as u8)
        }))
    }

    /// Reaps the command's orphans that have exited.
    fn reap_orphans(&self) {
        let peek = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        while let Ok(ended) = waitid(Id::All, peek) {
            match ended.pid() {
                Some(pid) if pid.as_raw() != self.child.id() as i32 => {
                    let _ = waitpid(pid, None);
                }
                _ => return,
            }
        }
    }

    /// Kills the command and all its descendants, and returns when they are gone.
    pub fn kill(mut self) -> io::Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        // Each descendant becomes a child of this process once its parent has died.
        loop {
            let own = std::process::id();
            // Unlike `try_children`, this fails on a kernel that does not list children.
            let children = io::read_to_string(procfs::OWN.open(&format!("task/{own}/children"))?)?;
            let left: Vec<i32> =
                children.split_ascii_whitespace().filter_map(|p| p.parse().ok()).collect();
            if left.is_empty() {
                return Ok(());
            }
            for pid in left {
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
                let _ = waitpid(Pid::from_raw(pid), None);
            }
        }
    }
}
