//! The daemon's side of the stream, from the first frame on.
//!
//! Reading, typing and writing run concurrently, so that neither a slow client nor a process that
//! does not read its input holds up the other direction.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::sync::{Mutex, mpsc};
use woodward_host::os::channels::terminal::{Nonblocking, WindowSize};
use woodward_model::util::report::{Code, Failure};
use woodward_runtime::{AttachMode, Attachment, ConsoleEvent, Execution, Handle, Streams, Who};

use super::frame::{self, Frame};
use super::{AttachRequest, ExecRequest, INPUT_WINDOW};

/// How long a client has to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a client has to disconnect after the last frame.
const LINGER: Duration = Duration::from_secs(10);
/// The interval at which a client of a stopped service checks that the service still has a console.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of bytes of a command's output that are read at once.
const PIECE: usize = 64 << 10;
/// The number of reads after a command has exited. Its background processes could write forever.
const LAST_PIECES: usize = 32;
/// A client at a terminal that sends this many bytes at once is pasting.
const MIN_PASTE: usize = 32;
/// A paste is over when no input has arrived for this time.
const PASTE_GAP: Duration = Duration::from_secs(1);
/// The keys that would interrupt, end, suspend or abort a service, with their names.
const CONTROL_KEYS: [(u8, &str); 4] =
    [(0x03, "Ctrl-C"), (0x04, "Ctrl-D"), (0x1a, "Ctrl-Z"), (0x1c, "Ctrl-\\")];

/// What a client wants to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Attach,
    Exec,
}

/// A request that the HTTP server has accepted.
pub(super) struct Session {
    pub handle: Handle,
    pub action: Action,
    /// The full path of the service.
    pub path: String,
    pub who: Who,
    /// Whether the client may run commands and type. Otherwise it may only watch a console.
    pub is_trusted: bool,
}

/// The reason why a stream ends early.
enum Abort {
    Disconnected,
    Failed(Failure),
}

impl From<io::Error> for Abort {
    fn from(error: io::Error) -> Abort {
        match error.kind() {
            io::ErrorKind::InvalidData => {
                Abort::Failed(Failure::usage(format!("cannot read the request: {error}")))
            }
            _ => Abort::Disconnected,
        }
    }
}

impl From<Failure> for Abort {
    fn from(failure: Failure) -> Abort {
        Abort::Failed(failure)
    }
}

struct Reader {
    half: ReadHalf<TokioIo<Upgraded>>,
    received: Vec<u8>,
}

impl Reader {
    async fn next(&mut self) -> io::Result<Frame> {
        loop {
            if let Some(frame) = Frame::take(&mut self.received)? {
                return Ok(frame);
            }
            self.received.reserve(4 << 10);
            if self.half.read_buf(&mut self.received).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    async fn request<T: DeserializeOwned>(&mut self) -> Result<T, Abort> {
        let frame = tokio::time::timeout(REQUEST_TIMEOUT, self.next())
            .await
            .map_err(|_| Abort::Disconnected)??;
        let invalid = |why: &dyn std::fmt::Display| {
            Failure::usage(format!("cannot read the request: {why}")).into()
        };
        match frame.kind {
            frame::REQUEST => frame.parse().map_err(|error| invalid(&error)),
            _ => Err(invalid(&"the first frame is not a request")),
        }
    }

    /// Handles frames until the client disconnects. Input goes to `input`, where `None` marks its
    /// end.
    async fn dispatch(
        &mut self,
        input: mpsc::Sender<Option<Vec<u8>>>,
        resize: impl Fn(WindowSize),
    ) -> Result<Infallible, Abort> {
        loop {
            let frame = self.next().await?;
            // A send fails if the process no longer takes input, which is then discarded.
            match frame.kind {
                frame::INPUT => {
                    let _ = input.send(Some(frame.payload)).await;
                }
                frame::END => {
                    let _ = input.send(None).await;
                }
                frame::RESIZE => resize(frame.parse()?),
                _ => {}
            }
        }
    }
}

type Sink = WriteHalf<TokioIo<Upgraded>>;

/// The sending half. It keeps what it has not sent yet, so a cancelled send cannot leave half a
/// frame.
struct Writer(Mutex<(Sink, Vec<u8>)>);

impl Writer {
    async fn send(&self, frame: Frame) -> io::Result<()> {
        let mut locked = self.0.lock().await;
        let (half, unsent) = &mut *locked;
        unsent.extend(frame.encode());
        while !unsent.is_empty() {
            match half.write(unsent).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => {
                    unsent.drain(..written);
                }
            }
        }
        half.flush().await
    }
}

impl Session {
    /// Serves a connection that has been upgraded.
    pub(super) async fn serve(self, connection: Upgraded) {
        let (reading, writing) = tokio::io::split(TokioIo::new(connection));
        let mut reader = Reader { half: reading, received: Vec::new() };
        let writer = Writer(Mutex::new((writing, Vec::new())));
        let outcome = match self.action {
            Action::Attach => attach(self, &mut reader, &writer).await,
            Action::Exec => exec(self, &mut reader, &writer).await,
        };
        let last = match outcome {
            Ok(code) => Frame::json(frame::EXIT, &code),
            Err(Abort::Failed(failure)) => Frame::json(frame::PROBLEM, &failure),
            Err(Abort::Disconnected) => return,
        };
        if writer.send(last).await.is_ok() && writer.0.lock().await.0.shutdown().await.is_ok() {
            // Closing a socket that has unread input resets it, and a relay could then drop the
            // last frames.
            let _ = tokio::time::timeout(
                LINGER,
                tokio::io::copy(&mut reader.half, &mut tokio::io::sink()),
            )
            .await;
        }
    }
}

fn not_permitted(what: &str, session: &Session) -> Abort {
    let message = format!("cannot {what} {}: access denied for {}", session.path, session.who.by);
    Failure::new(Code::NotPermitted, message)
        .hint("run the command as woodward's user or as root")
        .into()
}

async fn attach(session: Session, reader: &mut Reader, writer: &Writer) -> Result<u8, Abort> {
    let request: AttachRequest = reader.request().await?;
    if request.mode != AttachMode::Watch && !session.is_trusted {
        return Err(not_permitted("type into", &session));
    }
    let Session { handle, path, who, .. } = session;
    let (attachment, screen, events) =
        handle.attach(&path, request.mode, request.size, who).await?;
    writer.send(Frame::new(frame::ACCEPTED, path.as_str())).await?;
    if !request.no_screen {
        for piece in screen.chunks(PIECE) {
            writer.send(Frame::new(frame::OUTPUT, piece)).await?;
        }
    }
    if !attachment.has_terminal() && !request.strict {
        writer
            .send(Frame::new(
                frame::NOTICE,
                format!("{path} is not running; waiting for it to start"),
            ))
            .await?;
    }
    let (sender, input) = mpsc::channel(INPUT_WINDOW + 1);
    let Err(abort) = tokio::select! {
        ended = reader.dispatch(sender, |size| attachment.resize(size)) => ended,
        ended = show_console(&attachment, events, writer) => ended,
        ended = watch_for_removal(&handle, &path, &attachment) => ended,
        typed = type_input(&attachment, &path, &request, input, writer) => return typed.map(|()| 0),
    };
    Err(abort)
}

/// Sends the console's output and notices to the client.
async fn show_console(
    attachment: &Attachment,
    mut events: broadcast::Receiver<ConsoleEvent>,
    writer: &Writer,
) -> Result<Infallible, Abort> {
    let mut was_typist = None;
    loop {
        let is_typist = attachment.is_typist();
        if was_typist.replace(is_typist) != Some(is_typist) {
            writer.send(Frame::json(frame::TYPIST, &is_typist)).await?;
        }
        let frame = match events.recv().await {
            Ok(ConsoleEvent::Output(bytes)) => Frame::new(frame::OUTPUT, &*bytes),
            Ok(ConsoleEvent::Notice(_, except)) if except == Some(attachment.number()) => continue,
            Ok(ConsoleEvent::Notice(text, _)) => Frame::new(frame::NOTICE, &*text),
            Err(RecvError::Lagged(_)) => {
                // Continue with the newest output. The oldest that is left would be overtaken again
                // at once.
                events = events.resubscribe();
                Frame::new(frame::NOTICE, "output was skipped because this client reads too slowly")
            }
            Err(RecvError::Closed) => return Err(Abort::Disconnected),
        };
        writer.send(frame).await?;
    }
}

/// Fails when an apply has removed the service or its console.
async fn watch_for_removal(
    handle: &Handle,
    path: &str,
    attachment: &Attachment,
) -> Result<Infallible, Abort> {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        // A daemon that is stopping may have a successor, to which the client attaches again.
        if !attachment.has_terminal()
            && let Err(failure) = handle.check_console(path).await
            && failure.code != Code::TryAgain
        {
            return Err(failure.into());
        }
    }
}

/// Types the client's input, and returns at its end.
async fn type_input(
    attachment: &Attachment,
    path: &str,
    request: &AttachRequest,
    mut input: mpsc::Receiver<Option<Vec<u8>>>,
    writer: &Writer,
) -> Result<(), Abort> {
    let cannot = |why: &str| Failure::new(Code::Failed, format!("cannot type into {path}: {why}"));
    let filtered =
        |key: &u8| CONTROL_KEYS.iter().find(|(control, _)| control == key && !request.control_keys);

    while let Some(mut keys) = input.recv().await.ok_or(Abort::Disconnected)? {
        if let Some((_, name)) = keys.iter().find_map(filtered) {
            if request.strict {
                return Err(cannot(&format!("{name} is filtered"))
                    .hint("add --control-keys to send it")
                    .into());
            }
            let text = format!(
                "{name} was not sent. Press Ctrl-] to detach, or attach with --control-keys to allow {name}"
            );
            writer.send(Frame::new(frame::NOTICE, text)).await?;
            keys.retain(|key| filtered(key).is_none());
        }

        let is_batch = request.strict || keys.len() >= MIN_PASTE;
        match attachment.type_keys(&keys, is_batch).await {
            Err(why) if request.strict => return Err(cannot(&why).into()),
            Err(why) if is_batch => {
                // A paste that went on after a gap would begin in the middle of a command.
                writer
                    .send(Frame::new(
                        frame::NOTICE,
                        format!("the rest of the paste was not sent: {why}"),
                    ))
                    .await?;
                while let Ok(next) = tokio::time::timeout(PASTE_GAP, input.recv()).await {
                    if next.ok_or(Abort::Disconnected)?.is_none() {
                        return Ok(());
                    }
                    writer.send(Frame::new(frame::ACK, [])).await?;
                }
            }
            Err(why) if !keys.is_empty() => {
                writer.send(Frame::new(frame::NOTICE, format!("not sent: {why}"))).await?
            }
            _ => {}
        }

        writer.send(Frame::new(frame::ACK, [])).await?;
    }
    Ok(())
}

async fn exec(session: Session, reader: &mut Reader, writer: &Writer) -> Result<u8, Abort> {
    let ExecRequest { command, terminal } = reader.request().await?;
    if !session.is_trusted {
        return Err(not_permitted("run a command in", &session));
    }

    let Session { handle, path, who, .. } = session;
    let Execution { streams, mut process } = handle.execute(&path, command, terminal, who).await?;
    let (pty, stdin, pipes) = match streams {
        Streams::Terminal(pty) => (Some(pty), None, None),
        Streams::Pipes { input, output, errors } => (None, Some(input), Some((output, errors))),
    };
    let master = pty.as_ref().map(|pty| &pty.master);
    let output = master.or(pipes.as_ref().map(|(output, _)| output));
    let errors = pipes.as_ref().map(|(_, errors)| errors);

    let (exited, has_exited) = tokio::sync::watch::channel(false);
    let mut finished = None;
    let (sender, input) = mpsc::channel(INPUT_WINDOW + 1);
    let run = async {
        writer.send(Frame::new(frame::ACCEPTED, path.as_str())).await?;
        let wait = async {
            finished = Some(process.wait().await);
            exited.send_replace(true);
            Ok(())
        };
        let copy = |from, kind| copy_output(from, kind, has_exited.clone(), writer);
        let resize = |size| {
            if let Some(pty) = &pty {
                pty.resize(size);
            }
        };
        tokio::select! {
            ended = reader.dispatch(sender, resize) => ended.map(drop),
            ended = copy_input(input, stdin, master, writer) => ended.map(drop),
            done = async { tokio::try_join!(wait, copy(output, frame::OUTPUT), copy(errors, frame::ERRORS)) } => {
                done.map(drop)
            }
        }
    };

    let ran: Result<(), Abort> = run.await;
    let Some(finished) = finished else {
        // Closing the streams first hangs up the terminal, which also reaches a shell's foreground
        // job.
        drop((pty, pipes));
        process.hang_up().await;
        return ran.and(Err(Abort::Disconnected));
    };

    ran?;
    if let Some(error) = finished.error {
        writer.send(Frame::new(frame::NOTICE, error)).await?;
    }
    Ok(finished.code)
}

/// Writes the client's input to a command's pipe or terminal. The pipe is closed at the end of the
/// input.
async fn copy_input(
    mut input: mpsc::Receiver<Option<Vec<u8>>>,
    mut pipe: Option<Nonblocking>,
    terminal: Option<&Nonblocking>,
    writer: &Writer,
) -> Result<Infallible, Abort> {
    loop {
        let Some(bytes) = input.recv().await.ok_or(Abort::Disconnected)? else {
            pipe = None;
            continue;
        };
        // Without an acknowledgement, the client stops reading input that the command no longer
        // takes.
        if let Some(target) = pipe.as_ref().or(terminal)
            && target.write_all(&bytes).await.is_ok()
        {
            writer.send(Frame::new(frame::ACK, [])).await?;
        }
    }
}

/// Sends one output stream of a command to the client, until it ends or the command has exited.
async fn copy_output(
    from: Option<&Nonblocking>,
    kind: u8,
    mut has_exited: tokio::sync::watch::Receiver<bool>,
    writer: &Writer,
) -> Result<(), Abort> {
    let Some(from) = from else { return Ok(()) };
    let mut piece = vec![0; PIECE];
    loop {
        let read = tokio::select! {
            biased;
            _ = has_exited.changed() => break,
            read = from.when_readable(|| from.try_read(&mut piece)) => read,
        };
        let Ok(length @ 1..) = read else { return Ok(()) };
        writer.send(Frame::new(kind, &piece[..length])).await?;
        tokio::task::yield_now().await;
    }
    for _ in 0..LAST_PIECES {
        let Ok(length @ 1..) = from.try_read(&mut piece) else { break };
        writer.send(Frame::new(kind, &piece[..length])).await?;
    }
    Ok(())
}
