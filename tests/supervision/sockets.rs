//! Tests of socket activation. Clients are served or queued, and are not refused while a service
//! restarts.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream, UdpSocket};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::support::bed::{Bed, free_port, kill, program, write_program};
use crate::support::daemon::kill_the_daemon;
use crate::support::strict_umask;

/// Returns an unused local address.
fn free_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, free_port()).into()
}

/// Returns the command of a server that answers each connection on descriptor 3 with its PID. It
/// exits after `connections` connections, or never if that is 0.
fn server(connections: u32) -> String {
    server_after("", connections)
}

/// Like [`server`], but runs the Python code `first` before it serves.
fn server_after(first: &str, connections: u32) -> String {
    let script = format!(
        "{first}import os, socket\n\
         s = socket.socket(fileno=3)\n\
         n = 0\n\
         while True:\n\
         \x20   c, _ = s.accept()\n\
         \x20   c.sendall(b\"%d\\n\" % os.getpid())\n\
         \x20   c.close()\n\
         \x20   n += 1\n\
         \x20   if n == {connections}:\n\
         \x20       break\n"
    );
    format!("command = [\"python3\", \"-c\", '''{script}''']\n")
}

/// Connects to a [`server`] and returns the PID that it sends.
fn query_pid(address: SocketAddr) -> std::io::Result<i32> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(60)))?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    text.trim().parse().map_err(std::io::Error::other)
}

#[test]
fn a_service_receives_its_sockets_and_the_listen_variables() {
    let (tcp, udp) = (free_address(), free_address());
    let bed = strict_umask::bed();
    let dir = bed.path().display().to_string();
    drop(bed);
    let bed = strict_umask::up(&format!(
        "id = \"t\"\n[[child]]\nid = \"s\"\n\
         command = [\"sh\", \"-c\", 'echo $LISTEN_FDS $LISTEN_FDNAMES $LISTEN_PID $$ > said; ls -l /proc/$$/fd > list; mv list fds; exec sleep 1000']\n\
         ready.file = \"fds\"\n\
         listen = [{{ name = \"web\", stream = \"{tcp}\" }}, {{ name = \"log\", datagram = \"{udp}\" }}, \
         {{ name = \"ctl\", unix = \"{dir}-sock/s\", mode = \"0600\" }}]\n"
    ));
    let output = bed.read("said");
    let words: Vec<&str> = output.split_whitespace().collect();
    assert_eq!(words[..2], ["3", "web:log:ctl"]);
    assert_eq!((words[2], words[2]), (words[3], bed.pid("t/s").to_string().as_str()));
    let fds = bed.read("fds");
    for number in 3..6 {
        assert!(fds.contains(&format!(" {number} -> socket:")), "{fds}");
    }
    assert!(!fds.contains(" 6 -> "), "{fds}");
    assert!(TcpStream::connect(tcp).is_ok());
    let file = format!("{dir}-sock/s");
    let meta = fs::symlink_metadata(&file).expect("the socket is there");
    assert!(meta.file_type().is_socket());
    assert_eq!(meta.permissions().mode() & 0o777, 0o600);
    assert!(UnixStream::connect(&file).is_ok());
    bed.stop();
    assert!(fs::symlink_metadata(&file).is_err(), "the socket was left behind");
    fs::remove_dir(format!("{dir}-sock")).expect("nothing else is in its directory");
    assert!(TcpStream::connect(tcp).is_err());
}

#[test]
fn no_connection_is_refused_during_restarts_or_daemon_crashes() {
    let address = free_address();
    let bed = strict_umask::up(&format!(
        "id = \"t\"\nintensity = 1000\n[[child]]\nid = \"s\"\nbackoff = {{ immediate = 1, first = \"200ms\", factor = 1 }}\n\
         listen = [{{ stream = \"{address}\" }}]\n{}",
        server(0)
    ));
    let (over, answered, refused) = (
        Arc::new(AtomicBool::new(false)),
        Arc::new(AtomicU64::new(0)),
        Arc::new(AtomicU64::new(0)),
    );
    let client = std::thread::spawn({
        let (over, answered, refused) = (over.clone(), answered.clone(), refused.clone());
        move || {
            while !over.load(Ordering::Relaxed) {
                match TcpStream::connect(address) {
                    Ok(mut stream) => {
                        // A connection that the killed process had accepted is lost, as with any
                        // server.
                        let mut text = String::new();
                        let _ = stream.read_to_string(&mut text);
                        answered.fetch_add(u64::from(!text.is_empty()), Ordering::Relaxed);
                        let _ = stream.shutdown(Shutdown::Both);
                    }
                    Err(_) => drop(refused.fetch_add(1, Ordering::Relaxed)),
                }
            }
        }
    });
    for n in 0..20 {
        let (pid, before) = (bed.pid("t/s"), answered.load(Ordering::Relaxed));
        if n % 5 == 4 {
            kill_the_daemon(&bed);
        }
        kill(pid, libc::SIGKILL);
        bed.wait("the next one to answer", |bed| {
            bed.row("t/s")["pid"].as_i64().is_some_and(|new| new != i64::from(pid))
                && answered.load(Ordering::Relaxed) > before
        });
    }
    over.store(true, Ordering::Relaxed);
    client.join().expect("the client does not fail");
    assert_eq!(refused.load(Ordering::Relaxed), 0);
    bed.stop();
}

#[test]
fn a_lazy_service_starts_on_demand_and_listens_again_after_exiting() {
    let address = free_address();
    let bed = strict_umask::up(&format!(
        "id = \"t\"\nintensity = 0\n[[child]]\nid = \"s\"\nlisten = [{{ stream = \"{address}\", lazy = true }}]\n{}\
         [[child]]\nid = \"behind\"\ncommand = \"sleep 1000\"\n",
        server(2)
    ));
    let text = "listening, starts on the first connection";
    assert_eq!(
        (bed.row("t/s")["pid"].as_i64(), bed.row("t/s")["status_text"].as_str()),
        (None, Some(text))
    );
    let generation = bed.generation("t/s");
    // The service may respond before woodward has learned that it is running.
    let first_answer = || {
        let pid = query_pid(address).expect("an answer");
        bed.wait("its process to be shown", |bed| bed.row("t/s")["pid"] == pid);
        pid
    };
    let mut pids = Vec::new();
    for _ in 0..3 {
        let pid = first_answer();
        assert_eq!(query_pid(address).expect("an answer"), pid);
        bed.wait("it to listen again", |bed| bed.row("t/s")["status_text"].as_str() == Some(text));
        assert!(!pids.contains(&pid));
        pids.push(pid);
    }
    // The supervisor has seen no exit. With `intensity = 0`, it would have given up.
    assert_eq!((bed.state("t/s").as_str(), bed.generation("t/s")), ("up", generation));
    kill_the_daemon(&bed);
    bed.wait_until_up();
    let pid = first_answer();
    kill_the_daemon(&bed);
    bed.wait_until_up();
    assert_eq!((bed.pid("t/s"), query_pid(address).expect("an answer")), (pid, pid));
    bed.wait("it to listen again", |bed| bed.row("t/s")["status_text"].as_str() == Some(text));
    bed.stop();
}

#[test]
fn a_datagram_starts_a_lazy_service_and_its_crash_counts() {
    let address = free_address();
    let bed = strict_umask::up(&format!(
        "id = \"t\"\n[[child]]\nid = \"s\"\nlisten = [{{ datagram = \"{address}\", lazy = true }}]\n\
         command = [\"python3\", \"-c\", '''\nimport socket\ns = socket.socket(fileno=3)\n\
         open(\"got\", \"ab\").write(s.recv(100))\nraise SystemExit(3)''']\n"
    ));
    let before = bed.generation("t/s");
    let sender = UdpSocket::bind("127.0.0.1:0").expect("a port can be bound");
    sender.send_to(b"hello\n", address).expect("a datagram can be sent");
    bed.wait("the restart", |bed| bed.generation("t/s") > before && bed.state("t/s") == "up");
    assert_eq!(bed.read("got"), "hello\n");
    assert!(
        bed.client_ok(&["why", "t/s"]).contains("exit 3"),
        "{}",
        bed.client_ok(&["why", "t/s"])
    );
    assert_eq!(bed.row("t/s")["pid"].as_i64(), None);
    bed.stop();
}

#[test]
fn a_lazy_service_that_exits_without_serving_does_not_loop() {
    let address = free_address();
    let bed = strict_umask::started(&format!(
        "id = \"t\"\nintensity = 3\nperiod = \"1h\"\n[[child]]\nid = \"s\"\ncommand = \"true\"\nbackoff = false\n\
         limit = {{ intensity = 3, period = \"1h\" }}\nlisten = [{{ stream = \"{address}\", lazy = true }}]\n"
    ));
    bed.wait("it to listen", |bed| bed.state("t/s") == "up");
    let mut stream = TcpStream::connect(address).expect("a connection");
    bed.wait("it to be parked", |bed| bed.state("t/s") == "parked");
    // Parking closes the socket, which resets the waiting client and refuses new ones.
    let mut nothing = Vec::new();
    let _ = stream.write(b"x");
    let _ = stream.read_to_end(&mut nothing);
    bed.wait("it to be closed", |_| TcpStream::connect(address).is_err());
    bed.stop();
}

#[test]
fn sockets_are_closed_while_a_service_is_manually_stopped() {
    let address = free_address();
    let bed = strict_umask::up(&format!(
        "id = \"t\"\n[[child]]\nid = \"s\"\nlisten = [{{ stream = \"{address}\" }}]\n{}",
        server(0)
    ));
    let first = query_pid(address).expect("an answer");
    bed.client_ok(&["restart", "t/s"]);
    assert_ne!(query_pid(address).expect("an answer"), first);
    bed.client_ok(&["stop", "t/s"]);
    bed.wait("it to be closed", |_| TcpStream::connect(address).is_err());
    bed.client_ok(&["start", "t/s"]);
    assert!(query_pid(address).is_ok());
    bed.stop();
}

#[test]
fn a_unix_socket_is_replaced_only_if_it_is_stale_as_root() {
    let bed = strict_umask::bed();
    let file = bed.path().join("s.sock");
    drop(std::os::unix::net::UnixListener::bind(&file).expect("a socket can be bound"));
    let tree = format!(
        "id = \"t\"\ninitial_start = \"fail\"\n[[child]]\nid = \"s\"\ncommand = \"sleep 1000\"\nlisten = [{{ unix = \"{}\", mode = \"0666\" }}]\n",
        file.display()
    );
    let run = |bed: &mut Bed| {
        let tree = bed.write("tree.toml", &tree);
        bed.run(&[tree]);
    };
    let mut first = strict_umask::bed();
    run(&mut first);
    first.wait("it to be up", |bed| bed.client(&["is-up"]).status.success());
    let mut second = strict_umask::bed();
    run(&mut second);
    second.wait("its end", |bed| bed.output().contains("Address already in use"));
    let error = format!("socket unix {}: Address already in use", file.display());
    assert!(second.output().contains(&error), "{}", second.output());
    assert_ne!(second.wait_for_exit().code(), Some(0));
    assert!(UnixStream::connect(&file).is_ok());
    first.stop();
}

/// The search for the process has a time limit, so namespaces hide the processes and sockets of
/// other tests.
#[test]
fn the_process_that_holds_an_address_is_named_as_root() {
    let mut bed = strict_umask::bed();
    let (file, launcher) = (bed.path().join("s.sock"), bed.path().join("launcher"));
    let holder = format!(
        "import socket, subprocess, sys; held = socket.socket(socket.AF_UNIX); held.bind({file:?}); \
         held.listen(); sys.exit(subprocess.call(sys.argv[1:]))"
    );
    let isolated = "unshare --pid --net --mount-proc --kill-child";
    write_program(
        &launcher,
        &format!("#!/bin/sh\nexec {isolated} python3 -c '{holder}' {:?} \"$@\"\n", program()),
    );
    let tree = format!(
        "id = \"t\"\ninitial_start = \"fail\"\n[[child]]\nid = \"s\"\ncommand = \"sleep 1000\"\nlisten = [{{ unix = {file:?}, mode = \"0666\" }}]\n"
    );

    bed.set_program(&launcher);
    bed.run(&[bed.write("tree.toml", &tree)]);
    assert_ne!(bed.wait_for_exit().code(), Some(0));
    let output = bed.output();
    let named = output.lines().find_map(|line| line.split_once("Address already in use by "));
    assert!(named.is_some_and(|(_, process)| process.contains("python3")), "{output}");
}

#[test]
fn a_new_keeper_recovers_sockets_from_the_running_service() {
    let address = free_address();
    let mut bed = strict_umask::bed();
    let file = bed.path().join("s.sock");
    let tree = format!(
        "id = \"t\"\n[[child]]\nid = \"s\"\nbackoff = {{ immediate = 0, first = \"10m\", max = \"10m\" }}\n\
         listen = [{{ stream = \"{address}\" }}, {{ name = \"u\", unix = \"{}\", mode = \"0666\" }}]\n{}",
        file.display(),
        server(0)
    );
    let tree = bed.write("tree.toml", &tree);
    bed.run(&[&tree]);
    bed.wait("it to be up", |bed| bed.client(&["is-up"]).status.success());
    let pid = query_pid(address).expect("an answer");
    bed.kill_keeper();
    assert_eq!(query_pid(address).expect("an answer"), pid);
    bed.run(&[&tree]);
    bed.wait("it to be up", |bed| bed.client(&["is-up"]).status.success());
    assert_eq!((bed.pid("t/s"), query_pid(address).expect("an answer")), (pid, pid));
    kill(pid, libc::SIGKILL);
    bed.wait("its back-off", |bed| bed.state("t/s") == "backoff");
    assert!(TcpStream::connect(address).is_ok() && UnixStream::connect(&file).is_ok());
    bed.stop();
}

#[test]
fn sockets_are_recovered_from_a_surviving_background_process_as_root() {
    let address = free_address();
    let mut bed = strict_umask::bed();
    let file = bed.path().join("s.sock");
    let job = "import subprocess\nsubprocess.Popen(['sleep', '1000'], pass_fds=[3, 4], start_new_session=True)\n";
    let tree = format!(
        "id = \"t\"\n[[child]]\nid = \"s\"\nstop.kill = \"process\"\n\
         backoff = {{ immediate = 0, first = \"10m\", max = \"10m\" }}\n\
         listen = [{{ stream = \"{address}\" }}, {{ name = \"u\", unix = \"{}\", mode = \"0666\" }}]\n{}",
        file.display(),
        server_after(job, 0)
    );
    let tree = bed.write("tree.toml", &tree);
    bed.run(&[&tree]);
    bed.wait("it to be up", |bed| bed.client(&["is-up"]).status.success());
    for keeper_dies in [false, true] {
        let before = query_pid(address).expect("an answer");
        if keeper_dies {
            kill(before, libc::SIGKILL);
            bed.wait("its back-off", |bed| bed.state("t/s") == "backoff");
            bed.kill_keeper();
        } else {
            bed.client_ok(&["stop", "t/s"]);
            bed.wait("its end", |bed| bed.state("t/s") == "stopped");
        }
        // The background process does not accept connections, so this client is served after the
        // next start.
        let mut waits = TcpStream::connect(address).expect("the socket is listening");
        if keeper_dies {
            bed.run(&[&tree]);
            bed.wait("the next daemon", |bed| bed.client(&["status", "--json"]).status.success());
        }
        bed.client_ok(&["start", "t/s"]);
        waits.set_read_timeout(Some(Duration::from_secs(60))).expect("a time");
        let mut text = String::new();
        waits.read_to_string(&mut text).expect("an answer");
        assert_eq!(text.trim(), bed.pid("t/s").to_string());
        assert!(UnixStream::connect(&file).is_ok());
    }
    bed.stop();
}

#[test]
fn libsystemd_finds_the_sockets_inside_a_sandbox() {
    let address = free_address();
    let port = address.port();
    let sockets = tempfile::tempdir().expect("a directory can be made");
    let file = sockets.path().join("s.sock").display().to_string();
    let bed = strict_umask::up(&format!(
        "id = \"t\"\n[[child]]\nid = \"s\"\nharden = \"strict\"\noutput = \"inherit\"\nready.log = \"found\"\n\
         listen = [{{ name = \"web\", stream = \"{address}\" }}, {{ name = \"u\", unix = \"{file}\", mode = \"0666\" }}]\n\
         command = [\"python3\", \"-c\", '''\nimport ctypes, time\ns = ctypes.CDLL(\"libsystemd.so.0\")\n\
         names = ctypes.POINTER(ctypes.c_char_p)()\nn = s.sd_listen_fds_with_names(0, ctypes.byref(names))\n\
         inet = s.sd_is_socket_inet(3, 0, 1, 1, ctypes.c_uint16({port}))\n\
         unix = s.sd_is_socket_unix(4, 1, 1, b\"{file}\", 0)\n\
         print(\"found\", n, [names[i].decode() for i in range(n)], inet, unix, flush=True)\ntime.sleep(1000)''']\n"
    ));
    bed.wait("what it found", |bed| bed.output().contains("found 2 ['web', 'u'] 1 1"));
    bed.stop();
}
