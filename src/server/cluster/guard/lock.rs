//! `woodward guard lock`: a lock file next to a shared resource, which records the epoch that is
//! using the resource.
//!
//! ```text
//! woodward lock 1
//! group acs
//! epoch 812
//! node h2
//! ```
//!
//! The file is never locked with `flock` and never removed. A guard with a higher epoch replaces
//! it, and a guard with a lower epoch stops. So no guard ever waits for a dead one.
//!
//! The new file is written and synced (`O_EXCL`, `fsync`) *before* the old one is read, which keeps
//! the window between the read and the rename very short. The file is then read back. If an older
//! guard was frozen in exactly that window, the newer guard finds the wrong epoch at its next check
//! and restores its own.

use std::ffi::OsString;
use std::fmt;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use woodward_host::os::failover::dead_man_timer::{BoundCommand, DeadManTimer};
use woodward_model::util::atomic_file::{self, Access, Staged};
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_model::util::values::quantities;

const HEADER: &str = "woodward lock 1";
/// The delay before an incomplete file is read once more.
const REREAD_DELAY: Duration = Duration::from_millis(50);
/// How many times a guard tries to write the file while other guards compete for it.
const ATTEMPTS: usize = 20;

/// Run a command under a lock file, and kill it when a newer token arrives
///
/// The file may be on a file server. A guard with a newer token takes over the
/// lock, even if the previous holder is dead. As soon as the older guard notices,
/// it kills its command. A command with an outdated token cannot start.
#[derive(clap::Args)]
pub struct Args {
    /// The lock file; its directory must exist
    file: PathBuf,
    /// The failover group [default: $WOODWARD_GROUP]
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// Check the lock file at this interval
    #[arg(long, value_name = "TIME", default_value = "200ms", value_parser = quantities::duration)]
    every: Duration,
    /// Kill this guard process and the command if it freezes this long
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = quantities::duration)]
    fuse: Duration,
    /// The command to run
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// Runs `guard lock`: takes the lock, then runs the command until it exits or the lock is lost.
pub fn run(args: Args) -> Result<ExitCode, Failure> {
    if args.fuse < args.every * 2 {
        return Err(Failure::usage(
            "cannot guard: --fuse must be at least twice as long as --every",
        ));
    }

    let lock = Lock {
        record: LockContents {
            group: super::group(args.group.as_ref())?,
            epoch: super::token()?,
            node: std::env::var("WOODWARD_NODE").ok().filter(|node| super::preamble::is_name(node)),
        },
        file: args.file,
    };
    lock.take().map_err(|why| lock.failure("take", &why))?;

    let cannot = |e: io::Error| {
        Failure::new(Code::Failed, format!("cannot run {}: {e}", args.command[0].display()))
    };
    let mut dead_man_timer = DeadManTimer::arm(args.fuse).map_err(cannot)?;
    let mut command = BoundCommand::start(&args.command).map_err(cannot)?;

    let (loss_sender, losses) = channel();
    let every = args.every;
    let mut watched = lock.clone();
    // The file is watched on another thread. A hung file server is not a reason to kill the
    // command, and must not block this loop.
    std::thread::spawn(move || watched.watch(every, &loss_sender));

    loop {
        dead_man_timer.renew().map_err(cannot)?;
        if let Some(code) = command.wait(every).map_err(cannot)? {
            return Ok(ExitCode::from(code));
        }
        if let Ok(why) = losses.try_recv() {
            command.kill().map_err(cannot)?;
            return Err(lock.failure("keep", &why));
        }
    }
}

/// The contents of the lock file.
#[derive(Clone, Debug, PartialEq, Eq)]
struct LockContents {
    group: String,
    epoch: u64,
    node: Option<String>,
}

impl fmt::Display for LockContents {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{HEADER}\ngroup {}\nepoch {}\n", self.group, self.epoch)?;
        if let Some(node) = &self.node {
            writeln!(f, "node {node}")?;
        }
        Ok(())
    }
}

impl LockContents {
    fn parse(text: &str) -> Option<LockContents> {
        let mut lines = text.lines();
        if lines.next()? != HEADER || !text.ends_with('\n') {
            return None;
        }
        let group = lines.next()?.strip_prefix("group ")?.to_owned();
        let epoch = lines.next()?.strip_prefix("epoch ")?.parse().ok()?;
        let node = match lines.next() {
            Some(line) => Some(line.strip_prefix("node ")?.to_owned()),
            None => None,
        };
        Some(LockContents { group, epoch, node })
    }

    /// Describes who holds the lock, for error messages.
    fn describe_holder(&self) -> String {
        let node = self.node.as_deref().unwrap_or("an unnamed node");
        format!("{node} holds it with token {}", self.epoch)
    }
}

/// The reason why this guard does not hold the lock.
#[derive(Debug)]
enum LockError {
    /// The file belongs to another guard, or is not a lock file.
    Lost(String),
    /// The file could not be accessed, so its holder is unknown.
    Io(io::Error),
}

impl fmt::Display for LockError {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            LockError::Lost(text) => f.write_str(text),
            LockError::Io(e) => e.fmt(f),
        }
    }
}

#[derive(Clone)]
struct Lock {
    file: PathBuf,
    record: LockContents,
}

impl Lock {
    fn failure(&self, what: &str, why: &LockError) -> Failure {
        let ours = self.record.epoch;
        Failure::new(
            Code::Failed,
            format!("cannot {what} {} under token {ours}: {why}", self.file.display()),
        )
    }

    /// Reads and parses the file. Returns `None` if it does not exist.
    fn current(&self) -> Result<Option<LockContents>, LockError> {
        let mut text = self.read_text()?;
        if text.as_ref().is_some_and(|text| LockContents::parse(text).is_none()) {
            // Another guard may be writing it right now.
            std::thread::park_timeout(REREAD_DELAY);
            text = self.read_text()?;
        }
        let Some(text) = text else { return Ok(None) };
        let first = text.lines().next().unwrap_or_default();
        let strange = || LockError::Lost(format!("it is not a woodward lock file: {first:?}"));
        LockContents::parse(&text).map(Some).ok_or_else(strange)
    }

    fn read_text(&self) -> Result<Option<String>, LockError> {
        match fs::read_to_string(&self.file) {
            Ok(text) => Ok(Some(text)),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(LockError::Io(e)),
        }
    }

    /// Returns whether this guard must write the file, because it is missing or has an older epoch.
    /// Fails if another guard holds it.
    fn needs_write(&self) -> Result<bool, LockError> {
        let Some(found) = self.current()? else { return Ok(true) };
        let ours = &self.record;
        if found.group != ours.group {
            return Err(LockError::Lost(format!(
                "the lock file belongs to failover group {}",
                found.group
            )));
        }
        let another = found.node.is_some() && ours.node.is_some() && found.node != ours.node;
        if found.epoch > ours.epoch || found.epoch == ours.epoch && another {
            return Err(LockError::Lost(found.describe_holder()));
        }
        Ok(found.epoch < ours.epoch)
    }

    /// Writes this guard's epoch to the file, unless the file has a newer one.
    fn take(&self) -> Result<(), LockError> {
        let name = self.file.file_name().unwrap_or_default().to_string_lossy();
        let node = self.record.node.as_deref().unwrap_or("unnamed");
        let new = self.file.with_file_name(format!(".{name}.{node}.{}", std::process::id()));
        for _ in 0..ATTEMPTS {
            let text = self.record.to_string();
            let access = Access::Masked(atomic_file::ORDINARY);
            let staged =
                Staged::write(&new, &self.file, text.as_bytes(), &access).map_err(LockError::Io)?;
            if !self.needs_write()? {
                return Ok(());
            }
            staged.commit().map_err(LockError::Io)?;
            if !self.needs_write()? {
                return Ok(());
            }
        }
        Err(LockError::Lost("other processes keep overwriting the lock file".into()))
    }

    /// Checks the file periodically and sends to `lost` when the lock is lost. An unreadable file
    /// does not count as lost, because the command cannot write to that storage either.
    fn watch(&mut self, every: Duration, lost: &Sender<LockError>) {
        let mut is_unreadable = false;
        loop {
            std::thread::park_timeout(every);

            // If the running group has received a newer token, the lock follows it.
            self.record.epoch = super::token().unwrap_or(self.record.epoch).max(self.record.epoch);
            let result = match self.needs_write() {
                Ok(true) => {
                    print_stderr(format_args!(
                        "{} contained a fencing token older than {}; writing the current token to it",
                        self.file.display(),
                        self.record.epoch
                    ));
                    self.take()
                }
                Ok(false) => Ok(()),
                Err(why) => Err(why),
            };

            match result {
                Ok(()) => is_unreadable = false,
                Err(LockError::Io(_)) if is_unreadable => {}
                Err(LockError::Io(e)) => {
                    is_unreadable = true;
                    print_stderr(format_args!("{} cannot be read: {e}", self.file.display()));
                }
                Err(why) => {
                    let _ = lost.send(why);
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn lock(directory: &Path, epoch: u64, node: &str) -> Lock {
        let record = LockContents { group: "g".into(), epoch, node: Some(node.into()) };
        Lock { file: directory.join("lock"), record }
    }

    #[test]
    fn lock_contents_round_trip() {
        for node in [None, Some("h1".to_owned())] {
            let record = LockContents { group: "acs".into(), epoch: 812, node };
            assert_eq!(LockContents::parse(&record.to_string()), Some(record));
        }
        for text in [
            "",
            "woodward lock 1\n",
            "woodward lock 1\ngroup a\nepoch x\n",
            "woodward lock 1\ngroup a\nepoch 1",
        ] {
            assert_eq!(LockContents::parse(text), None, "{text:?}");
        }
    }

    #[test]
    fn only_a_newer_token_takes_the_lock() {
        let dir = tempfile::tempdir().expect("a directory");
        lock(dir.path(), 5, "h1").take().expect("it is not locked");
        lock(dir.path(), 5, "h1").take().expect("a service that was restarted");
        lock(dir.path(), 5, "h2").take().expect_err("an epoch has one owner");
        lock(dir.path(), 6, "h2").take().expect("it is newer");
        let why = lock(dir.path(), 5, "h1").take().expect_err("it is older").to_string();
        assert_eq!(why, "h2 holds it with token 6");
        let mut other = lock(dir.path(), 9, "h1");
        other.record.group = "other".into();
        other.take().expect_err("it is the lock of g");
        assert_eq!(
            fs::read_dir(dir.path()).expect("it is there").count(),
            1,
            "nothing else is left"
        );
        fs::write(dir.path().join("lock"), "precious").expect("it can be written");
        lock(dir.path(), 9, "h1").take().expect_err("what is not ours is left alone");
    }
}
