//! Exit codes of commands, and failures with hints for the user.

pub mod background;
mod wire;

use std::borrow::Cow;
use std::fmt;
use std::io::{ErrorKind, IsTerminal, Write};
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};

use super::sync::Locked;
use super::terminal;
pub use wire::ApiError;

/// The parameters of the colour codes that woodward's own output uses.
pub const OWN_COLOURS: [&str; 7] = ["0", "2", "32", "2;32", "33", "1;31", "36"];

/// Whether the command was given `--json`.
static JSON: AtomicBool = AtomicBool::new(false);

/// Whether the reader of standard output has gone away.
static OUTPUT_CLOSED: AtomicBool = AtomicBool::new(false);

/// The text of [`show_progress`] that the terminal shows now.
static PROGRESS: Mutex<String> = Mutex::new(String::new());

/// Formats the messages on standard error, in a daemon whose console does not use plain text.
pub static MESSAGE_FORMAT: std::sync::OnceLock<fn(&str) -> String> = std::sync::OnceLock::new();

/// Selects JSON or text for the failures that this process reports.
pub fn use_json(json: bool) {
    JSON.store(json, Ordering::Relaxed);
}

/// The exit codes of commands. They follow `sysexits.h` where it has a matching code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// 0: success.
    Done,
    /// 1: the action failed, or not every service is up. For `run`, the root supervisor gave up.
    Failed,
    /// 2: `cluster audit` found no violation, but could not verify everything.
    Unproved,
    /// 64: invalid usage.
    Usage,
    /// 69: the daemon could not be reached.
    NoDaemon,
    /// 75: a temporary failure, such as being busy or already running.
    TryAgain,
    /// 77: permission denied.
    NotPermitted,
    /// 78: an error in a tree file or a setting.
    Config,
}

impl Code {
    /// Returns the code of a failure that was sent or stored as `number`.
    #[doc(hidden)]
    pub fn of_failure(number: u8) -> Code {
        let known = [Code::Usage, Code::NoDaemon, Code::TryAgain, Code::NotPermitted, Code::Config];
        known.into_iter().find(|code| code.number() == number).unwrap_or(Code::Failed)
    }

    /// Returns the numeric exit code.
    pub const fn number(self) -> u8 {
        match self {
            Code::Done => 0,
            Code::Failed => 1,
            Code::Unproved => 2,
            Code::Usage => 64,
            Code::NoDaemon => 69,
            Code::TryAgain => 75,
            Code::NotPermitted => 77,
            Code::Config => 78,
        }
    }
}

impl From<Code> for ExitCode {
    fn from(code: Code) -> ExitCode {
        ExitCode::from(code.number())
    }
}

/// The failure of a command or of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "ApiError", into = "ApiError")]
pub struct Failure {
    /// The exit code.
    pub code: Code,
    /// The message, in the form `cannot …: …`. It may have several lines.
    pub message: String,
    /// An instruction that tells the user how to fix the problem.
    pub hint: Option<String>,
    /// All matching paths, if a PATH argument was ambiguous.
    pub paths: Vec<String>,
}

impl Failure {
    /// Creates a failure without a hint.
    pub fn new(code: Code, message: impl Into<String>) -> Failure {
        Failure { code, message: message.into(), hint: None, paths: Vec::new() }
    }

    /// Creates a failure for invalid usage.
    pub fn usage(message: impl Into<String>) -> Failure {
        Failure::new(Code::Usage, message)
    }

    /// Adds a hint.
    pub fn hint(self, hint: impl Into<String>) -> Failure {
        Failure { hint: Some(hint.into()), ..self }
    }

    /// Prints the failure to standard error and returns its exit code.
    pub fn report(&self) -> ExitCode {
        print_stderr(self.render());
        self.code.into()
    }

    /// Returns the text for standard error. With `--json` that is one line, with the fields of an
    /// error of the API.
    pub fn render(&self) -> String {
        if JSON.load(Ordering::Relaxed) {
            serde_json::json!({"error": self.message, "hint": self.hint, "code": self.code.number()})
                .to_string()
        } else {
            self.to_string()
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        match &self.hint {
            Some(hint) => write!(f, "\nhint: {hint}"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for Failure {}

/// Returns the exit code for the result of a command, after printing the failure if there is one.
pub fn end(outcome: Result<Code, Failure>) -> ExitCode {
    match outcome {
        Ok(code) => code.into(),
        Err(failure) => failure.report(),
    }
}

/// Returns `text` without control sequences, except for woodward's own colours on a terminal.
pub fn for_stdout(text: &str) -> Cow<'_, str> {
    let is_coloured = text.contains('\x1b') && std::io::stdout().is_terminal();
    without_controls(text, if is_coloured { &OWN_COLOURS } else { &[] })
}

fn without_controls<'t>(text: &'t str, colours: &[&str]) -> Cow<'t, str> {
    if JSON.load(Ordering::Relaxed)
        && let Cow::Owned(escaped) = terminal::escape_in_json(text)
    {
        return terminal::inert_except(&escaped, colours).into_owned().into();
    }
    terminal::inert_except(text, colours)
}

/// Writes to standard output, without control sequences. If the reader has gone away, as with
/// `| head`, the text is discarded, so that the command finishes its work and exits with its real
/// result.
pub fn print(text: &str) {
    print_unfiltered(&for_stdout(text));
}

/// Like [`print()`], but keeps control sequences.
pub fn print_unfiltered(text: &str) {
    if !text.is_empty() {
        show_progress("");
    }

    let mut out = std::io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::BrokenPipe || is_hangup(&error) => {
            OUTPUT_CLOSED.store(true, Ordering::Relaxed)
        }
        Err(error) => {
            print_stderr(format_args!("cannot write to standard output: {error}"));
            std::process::exit(Code::Failed.number().into());
        }
    }
}

/// Shows a line on standard error, which must be a terminal, until other text takes its place. An
/// empty `text` only erases it.
pub fn show_progress(text: &str) {
    let mut shown = PROGRESS.locked();
    if *shown != text {
        let erase = if shown.is_empty() { "" } else { "\r\x1b[K" };
        // A line that has wrapped could not be erased, so wrapping is switched off for it.
        let line = if text.is_empty() { String::new() } else { format!("\x1b[?7l{text}\x1b[?7h") };
        let _ = std::io::stderr().write_all(format!("{erase}{line}").as_bytes());
        text.clone_into(&mut shown);
    }
}

/// Returns whether a write to standard output has failed because its terminal was closed.
fn is_hangup(error: &std::io::Error) -> bool {
    let is_device =
        |output: nix::sys::stat::FileStat| output.st_mode & libc::S_IFMT == libc::S_IFCHR;
    error.raw_os_error() == Some(libc::EIO)
        && nix::sys::stat::fstat(std::io::stdout()).is_ok_and(is_device)
}

/// Returns whether [`print()`] has found that the reader of standard output has gone away.
pub fn is_output_closed() -> bool {
    OUTPUT_CLOSED.load(Ordering::Relaxed)
}

/// Exits successfully if the reader of standard output has gone away. This is only for a command
/// that has nothing left to do but print, such as `logs -f`.
pub fn exit_if_output_closed() {
    if is_output_closed() {
        std::process::exit(Code::Done.number().into());
    }
}

/// Writes a line to standard error, without control sequences, and ignores write errors, where
/// `eprintln!` would panic. The exit code stays meaningful and a daemon still shuts down in order
/// after a broken pipe, a closed terminal or a full disk.
pub fn print_stderr(text: impl fmt::Display) {
    print_stderr_raw(format_args!("{text}\n"));
}

/// Like [`print_stderr`], but without the trailing newline.
pub fn print_stderr_raw(text: impl fmt::Display) {
    let mut text = text.to_string();
    if let Some(format) = MESSAGE_FORMAT.get() {
        text = format(&text);
    }
    print_stderr_unfiltered(&without_controls(&text, &[]));
}

/// Like [`print_stderr_raw`], but keeps control characters, such as the carriage return that a raw
/// terminal needs.
pub fn print_stderr_unfiltered(text: &str) {
    if !background::queue(text) {
        show_progress("");
        let _ = std::io::stderr().write_all(text.as_bytes());
    }
}
