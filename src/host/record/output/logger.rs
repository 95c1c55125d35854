//! The logger: one thread that reads the output of all children. It sleeps while there is none.
//!
//! It only ever waits for output. Every destination that may be slow has its own sink thread.

use std::collections::{HashMap, HashSet};
use std::io;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::eventfd::{EfdFlags, EventFd};
use tokio::sync::oneshot;
use woodward_model::util::sync::Locked;

use super::line_splitter::{LineSplitter, PollResult};
use super::pacing::{Pacing, TARGET_FILL};
use crate::os::clock;

/// The epoll token of the eventfd that wakes the thread.
const WAKER_TOKEN: u64 = 0;
/// The number of chunks that are processed for one child before the next child gets its turn.
const PIECES_PER_TURN: usize = 16;

/// A handle to the logger thread. The thread exits when this is dropped.
pub(in crate::record) struct Logger {
    commands: Mutex<Sender<Command>>,
    waker: Arc<Waker>,
}

/// Wakes the logger thread when there are commands.
struct Waker {
    event: EventFd,
    is_pending: AtomicBool,
}

enum Command {
    Add(Box<LineSplitter>),
    Remove(u64),
    Then(Box<dyn FnOnce() + Send>),
    Poll(u64),
    PollAll,
    PollBlocked,
    Drain(HashSet<u64>, oneshot::Sender<()>),
    Settle(oneshot::Sender<()>),
    Exit,
}

impl std::fmt::Debug for Logger {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Logger")
    }
}

impl Logger {
    /// Starts the thread.
    pub(in crate::record) fn start() -> io::Result<Logger> {
        let (sender, commands) = channel();
        let event =
            EventFd::from_value_and_flags(0, EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        let waker = Arc::new(Waker { event, is_pending: AtomicBool::new(false) });
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        epoll.add(&waker.event, EpollEvent::new(EpollFlags::EPOLLIN, WAKER_TOKEN))?;
        let mut thread = LoggerThread {
            epoll,
            waker: waker.clone(),
            commands,
            splitters: HashMap::new(),
            backlogged: HashSet::new(),
            unwatched: HashSet::new(),
            with_deadline: HashSet::new(),
            draining: Vec::new(),
            settling: Vec::new(),
        };
        let name = "woodward-logger".to_owned();
        std::thread::Builder::new().name(name).stack_size(256 << 10).spawn(move || thread.run())?;
        Ok(Logger { commands: Mutex::new(sender), waker })
    }

    /// Starts reading another pipe.
    pub(in crate::record) fn add(&self, splitter: LineSplitter) {
        self.send(Command::Add(Box::new(splitter)));
    }

    /// Reads the remaining output of a pipe, and then stops reading it.
    pub(in crate::record) fn remove(&self, token: u64) {
        self.send(Command::Remove(token));
    }

    /// Calls `action` on the logger's thread, after the pipes that were removed so far have been
    /// read.
    pub(in crate::record) fn then(&self, action: impl FnOnce() + Send + 'static) {
        self.send(Command::Then(Box::new(action)));
    }

    /// Polls one pipe, because a generation has started or exited.
    pub(in crate::record) fn poll(&self, token: u64) {
        self.send(Command::Poll(token));
    }

    /// Polls all pipes, because the keeper has handed them back after draining them.
    pub(in crate::record) fn poll_all(&self) {
        self.send(Command::PollAll);
    }

    /// Polls the pipes that wait for a sink, because a full sink has space again.
    pub(in crate::record) fn poll_blocked(&self) {
        self.send(Command::PollBlocked);
    }

    /// Resolves when the output so far of these pipes has been split into lines, even if other
    /// children keep writing.
    pub(in crate::record) fn drain(&self, tokens: HashSet<u64>) -> oneshot::Receiver<()> {
        let (done, read) = oneshot::channel();
        self.send(Command::Drain(tokens, done));
        read
    }

    /// Resolves when all output so far has been split into lines and passed to the sinks.
    pub(in crate::record) fn settled(&self) -> oneshot::Receiver<()> {
        let (done, settled) = oneshot::channel();
        self.send(Command::Settle(done));
        settled
    }

    fn send(&self, command: Command) {
        // Sending fails only if the thread has exited, and then there is nothing to do.
        let _ = self.commands.locked().send(command);
        if !self.waker.is_pending.swap(true, Ordering::AcqRel) {
            let _ = self.waker.event.write(1);
        }
    }
}

impl Drop for Logger {
    fn drop(&mut self) {
        self.send(Command::Exit);
    }
}

struct LoggerThread {
    epoll: Epoll,
    waker: Arc<Waker>,
    commands: Receiver<Command>,
    /// The splitters are boxed, because a hash table allocates up to twice as many slots as it
    /// uses.
    splitters: HashMap<u64, Box<LineSplitter>>,
    /// The pipes that may have had more output when their turn ended.
    backlogged: HashSet<u64>,
    /// The backlogged pipes that have been taken out of the epoll set. They are polled in every
    /// turn anyway, and a watched pipe makes each write of the service slower.
    unwatched: HashSet<u64>,
    /// The pipes that have a deadline: they have losses to report, or wait for a full sink.
    with_deadline: HashSet<u64>,
    /// The pending drain requests, each with the pipes that it still waits for.
    draining: Vec<(HashSet<u64>, oneshot::Sender<()>)>,
    settling: Vec<oneshot::Sender<()>>,
}

/// Adds a pipe to the epoll set, which also reports output that is already in the pipe.
fn watch(epoll: &Epoll, splitter: &LineSplitter) {
    // Use edge triggering, so that a FIFO that the keeper is responsible for does not keep this
    // thread awake.
    let event = EpollEvent::new(EpollFlags::EPOLLIN | EpollFlags::EPOLLET, splitter.source.token);
    // This fails only if the kernel is out of memory. The pipe is then read only when a generation
    // starts or exits.
    let _ = epoll.add(splitter.source.reader.locked().pipe.reader(), event);
}

impl LoggerThread {
    fn run(&mut self) {
        let mut events = [EpollEvent::empty(); 64];
        let mut pacing = Pacing::default();
        loop {
            let found = match self.epoll.wait(&mut events, self.timeout()) {
                Ok(found) => found,
                Err(Errno::EINTR) => 0,
                Err(_) => return,
            };

            let mut ready: HashSet<u64> = std::mem::take(&mut self.backlogged);
            ready.extend(
                events[..found].iter().map(EpollEvent::data).filter(|token| *token != WAKER_TOKEN),
            );
            let has_commands = events[..found].iter().any(|event| event.data() == WAKER_TOKEN);
            if has_commands && !self.handle_commands(&mut ready) {
                return;
            }
            if ready.is_empty()
                && !has_commands
                && !self.settling.is_empty()
                && !self.is_waiting_for_sink()
            {
                self.settle();
            }

            // A request is answered when the pipes are found empty, which a pause would prevent.
            let may_pause = self.draining.is_empty() && self.settling.is_empty();
            let began = clock::precise();
            let mut fill = 0.0f32;
            let is_paced = may_pause && pacing.is_continuous(began);
            for token in ready {
                fill = fill.max(self.poll_pipe(token, is_paced));
                if !self.backlogged.contains(&token) {
                    for (tokens, _) in &mut self.draining {
                        tokens.remove(&token);
                    }
                }
            }

            for (_, done) in self.draining.extract_if(.., |(tokens, _)| tokens.is_empty()) {
                // The requester may have given up.
                let _ = done.send(());
            }
            self.handle_deadlines();

            let pause = pacing.pause_after(began, clock::precise(), fill);
            if may_pause && !pause.is_zero() {
                self.pause(pause);
            }
        }
    }

    /// Lets output accumulate in the pipes. A command ends the pause early.
    fn pause(&self, duration: Duration) {
        let mut command = [PollFd::new(self.waker.event.as_fd(), PollFlags::POLLIN)];
        let _ = ppoll(&mut command, Some(duration.into()), None);
    }

    /// Returns the epoll timeout, which is infinite unless work or a deadline is pending.
    fn timeout(&self) -> EpollTimeout {
        if !self.backlogged.is_empty() || (!self.settling.is_empty() && !self.is_waiting_for_sink())
        {
            return EpollTimeout::ZERO;
        }
        let times = self
            .with_deadline
            .iter()
            .filter_map(|token| self.splitters.get(token)?.next_deadline());
        let Some(next) = times.min() else { return EpollTimeout::NONE };
        // Add a millisecond so as not to wake up just before the deadline.
        let ms = next.since(clock::now()).as_millis() + 1;
        EpollTimeout::from(u16::try_from(ms).unwrap_or(u16::MAX))
    }

    /// Returns whether any lines wait for a full sink. They will be passed on when it has space, or
    /// dropped after a timeout.
    fn is_waiting_for_sink(&self) -> bool {
        self.with_deadline.iter().any(|token| {
            self.splitters.get(token).is_some_and(|splitter| splitter.waits_for_sink())
        })
    }

    /// Answers the settle requests now that no output is left. Losses are reported first, because
    /// the requester may exit the program.
    fn settle(&mut self) {
        for token in &self.with_deadline {
            if let Some(splitter) = self.splitters.get_mut(token) {
                splitter.report_losses();
            }
        }
        for done in self.settling.drain(..) {
            let _ = done.send(());
        }
    }

    /// Executes the queued commands. Returns `false` if the thread must exit.
    fn handle_commands(&mut self, ready: &mut HashSet<u64>) -> bool {
        let _ = self.waker.event.read();
        self.waker.is_pending.store(false, Ordering::Release);

        while let Ok(command) = self.commands.try_recv() {
            match command {
                Command::Add(mut splitter) => {
                    splitter.collect_inherited_losses();
                    splitter.collect_keeper_losses();
                    let token = splitter.source.token;
                    watch(&self.epoll, &splitter);
                    self.splitters.insert(token, splitter);
                    // An earlier daemon may have left unread output.
                    ready.insert(token);
                }
                Command::Remove(token) => {
                    let Some(mut splitter) = self.splitters.remove(&token) else { continue };
                    self.unwatched.remove(&token);
                    splitter.read_to_end();
                    // Other services must not keep waiting for the end of its last line.
                    splitter.source.set_line_open(false);
                    let _ = self.epoll.delete(splitter.source.reader.locked().pipe.reader());
                }
                Command::Then(action) => action(),
                Command::Poll(token) => {
                    ready.insert(token);
                }
                Command::PollAll => {
                    for (token, splitter) in &mut self.splitters {
                        splitter.collect_keeper_losses();
                        ready.insert(*token);
                    }
                }
                Command::PollBlocked => ready.extend(&self.with_deadline),
                Command::Drain(tokens, done) => {
                    ready.extend(&tokens);
                    self.draining.push((tokens, done));
                }
                Command::Settle(done) => self.settling.push(done),
                Command::Exit => return false,
            }
        }
        true
    }

    /// Gives one pipe its turn, and returns the amount of output as a fraction of the pipe's
    /// capacity. If `is_paced` is set, the turn ends with the first small chunk, because the
    /// next one would be even smaller.
    fn poll_pipe(&mut self, token: u64, is_paced: bool) -> f32 {
        let Some(splitter) = self.splitters.get_mut(&token) else { return 0.0 };
        let mut total = 0.0;
        for piece in 1..=PIECES_PER_TURN {
            let PollResult::Progress(fill) = splitter.poll() else { break };
            total += fill;
            if piece == PIECES_PER_TURN || (is_paced && fill < 2.0 * TARGET_FILL) {
                self.backlogged.insert(token);
                break;
            }
        }
        if !self.backlogged.contains(&token) {
            if self.unwatched.remove(&token) {
                watch(&self.epoll, splitter);
            }
        } else if is_paced && self.unwatched.insert(token) {
            let _ = self.epoll.delete(splitter.source.reader.locked().pipe.reader());
        }
        if splitter.next_deadline().is_some() {
            self.with_deadline.insert(token);
        }
        if splitter.take_line_ended() {
            self.backlogged.extend(self.with_deadline.iter().filter(|other| **other != token));
        }
        total
    }

    /// Reports the losses that are due, and polls the pipes whose wait has timed out.
    fn handle_deadlines(&mut self) {
        if self.with_deadline.is_empty() {
            return;
        }
        let now = clock::now();
        let timed = std::mem::take(&mut self.with_deadline);
        for token in timed {
            let Some(splitter) = self.splitters.get_mut(&token) else { continue };
            splitter.report_losses_if_due(now);
            match splitter.next_deadline() {
                Some(due) if due <= now => {
                    self.poll_pipe(token, false);
                }
                Some(_) => {
                    self.with_deadline.insert(token);
                }
                None => {}
            }
        }
    }
}
