//! The control socket of the small build. It serves the requests that container health checks need, without
//! an HTTP library. An HTTP/1 client gets the same JSON as from the full build, and all other requests are
//! refused with a reason.
//!
//! | Request | Response |
//! |---|---|
//! | `GET /v1` | The daemon's version, PID, host and trees |
//! | `GET /v1/status`, `/v1/status/PATH` | An array of status rows |
//! | `GET /v1/up?path=` | Whether everything is up, and which paths are not |

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use nix::unistd::{Gid, geteuid};
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixListener;

use super::bind::SocketFileGuard;
use super::message::{Daemon, Problem, Up};
use super::resolve;
use super::upgrade::Upgrades;
use crate::input::limits::SMALL_REQUEST;
use crate::record::format::is_within;
use crate::report::Code;
use crate::runtime::Handle;
use crate::settings::Setting;

/// The timeout of a request. The client then considers the daemon hung, and the server closes an idle
/// connection.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after a connection could not be accepted.
const PAUSE: Duration = Duration::from_millis(100);

/// The configuration of a daemon's control server.
#[derive(Clone, Debug, Default)]
pub struct ServerConfig {
    /// The group whose members have access, in addition to the daemon's user and root.
    pub group: Option<Gid>,
    /// The settings in effect. This build does not serve them.
    pub settings: Vec<Setting>,
    /// The channel for upgrade requests. This build does not accept any.
    pub upgrades: Option<Upgrades>,
}

/// Serves requests on `listener` until the future is dropped, which also removes the socket file.
pub async fn serve(handle: Handle, listener: UnixListener, server_config: ServerConfig) -> io::Result<()> {
    let _unlink = SocketFileGuard::of(&listener);
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        let (handle, group) = (handle.clone(), server_config.group);
        // An error means that the client has disconnected, and is ignored.
        tokio::spawn(tokio::time::timeout(TIMEOUT, async move {
            let _ = converse(&handle, stream, group).await;
        }));
    }
}

async fn converse(handle: &Handle, mut stream: tokio::net::UnixStream, group: Option<Gid>) -> io::Result<()> {
    let peer = stream.peer_cred()?;
    let mut asked = Vec::new();
    while !asked.windows(4).any(|end| end == b"\r\n\r\n") && SMALL_REQUEST.check(asked.len()).is_ok() {
        if stream.read_buf(&mut asked).await? == 0 {
            break;
        }
    }
    let own = geteuid().as_raw();
    let may = peer.uid() == own || peer.uid() == 0 || group.is_some_and(|group| group.as_raw() == peer.gid());
    let (status, body) = if let Err(exceeded) = SMALL_REQUEST.check(asked.len()) {
        refuse(431, Problem::with_code(Code::Usage, format!("cannot accept the request: {exceeded}")))
    } else if may {
        handle.wait_until_view_is_current().await;
        answer(handle, &String::from_utf8_lossy(&asked))
    } else {
        let error = format!("access denied for uid {}: this daemon belongs to another user", peer.uid());
        refuse(
            403,
            Problem::with_code(Code::NotPermitted, error).hint("run the command as that user or as root"),
        )
    };
    let head = format!(
        "HTTP/1.1 {status} woodward\r\ncontent-type: application/json\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(&body).await
}

/// Handles a request, and returns the HTTP status and the body.
fn answer(handle: &Handle, request: &str) -> (u16, Vec<u8>) {
    let mut words = request.split_ascii_whitespace();
    let (method, address) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    let (place, query) = address.split_once('?').unwrap_or((address, ""));
    let asked = query.split('&').find_map(|pair| pair.strip_prefix("path=")).unwrap_or_default();
    let view = handle.view();
    let within = |asked: &str| {
        let asked = decode(asked);
        let paths: Vec<&str> = resolve::candidates(&asked, view.rows().map(|row| row.path.as_str()));
        match (asked.is_empty(), paths.as_slice()) {
            (true, _) => Ok(String::new()),
            (false, [path]) => Ok((*path).to_owned()),
            (false, []) => Err(Problem::with_code(Code::Usage, format!("cannot find {asked}: no such path"))),
            (false, _) => {
                let listed = paths.join(", ");
                Err(Problem::with_code(Code::Usage, format!("{asked} is ambiguous; it matches: {listed}")))
            }
        }
    };
    match (method, place) {
        ("GET", "/v1") => told(&Daemon {
            woodward: env!("CARGO_PKG_VERSION").to_owned(),
            pid: std::process::id(),
            host: nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned(),
            started: view.started.clone(),
            trees: handle.plan_headers().iter().map(|plan| plan.name().to_owned()).collect(),
            dropped: 0,
        }),
        ("GET", "/v1/up") => match within(asked) {
            Ok(top) => {
                let rows = view.rows().filter(|row| is_within(&row.path, &top));
                let missing = rows.filter(|row| !row.is_as_planned());
                let missing: Vec<String> = missing.map(|row| row.path.clone()).collect();
                told(&Up { up: missing.is_empty(), missing })
            }
            Err(problem) => refuse(400, problem),
        },
        ("GET", place) if place == "/v1/status" || place.starts_with("/v1/status/") => {
            let asked = place["/v1/status".len()..].trim_start_matches('/');
            match within(asked) {
                Ok(top) => (200, [handle.status_json(&top), vec![b'\n']].concat()),
                Err(problem) => refuse(400, problem),
            }
        }
        _ => {
            let error = format!("cannot handle {method} {place}: this is the small build of woodward");
            refuse(
                422,
                Problem::with_code(Code::Failed, error)
                    .hint("use /v1, /v1/status or /v1/up, or install the full build"),
            )
        }
    }
}

fn told<T: Serialize>(body: &T) -> (u16, Vec<u8>) {
    let mut text = serde_json::to_vec(body).unwrap_or_default();
    text.push(b'\n');
    (200, text)
}

fn refuse(status: u16, problem: Problem) -> (u16, Vec<u8>) {
    (status, told(&problem).1)
}

/// Decodes percent-encoding such as `%2F`.
fn decode(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let [first, more @ ..] = rest {
        let escaped = match (first, more) {
            (b'%', [high, low, ..]) => {
                let digits = [*high, *low];
                std::str::from_utf8(&digits).ok().and_then(|digits| u8::from_str_radix(digits, 16).ok())
            }
            _ => None,
        };
        bytes.push(escaped.unwrap_or(*first));
        rest = if escaped.is_some() { &more[2..] } else { more };
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Sends a GET request to the daemon at `socket` and returns the response body. An error response becomes a
/// [`Problem`].
pub fn get(socket: &Path, address: &str) -> Result<Vec<u8>, Problem> {
    let at = socket.display();
    let cannot =
        |e: io::Error| Problem::with_code(Code::NoDaemon, format!("cannot reach a daemon at {at}: {e}"));
    let mut stream = UnixStream::connect(socket).map_err(cannot)?;
    let answer = (|| {
        stream.set_read_timeout(Some(TIMEOUT))?;
        write!(stream, "GET {address} HTTP/1.1\r\nhost: w\r\nconnection: close\r\n\r\n")?;
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer)?;
        io::Result::Ok(answer)
    })();
    let answer = answer.map_err(|e| {
        Problem::with_code(Code::TryAgain, format!("no response from the daemon at {at}: {e}"))
    })?;
    let broken = || Problem::with_code(Code::TryAgain, format!("invalid response from the daemon at {at}"));
    let end = answer.windows(4).position(|end| end == b"\r\n\r\n").ok_or_else(broken)?;
    let body = &answer[end + 4..];
    if answer.starts_with(b"HTTP/1.1 200 ") {
        return Ok(body.to_vec());
    }
    Err(serde_json::from_slice(body).unwrap_or_else(|_| broken()))
}
