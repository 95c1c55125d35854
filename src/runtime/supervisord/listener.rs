//! Talks to one event listener through its standard input and output. Each listener has a task of
//! its own, so that one that hangs or floods its pipe delays nothing else.

use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe::{Receiver, Sender};
use tokio::time::sleep;
use woodward_model::plan::supervisord::{Level, Program, ResultHandler};
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;

use super::protocol::{ListenerState, Protocol};
use super::{Listener, Supervisord};

/// The pause after a rejected event or invalid output, which keeps a faulty listener from using up
/// the CPU.
const PENALTY: Duration = Duration::from_millis(50);
const READ_SIZE: usize = 64 << 10;

/// One run of a listener.
pub(crate) struct Run {
    pub path: Arc<str>,
    pub generation: u64,
    pub program: Arc<Program>,
    /// The pipe to the log of its standard output.
    pub log: Option<Arc<OwnedFd>>,
}

/// Returns the names under which the keeper holds the daemon's ends of the input and the output.
fn kept_names(generation: u64) -> [String; 2] {
    ["input", "output"].map(|pipe| format!("listener {pipe} {generation}"))
}

/// Lets a listener of any user open its end of a pipe again as `/dev/stdin` or `/dev/stdout`.
pub(super) fn share(end: impl Into<OwnedFd>) -> io::Result<Arc<OwnedFd>> {
    let file = File::from(end.into());
    file.set_permissions(Permissions::from_mode(0o666))?;
    Ok(Arc::new(file.into()))
}

impl Supervisord {
    /// Creates the pipes of a listener, and returns its standard input and output.
    pub(crate) fn open_listener(self: &Arc<Self>, run: Run) -> io::Result<[Arc<OwnedFd>; 2]> {
        let (stdin, input) = io::pipe()?;
        let (output, stdout) = io::pipe()?;
        let theirs = [share(stdin)?, share(stdout)?];
        let ours = [Arc::new(OwnedFd::from(input)), Arc::new(OwnedFd::from(output))];

        let names = kept_names(run.generation);
        self.connect(run, &ours, false)?;
        for (name, end) in names.iter().zip(ours) {
            self.os.keep(name, end);
        }
        Ok(theirs)
    }

    /// Continues with a listener that an earlier daemon has started.
    pub(crate) fn adopt_listener(self: &Arc<Self>, run: Run) {
        let name = run.program.name.clone();
        let result = match kept_names(run.generation).map(|name| self.os.kept(&name)) {
            [Some(input), Some(output)] => self.connect(run, &[input, output], true),
            _ => Err(io::ErrorKind::BrokenPipe.into()),
        };

        if let Err(error) = result {
            self.record.log_activity(
                Level::Error,
                &format!("cannot send events to {name} until it is restarted: {error}"),
            );
        }
    }

    fn connect(
        self: &Arc<Self>,
        run: Run,
        ends: &[Arc<OwnedFd>; 2],
        is_adopted: bool,
    ) -> io::Result<()> {
        let input = Sender::from_owned_fd(ends[0].try_clone()?)?;
        let output = Receiver::from_owned_fd(ends[1].try_clone()?)?;
        // The service's own descriptor of its log blocks, so the daemon needs another one.
        let log = run.log.as_ref().and_then(|log| {
            let path = format!("/proc/self/fd/{}", log.as_raw_fd());
            File::options().write(true).custom_flags(libc::O_NONBLOCK).open(path).ok()
        });

        let listener = Listener::new(&run.path, &run.program, is_adopted);
        self.state.locked().listeners.insert(run.generation, listener);

        let connection =
            Connection { hub: self.clone(), run, log, protocol: Protocol::new(is_adopted) };
        spawn(connection.serve(input, output));
        Ok(())
    }
}

struct Connection {
    hub: Arc<Supervisord>,
    run: Run,
    log: Option<File>,
    protocol: Protocol,
}

impl Connection {
    async fn serve(mut self, mut input: Sender, mut output: Receiver) {
        let generation = self.run.generation;
        let mut changes = self.hub.changes.subscribe();
        let mut buffer = vec![0; READ_SIZE];
        let mut unsent = Vec::new();
        let mut is_open = true;

        while !self.hub.has_exited(generation) {
            if self.protocol.state == ListenerState::Ready
                && unsent.is_empty()
                && let Some(event) = self.hub.take_event(generation)
            {
                unsent.extend_from_slice(&event);
                self.protocol.state = ListenerState::Busy;
            }

            tokio::select! {
                read = output.read(&mut buffer), if is_open => match read {
                    Ok(0) | Err(_) => is_open = false,
                    Ok(length) => self.receive(&buffer[..length]).await,
                },
                written = input.write(&unsent), if !unsent.is_empty() => {
                    // A listener that has closed its input stays busy, and its exit returns the
                    // event.
                    let length = written.unwrap_or(unsent.len());
                    unsent.drain(..length);
                }
                _ = changes.changed() => {}
            }
        }

        // A listener may exit right after its result.
        if let Ok(length) = nix::unistd::read(&output, &mut buffer) {
            self.receive(&buffer[..length]).await;
        }
        self.hub.finish_event(generation, false);
        self.hub.state.locked().listeners.remove(&generation);
        for name in &kept_names(generation) {
            self.hub.os.drop_kept(name);
        }
    }

    async fn receive(&mut self, bytes: &[u8]) {
        if let Some(log) = &mut self.log {
            // The copy of the conversation is not worth waiting for.
            let _ = log.write_all(bytes);
        }

        let was_unknown = self.protocol.state == ListenerState::Unknown;
        let mut is_faulty = was_unknown;
        for result in self.protocol.receive(bytes) {
            let is_accepted = self.handle_result(&result);
            self.hub.finish_event(self.run.generation, is_accepted);
            is_faulty |= !is_accepted;
        }

        if self.protocol.state == ListenerState::Unknown && !was_unknown {
            let line = format!(
                "{}: has entered the UNKNOWN state and will no longer receive events, because its output violates the protocol",
                self.run.program.name
            );
            self.hub.record.log_activity(Level::Warn, &line);
            self.hub.finish_event(self.run.generation, false);
        }
        if is_faulty {
            sleep(PENALTY).await;
        }
    }

    /// Does what the pool's `result_handler` would, and returns whether the event is accepted.
    fn handle_result(&self, result: &[u8]) -> bool {
        let handler =
            self.run.program.listener.as_ref().map(|pool| pool.result_handler).unwrap_or_default();
        if handler == ResultHandler::Acknowledge {
            return result == b"OK";
        }

        let text = String::from_utf8_lossy(result);
        let (tokens, output) = text.split_once('\n').unwrap_or_default();
        let token = |name: &str| {
            tokens.split(' ').find_map(|token| token.strip_prefix(name)).unwrap_or_default()
        };
        let name = token("processname:");
        let channel = token("channel:");

        let prefix = if handler == ResultHandler::Stdout {
            format!("{name} {channel}")
        } else {
            name.to_owned()
        };
        let lines: String =
            output.lines().flat_map(|line| [prefix.as_str(), " | ", line, "\n"]).collect();
        self.hub
            .record
            .print(lines.into_bytes(), handler == ResultHandler::Stdlog && channel == "stderr");
        true
    }
}
