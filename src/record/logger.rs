//! The logger: one thread that reads the output of all children. It sleeps while there is none.
//!
//! It only ever waits for output. Every destination that may be slow has its own sink thread.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};

use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::eventfd::{EfdFlags, EventFd};
use tokio::sync::oneshot;

use super::line_splitter::{LineSplitter, Look};
use super::lock;
use crate::os::clock;

/// The epoll token of the eventfd that wakes the thread.
const BELL: u64 = 0;
/// The number of chunks that are processed for one child before the next child gets its turn.
const PIECES_PER_TURN: usize = 16;

/// A handle to the logger thread. The thread exits when this is dropped.
pub(super) struct Logger {
    commands: Mutex<Sender<Command>>,
    bell: Arc<Bell>,
}

/// Wakes the logger thread when there are commands.
struct Bell {
    event: EventFd,
    rung: AtomicBool,
}

enum Command {
    Add(Box<LineSplitter>),
    Remove(u64),
    LookAt(u64),
    LookAtAll,
    LookAtBlocked,
    ReadOut(HashSet<u64>, oneshot::Sender<()>),
    Settle(oneshot::Sender<()>),
    End,
}

impl std::fmt::Debug for Logger {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Logger")
    }
}

impl Logger {
    /// Starts the thread.
    pub(super) fn start() -> io::Result<Logger> {
        let (sender, commands) = channel();
        let event = EventFd::from_value_and_flags(0, EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        let bell = Arc::new(Bell { event, rung: AtomicBool::new(false) });
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        epoll.add(&bell.event, EpollEvent::new(EpollFlags::EPOLLIN, BELL))?;
        let mut thread = Thread {
            epoll,
            bell: bell.clone(),
            commands,
            splitters: HashMap::new(),
            again: HashSet::new(),
            timed: HashSet::new(),
            reading_out: Vec::new(),
            settling: Vec::new(),
        };
        let name = "woodward-logger".to_owned();
        std::thread::Builder::new().name(name).stack_size(256 << 10).spawn(move || thread.run())?;
        Ok(Logger { commands: Mutex::new(sender), bell })
    }

    /// Starts reading another pipe.
    pub(super) fn add(&self, splitter: LineSplitter) {
        self.tell(Command::Add(Box::new(splitter)));
    }

    /// Reads the remaining output of a pipe, and then stops reading it.
    pub(super) fn remove(&self, token: u64) {
        self.tell(Command::Remove(token));
    }

    /// Polls one pipe, because a generation has started or exited.
    pub(super) fn look_at(&self, token: u64) {
        self.tell(Command::LookAt(token));
    }

    /// Polls all pipes, because the keeper has handed them back after draining them.
    pub(super) fn look_at_all(&self) {
        self.tell(Command::LookAtAll);
    }

    /// Polls the pipes that wait for a sink, because a full sink has space again.
    pub(super) fn look_at_blocked(&self) {
        self.tell(Command::LookAtBlocked);
    }

    /// Resolves when the output so far of these pipes has been split into lines, even if other children keep
    /// writing.
    pub(super) fn read_out(&self, tokens: HashSet<u64>) -> oneshot::Receiver<()> {
        let (done, read) = oneshot::channel();
        self.tell(Command::ReadOut(tokens, done));
        read
    }

    /// Resolves when all output so far has been split into lines and passed to the sinks.
    pub(super) fn settled(&self) -> oneshot::Receiver<()> {
        let (done, settled) = oneshot::channel();
        self.tell(Command::Settle(done));
        settled
    }

    fn tell(&self, command: Command) {
        // Sending fails only if the thread has exited, and then there is nothing to do.
        let _ = lock(&self.commands).send(command);
        if !self.bell.rung.swap(true, Ordering::AcqRel) {
            let _ = self.bell.event.write(1);
        }
    }
}

impl Drop for Logger {
    fn drop(&mut self) {
        self.tell(Command::End);
    }
}

struct Thread {
    epoll: Epoll,
    bell: Arc<Bell>,
    commands: Receiver<Command>,
    /// The splitters are boxed, because a hash table allocates up to twice as many slots as it uses.
    splitters: HashMap<u64, Box<LineSplitter>>,
    /// The pipes that had more output when their turn ended.
    again: HashSet<u64>,
    /// The pipes that have a deadline: they have losses to report, or wait for a full sink.
    timed: HashSet<u64>,
    /// The pending drain requests, each with the pipes that it still waits for.
    reading_out: Vec<(HashSet<u64>, oneshot::Sender<()>)>,
    settling: Vec<oneshot::Sender<()>>,
}

impl Thread {
    fn run(&mut self) {
        let mut events = [EpollEvent::empty(); 64];
        loop {
            let found = match self.epoll.wait(&mut events, self.timeout()) {
                Ok(found) => found,
                Err(Errno::EINTR) => 0,
                Err(_) => return,
            };
            let mut ready: HashSet<u64> = std::mem::take(&mut self.again);
            ready.extend(events[..found].iter().map(EpollEvent::data).filter(|token| *token != BELL));
            let rung = events[..found].iter().any(|event| event.data() == BELL);
            if rung && !self.obey(&mut ready) {
                return;
            }
            if ready.is_empty() && !rung && !self.settling.is_empty() && !self.is_held_back() {
                self.settle();
            }
            for token in ready {
                self.look_at(token);
                if !self.again.contains(&token) {
                    for (tokens, _) in &mut self.reading_out {
                        tokens.remove(&token);
                    }
                }
            }
            for (_, done) in self.reading_out.extract_if(.., |(tokens, _)| tokens.is_empty()) {
                // The requester may have given up.
                let _ = done.send(());
            }
            self.see_to_timed();
        }
    }

    /// Returns the epoll timeout, which is infinite unless work or a deadline is pending.
    fn timeout(&self) -> EpollTimeout {
        if !self.again.is_empty() || (!self.settling.is_empty() && !self.is_held_back()) {
            return EpollTimeout::ZERO;
        }
        let times = self.timed.iter().filter_map(|token| self.splitters.get(token)?.due());
        let Some(next) = times.min() else { return EpollTimeout::NONE };
        // Add a millisecond so as not to wake up just before the deadline.
        let ms = next.since(clock::now()).as_millis() + 1;
        EpollTimeout::from(u16::try_from(ms).unwrap_or(u16::MAX))
    }

    /// Returns whether any lines wait for a full sink. They will be passed on when it has space, or dropped
    /// after a timeout.
    fn is_held_back(&self) -> bool {
        self.timed.iter().any(|token| self.splitters.get(token).is_some_and(|splitter| splitter.needs_room()))
    }

    /// Answers the settle requests now that no output is left. Losses are reported first, because the
    /// requester may exit the program.
    fn settle(&mut self) {
        for token in &self.timed {
            if let Some(splitter) = self.splitters.get_mut(token) {
                splitter.say();
            }
        }
        for done in self.settling.drain(..) {
            let _ = done.send(());
        }
    }

    /// Executes the queued commands. Returns `false` if the thread must exit.
    fn obey(&mut self, ready: &mut HashSet<u64>) -> bool {
        let _ = self.bell.event.read();
        self.bell.rung.store(false, Ordering::Release);
        while let Ok(command) = self.commands.try_recv() {
            match command {
                Command::Add(splitter) => {
                    let token = splitter.source.token;
                    // Use edge triggering, so that a FIFO that the keeper is responsible for does not keep
                    // this thread awake.
                    let event = EpollEvent::new(EpollFlags::EPOLLIN | EpollFlags::EPOLLET, token);
                    // This fails only if the kernel is out of memory. The pipe is then read only when a
                    // generation starts or exits.
                    let _ = self.epoll.add(lock(&splitter.source.intake).pipe.reader(), event);
                    self.splitters.insert(token, splitter);
                    // An earlier daemon may have left unread output.
                    ready.insert(token);
                }
                Command::Remove(token) => {
                    let Some(mut splitter) = self.splitters.remove(&token) else { continue };
                    while splitter.look() == Look::Something {}
                    // Other services must not keep waiting for the end of its last line.
                    splitter.source.set_line(false);
                    let _ = self.epoll.delete(lock(&splitter.source.intake).pipe.reader());
                }
                Command::LookAt(token) => {
                    ready.insert(token);
                }
                Command::LookAtAll => {
                    for (token, splitter) in &mut self.splitters {
                        splitter.look_for_missed();
                        ready.insert(*token);
                    }
                }
                Command::LookAtBlocked => ready.extend(&self.timed),
                Command::ReadOut(tokens, done) => {
                    ready.extend(&tokens);
                    self.reading_out.push((tokens, done));
                }
                Command::Settle(done) => self.settling.push(done),
                Command::End => return false,
            }
        }
        true
    }

    fn look_at(&mut self, token: u64) {
        let Some(splitter) = self.splitters.get_mut(&token) else { return };
        let looks = (0..PIECES_PER_TURN).take_while(|_| splitter.look() == Look::Something).count();
        if splitter.due().is_some() {
            self.timed.insert(token);
        }
        if looks == PIECES_PER_TURN {
            self.again.insert(token);
        }
        if splitter.take_line_ended() {
            self.again.extend(self.timed.iter().filter(|other| **other != token));
        }
    }

    /// Reports the losses that are due, and polls the pipes whose wait has timed out.
    fn see_to_timed(&mut self) {
        if self.timed.is_empty() {
            return;
        }
        let now = clock::now();
        let timed = std::mem::take(&mut self.timed);
        for token in timed {
            let Some(splitter) = self.splitters.get_mut(&token) else { continue };
            splitter.say_if_due(now);
            match splitter.due() {
                Some(due) if due <= now => self.look_at(token),
                Some(_) => drop(self.timed.insert(token)),
                None => {}
            }
        }
    }
}
