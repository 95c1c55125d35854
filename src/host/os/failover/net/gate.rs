//! The gate: an nftables filter that drops a failover group's outgoing packets after the lease
//! deadline. It works even in the instant in which a frozen host resumes.
//!
//! It consists of two tables, which are named after this woodward instance and created in one
//! transaction:
//!
//! ```text
//! table inet woodward-.. {
//!   set groups     { type cgroupsv2 }
//!   set open       { type cgroupsv2; flags timeout }
//!   set addresses  { type ipv4_addr }   (addresses6: ipv6_addr)
//!   set open4      { type ipv4_addr; flags timeout }   (open6)
//!   chain out { type filter hook output priority 0; policy accept
//!     oif lo accept
//!     socket cgroupv2 level N @groups   socket cgroupv2 level N != @open counter drop
//!     ip saddr @addresses               ip saddr != @open4 counter drop
//!     ip6 saddr @addresses6             ip6 saddr != @open6 counter drop } }
//!
//! table arp woodward-.. {
//!   set addresses  { type ipv4_addr }
//!   set open       { type ipv4_addr; flags timeout }
//!   chain out { type filter hook output priority 0
//!     arp saddr ip @addresses           arp saddr ip != @open counter drop } }
//! ```
//!
//! The sets without a timeout list the cgroups and addresses that are behind the gate. The sets
//! with a timeout list those for which it is open.
//!
//! Opening the gate for a group is one transaction that adds, deletes and adds each of its
//! elements. That sets the new timeout whether or not the element exists. The kernel checks the
//! timeout for each packet, so no process has to wake up to close the gate.
//!
//! The gate has these limits:
//!
//! * A socket belongs to the cgroup of the process that created it. A socket passed by socket
//!   activation therefore belongs to woodward, and so do the connections accepted from it. Their
//!   packets are dropped only if they come from one of the group's addresses.
//! * Packets from a service's own network namespace are forwarded and do not pass this hook, so
//!   they are not dropped.
//! * Loopback traffic is never dropped. Neither is traffic from other cgroups and other addresses.
//! * Timeouts run like `CLOCK_MONOTONIC`: they stop while the machine is suspended or paused by its
//!   hypervisor.
//! * In a cgroup namespace, the level is counted from the namespace's root. That needs Linux 6.11,
//!   or a stable kernel from September 2024 or later. On older kernels the cgroup rule matches
//!   nothing there, but the address rules still work.

use std::io;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use super::address::octets;
use super::message::{CREATE, Message, NetlinkSocket};
use super::{NetError, Renewal, Unit, with_lifetime};

const NFNL_MSG_BATCH_BEGIN: u16 = 0x10;
const NFNL_MSG_BATCH_END: u16 = 0x11;
const NFNL_SUBSYS_NFTABLES: u16 = 10;
const NEWTABLE: u16 = 0;
const DELTABLE: u16 = 2;
const NEWCHAIN: u16 = 3;
const NEWRULE: u16 = 6;
const NEWSET: u16 = 9;
const NEWSETELEM: u16 = 12;
const DELSETELEM: u16 = 14;
const APPEND: u16 = 0x800;
const NFPROTO_INET: u8 = 1;
const NFPROTO_ARP: u8 = 3;
/// The key types of the sets, each as nft's type number and the key length. The type number is used
/// only for listing.
const CGROUP: (u32, u32) = (46, 8);
const IPV4: (u32, u32) = (7, 4);
const IPV6: (u32, u32) = (8, 16);
const NFT_SET_TIMEOUT: u32 = 0x10;
const LIST_ELEM: u16 = 1;
const DATA_VALUE: u16 = 1;
/// The nf_tables register that all expressions use.
const REGISTER: u32 = 1;
/// The interface index of loopback, which is the same in every network namespace.
const LOOPBACK: u32 = 1;

/// The gate of one woodward instance.
#[derive(Clone, Debug)]
pub(super) struct Gate {
    table: String,
    /// The depth of the failover groups' cgroups in the hierarchy.
    level: u32,
}

/// The cgroup and the addresses by which the gate identifies a failover group.
#[derive(Clone, Debug)]
pub(super) struct Member {
    /// The inode of the group's cgroup, or `None` to refer only to the addresses.
    cgroup: Option<u64>,
    addresses: Vec<IpAddr>,
}

impl Member {
    /// Returns the member for the cgroup `directory` and these addresses.
    pub fn new(directory: &Path, addresses: &[IpAddr]) -> Result<Member, NetError> {
        let found = std::fs::metadata(directory);
        let cgroup = found.map_err(|why| NetError::Gate { what: "add a group to", why })?.ino();
        Ok(Member { cgroup: Some(cgroup), addresses: addresses.to_vec() })
    }

    /// Returns the elements that `other` does not have.
    pub fn without(&self, other: &Member) -> Member {
        let addresses =
            self.addresses.iter().filter(|ip| !other.addresses.contains(ip)).copied().collect();
        let cgroup = if self.cgroup == other.cgroup { None } else { self.cgroup };
        Member { cgroup, addresses }
    }

    /// Returns the member's set elements. Each has the table family, the set that lists members,
    /// the set that lists open members, and the key.
    fn elements(&self) -> Vec<(u8, &'static str, &'static str, Vec<u8>)> {
        let mut all = Vec::new();
        if let Some(cgroup) = self.cgroup {
            all.push((NFPROTO_INET, "groups", "open", cgroup.to_ne_bytes().to_vec()));
        }
        for ip in &self.addresses {
            let key = octets(*ip);
            match ip {
                IpAddr::V4(_) => {
                    all.push((NFPROTO_INET, "addresses", "open4", key.clone()));
                    all.push((NFPROTO_ARP, "addresses", "open", key));
                }
                IpAddr::V6(_) => all.push((NFPROTO_INET, "addresses6", "open6", key)),
            }
        }
        all
    }
}

impl Gate {
    /// Returns a handle to the gate with this table name, without changing the ruleset.
    pub fn new(table: String, level: u32) -> Gate {
        Gate { table, level }
    }

    /// Sets up the gate, replacing any existing one. Each member is put behind it, and the gate is
    /// opened for the given time.
    pub fn install(&self, members: &[(Member, Duration)]) -> Result<(), NetError> {
        let mut batch = begin_batch();
        for family in [NFPROTO_INET, NFPROTO_ARP] {
            self.push_table(&mut batch, NEWTABLE, family);
            self.push_table(&mut batch, DELTABLE, family);
            self.push_table(&mut batch, NEWTABLE, family);
        }
        self.push_sets(&mut batch);
        self.push_chains(&mut batch);
        for (member, _) in members {
            self.push_membership(&mut batch, NEWSETELEM, member);
        }
        send(end_batch(batch).bytes(), "set up")?;
        for (member, left) in members {
            self.open(member, *left)?;
        }
        Ok(())
    }

    /// Opens the gate for a group for the given time.
    pub fn open(&self, member: &Member, left: Duration) -> Result<(), NetError> {
        if left.is_zero() {
            return Ok(());
        }
        send(&with_lifetime(&self.renewal(member), left), "open")
    }

    /// Removes the gate, if it exists.
    pub fn remove(&self) -> Result<(), NetError> {
        let mut batch = begin_batch();
        for family in [NFPROTO_INET, NFPROTO_ARP] {
            self.push_table(&mut batch, NEWTABLE, family);
            self.push_table(&mut batch, DELTABLE, family);
        }
        send(end_batch(batch).bytes(), "remove")
    }

    /// Puts a group behind the gate.
    pub fn admit(&self, member: &Member) -> Result<(), NetError> {
        let mut batch = begin_batch();
        self.push_membership(&mut batch, NEWSETELEM, member);
        send(end_batch(batch).bytes(), "add a group to")
    }

    /// Removes a group from the gate.
    pub fn dismiss(&self, member: &Member) -> Result<(), NetError> {
        let mut batch = begin_batch();
        // Add the elements first. Deleting a missing element would fail the whole batch.
        self.push_membership(&mut batch, NEWSETELEM, member);
        self.push_membership(&mut batch, DELSETELEM, member);
        self.push_close(&mut batch, member);
        send(end_batch(batch).bytes(), "remove a group from")
    }

    /// Returns the renewal that opens the gate for a group for the given lifetime. Its `end`
    /// message closes the gate.
    pub fn renewal(&self, member: &Member) -> Renewal {
        let mut open = begin_batch();
        for (family, _, set, key) in member.elements() {
            self.push_element(&mut open, NEWSETELEM, family, set, &key, true);
            self.push_element(&mut open, DELSETELEM, family, set, &key, false);
            self.push_element(&mut open, NEWSETELEM, family, set, &key, true);
        }
        let mut close = begin_batch();
        self.push_close(&mut close, member);
        end_batch(open).into_renewal(libc::NETLINK_NETFILTER, end_batch(close))
    }

    fn push_membership(&self, batch: &mut Message, kind: u16, member: &Member) {
        for (family, set, _, key) in member.elements() {
            self.push_element(batch, kind, family, set, &key, false);
        }
    }

    fn push_close(&self, batch: &mut Message, member: &Member) {
        for (family, _, set, key) in member.elements() {
            self.push_element(batch, NEWSETELEM, family, set, &key, false);
            self.push_element(batch, DELSETELEM, family, set, &key, false);
        }
    }

    fn push_table(&self, batch: &mut Message, kind: u16, family: u8) {
        const TABLE_NAME: u16 = 1;
        push_message(batch, kind, family).text(TABLE_NAME, &self.table);
    }

    fn push_sets(&self, batch: &mut Message) {
        const TABLE: u16 = 1;
        const NAME: u16 = 2;
        const FLAGS: u16 = 3;
        const KEY_TYPE: u16 = 4;
        const KEY_LEN: u16 = 5;
        const ID: u16 = 10;
        const USERDATA: u16 = 13;
        let inet = [
            ("groups", "open", CGROUP),
            ("addresses", "open4", IPV4),
            ("addresses6", "open6", IPV6),
        ];
        let all = inet.map(|set| (NFPROTO_INET, set)).into_iter();
        let mut id = 0;
        for (family, (behind, open, (kind, length))) in
            all.chain([(NFPROTO_ARP, ("addresses", "open", IPV4))])
        {
            for (name, flags) in [(behind, 0), (open, NFT_SET_TIMEOUT)] {
                id += 1;
                let set = push_message(batch, NEWSET, family);
                set.text(TABLE, &self.table).text(NAME, name).number(FLAGS, flags);
                set.number(KEY_TYPE, kind).number(KEY_LEN, length).number(ID, id);
                // This tells `nft list` the key's byte order: 1 is native, and 2 is network order.
                let order = if kind == CGROUP.0 { 1 } else { 2 };
                set.add(USERDATA, &[0, 4, order, 0, 0, 0]);
            }
        }
    }

    fn push_chains(&self, batch: &mut Message) {
        const TABLE: u16 = 1;
        const NAME: u16 = 3;
        const HOOK: u16 = 4;
        const POLICY: u16 = 5;
        const TYPE: u16 = 7;
        const HOOKNUM: u16 = 1;
        const PRIORITY: u16 = 2;
        const NF_INET_LOCAL_OUT: u32 = 3;
        const NF_ARP_OUT: u32 = 1;

        for (family, hook) in [(NFPROTO_INET, NF_INET_LOCAL_OUT), (NFPROTO_ARP, NF_ARP_OUT)] {
            let chain = push_message(batch, NEWCHAIN, family);
            chain.text(TABLE, &self.table).text(NAME, "out").text(TYPE, "filter");
            chain.number(POLICY, libc::NF_ACCEPT as u32);
            chain.nest(HOOK, |hooks| _ = hooks.number(HOOKNUM, hook).number(PRIORITY, 0));
        }

        let level = self.level;
        self.push_rule(batch, NFPROTO_INET, |rule| {
            load_meta(rule, META_OIF);
            compare(rule, &LOOPBACK.to_ne_bytes());
            verdict(rule, libc::NF_ACCEPT);
        });
        self.push_rule(batch, NFPROTO_INET, |rule| {
            drop_unless_open(rule, "groups", "open", |rule| load_socket_cgroup(rule, level));
        });

        for (protocol, offset, behind, open, length) in [
            (libc::NFPROTO_IPV4, 12, "addresses", "open4", 4),
            (libc::NFPROTO_IPV6, 8, "addresses6", "open6", 16),
        ] {
            self.push_rule(batch, NFPROTO_INET, |rule| {
                load_meta(rule, META_NFPROTO);
                compare(rule, &[protocol as u8]);
                drop_unless_open(rule, behind, open, |rule| load_header(rule, offset, length));
            });
        }
        self.push_rule(batch, NFPROTO_ARP, |rule| {
            drop_unless_open(rule, "addresses", "open", |rule| load_header(rule, 14, 4));
        });
    }

    fn push_rule(&self, batch: &mut Message, family: u8, expressions: impl FnOnce(&mut Message)) {
        const TABLE: u16 = 1;
        const CHAIN: u16 = 2;
        const EXPRESSIONS: u16 = 4;
        let rule = push_message(batch, NEWRULE, family);
        rule.text(TABLE, &self.table).text(CHAIN, "out").nest(EXPRESSIONS, expressions);
    }

    fn push_element(
        &self,
        batch: &mut Message,
        kind: u16,
        family: u8,
        set: &str,
        key: &[u8],
        timed: bool,
    ) {
        const TABLE: u16 = 1;
        const SET: u16 = 2;
        const ELEMENTS: u16 = 3;
        const KEY: u16 = 1;
        const TIMEOUT: u16 = 4;
        let message = push_message(batch, kind, family);
        message.text(TABLE, &self.table).text(SET, set).nest(ELEMENTS, |elements| {
            elements.nest(LIST_ELEM, |element| {
                element.nest(KEY, |data| _ = data.add(DATA_VALUE, key));
                if timed {
                    element.add(TIMEOUT, &[0; 8]).mark_lifetime(8, Unit::Milliseconds);
                }
            });
        });
    }
}

const META_OIF: u32 = 5;
const META_NFPROTO: u32 = 15;

/// Appends one expression to a rule.
fn expression(rule: &mut Message, name: &str, data: impl FnOnce(&mut Message)) {
    const NAME: u16 = 1;
    const DATA: u16 = 2;
    rule.nest(LIST_ELEM, |expression| _ = expression.text(NAME, name).nest(DATA, data));
}

fn load_meta(rule: &mut Message, key: u32) {
    const DREG: u16 = 1;
    const KEY: u16 = 2;
    expression(rule, "meta", |meta| _ = meta.number(KEY, key).number(DREG, REGISTER));
}

fn load_socket_cgroup(rule: &mut Message, level: u32) {
    const KEY: u16 = 1;
    const DREG: u16 = 2;
    const LEVEL: u16 = 3;
    const NFT_SOCKET_CGROUPV2: u32 = 3;
    expression(rule, "socket", |socket| {
        socket.number(KEY, NFT_SOCKET_CGROUPV2).number(DREG, REGISTER).number(LEVEL, level);
    });
}

/// Appends an expression that loads bytes from the network header.
fn load_header(rule: &mut Message, offset: u32, length: u32) {
    const DREG: u16 = 1;
    const BASE: u16 = 2;
    const OFFSET: u16 = 3;
    const LEN: u16 = 4;
    const NETWORK_HEADER: u32 = 1;
    expression(rule, "payload", |payload| {
        payload
            .number(DREG, REGISTER)
            .number(BASE, NETWORK_HEADER)
            .number(OFFSET, offset)
            .number(LEN, length);
    });
}

fn compare(rule: &mut Message, value: &[u8]) {
    const SREG: u16 = 1;
    const OP: u16 = 2;
    const DATA: u16 = 3;
    const EQUAL: u32 = 0;
    expression(rule, "cmp", |cmp| {
        cmp.number(SREG, REGISTER)
            .number(OP, EQUAL)
            .nest(DATA, |data| _ = data.add(DATA_VALUE, value));
    });
}

/// Appends expressions that count and drop a packet if the value from `load` is in the set `behind`
/// but not in `open`.
fn drop_unless_open(rule: &mut Message, behind: &str, open: &str, load: impl Fn(&mut Message)) {
    const SET: u16 = 1;
    const SREG: u16 = 2;
    const FLAGS: u16 = 5;
    const INVERTED: u32 = 1;
    load(rule);
    expression(rule, "lookup", |lookup| _ = lookup.number(SREG, REGISTER).text(SET, behind));
    load(rule);
    expression(rule, "lookup", |lookup| {
        _ = lookup.number(SREG, REGISTER).text(SET, open).number(FLAGS, INVERTED)
    });
    expression(rule, "counter", |_| ());
    verdict(rule, libc::NF_DROP);
}

fn verdict(rule: &mut Message, code: libc::c_int) {
    const DREG: u16 = 1;
    const DATA: u16 = 2;
    const DATA_VERDICT: u16 = 2;
    const CODE: u16 = 1;
    const VERDICT_REGISTER: u32 = 0;
    expression(rule, "immediate", |immediate| {
        immediate.number(DREG, VERDICT_REGISTER).nest(DATA, |data| {
            data.nest(DATA_VERDICT, |verdict| _ = verdict.number(CODE, code as u32));
        });
    });
}

/// Starts a batch. The messages that follow form one transaction.
fn begin_batch() -> Message {
    Message::new(NFNL_MSG_BATCH_BEGIN, 0, &nfgenmsg(0, NFNL_SUBSYS_NFTABLES))
}

fn end_batch(mut batch: Message) -> Message {
    batch.append(NFNL_MSG_BATCH_END, 0, &nfgenmsg(0, NFNL_SUBSYS_NFTABLES));
    batch
}

fn push_message(batch: &mut Message, kind: u16, family: u8) -> &mut Message {
    let flags = match kind {
        NEWRULE => CREATE | APPEND,
        NEWTABLE | NEWCHAIN | NEWSET | NEWSETELEM => CREATE,
        _ => 0,
    };
    batch.append(NFNL_SUBSYS_NFTABLES << 8 | kind, flags, &nfgenmsg(family, 0))
}

fn nfgenmsg(family: u8, subsystem: u16) -> [u8; 4] {
    let [high, low] = subsystem.to_be_bytes();
    [family, 0, high, low]
}

fn send(batch: &[u8], what: &'static str) -> Result<(), NetError> {
    let sent = NetlinkSocket::netfilter().and_then(|kernel| kernel.request(batch));
    sent.map(|_| ()).map_err(|why: io::Error| NetError::Gate { what, why })
}
