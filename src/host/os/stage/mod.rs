//! The *stage*: a helper mode of woodward's binary that sets up a service's process and then
//! executes the service.
//!
//! ```text
//! keeper ─clone, exec─► stage: v1 cgroups, namespaces, mounts, identity, restrictions ─exec─► service
//!                         │          ▲ settings                           (stage and service: one process)
//!                         ▼ verdict  │
//!                       daemon, at the other end of a socket pair
//! ```
//!
//! Only starts that need this setup go through the stage. The exec of the service closes the
//! stage's socket, and the daemon interprets what it has read by then:
//!
//! * [`StageMessage::Leaving`] and nothing else: the service is running.
//! * Any other verdict: the start has failed, for that reason.
//! * Nothing: the process was killed during the setup.

pub mod enter;
mod isolate;
mod mounts;
mod read_only;
mod rights;
mod scheduling;
mod seccomp;
mod variables;

use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt;
use woodward_keeper::image::{Image, Step};
use woodward_keeper::rights::{Mounting, capable, mounting};
use woodward_model::plan::Bound;
use woodward_model::plan::scheduling::Scheduling;
use woodward_model::util::values::encoding;

use super::process::program::{self, StartDetails, Variables};
use super::{Program, SpawnError};

pub use enter::enter;
pub use isolate::handles;
pub(super) use isolate::is_warden;

const CAP_SETPCAP: u8 = 8;

/// The `argv[0]` by which the library's constructor recognizes the stage in a host program.
pub(super) const NAME: &str = "woodward-stage";

/// The hidden subcommand that runs the stage.
pub const VERB: &str = "stage";

/// The setup that the stage performs, in this order.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Settings {
    /// The descriptor that becomes standard input and, if it is a terminal, the controlling
    /// terminal.
    input: Option<i32>,
    /// The descriptor that becomes standard error.
    errors: Option<i32>,
    /// The `cgroup.procs` files of the v1 cgroups to enter.
    groups_of_v1: Vec<PathBuf>,
    #[serde(default)]
    cpu_affinity: Vec<usize>,
    #[serde(default)]
    scheduling: Scheduling,
    mounts: Option<Mounts>,
    /// The paths to make read-only with Landlock.
    read_only: Vec<PathBuf>,
    limits: Vec<(u32, u64, u64)>,
    umask: Option<u32>,
    /// The user ID, the group ID and the supplementary groups.
    ids: Option<(u32, u32, Vec<u32>)>,
    directory: Option<PathBuf>,
    /// Whether `directory` is entered before the mounts and the change of user.
    #[serde(default)]
    enters_directory_first: bool,
    capabilities: Option<Vec<u8>>,
    no_new_privileges: bool,
    seccomp: bool,
    /// Whether the service must die with the keeper. The keeper has already set this up, but a
    /// change of user clears the setting.
    bound: bool,
    /// Whether to use a PID namespace, so that all the service's descendants die with the keeper
    /// too.
    isolate: bool,
    /// The value for an isolated service. The keeper sets it only for its own child, which is then
    /// a different process.
    oom_score_adjust: Option<i32>,
    /// Whether the service's variables have other names until its exec.
    #[serde(default)]
    has_hidden_variables: bool,
    /// The signals to ignore, with bit n-1 for signal n.
    #[serde(default)]
    ignored_signals: u64,
}

/// The setup of the service's mount namespace.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Mounts {
    /// Whether to create a user namespace first, which is necessary without CAP_SYS_ADMIN.
    user_namespace: bool,
    private_tmp: bool,
    read_only: Vec<PathBuf>,
    /// The writable paths for `harden = "strict"`. Everything else is then read-only, including
    /// kernel tunables, and `/dev` is minimal.
    strict: Option<Vec<PathBuf>>,
}

impl Settings {
    /// Encodes the settings as one line of JSON. JSON cannot hold raw bytes, so each path is
    /// converted to its escaped text form.
    fn encode(mut self) -> serde_json::Result<Vec<u8>> {
        for path in self.paths() {
            *path = encoding::from_path(path).into();
        }
        let mut line = serde_json::to_vec(&self)?;
        line.push(b'\n');
        Ok(line)
    }

    fn decode(line: &str) -> serde_json::Result<Settings> {
        let mut settings: Settings = serde_json::from_str(line)?;
        for path in settings.paths() {
            *path = encoding::to_path(&path.to_string_lossy());
        }
        Ok(settings)
    }

    fn paths(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        let mounts = self.mounts.iter_mut();
        let mounts = mounts.flat_map(|mounts| {
            mounts.read_only.iter_mut().chain(mounts.strict.iter_mut().flatten())
        });
        let own =
            self.groups_of_v1.iter_mut().chain(&mut self.read_only).chain(&mut self.directory);
        own.chain(mounts)
    }
}

/// A message from the stage to the daemon, sent as one line of JSON.
#[derive(Debug, Serialize, Deserialize)]
enum StageMessage {
    /// The setup is complete, and the service is executed next.
    Leaving,
    /// A standard start step failed. Contains the step's number and the errno.
    Step(u8, i32),
    /// A step that only the stage performs failed. Contains its description and the errno.
    Own(String, i32),
}

/// The daemon's end of the socket pair.
#[derive(Debug)]
pub(super) struct OutcomeReader(UnixStream);

/// The outcome of a start that went through the stage.
pub(super) enum Outcome {
    /// The service has been executed.
    Executed,
    /// The process was killed or exited before the exec.
    Died,
    /// A setup step failed.
    Failed(ErrorBuilder),
}

/// Builds the error of a failed start from its details.
type ErrorBuilder = Box<dyn Fn(&StartDetails) -> SpawnError + Send>;

/// Returns whether a start must go through the stage.
pub(super) fn is_needed(program: &Program, groups_of_v1: &[PathBuf]) -> bool {
    !groups_of_v1.is_empty()
        || !program.sandbox.is_none()
        || program.bound == Bound::Namespace
        || program.identity.ignored_signals != 0
        || !program.identity.cpu_affinity.is_empty()
        || program.identity.scheduling != Scheduling::default()
}

/// Changes a service's image so that it runs the stage first. `exe` and `socket` are the descriptor
/// numbers that woodward's binary and the stage's socket will have in the child. `plain` has the
/// variables that are not in the image.
pub(super) fn wrap(
    image: &mut Image,
    plain: &mut Variables<'_>,
    program: &Program,
    exe: i32,
    socket: i32,
) {
    if variables::must_be_hidden(image, program) {
        variables::hide(image, plain);
    }

    let arguments = std::mem::take(&mut image.arguments);
    let file = std::mem::replace(&mut image.program, format!("/proc/self/fd/{exe}").into_bytes());
    let own = [NAME.to_owned(), VERB.to_owned(), exe.to_string(), socket.to_string()];
    image.arguments =
        own.into_iter().map(String::into_bytes).chain([file]).chain(arguments).collect();
    image.ids = None;
    image.umask = None;
    image.directory = None;
    image.limits.clear();
}

/// Creates the socket pair and writes the settings into it. Returns the daemon's end and the
/// child's end.
pub(super) fn prepare(
    image: &Image,
    program: &Program,
    groups_of_v1: Vec<PathBuf>,
    input: Option<i32>,
    errors: Option<i32>,
) -> io::Result<(OutcomeReader, OwnedFd)> {
    use std::os::unix::ffi::OsStrExt;

    let sandbox = &program.sandbox;
    let can_mount = (sandbox.needs_mounts() || !sandbox.read_only_paths.is_empty())
        && mounting() == Mounting::Itself;
    let path = |bytes: &Vec<u8>| PathBuf::from(std::ffi::OsStr::from_bytes(bytes));
    let mounts = sandbox.needs_mounts() || (can_mount && !sandbox.read_only_paths.is_empty());

    let settings = Settings {
        input,
        errors,
        groups_of_v1,
        cpu_affinity: program.identity.cpu_affinity.clone(),
        scheduling: program.identity.scheduling,
        mounts: mounts.then(|| Mounts {
            user_namespace: !can_mount,
            private_tmp: sandbox.private_tmp,
            read_only: sandbox.read_only_paths.clone(),
            strict: sandbox.strict.clone(),
        }),
        read_only: if mounts { Vec::new() } else { sandbox.read_only_paths.clone() },
        limits: image.limits.clone(),
        umask: image.umask,
        ids: image.ids.as_ref().map(|ids| (ids.uid, ids.gid, ids.groups.clone())),
        directory: image.directory.as_ref().map(path),
        enters_directory_first: image.enters_directory_first,
        capabilities: sandbox.capabilities.clone(),
        // Without CAP_SETPCAP the bounding set cannot be reduced, so use `no_new_privileges` to
        // keep the service from regaining capabilities.
        no_new_privileges: sandbox.no_new_privileges
            || (sandbox.capabilities.is_some() && !capable(CAP_SETPCAP)),
        seccomp: sandbox.strict.is_some(),
        bound: program.bound != Bound::No,
        isolate: program.bound == Bound::Namespace,
        oom_score_adjust: image.oom_score_adjust.filter(|_| program.bound == Bound::Namespace),
        has_hidden_variables: variables::must_be_hidden(image, program),
        ignored_signals: program.identity.ignored_signals,
    };

    let (ours, theirs) = UnixStream::pair()?;
    let text = settings.encode()?;
    // The stage is not reading yet, so the settings must fit into the buffer. A blocking write
    // would deadlock the daemon.
    ours.set_nonblocking(true)?;
    (&ours).write_all(&text)?;
    Ok((OutcomeReader(ours), theirs.into()))
}

impl OutcomeReader {
    /// Waits for the outcome of the start.
    pub async fn outcome(self) -> Outcome {
        let mut text = String::new();
        if let Ok(mut stream) = tokio::net::UnixStream::from_std(self.0) {
            // After an error, use what has been read so far.
            let _ = stream.read_to_string(&mut text).await;
        }
        parse_outcome(&text)
    }
}

fn parse_outcome(text: &str) -> Outcome {
    let mut outcome = Outcome::Died;
    for line in text.lines() {
        outcome = match serde_json::from_str(line) {
            Ok(StageMessage::Leaving) => Outcome::Executed,
            Ok(StageMessage::Step(step, errno)) => {
                return Outcome::Failed(Box::new(move |attempt| {
                    program::start_error(attempt, step, errno)
                }));
            }
            Ok(StageMessage::Own(step, errno)) => {
                return Outcome::Failed(Box::new(move |_| SpawnError::Step {
                    step: step.clone(),
                    source: io::Error::from_raw_os_error(errno),
                }));
            }
            Err(_) => outcome,
        };
    }
    outcome
}

/// The error that aborts the stage.
struct StageError(StageMessage);

impl StageError {
    fn custom(what: impl Into<String>) -> impl FnOnce(io::Error) -> StageError {
        let what = what.into();
        move |error| StageError(StageMessage::Own(what, error.raw_os_error().unwrap_or(libc::EIO)))
    }

    fn at_step(step: Step) -> impl FnOnce(io::Error) -> StageError {
        move |error| {
            StageError(StageMessage::Step(step as u8, error.raw_os_error().unwrap_or(libc::EIO)))
        }
    }
}

/// Converts the result of a libc call, turning a negative value into the error in `errno`.
fn check(result: impl Into<i64>) -> io::Result<i64> {
    let result = result.into();
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_utf8_paths_reach_the_stage_unchanged() {
        let latin = || encoding::to_path(&encoding::from_bytes(b"/srv/Gr\xf6\xdfe"));
        let mounts =
            Mounts { read_only: vec![latin()], strict: Some(vec![latin()]), ..Mounts::default() };
        let settings = Settings {
            directory: Some(latin()),
            read_only: vec![latin()],
            mounts: Some(mounts),
            ..Settings::default()
        };
        let line = String::from_utf8(settings.encode().expect("a line")).expect("a text");
        let mut arrived = Settings::decode(&line).expect("what was sent");
        assert_eq!(arrived.paths().filter(|path| **path == latin()).count(), 4);
    }
}
