//! `woodward guard connect`: sends the preamble on behalf of a client that cannot send it itself.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream, ToSocketAddrs};
use std::process::ExitCode;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use woodward_model::util::report::{Code, Failure, print_stderr};

use super::preamble::{MAX_LINE, Preamble, parse_response};

/// How long the proxy may take to respond.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after a failed `accept`.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Connect through a guard proxy with this service's fencing token
///
/// Standard input and output are forwarded to the proxy. With --listen, incoming
/// connections are forwarded instead. The token is read from FENCING_TOKEN_FILE,
/// or else from FENCING_TOKEN. woodward sets these for the services of a tree with
/// a [failover] table.
#[allow(rustdoc::broken_intra_doc_links, reason = "the brackets are part of a help text")]
#[derive(clap::Args)]
pub struct Args {
    /// The address of the guard proxy
    #[arg(value_name = "HOST:PORT")]
    proxy: String,
    /// The failover group [default: $WOODWARD_GROUP]
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// Listen here and forward each connection to the proxy
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
}

/// Runs `guard connect`.
pub fn run(args: Args) -> Result<ExitCode, Failure> {
    let group = super::group(args.group.as_ref())?;
    super::token()?;

    let Some(listen) = &args.listen else {
        let proxy = connect(&args.proxy, &group)?;
        let back = proxy.try_clone().map_err(connection_lost)?;
        std::thread::spawn(move || {
            let copied = forward(io::stdin().lock(), &proxy);
            // Close only the sending side, because the response may continue.
            let _ = copied.and_then(|()| proxy.shutdown(Shutdown::Write));
        });
        forward(&back, io::stdout().lock()).map_err(connection_lost)?;
        return Ok(Code::Done.into());
    };

    let cannot = |e| Failure::new(Code::Failed, format!("cannot listen at {listen}: {e}"));
    let listener = TcpListener::bind(listen).map_err(cannot)?;
    if let Ok(at) = listener.local_addr() {
        print_stderr(format_args!("listening at {at}, for {}", args.proxy));
    }

    loop {
        let Ok((client, _)) = listener.accept() else {
            // The process is out of file descriptors until a connection closes.
            std::thread::park_timeout(RETRY_DELAY);
            continue;
        };

        let proxy = args.proxy.clone();
        let group = group.clone();
        let begun = std::thread::Builder::new().spawn(move || match connect(&proxy, &group) {
            Ok(proxy) => forward_both_ways(&client, &proxy),
            Err(failure) => print_stderr(failure),
        });
        // The thread limit has been reached. This connection is closed, and the others continue.
        if let Err(e) = begun {
            print_stderr(format_args!("cannot connect to {}: {e}", args.proxy));
        }
    }
}

/// Connects to the proxy and sends the preamble. Returns the stream once the proxy has accepted the
/// token.
fn connect(proxy: &str, group: &str) -> Result<TcpStream, Failure> {
    let cannot = |why: &dyn std::fmt::Display| {
        Failure::new(Code::Failed, format!("cannot connect to {proxy}: {why}"))
    };
    // The token is read for each connection, because a running group may get a new one.
    let preamble = Preamble { group: group.to_owned(), epoch: super::token()? };
    let mut stream = connect_to_any(proxy).map_err(|e| cannot(&e))?;
    stream.write_all(preamble.line().as_bytes()).map_err(|e| cannot(&e))?;
    stream.set_read_timeout(Some(TIMEOUT)).map_err(|e| cannot(&e))?;
    // Read byte by byte, so that nothing after the line is consumed.
    let mut line = Vec::new();
    let mut byte = [0];
    while line.len() < MAX_LINE
        && stream.read(&mut byte).map_err(|e| cannot(&e))? == 1
        && byte != *b"\n"
    {
        line.extend(byte);
    }
    parse_response(&String::from_utf8_lossy(&line)).map_err(|why| cannot(&why))?;
    stream.set_read_timeout(None).map_err(|e| cannot(&e))?;
    let _ = stream.set_nodelay(true);
    Ok(stream)
}

/// Connects to the first address of `proxy` that accepts. A name may resolve to IPv6 while the
/// proxy listens only on IPv4.
fn connect_to_any(proxy: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let mut why = io::Error::other("no address");
    for address in proxy.to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, TIMEOUT) {
            Ok(stream) => return Ok(stream),
            Err(e) => why = e,
        }
    }
    Err(why)
}

fn connection_lost(e: io::Error) -> Failure {
    Failure::new(Code::Failed, format!("the connection was lost: {e}"))
}

/// Forwards data in both directions until one connection breaks or both have closed.
fn forward_both_ways(client: &TcpStream, proxy: &TcpStream) {
    let one = |from: &TcpStream, to: &TcpStream| match forward(from, to) {
        Ok(()) => {
            let _ = to.shutdown(Shutdown::Write);
        }
        Err(_) => {
            // Reset both connections, so that the remaining peer does not mistake this for a clean
            // end of the data.
            reset_when_closed(client);
            reset_when_closed(proxy);
            // Wake the thread for the other direction, which reads from `to` and writes to `from`.
            let _ = to.shutdown(Shutdown::Read);
            let _ = from.shutdown(Shutdown::Write);
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| one(client, proxy));
        one(proxy, client);
    });
}

fn reset_when_closed(stream: &TcpStream) {
    let _ = setsockopt(stream, sockopt::Linger, &libc::linger { l_onoff: 1, l_linger: 0 });
}

fn forward(from: impl Read, mut to: impl Write) -> io::Result<()> {
    let mut from = BufReader::new(from);
    loop {
        let piece = from.fill_buf()?;
        if piece.is_empty() {
            return Ok(());
        }
        let n = piece.len();
        to.write_all(piece)?;
        to.flush()?;
        from.consume(n);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns both ends of a TCP connection.
    fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let one =
            TcpStream::connect(listener.local_addr().expect("an address")).expect("connected");
        (one, listener.accept().expect("accepted").0)
    }

    #[test]
    fn a_connection_cut_by_the_proxy_is_reset_for_the_client() {
        let (mut user, client) = pair();
        let (proxy, mut far) = pair();
        let passing = std::thread::spawn(move || forward_both_ways(&client, &proxy));
        far.write_all(b"half").expect("it is written");
        let mut half = [0; 4];
        user.read_exact(&mut half).expect("it is passed on");
        reset_when_closed(&far);
        drop(far);
        let end = user.read(&mut half);
        assert!(end.is_err(), "{end:?}");
        passing.join().expect("it has ended");
    }

    #[test]
    fn every_address_of_the_proxy_is_tried() {
        let [gone, there] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
        let places = [&gone, &there].map(|listener| listener.local_addr().expect("an address"));
        drop(gone);
        let stream = connect_to_any(&places[..]).expect("the second one listens");
        assert_eq!(stream.peer_addr().expect("an address"), places[1]);
    }
}
