//! Tests against the real kernel. Each test runs in its own network namespace.
#![allow(
    clippy::disallowed_methods,
    reason = "tools look at what we have done, and freeze who did it"
)]

use std::fs;
use std::net::UdpSocket;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Sender, channel};
use std::time::Instant;

use nix::sched::{CloneFlags, unshare};

use super::message::NetlinkSocket;
use super::*;

/// Runs `test` on a thread in a new network namespace. It has a veth pair: `v0`, with 10.9.0.1/24
/// and fd09::1/64, and its peer `v1`.
fn in_network_namespace(test: impl FnOnce() + Send + 'static) {
    let run = move || {
        unshare(CloneFlags::CLONE_NEWNET).expect("root can have a network of its own");
        ip("link set lo up");
        ip("link add v0 type veth peer name v1");
        ip("link set v0 up");
        ip("link set v1 up");
        ip("addr add 10.9.0.1/24 dev v0");
        ip("addr add fd09::1/64 dev v0 nodad");
        test();
    };
    let done = std::thread::spawn(run).join();
    if let Err(panic) = done {
        std::panic::resume_unwind(panic);
    }
}

/// The simulated host at the other end of the veth pair: `v1`, with 10.9.0.2 and fd09::2.
struct Peer {
    /// The path of its network namespace, for `nsenter`.
    network: String,
    /// A UDP socket that listens on that host.
    sink: UdpSocket,
    /// Dropping this ends the thread that keeps the namespace alive.
    _end: Sender<()>,
}

impl Peer {
    fn new() -> Peer {
        let (end, ended) = channel::<()>();
        let (sender, receiver) = channel();
        std::thread::spawn(move || {
            unshare(CloneFlags::CLONE_NEWNET).expect("root can have a network of its own");
            let network = format!("/proc/self/task/{}/ns/net", nix::unistd::gettid());
            let network = network.replace("self", &std::process::id().to_string());
            sender
                .send((network, UdpSocket::bind("0.0.0.0:0").expect("a port")))
                .expect("the receiver is waiting");
            let _ = ended.recv();
        });
        let (network, sink) = receiver.recv().expect("there is another host");
        sink.set_nonblocking(true).expect("it can be asked");
        ip(&format!("link set v1 netns {network}"));
        let outside = Peer { network, sink, _end: end };
        outside.ip("link set v1 up");
        outside.ip("addr add 10.9.0.2/24 dev v1");
        outside.ip("addr add fd09::2/64 dev v1 nodad");
        outside
    }

    fn ip(&self, args: &str) -> String {
        run("nsenter", &format!("--net={} ip {args}", self.network))
    }

    /// Returns whether an ARP request for this address is answered.
    fn arp_is_answered(&self, ip: &str) -> bool {
        let command = format!("--net={} arping -q -f -c 1 -w 1 -I v1 {ip}", self.network);
        let status = Command::new("nsenter").args(command.split(' ')).status();
        status.expect("arping is installed").success()
    }
}

/// Reads all waiting datagrams from a socket, and returns how many there were.
fn drain_count(socket: &UdpSocket) -> usize {
    std::iter::from_fn(|| socket.recv_from(&mut [0; 64]).ok()).count()
}

/// Runs `ip` in this thread's network namespace, and returns its output.
fn ip(args: &str) -> String {
    run("ip", args)
}

fn run(program: &str, args: &str) -> String {
    let output =
        Command::new(program).args(args.split(' ')).output().expect("the tool is installed");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {args}: {errors}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Makes a change and returns the output of `ip addr show dev v0`. Retries until both happen within
/// a second, so that no lifetime has counted down.
fn shown_after(change: impl Fn()) -> String {
    let begun = Instant::now();
    loop {
        let changed = Instant::now();
        change();
        let shown = ip("addr show dev v0");
        if changed.elapsed() < Duration::from_millis(900) {
            return shown;
        }
        assert!(begun.elapsed() < crate::wait::timeout(), "ip takes a second each time");
    }
}

fn address(text: &str) -> Address {
    let (network, device) = text.split_once(" dev ").expect("a device");
    let (ip, prefix) = network.split_once('/').expect("a prefix");
    Address { ip: ip.parse().unwrap(), prefix: prefix.parse().unwrap(), device: device.to_owned() }
}

fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < crate::wait::timeout(), "{what} did not come to be");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// The directories of a woodward instance: a state directory, and a root cgroup with one failover
/// group.
struct Instance {
    state: tempfile::TempDir,
    root: PathBuf,
    group: PathBuf,
}

impl Instance {
    fn new() -> Instance {
        let state = tempfile::tempdir().expect("a directory");
        let own = cgroup::own_directory().expect("cgroups");
        let root = own.join(cgroup::instance_id(state.path()).expect("it is there"));
        let group = root.join("g");
        fs::create_dir_all(&group).expect("a cgroup");
        Instance { state, root, group }
    }

    fn net(&self) -> Net {
        Net::new(self.state.path(), &self.root).expect("cgroups are found")
    }

    /// Runs a command in a child cgroup of the failover group, like a service.
    fn spawn(&self, command: &[&str]) -> Child {
        let dir = self.group.join("service");
        fs::create_dir_all(&dir).expect("a cgroup");
        let procs = dir.join("cgroup.procs");
        let mut child = Command::new(command[0]);
        child.args(&command[1..]).stdin(Stdio::null()).stdout(Stdio::null());
        // SAFETY: the closure only opens and writes a file.
        unsafe { child.pre_exec(move || fs::write(&procs, "0")) };
        child.spawn().expect("it starts")
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        let _ = fs::write(self.root.join("cgroup.kill"), "1");
        until("an empty group", || {
            remove(&self.root);
            !self.root.exists()
        });
    }
}

/// Removes a cgroup and its descendants. Some may be left from an earlier state directory with the
/// same inode number.
fn remove(group: &Path) {
    let below = fs::read_dir(group).into_iter().flatten().flatten().map(|entry| entry.path());
    below.filter(|path| path.is_dir()).for_each(|path| remove(&path));
    let _ = fs::remove_dir(group);
}

#[test]
fn an_address_is_added_renewed_and_removed_or_expires() {
    in_network_namespace(|| {
        for text in [
            "10.9.0.50/24 dev v0",
            "10.8.0.50/24 dev v0",
            "fd09::50/64 dev v0",
            "fd08::50/128 dev v0",
        ] {
            let one = address(text);
            let name = format!("{}/{}", one.ip, one.prefix);
            let there = || ip("addr show dev v0").contains(&name);
            address::check(&one).expect("it is free");

            let put = |life| address::add(&one, life).expect("it is put up");
            let shown = shown_after(|| put(Duration::from_millis(5900)));
            assert!(shown.contains(&name) && shown.contains("valid_lft 5sec"), "{shown}");
            put(crate::wait::timeout());
            assert!(!ip("addr show dev v0 scope global").contains("tentative"), "{shown}");

            let renewal = address::renewal(&one).expect("it can be renewed");
            let renewed = with_lifetime(&renewal, Duration::from_secs(90));
            let shown = shown_after(|| {
                drop(NetlinkSocket::route().unwrap().request(&renewed).expect("it is renewed"))
            });
            assert!(shown.contains("valid_lft 90sec"), "{shown}");

            let shown = shown_after(|| put(Duration::from_millis(300)));
            assert!(shown.contains("valid_lft 1sec"), "a second at least: {shown}");
            until("the end of its life", || !there());

            address::add(&one, crate::wait::timeout()).expect("it is put up");
            NetlinkSocket::route().unwrap().request(&renewal.end).expect("the end is its end");
            assert!(!there());

            address::add(&one, crate::wait::timeout()).expect("it is put up");
            address::remove(&one).expect("it is taken down");
            assert!(!there());
            address::remove(&one).expect("repeating it is harmless");
        }

        let routes = ip("route");
        assert_eq!(routes.matches("10.9.0.0/24").count(), 1, "{routes}");
    });
}

#[test]
fn an_address_that_cannot_be_added_reports_the_reason() {
    in_network_namespace(|| {
        ip("link add v2 type veth peer name v3");
        ip("addr add 10.9.0.60/24 dev v1");
        for (text, words) in [
            (
                "10.9.0.50/24 dev v9",
                "cannot add 10.9.0.50/24 dev v9: there is no network interface v9",
            ),
            ("10.9.0.50/24 dev v2", "cannot add 10.9.0.50/24 dev v2: v2 is down"),
            (
                "10.9.0.60/24 dev v0",
                "cannot add 10.9.0.60/24 dev v0: it is already on v1, and woodward did not add it",
            ),
            (
                "10.9.0.1/24 dev v0",
                "cannot add 10.9.0.1/24 dev v0: it is already on v0, and woodward did not add it",
            ),
            (
                "fd09::1/64 dev v0",
                "cannot add fd09::1/64 dev v0: it is already on v0, and woodward did not add it",
            ),
        ] {
            let one = address(text);
            assert_eq!(address::check(&one).expect_err(text).to_string(), words);
            assert_eq!(
                address::add(&one, crate::wait::timeout()).expect_err(text).to_string(),
                words
            );
            address::remove(&one).expect("what is not ours is left alone");
        }

        assert!(ip("addr").contains("10.9.0.60/24"), "what is not ours is left alone");
    });
}

/// A service that sends a datagram to the peer and one over loopback every half millisecond. It can
/// be frozen.
struct UdpWriter<'a> {
    instance: &'a Instance,
    outside: &'a Peer,
    process: Child,
    /// Receives the datagrams that are sent over loopback.
    inside: UdpSocket,
}

impl UdpWriter<'_> {
    fn new<'a>(instance: &'a Instance, outside: &'a Peer) -> UdpWriter<'a> {
        let inside = UdpSocket::bind("127.0.0.1:0").expect("a port");
        inside.set_nonblocking(true).expect("it can be asked");
        let port = |socket: &UdpSocket| socket.local_addr().expect("it is bound").port();
        let text = format!(
            "import socket, time\n\
             s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)\n\
             while True:\n\
             \x20   try: s.sendto(b'out', ('10.9.0.2', {}))\n\
             \x20   except OSError: pass\n\
             \x20   s.sendto(b'in', ('127.0.0.1', {}))\n\
             \x20   time.sleep(0.0005)\n",
            port(&outside.sink),
            port(&inside)
        );
        UdpWriter { instance, outside, process: instance.spawn(&["python3", "-c", &text]), inside }
    }

    /// Freezes the service, waits until it is frozen, and discards the datagrams that it sent
    /// before.
    fn freeze(&self) {
        fs::write(self.instance.group.join("cgroup.freeze"), "1").expect("it can be frozen");
        let events = self.instance.group.join("cgroup.events");
        until("a frozen group", || {
            fs::read_to_string(&events).expect("it is there").contains("frozen 1")
        });
        self.discard_received();
    }

    fn thaw(&self) {
        fs::write(self.instance.group.join("cgroup.freeze"), "0").expect("it can be thawed");
    }

    /// Waits until all datagrams that passed the gate before a change have arrived. This works
    /// because the service sends to the peer first, then over loopback.
    fn settle(&self) {
        self.count_delivered(3);
    }

    fn discard_received(&self) {
        drain_count(&self.outside.sink);
        drain_count(&self.inside);
    }

    /// Returns how many datagrams reach the peer while `inside` of them arrive over loopback.
    fn count_delivered(&self, inside: usize) -> usize {
        self.discard_received();
        let mut out = 0;
        let mut done = 0;
        until("a writer that writes", || {
            done += drain_count(&self.inside);
            out += drain_count(&self.outside.sink);
            done >= inside
        });
        out
    }
}

impl Drop for UdpWriter<'_> {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn renew(renewals: &[Renewal], left: Duration) -> io::Result<()> {
    for renewal in renewals {
        let route = renewal.protocol == libc::NETLINK_ROUTE;
        let kernel = if route { NetlinkSocket::route()? } else { NetlinkSocket::netfilter()? };
        kernel.request(&with_lifetime(renewal, left))?;
    }
    Ok(())
}

#[test]
fn a_group_thawed_after_its_deadline_cannot_send_packets() {
    in_network_namespace(|| {
        let outside = Peer::new();
        let place = Instance::new();
        let net = place.net();
        let presence = net
            .presence(&place.group, &[address("10.9.0.50/24 dev v0")], true)
            .expect("there is one");
        let writer = UdpWriter::new(&place, &outside);
        assert!(writer.count_delivered(50) > 0, "there is no gate yet");

        net.raise().expect("the gate is put up");
        assert!(writer.count_delivered(50) > 0, "no group is behind the gate yet");
        presence.admit().expect("it is put behind it");
        writer.settle();
        assert_eq!(writer.count_delivered(50), 0, "the gate has not been opened");

        for round in 0..12 {
            // On a busy machine the gate may close again before anything is sent.
            until("an open gate", || {
                renew(&presence.hidden(), Duration::from_millis(200)).expect("it is opened");
                writer.count_delivered(20 + round) > 0
            });
            writer.freeze();
            std::thread::sleep(Duration::from_millis(250));
            writer.thaw();
            assert_eq!(writer.count_delivered(200), 0, "its time was over");
        }

        renew(&presence.hidden(), crate::wait::timeout()).expect("it is opened");
        assert!(writer.count_delivered(50) > 0);
        renew(&presence.hidden(), crate::wait::timeout() * 2).expect("once more while it is open");
        assert!(writer.count_delivered(50) > 0);

        NetlinkSocket::netfilter()
            .unwrap()
            .request(&presence.hidden()[0].end)
            .expect("it is closed");
        writer.settle();
        assert_eq!(writer.count_delivered(50), 0, "long before the end of its time");

        presence.dismiss().expect("it is let out");
        assert!(writer.count_delivered(50) > 0, "it no longer belongs to a group");
    });
}

#[test]
fn the_gate_filters_only_the_group_and_its_addresses() {
    in_network_namespace(|| {
        let outside = Peer::new();
        let place = Instance::new();
        let net = place.net();
        let addresses = [address("10.9.0.50/24 dev v0"), address("fd09::50/64 dev v0")];
        let presence = net.presence(&place.group, &addresses, true).expect("there is one");

        presence.check().expect("all is free");
        net.raise().expect("the gate is put up");
        presence.admit().expect("it is put behind it");
        presence.appear(crate::wait::timeout()).expect("the addresses are put up");

        let port = outside.sink.local_addr().expect("it is bound").port();
        let passes = |from: &str| {
            let sent = UdpSocket::bind(from).expect("a port").send_to(b"x", ("10.9.0.2", port));
            let got = sent.is_ok() && {
                until("a datagram", || drain_count(&outside.sink) > 0);
                true
            };
            assert_eq!(got, sent.is_ok());
            got
        };

        assert!(passes("10.9.0.1:0"), "who is not of the group is not stopped");
        assert!(!passes("10.9.0.50:0"), "but its address cannot be used");
        until("an answer", || outside.arp_is_answered("10.9.0.1"));
        assert!(!outside.arp_is_answered("10.9.0.50"));

        let to_neighbour = |from: &str| {
            let command = format!("-6 -c 1 -W 1 -q -I {from} fd09::2");
            Command::new("ping")
                .args(command.split(' '))
                .status()
                .expect("ping is installed")
                .success()
        };
        until("an answer", || to_neighbour("fd09::1"));
        assert!(!to_neighbour("fd09::50"));

        renew(&presence.hidden(), crate::wait::timeout()).expect("it is opened");
        assert!(passes("10.9.0.50:0"));
        until("an answer", || outside.arp_is_answered("10.9.0.50") && to_neighbour("fd09::50"));

        presence.vanish().expect("the addresses are taken down");
        presence.dismiss().expect("it is let out");
        assert!(!ip("addr").contains("10.9.0.50") && !ip("addr").contains("fd09::50"));
    });
}

#[test]
fn the_gate_is_restored_after_the_ruleset_is_flushed() {
    in_network_namespace(|| {
        let outside = Peer::new();
        let place = Instance::new();
        let net = place.net();
        let presence = net.presence(&place.group, &[], true).expect("there is one");
        let writer = UdpWriter::new(&place, &outside);
        net.raise().expect("the gate is put up");
        presence.admit().expect("it is put behind it");
        run("nft", "flush ruleset");
        assert!(writer.count_delivered(50) > 0, "there is no gate");
        let refused =
            renew(&presence.hidden(), crate::wait::timeout()).expect_err("there is no gate");
        assert_eq!(refused.raw_os_error(), Some(libc::ENOENT));
        net.mend(&[&presence], Duration::from_millis(300)).expect("it is put up again");
        until("the end of its time", || writer.count_delivered(20) == 0);
        assert!(net.clear(&[]).is_empty(), "it is taken away");
        assert_eq!(run("nft", "list ruleset"), "");
        assert!(net.clear(&[]).is_empty(), "repeating it is harmless");
    });
}

#[test]
fn addresses_and_the_gate_of_an_earlier_run_are_cleared() {
    in_network_namespace(|| {
        let place = Instance::new();
        let addresses = [address("10.9.0.50/24 dev v0"), address("fd09::50/64 dev v0")];
        let net = place.net();
        net.raise().expect("the gate is put up");
        net.presence(&place.group, &addresses, true)
            .unwrap()
            .appear(crate::wait::timeout())
            .expect("the addresses are put up");
        ip("addr add 10.9.0.51/24 dev v0");
        let strange = address("10.9.0.51/24 dev v0");
        let errors = place.net().clear(&[addresses.as_slice(), &[strange]].concat());
        assert!(errors.is_empty(), "{errors:?}");
        let left = ip("addr");
        assert!(
            !left.contains("10.9.0.50") && !left.contains("fd09::50") && left.contains("10.9.0.51"),
            "{left}"
        );
        assert_eq!(run("nft", "list ruleset"), "");
    });
}

#[test]
fn no_address_is_added_if_one_of_them_fails() {
    in_network_namespace(|| {
        let place = Instance::new();
        let addresses = [address("10.9.0.50/24 dev v0"), address("10.9.0.51/24 dev v9")];
        let presence = place.net().presence(&place.group, &addresses, false).expect("there is one");
        presence.check().expect_err("v9 is missing");
        presence.appear(crate::wait::timeout()).expect_err("v9 is missing");
        let alone =
            place.net().presence(&place.group, &addresses[..1], false).expect("there is one");
        alone.appear(Duration::ZERO).expect_err("the lease has expired");
        assert!(!ip("addr").contains("10.9.0.50"));
        assert!(presence.hidden().is_empty());
    });
}

#[test]
fn neighbours_learn_the_new_location_of_an_address() {
    in_network_namespace(|| {
        let outside = Peer::new();
        let place = Instance::new();
        let addresses = [address("10.9.0.50/24 dev v0"), address("fd09::50/64 dev v0")];
        let presence = place.net().presence(&place.group, &addresses, false).expect("there is one");
        let former = "lladdr 02:00:00:00:00:07 dev v1 nud stale";
        for one in &addresses {
            outside.ip(&format!("neigh replace {} {former}", one.ip));
        }
        presence.appear(crate::wait::timeout()).expect("the addresses are put up");
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.expect("a runtime").block_on(presence.clone().announce());
        let ours = ip("-br link show dev v0");
        let ours = ours.split_whitespace().nth(2).expect("it has an address of its own");
        until("neighbours that know", || outside.ip("neigh").matches(ours).count() >= 2);
        presence.vanish().expect("the addresses are taken down");
        outside.ip(&format!("neigh replace 10.9.0.50 {former}"));
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.expect("a runtime").block_on(presence.announce());
        assert!(outside.ip("neigh").contains("02:00:00:00:00:07"), "what is gone is not announced");
    });
}
