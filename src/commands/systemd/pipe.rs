//! Implements `woodward units pipe`, which gives a command pipes as standard output and standard
//! error.
//!
//! The command replaces this process. A sidecar forwards the output to the unit's own destinations,
//! as it does for `woodward ready --log`.

use std::ffi::OsString;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixListener;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use woodward_host::os::sidecar::{self, Passing, Side, State};
use woodward_model::util::report::{Code, Failure, print_stderr};

/// Execute a command that opens /dev/stdout or /dev/stderr
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Let `woodward ready --drain` wait for the last output
    #[arg(long)]
    main: bool,
    /// Program and arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// Replaces this process with the command. Returns only on an error.
pub(crate) fn run(args: &Args) -> Result<Code, Failure> {
    insert_pipes(args.main).map_err(|error| {
        Failure::new(Code::Failed, format!("cannot forward the output: {error}"))
    })?;
    let error = sidecar::execute(&args.command, &["JOURNAL_STREAM"]);
    let program = args.command.first().map(|word| word.display().to_string()).unwrap_or_default();
    print_stderr(format_args!("cannot execute {program}: {error}"));
    std::process::exit(sidecar::CANNOT_EXECUTE.into())
}

/// Replaces standard output and standard error with pipes, and forks the sidecar that reads them.
fn insert_pipes(is_main: bool) -> io::Result<()> {
    // Streams with one destination share a pipe, which preserves the order of their lines.
    let streams: &[&[RawFd]] = if sidecar::one_output() { &[&[1, 2]] } else { &[&[1], &[2]] };
    let pipes = streams.iter().map(|_| sidecar::pipe()).collect::<io::Result<Vec<_>>>()?;
    let drain_requests = if is_main { sidecar::meet() } else { None };
    let mut keep: Vec<RawFd> =
        pipes.iter().flat_map(|ends| [ends.0.as_raw_fd(), ends.1.as_raw_fd()]).collect();
    keep.extend(drain_requests.as_ref().map(AsRawFd::as_raw_fd));
    let command = std::process::id().cast_signed();
    if sidecar::sidecar(&keep)? == Side::Aside {
        let readers =
            pipes.into_iter().zip(streams).map(|((reader, _), numbers)| (reader, numbers[0]));
        forward(readers.collect(), command, drain_requests);
        std::process::exit(0);
    }
    for ((_, writer), numbers) in pipes.iter().zip(streams) {
        // A server such as nginx may open the path after it has switched to another user.
        nix::sys::stat::fchmod(writer, nix::sys::stat::Mode::from_bits_truncate(0o622))?;
        for number in *numbers {
            sidecar::put(writer, *number)?;
        }
    }
    Ok(())
}

/// Forwards each pipe to its descriptor until all writers have closed it.
#[allow(
    clippy::disallowed_methods,
    reason = "it polls a condition, for which the forwarders have no signal"
)]
fn forward(readers: Vec<(OwnedFd, RawFd)>, command: i32, drain_requests: Option<UnixListener>) {
    let passings: Vec<Passing> = readers
        .into_iter()
        .filter_map(|(reader, to)| Passing::new(reader, to, command).ok())
        .collect();
    let states: Vec<Arc<State>> = passings.iter().map(Passing::state).collect();
    if let Some(listener) = drain_requests
        && listener.set_nonblocking(false).is_ok()
    {
        // Closing a connection tells the client that all output so far has been forwarded.
        thread::spawn(move || {
            while let Ok(_connection) = listener.accept() {
                while !states.iter().all(|state| state.is_idle()) {
                    thread::sleep(Duration::from_millis(1));
                }
            }
        });
    }
    thread::scope(|scope| {
        for passing in passings {
            scope.spawn(move || passing.run(|_| {}));
        }
    });
}
