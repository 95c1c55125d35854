//! The client's side of the stream: `woodward attach` and `woodward exec`, after their options have
//! been parsed.
//!
//! The client is one thread that polls the connection, its standard input and its signals.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, StatusCode, header};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use woodward_engine::Time;
use woodward_host::net::client::exchange;
use woodward_host::os::channels::terminal::WindowSize;
use woodward_host::os::clock;
use woodward_model::util::report::{Code, Failure, print_stderr, print_stderr_unfiltered};
use woodward_runtime::{AttachMode, ClientTerminal, ShownOutput};

use super::frame::{self, Frame};
use super::local_terminal::{RawMode, is_interactive};
use super::server::Action;
use super::{AttachRequest, ExecRequest, INPUT_WINDOW, PROTOCOL};
use crate::control::api::{Request as _, requests};
use crate::control::client::with_requester;
use crate::control::places::check_listener;

/// The key that detaches, which is Ctrl-].
const DETACH: u8 = 0x1d;
/// A daemon that does not accept a request within this time is considered hung.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long `attach` waits for a new daemon.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The time between two attempts to reconnect.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The default timeout of `attach --send`.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of bytes that are read at once.
const PIECE: usize = 32 << 10;
/// The number of bytes of a paste that wait for the service. Beyond that, the terminal is not read,
/// even for Ctrl-].
const MAX_UNSENT: usize = 16 << 20;
/// How long a client that detaches waits for the service to take the rest of its input.
const DETACH_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size of an HTTP response.
const MAX_RESPONSE: usize = 1 << 20;

/// The service that a command connects to.
pub struct Service<'a> {
    /// The socket of its daemon.
    pub socket: &'a Path,
    /// Its path, or a unique suffix of it.
    pub path: &'a str,
}

/// The options of `woodward attach`.
pub struct AttachOptions {
    pub read_only: bool,
    pub control_keys: bool,
    /// A line to type instead of standard input.
    pub send: Option<Vec<u8>>,
    pub timeout: Option<Duration>,
}

/// The options of `woodward exec`.
pub struct ExecOptions {
    pub command: Vec<String>,
    pub no_tty: bool,
    pub timeout: Option<Duration>,
}

/// Runs `woodward attach`, and returns its exit code.
pub fn attach(service: &Service<'_>, options: AttachOptions) -> Result<u8, Failure> {
    let AttachOptions { read_only, control_keys, send, timeout } = options;
    let is_sending = send.is_some();
    let on_terminal = send.is_none() && is_interactive();
    let deadline = timeout.or(is_sending.then_some(SEND_TIMEOUT)).map(|time| clock::now() + time);

    let window_size = || if on_terminal { WindowSize::of(io::stdout()) } else { None };

    let mut request = AttachRequest {
        mode: if read_only { AttachMode::Watch } else { AttachMode::Type },
        size: window_size(),
        control_keys,
        strict: !on_terminal && !read_only,
        no_screen: is_sending,
    };
    let mut connection =
        Connection::open(service, Action::Attach, Frame::json(frame::REQUEST, &request), deadline)?;

    let mut client = Client::new(on_terminal, deadline)?;
    client.is_console = true;
    client.is_silent = is_sending;
    client.reads_input = on_terminal || !(read_only || is_sending);
    client.discards_input = read_only;
    if on_terminal {
        let how = if read_only { ", read-only" } else { "" };
        client.notice(&format!("attached to {}{how}; Ctrl-] detaches", connection.path));
    }

    if let Some(mut line) = send {
        if !line.ends_with(b"\n") {
            line.push(b'\r');
        }
        connection.send(&Frame::new(frame::INPUT, line));
        connection.send(&Frame::new(frame::END, []));
    }

    loop {
        match client.run(&mut connection)? {
            Ending::Exit(code) => return Ok(code),
            Ending::TimedOut => {
                let what = if request.strict { "finish typing into" } else { "stay attached to" };
                return Err(timed_out(&format!("{what} {}", connection.path)));
            }
            // Input may have been lost, which only an operator at a terminal can see and correct.
            Ending::Disconnected if request.strict => {
                return Err(disconnected(&format!("type into {}", connection.path)));
            }
            Ending::Disconnected => {}
        }

        client.notice("lost the connection to the daemon; waiting for the next one to start");
        if connection.unacknowledged > 0 {
            client.notice("the most recent input may not have been sent");
        }

        if !read_only {
            request.mode = if client.is_typist { AttachMode::Type } else { AttachMode::Wait };
        }
        request.size = window_size();
        request.no_screen = true;
        let path = std::mem::take(&mut connection.path);
        connection =
            match client.reconnect(&Service { socket: service.socket, path: &path }, &request)? {
                Ok(connection) => connection,
                Err(code) => return Ok(code),
            };
        client.notice("attached again");
    }
}

/// Runs `woodward exec`, and returns the exit code of the command.
pub fn exec(service: &Service<'_>, options: ExecOptions) -> Result<u8, Failure> {
    let deadline = options.timeout.map(|time| clock::now() + time);
    let on_terminal = !options.no_tty && is_interactive();
    let terminal = on_terminal.then(|| ClientTerminal {
        size: WindowSize::of(io::stdout()).unwrap_or_default(),
        term: std::env::var("TERM").ok(),
    });
    let request = Frame::json(frame::REQUEST, &ExecRequest { command: options.command, terminal });
    if request.payload.len() > frame::MAX_PAYLOAD {
        let limit = frame::MAX_PAYLOAD >> 10;
        return Err(Failure::usage(format!(
            "cannot run the command: it is longer than {limit} KiB"
        )));
    }
    let mut connection = Connection::open(service, Action::Exec, request, deadline)?;
    let what = format!("finish the command in {}", connection.path);
    match Client::new(on_terminal, deadline)?.run(&mut connection)? {
        Ending::Exit(code) => Ok(code),
        Ending::TimedOut => Err(timed_out(&what)),
        Ending::Disconnected => Err(disconnected(&what)),
    }
}

fn timed_out(what: &str) -> Failure {
    Failure::new(Code::TryAgain, format!("cannot {what}: the timeout has expired"))
}

fn disconnected(what: &str) -> Failure {
    Failure::new(Code::TryAgain, format!("cannot {what}: lost the connection to the daemon"))
}

/// A connection on which the daemon has accepted a request.
struct Connection {
    stream: UnixStream,
    received: Vec<u8>,
    /// The full path of the service.
    path: String,
    /// The number of `INPUT` frames that have not been acknowledged.
    unacknowledged: usize,
    /// The input that waits for acknowledgements.
    unsent: VecDeque<u8>,
}

impl Connection {
    fn open(
        service: &Service<'_>,
        action: Action,
        request: Frame,
        deadline: Option<Time>,
    ) -> Result<Connection, Failure> {
        let at = service.socket.display();
        let connected = UnixStream::connect(service.socket)
            .and_then(|stream| check_listener(service.socket, stream));
        let stream = connected.map_err(|error| {
            let is_denied = error.kind() == io::ErrorKind::PermissionDenied;
            let code = if is_denied { Code::NotPermitted } else { Code::NoDaemon };
            Failure::new(code, format!("cannot reach a daemon at {at}: {error}"))
        })?;
        let mut connection = Connection {
            stream,
            received: Vec::new(),
            path: String::new(),
            unacknowledged: 0,
            unsent: VecDeque::new(),
        };

        let left = deadline.map_or(RESPONSE_TIMEOUT, |deadline| deadline.since(clock::now()));
        match connection.handshake(
            action,
            service.path,
            &request,
            left.clamp(RETRY_DELAY, RESPONSE_TIMEOUT),
        ) {
            Ok(Ok(())) => Ok(connection),
            Ok(Err(problem)) => Err(problem),
            Err(error) => Err(Failure::new(
                Code::TryAgain,
                format!("no response from the daemon at {at}: {error}"),
            )),
        }
    }

    /// Upgrades the connection and sends the request. The inner error is the daemon's refusal.
    fn handshake(
        &mut self,
        action: Action,
        path: &str,
        request: &Frame,
        within: Duration,
    ) -> io::Result<Result<(), Failure>> {
        self.stream.set_read_timeout(Some(within))?;
        let uri = match action {
            Action::Attach => requests::Attach::of(path).uri(),
            Action::Exec => requests::Exec::of(path).uri(),
        };
        let response = self.upgrade(with_requester(&uri).unwrap_or(uri), within)?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Ok(Err(serde_json::from_slice(response.body())?));
        }

        self.stream.write_all(&request.encode())?;
        loop {
            match Frame::take(&mut self.received)? {
                Some(frame) if frame.kind == frame::PROBLEM => return Ok(Err(frame.parse()?)),
                Some(frame) if frame.kind == frame::ACCEPTED => {
                    self.path = String::from_utf8_lossy(&frame.payload).into_owned();
                    return Ok(Ok(()));
                }
                Some(_) => {}
                None => self.receive()?,
            }
        }
    }

    /// Asks for the upgrade. The daemon sends no frame before it has the request, so hyper cannot
    /// have read one.
    fn upgrade(&self, uri: String, within: Duration) -> io::Result<Response<Bytes>> {
        let request = Request::post(uri)
            .header(header::HOST, "woodward")
            .header(header::CONNECTION, "upgrade")
            .header(header::UPGRADE, PROTOCOL)
            .body(Bytes::new())
            .map_err(io::Error::other)?;

        self.stream.set_nonblocking(true)?;
        let register = || tokio::net::UnixStream::from_std(self.stream.try_clone()?);
        let response = exchange(register, request, MAX_RESPONSE, Some(within))?;
        self.stream.set_nonblocking(false)?;
        Ok(response)
    }

    fn receive(&mut self) -> io::Result<()> {
        let mut piece = [0; PIECE];
        match self.stream.read(&mut piece) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(length) => self.received.extend_from_slice(&piece[..length]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                return Err(io::ErrorKind::TimedOut.into());
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Sends as much of the waiting input as the daemon has room for.
    fn send_input(&mut self) {
        while self.unacknowledged < INPUT_WINDOW && !self.unsent.is_empty() {
            let keys: Vec<u8> = self.unsent.drain(..self.unsent.len().min(PIECE)).collect();
            self.send(&Frame::new(frame::INPUT, keys));
        }
    }

    fn send(&mut self, frame: &Frame) {
        if frame.kind == frame::INPUT {
            self.unacknowledged += 1;
        }
        // If the daemon has closed the connection, its last frames are still to be read, and they
        // say why.
        let _ = self.stream.write_all(&frame.encode());
    }
}

/// The reason why a client stops using a connection.
enum Ending {
    Exit(u8),
    TimedOut,
    Disconnected,
}

/// The local side of a stream, which outlives a connection.
struct Client {
    raw_mode: Option<RawMode>,
    deadline: Option<Time>,
    shown: ShownOutput,
    is_console: bool,
    is_typist: bool,
    /// Whether output and notices are not shown.
    is_silent: bool,
    reads_input: bool,
    /// Whether input is read only to find the key that detaches.
    discards_input: bool,
    /// Set when the operator has pressed the key that detaches. It is the time until which earlier
    /// input is still delivered.
    detaches_by: Option<Time>,
}

impl Client {
    fn new(on_terminal: bool, deadline: Option<Time>) -> Result<Client, Failure> {
        let cannot =
            |error| Failure::new(Code::Failed, format!("cannot set up the terminal: {error}"));
        Ok(Client {
            raw_mode: on_terminal.then(RawMode::enter).transpose().map_err(cannot)?,
            deadline,
            shown: ShownOutput::default(),
            is_console: false,
            is_typist: false,
            is_silent: false,
            reads_input: true,
            discards_input: false,
            detaches_by: None,
        })
    }

    /// Relays between the connection and the standard streams until one of them ends.
    fn run(&mut self, connection: &mut Connection) -> Result<Ending, Failure> {
        let invalid = |error| {
            Failure::new(Code::TryAgain, format!("cannot parse the daemon's response: {error}"))
        };
        loop {
            while let Some(frame) = Frame::take(&mut connection.received).map_err(invalid)? {
                let written = match frame.kind {
                    frame::OUTPUT => self.show(&frame.payload),
                    frame::ERRORS => io::stderr().write_all(&frame.payload),
                    frame::EXIT => return Ok(Ending::Exit(frame.parse().map_err(invalid)?)),
                    frame::PROBLEM => {
                        return Err(frame.parse::<Failure>().map_err(invalid)?);
                    }
                    kind => {
                        match kind {
                            frame::ACK => {
                                connection.unacknowledged =
                                    connection.unacknowledged.saturating_sub(1)
                            }
                            frame::TYPIST => self.is_typist = frame.parse().map_err(invalid)?,
                            frame::NOTICE => self.notice(&String::from_utf8_lossy(&frame.payload)),
                            _ => {}
                        }
                        Ok(())
                    }
                };

                match written {
                    Ok(()) => {}
                    // The reader has gone away, as with `| head`. A local command would die of
                    // SIGPIPE.
                    Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                        let is_watching = self.is_console && self.discards_input;
                        return Ok(Ending::Exit(if is_watching {
                            0
                        } else {
                            128 + libc::SIGPIPE as u8
                        }));
                    }
                    Err(error) => {
                        return Err(Failure::new(
                            Code::Failed,
                            format!("cannot write the output: {error}"),
                        ));
                    }
                }
            }

            connection.send_input();
            if self.detaches_by.is_some() && connection.unacknowledged == 0 {
                return Ok(self.detach());
            }
            match self.wait(Some(&mut *connection), self.detaches_by.or(self.deadline))? {
                Some(Ending::TimedOut | Ending::Disconnected) if self.detaches_by.is_some() => {
                    let message = format!(
                        "cannot finish typing into {}: detached before it had read all input",
                        connection.path
                    );
                    return Err(Failure::new(Code::TryAgain, message));
                }
                Some(ending) => return Ok(ending),
                None => {}
            }
        }
    }

    fn detach(&mut self) -> Ending {
        self.restore_modes();
        self.notice("detached");
        Ending::Exit(0)
    }

    /// Connects to the next daemon. The inner error is the exit code if the operator leaves first.
    fn reconnect(
        &mut self,
        service: &Service<'_>,
        request: &AttachRequest,
    ) -> Result<Result<Connection, u8>, Failure> {
        let give_up = clock::now() + RECONNECT_TIMEOUT;
        let give_up = self.deadline.map_or(give_up, |deadline| deadline.min(give_up));
        loop {
            // Input is discarded until it pauses, so that the next daemon does not get the end of a
            // paste.
            let mut until = clock::now() + RETRY_DELAY;
            loop {
                match self.wait(None, Some(until))? {
                    Some(Ending::Exit(code)) => return Ok(Err(code)),
                    Some(_) => break,
                    None if clock::now() < until => until = clock::now() + RETRY_DELAY,
                    None => {}
                }
            }
            match Connection::open(
                service,
                Action::Attach,
                Frame::json(frame::REQUEST, request),
                Some(give_up),
            ) {
                Err(failure)
                    if matches!(failure.code, Code::NoDaemon | Code::TryAgain)
                        && clock::now() < give_up => {}
                opened => return opened.map(Ok),
            }
        }
    }

    /// Waits for data from the daemon, for input or for a signal, and handles the last two. Without
    /// a connection, input is discarded.
    fn wait(
        &mut self,
        mut connection: Option<&mut Connection>,
        until: Option<Time>,
    ) -> Result<Option<Ending>, Failure> {
        let left = until.map(|until| until.since(clock::now()));
        if left.is_some_and(|left| left.is_zero()) {
            return Ok(Some(Ending::TimedOut));
        }

        let has_room =
            connection.as_ref().is_none_or(|connection| connection.unacknowledged < INPUT_WINDOW);
        // The key that detaches must work even if the service has stopped reading.
        let may_detach = self.is_console
            && self.raw_mode.is_some()
            && connection.as_ref().is_none_or(|connection| connection.unsent.len() < MAX_UNSENT);
        let stdin = io::stdin();
        let sources = [
            connection.as_ref().map(|connection| connection.stream.as_fd()),
            (self.reads_input && (has_room || may_detach)).then(|| stdin.as_fd()),
            self.raw_mode.as_ref().map(|raw| raw.signals.fd()),
        ];

        let mut polled: Vec<PollFd> =
            sources.iter().flatten().map(|fd| PollFd::new(*fd, PollFlags::POLLIN)).collect();
        // `poll` counts whole milliseconds, and must not return before the deadline.
        let left = left.map(|left| left + Duration::from_millis(1));
        let timeout = left.map_or(PollTimeout::NONE, |left| {
            PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX)
        });
        match poll(&mut polled, timeout) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => {
                return Err(Failure::new(Code::Failed, format!("cannot wait for input: {error}")));
            }
        }
        let mut results = polled.iter().map(|fd| fd.any().unwrap_or(true));
        let [has_data, has_input, has_signal] =
            sources.map(|fd| fd.is_some() && results.next() == Some(true));

        let signal = match &self.raw_mode {
            Some(raw) if has_signal => raw.signals.receive().ok(),
            _ => None,
        };
        match (signal.map(i32::from), &mut connection, WindowSize::of(io::stdout())) {
            (Some(libc::SIGWINCH), Some(connection), Some(size)) => {
                connection.send(&Frame::json(frame::RESIZE, &size))
            }
            (Some(libc::SIGWINCH) | None, _, _) => {}
            (Some(number), _, _) => return Ok(Some(Ending::Exit(128 + number as u8))),
        }

        if has_input && let Some(ending) = self.forward_input(connection.as_deref_mut())? {
            return Ok(Some(ending));
        }
        let is_closed =
            has_data && connection.is_some_and(|connection| connection.receive().is_err());
        Ok(is_closed.then_some(Ending::Disconnected))
    }

    fn forward_input(
        &mut self,
        connection: Option<&mut Connection>,
    ) -> Result<Option<Ending>, Failure> {
        let mut piece = [0; PIECE];
        let length = match nix::unistd::read(io::stdin(), &mut piece) {
            Ok(length) => length,
            Err(Errno::EINTR | Errno::EAGAIN) => return Ok(None),
            // `nohup` leaves a standard input that is open only for writing.
            Err(Errno::EBADF | Errno::EIO) => 0,
            Err(error) => {
                return Err(Failure::new(
                    Code::Failed,
                    format!("cannot read standard input: {error}"),
                ));
            }
        };

        let on_terminal = self.raw_mode.is_some();
        if length == 0 && on_terminal {
            return Ok(Some(Ending::Exit(128 + libc::SIGHUP as u8)));
        }

        let can_detach = self.is_console && on_terminal;
        let detach =
            if can_detach { piece[..length].iter().position(|key| *key == DETACH) } else { None };
        let keys = &piece[..detach.unwrap_or(length)];
        let is_connected = connection.is_some();
        match connection {
            Some(connection) if length == 0 => {
                self.reads_input = false;
                connection.send(&Frame::new(frame::END, []));
            }
            _ if keys.is_empty() => {}
            _ if self.discards_input => {
                self.notice("input not sent: this client is read-only; press Ctrl-] to detach")
            }
            Some(connection) => connection.unsent.extend(keys),
            None => self.notice("input not sent: no daemon is connected; press Ctrl-] to detach"),
        }

        if detach.is_some() {
            self.reads_input = false;
            self.detaches_by = Some(clock::now() + DETACH_TIMEOUT);
            if !is_connected {
                return Ok(Some(self.detach()));
            }
        }
        Ok(None)
    }

    fn show(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.is_silent {
            return Ok(());
        }
        if self.raw_mode.is_some() {
            self.shown.push(bytes);
        }
        let mut stdout = io::stdout().lock();
        stdout.write_all(bytes).and_then(|()| stdout.flush())
    }

    /// Prints a message from woodward on a line of its own.
    fn notice(&mut self, text: &str) {
        let text = woodward_host::record::format::printable(text);
        let text = if self.is_console { format!("[woodward: {text}]") } else { text.into_owned() };
        match self.raw_mode {
            _ if self.is_silent => {}
            None => print_stderr(text),
            Some(_) => {
                let line = format!(
                    "{}{text}\r\n",
                    if self.shown.is_at_line_start() { "" } else { "\r\n" }
                );
                self.shown.push(line.as_bytes());
                print_stderr_unfiltered(&line);
            }
        }
    }

    /// Undoes what a full-screen program has changed on the operator's terminal.
    fn restore_modes(&mut self) {
        let reset = self.shown.reset_modes();
        // The terminal may have been hung up.
        let _ = self.show(&reset);
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.restore_modes();
    }
}
