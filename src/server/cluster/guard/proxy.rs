//! `woodward guard proxy`: a TCP proxy in front of a shared resource. It refuses a client whose
//! fencing token is older than one that it has already seen.
//!
//! The proxy has one thread, and nothing runs between checking the newest epoch and writing data.
//! Once a newer epoch has been saved, no further byte of an older connection reaches the resource,
//! and only then is the newer connection accepted. Data that was forwarded before cannot be taken
//! back.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::fcntl::{Flock, FlockArg};
use nix::sys::socket::{setsockopt, sockopt};
use tokio::io::AsyncWriteExt;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;
use woodward_host::settings;
use woodward_model::util::atomic_file;
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_model::util::sort::CollectMap;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;

use super::preamble::{MAX_LINE, Preamble, format_response, is_name};
use crate::control::places::Host;

/// The timeout for receiving the preamble, and for connecting to the resource.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of bytes that are forwarded at once.
const BUFFER_SIZE: usize = 64 << 10;
const STATE_HINT: &str = "name a file in a directory that this user can write with --state FILE";

/// Run a TCP proxy that refuses outdated fencing tokens
///
/// Each connection must begin with the line `WOODWARD/1 GROUP TOKEN`. For clients
/// that cannot send it, use `woodward guard connect`. When the proxy sees a newer
/// token, it saves the token and closes all connections that use an older one.
#[derive(clap::Args)]
pub struct Args {
    /// The address that clients connect to
    #[arg(long, value_name = "HOST:PORT")]
    listen: String,
    /// The address of the shared resource
    #[arg(long, value_name = "HOST:PORT")]
    to: String,
    /// Accept only this group [default: track each group separately]
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// Save the newest tokens in this file [default: named after --listen, in the state directory]
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
}

/// Runs `guard proxy` until the process is killed.
pub fn run(args: Args) -> Result<ExitCode, Failure> {
    let file = match args.state {
        Some(file) => file,
        None => default_state_file(&args.listen)?,
    };
    let newest = TokenStore::open(args.group, file)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime =
        runtime.map_err(|e| Failure::new(Code::Failed, format!("cannot start the proxy: {e}")))?;
    runtime.block_on(serve(&args.listen, args.to, newest))
}

/// Returns the file for the tokens of the proxy at `listen`, and creates its directory.
fn default_state_file(listen: &str) -> Result<PathBuf, Failure> {
    let cannot = |why: String| {
        Failure::new(Code::Failed, format!("cannot save the fencing tokens: {why}"))
            .hint(STATE_HINT)
    };
    let settings = settings::load(&[]).map_err(|error| cannot(error.to_string()))?.settings;
    let Some(directory) = Host::here(&settings).state else {
        return Err(cannot("this user has no state directory".to_owned()));
    };

    atomic_file::create_directory(&directory, 0o755)
        .map_err(|error| cannot(format!("{}: {error}", directory.display())))?;
    Ok(directory.join(format!("guard-proxy-{}.tokens", listen.replace('/', "_"))))
}

async fn serve(listen: &str, to: String, newest: TokenStore) -> Result<ExitCode, Failure> {
    let cannot = |e| Failure::new(Code::Failed, format!("cannot listen at {listen}: {e}"));
    let listener = TcpListener::bind(listen).await.map_err(cannot)?;
    if let Ok(at) = listener.local_addr() {
        print_stderr(format_args!("listening at {at}, for {to}"));
    }
    let shared = Arc::new((to, Mutex::new(newest)));
    loop {
        match listener.accept().await {
            Ok((client, from)) => {
                spawn(handle_connection(client, from, Arc::clone(&shared)));
            }
            // The process is out of file descriptors until a connection closes.
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

type Shared = Arc<(String, Mutex<TokenStore>)>;

async fn handle_connection(mut client: TcpStream, from: SocketAddr, shared: Shared) {
    let (to, newest) = &*shared;
    match open_session(&mut client, to, newest).await {
        Ok(Some(mut session)) => {
            keep_alive(&client);
            keep_alive(&session.resource);
            session.forward(&mut client).await;
        }
        // A client that sent nothing was probably checking whether the port is open.
        Ok(None) | Err(Refusal::Gone) => {}
        Err(Refusal::Rejected(why)) => {
            print_stderr(format_args!("refused {from}: {why}"));
            let _ = timeout(TIMEOUT, refuse(&mut client, &why)).await;
        }
        Err(Refusal::TimedOut) => print_stderr(format_args!("refused {from}: timed out")),
    }
}

/// Sends the refusal and waits until the client closes. Closing with unread data would reset the
/// connection and discard the response.
async fn refuse(client: &mut TcpStream, why: &str) -> io::Result<()> {
    client.write_all(format_response(Some(why)).as_bytes()).await?;
    client.shutdown().await?;
    let mut rest = [0; 1024];
    loop {
        client.readable().await?;
        match client.try_read(&mut rest) {
            Ok(0) => return Ok(()),
            Err(e) if e.kind() != io::ErrorKind::WouldBlock => return Err(e),
            _ => {}
        }
    }
}

enum Refusal {
    /// The client has gone away.
    Gone,
    /// The client or the resource did not respond in time.
    TimedOut,
    /// The connection is refused for this reason.
    Rejected(String),
}

impl From<io::Error> for Refusal {
    fn from(_: io::Error) -> Refusal {
        Refusal::Gone
    }
}

/// An accepted connection, which is forwarded as long as no newer epoch appears.
struct Session {
    resource: TcpStream,
    epoch: u64,
    newest: watch::Receiver<u64>,
}

/// Reads the preamble, saves a newer epoch, connects to the resource and sends `ok`. Returns `None`
/// if the client sent nothing.
///
/// The time that saving the epoch takes does not count toward a timeout.
async fn open_session(
    client: &mut TcpStream,
    to: &str,
    newest: &Mutex<TokenStore>,
) -> Result<Option<Session>, Refusal> {
    let opening =
        timeout(TIMEOUT, read_preamble(client)).await.map_err(|_| Refusal::TimedOut)??;
    let Some((Preamble { group, epoch }, rest)) = opening else { return Ok(None) };
    let receiver = newest.locked().admit(&group, epoch).map_err(Refusal::Rejected)?;
    let connected = async {
        let resource = TcpStream::connect(to).await;
        let resource =
            resource.map_err(|e| Refusal::Rejected(format!("cannot reach {to}: {e}")))?;
        let mut session = Session { resource, epoch, newest: receiver };
        // A newer epoch may have arrived while connecting.
        if session.is_outdated() {
            return Err(Refusal::Rejected(outdated_message(
                epoch,
                &group,
                *session.newest.borrow(),
            )));
        }
        client.write_all(format_response(None).as_bytes()).await?;
        let (_, mut resource) = session.resource.split();
        write_if_current(&rest, &mut resource, epoch, &session.newest).await?;
        Ok(Some(session))
    };
    timeout(TIMEOUT, connected).await.map_err(|_| Refusal::TimedOut)?
}

/// Reads the preamble and returns it with the data that followed it. Returns `None` if the client
/// sent nothing.
async fn read_preamble(client: &mut TcpStream) -> Result<Option<(Preamble, Vec<u8>)>, Refusal> {
    let mut received = Vec::new();
    let end = loop {
        if let Some(end) = received.iter().position(|b| *b == b'\n') {
            break end;
        }
        if received.len() >= MAX_LINE {
            return Err(Refusal::Rejected(
                "the connection did not start with a guard handshake".into(),
            ));
        }
        client.readable().await?;
        let mut piece = [0; MAX_LINE];
        match client.try_read(&mut piece[..MAX_LINE - received.len()]) {
            Ok(0) if received.is_empty() => return Ok(None),
            Ok(0) => return Err(Refusal::Gone),
            Ok(n) => received.extend_from_slice(&piece[..n]),
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
            Err(e) => return Err(e.into()),
        }
    };
    let preamble = Preamble::parse(&received[..end]).ok_or_else(|| {
        Refusal::Rejected("the connection did not start with a guard handshake".into())
    })?;
    Ok(Some((preamble, received.split_off(end + 1))))
}

impl Session {
    fn is_outdated(&self) -> bool {
        *self.newest.borrow() > self.epoch
    }

    /// Forwards data until both sides have closed, or until a newer epoch appears.
    async fn forward(&mut self, client: &mut TcpStream) {
        let epoch = self.epoch;
        let mut seen = self.newest.clone();
        let cut = {
            let (from_client, mut to_client) = client.split();
            let (from_resource, mut to_resource) = self.resource.split();
            let there = pump(&from_client, &mut to_resource, epoch, &self.newest);
            let back = pump(&from_resource, &mut to_client, epoch, &self.newest);
            tokio::select! {
                biased;
                _ = seen.wait_for(|newest| *newest > epoch) => true,
                done = async { tokio::try_join!(there, back) } => done.is_err(),
            }
        };
        if cut {
            // Reset both connections at once, so that neither peer mistakes this for a clean end of
            // the data.
            for stream in [&*client, &self.resource] {
                let _ =
                    setsockopt(stream, sockopt::Linger, &libc::linger { l_onoff: 1, l_linger: 0 });
            }
        }
    }
}

async fn pump(
    from: &ReadHalf<'_>,
    to: &mut WriteHalf<'_>,
    epoch: u64,
    newest: &watch::Receiver<u64>,
) -> io::Result<()> {
    let mut piece = vec![0; BUFFER_SIZE];
    loop {
        from.readable().await?;
        match from.try_read(&mut piece) {
            Ok(0) => return to.shutdown().await,
            Ok(n) => write_if_current(&piece[..n], to, epoch, newest).await?,
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
            Err(e) => return Err(e),
        }
    }
}

/// Writes `bytes`, checking the newest epoch immediately before each write. No other task can run
/// between the check and the write.
async fn write_if_current(
    mut bytes: &[u8],
    to: &mut WriteHalf<'_>,
    epoch: u64,
    newest: &watch::Receiver<u64>,
) -> io::Result<()> {
    while !bytes.is_empty() {
        to.writable().await?;
        if *newest.borrow() > epoch {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        match to.try_write(bytes) {
            Ok(n) => bytes = &bytes[n..],
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

fn keep_alive(stream: &TcpStream) {
    let _ = stream.set_nodelay(true);
    let _ = setsockopt(stream, sockopt::KeepAlive, &true);
}

fn outdated_message(epoch: u64, group: &str, newest: u64) -> String {
    format!("token {epoch} of {group} is outdated, {newest} has been seen")
}

/// The newest fencing token of each group.
#[derive(Debug)]
struct TokenStore {
    only_group: Option<String>,
    groups: BTreeMap<String, watch::Sender<u64>>,
    file: PathBuf,
    /// A lock that keeps a second proxy from using the same file, because each would trust only
    /// its own tokens.
    _lock: Flock<File>,
}

impl TokenStore {
    /// Reads the tokens, and fails unless a newer one could be saved.
    fn open(only_group: Option<String>, file: PathBuf) -> Result<TokenStore, Failure> {
        let cannot = |why: String| {
            Failure::new(Code::Failed, format!("cannot use {}: {why}", file.display()))
        };
        let name = with_suffix(&file, ".lock");
        let lock = File::options().create(true).truncate(false).write(true).open(&name);
        let lock = lock.map_err(|e| cannot(e.to_string()).hint(STATE_HINT))?;
        let lock = Flock::lock(lock, FlockArg::LockExclusiveNonblock).map_err(|_| {
            cannot("another proxy uses it".into()).hint("give each proxy its own state file")
        })?;

        let text = match fs::read_to_string(&file) {
            Ok(text) => text,
            Err(e) if e.kind() == io::ErrorKind::NotFound => String::new(),
            Err(e) => return Err(cannot(e.to_string())),
        };
        let mut groups = BTreeMap::new();
        for (n, line) in text.lines().enumerate() {
            let read =
                line.split_once(' ').and_then(|(group, epoch)| Some((group, epoch.parse().ok()?)));
            let (group, epoch) = read.filter(|(group, _)| is_name(group)).ok_or_else(|| {
                cannot(format!("line {} is not `GROUP TOKEN`: {line:?}", n + 1)).hint(
                    "write the newest fencing token into the file; if you delete the file, the proxy will accept outdated tokens",
                )
            })?;
            groups.insert(group.to_owned(), watch::channel(epoch).0);
        }

        write_tokens(&file, &text).map_err(|e| cannot(e.to_string()).hint(STATE_HINT))?;
        Ok(TokenStore { only_group, groups, file, _lock: lock })
    }

    /// Admits a token unless it is outdated. A newer token is saved before it takes effect, and
    /// then connections with older tokens are notified.
    fn admit(&mut self, group: &str, epoch: u64) -> Result<watch::Receiver<u64>, String> {
        if self.only_group.as_deref().is_some_and(|only| only != group) {
            return Err(format!("this proxy does not accept the group {group}"));
        }
        let newest = self.groups.get(group).map_or(0, |sender| *sender.borrow());
        if epoch < newest {
            return Err(outdated_message(epoch, group, newest));
        }
        if epoch > newest {
            self.save(group, epoch).map_err(|e| format!("cannot save the token: {e}"))?;
        }
        let sender = self.groups.entry(group.to_owned()).or_insert_with(|| watch::channel(epoch).0);
        if epoch > newest {
            let cut = sender.receiver_count();
            sender.send_replace(epoch);
            let cut = if cut == 0 {
                String::new()
            } else {
                format!("; closed {cut} connection(s) with older tokens")
            };
            print_stderr(format_args!("accepted the new token {epoch} of {group}{cut}"));
        }
        Ok(sender.subscribe())
    }

    fn save(&self, group: &str, epoch: u64) -> io::Result<()> {
        let mut all: BTreeMap<&str, u64> = self
            .groups
            .iter()
            .map(|(group, sender)| (group.as_str(), *sender.borrow()))
            .collect_map();
        all.insert(group, epoch);
        let text: String = all.iter().map(|(group, epoch)| format!("{group} {epoch}\n")).collect();
        write_tokens(&self.file, &text)
    }
}

fn write_tokens(file: &Path, text: &str) -> io::Result<()> {
    let temporary = with_suffix(file, ".new");
    atomic_file::replace_via(&temporary, file, text.as_bytes(), atomic_file::ORDINARY).map(drop)
}

fn with_suffix(file: &Path, end: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(end);
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_saved_before_it_takes_effect() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("newest");
        let open = || TokenStore::open(None, file.clone());
        let mut newest = open().expect("it can be used");
        newest.admit("a", 7).expect("the first");
        newest.admit("b", 3).expect("of another group");
        assert!(open().is_err(), "it is in use");
        drop(newest);
        woodward_host::os::testing::wait_for_pending_execs();
        let mut newest = open().expect("it can be used again");
        assert!(
            newest.admit("a", 6).is_err()
                && newest.admit("a", 7).is_ok()
                && newest.admit("b", 4).is_ok()
        );
        fs::remove_dir_all(dir.path()).expect("it can be removed");
        assert!(newest.admit("a", 8).is_err(), "it cannot be written down");
        assert!(newest.admit("a", 7).is_ok(), "so it was not believed");
    }

    #[test]
    fn a_corrupt_state_file_prevents_the_proxy_from_starting() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("newest");
        fs::write(&file, "a 7\nb\n").expect("it can be written");
        let failure = TokenStore::open(None, file).expect_err("line 2 is broken");
        assert!(failure.message.contains("line 2"), "{}", failure.message);
    }
}
