//! Reads and checks the `[failover]` table.

use std::collections::HashSet;
use std::net::IpAddr;
use std::time::Duration;

use woodward_engine::cluster::group::{Failback, FailbackConditions, Fencing};
use woodward_engine::cluster::{self, Name, Timing};

use super::checks::hints;
use super::expansion::variables::Variables;
use super::keys;
use super::syntax::decode::check_id;
use super::syntax::decoded::{DecodedTable, TypedValue};
use super::syntax::value::{Table, TableEntry, Value};
use crate::plan::WorkerPlan;
pub(crate) use crate::plan::failover::*;
use crate::plan::mounts::is_for_one_host;
use crate::util::diagnostic::Report;
use crate::util::diagnostic::source::Span;
use crate::util::values::encoding;

/// The keys that apply only to woodward's own cluster, not to Pacemaker.
const ETCD_ONLY_KEYS: &[&str] = &["timing", "gate", "isolate", "policy", "failsafe"];

/// Warns about one-shots that expect their stop command to undo them when the group leaves, as it
/// would under systemd with `RemainAfterExit=`.
pub(super) fn warn_about_lasting_steps(report: &mut Report, tree: &Table, workers: &[WorkerPlan]) {
    let Some(entry) = tree.entry("failover") else { return };
    let is_plain = |worker: &&WorkerPlan| worker.container.is_none() && worker.unit.is_none();

    for worker in
        workers.iter().filter(is_plain).filter(|it| it.is_step() && it.stop.command.is_some())
    {
        let message = format!(
            "the `stop.command` of {} does not run when the group leaves a node, because a one-shot has exited by then",
            worker.path
        );
        report.warning(entry.key_span, message).hint(
            "for a disk, use a child with `mount`; otherwise use `before_start` and `after_stop` of a service",
        );
    }
}

/// Makes a takeover wait for an operator if the group has no `fencing`, and has a `mount` child for
/// a disk that only one node may mount.
pub(super) fn protect_disks(failover: &mut Failover, workers: &[WorkerPlan]) {
    let group = &mut failover.group;
    let mut points = workers.iter().filter_map(|worker| worker.mount.as_deref());

    if group.fencing == Fencing::None
        && group.nodes.len() > 1
        && !failover.pacemaker
        && points.any(is_for_one_host)
    {
        group.fencing = Fencing::Manual;
    }
}

/// Reads the root's `[failover]` table, if it has one, and reports all problems in it.
pub(super) fn read(
    vars: &mut Variables,
    tree: &Table,
    settings: &DecodedTable,
    id: &str,
) -> Option<Failover> {
    let Some(entry) = tree.entry("failover") else {
        if let Some(span) = settings.span("before_move") {
            let message =
                format!("`before_move` is never run: {id} has no [failover], so it does not move");
            vars.report.warning(span, message);
        }
        return None;
    };

    let written = entry.value.table()?;
    let failover = settings.table("failover")?;
    if !cfg!(feature = "full") {
        let message = "`failover` is not supported: this build has no cluster support";
        vars.report.error(entry.key_span, message).hint("use the full build of woodward");
        return None;
    }

    let pacemaker = failover.keyword("engine") == Some("pacemaker");
    if pacemaker {
        warn_about_keys_that_pacemaker_ignores(vars, settings, failover);
    }
    check_exhausted(vars, tree, settings, id);

    let mut reading = FailoverReader { vars, written, settings: failover };
    let nodes = reading.names("nodes", "a node");
    match failover.span("nodes") {
        Some(span) if nodes.is_empty() => {
            reading.vars.report.error(span, "`nodes` is empty: no node may run the tree");
        }
        None if !written.entries.iter().any(is_alias_of_nodes) && !written.has("nodes") => {
            let report = &mut reading.vars.report;
            let hint = "set nodes = [\"gas01\", \"gas02\"], in order of preference";
            report.error(entry.key_span, "`failover` needs `nodes`").hint(hint);
        }
        _ => {}
    }

    let with = reading.other_groups("with", id);
    let apart = reading.other_groups("apart", id);
    if let Some((n, name)) = apart.iter().enumerate().find(|(_, name)| with.contains(name)) {
        let span = reading.element_span("apart", n, apart.len());
        reading.vars.report.error(span, format!("{id} lists {name} in both `with` and `apart`"));
    }

    let (fencing, agents) = reading.fencing(&nodes);
    let (failback, probe) = reading.failback();
    let before_move = settings.commands("before_move");
    Some(Failover {
        timing: reading.timing(),
        addresses: reading.addresses(),
        gate: !matches!(failover.get("gate"), Some(TypedValue::Boolean(false))),
        isolate: failover.keyword("isolate").is_some(),
        strict: reading.strict(),
        agents,
        pacemaker,
        probe,
        group: cluster::Group {
            name: id.into(),
            nodes,
            failback,
            fencing,
            with,
            apart,
            failure_timeout: failover
                .duration("failure_timeout")
                .unwrap_or(Duration::from_secs(600)),
            start_within: failover.duration("start_within"),
            prepares: !before_move.is_empty(),
            priority: failover.integer("priority").unwrap_or(0),
        },
        before_move,
    })
}

fn warn_about_keys_that_pacemaker_ignores(
    vars: &mut Variables,
    settings: &DecodedTable,
    failover: &DecodedTable,
) {
    for key in ETCD_ONLY_KEYS {
        if let Some(span) = failover.span(key) {
            let message = format!(
                "`{key}` has no effect with `engine = \"pacemaker\"`: Pacemaker controls this"
            );
            vars.report
                .warning(span, message)
                .hint("see docs/guides/pacemaker.md for the Pacemaker equivalent");
        }
    }
    if let Some(span) = settings.span("before_move") {
        let message =
            "`before_move` is never run with `engine = \"pacemaker\"`: Pacemaker moves the tree";
        vars.report.warning(span, message);
    }
}

/// Returns whether the root's `[failover]` table turns failsafe mode on.
pub(super) fn is_failsafe(settings: &DecodedTable) -> bool {
    settings
        .table("failover")
        .is_some_and(|table| matches!(table.get("failsafe"), Some(TypedValue::Boolean(true))))
}

/// Returns whether an unknown key is another tool's name for `nodes`, which has already been
/// reported with a hint.
fn is_alias_of_nodes(entry: &TableEntry) -> bool {
    keys::find(&[keys::FAILOVER], &entry.key).is_none()
        && hints::suggest_key(&entry.key, ["nodes"].into_iter()).is_some()
}

/// Warns if `exhausted` is set to anything but `failover`.
fn check_exhausted(vars: &mut Variables, tree: &Table, settings: &DecodedTable, id: &str) {
    let Some(entry) = tree.entry("exhausted") else { return };
    if let Some(word) = settings.keyword("exhausted").filter(|word| *word != "failover") {
        let message = format!(
            "if {id} exceeds its restart limit, it stays on the same node: with `exhausted = \"{word}\"` no other node takes over"
        );
        vars.report
            .warning(entry.value.span, message)
            .hint("leave it out: `exhausted` defaults to failover");
    }
}

struct FailoverReader<'r> {
    vars: &'r mut Variables,
    written: &'r Table,
    settings: &'r DecodedTable,
}

impl FailoverReader<'_> {
    /// Returns the span of element `n` of a list that has `len` elements. If variables changed the
    /// list's length, returns the span of the whole value.
    fn element_span(&self, key: &str, n: usize, len: usize) -> Span {
        let value = self.written.get(key);
        let list = value.and_then(Value::list).filter(|list| list.len() == len);
        let element = list.and_then(|list| list.get(n)).or(value);
        element.map_or(self.written.span, |value| value.span)
    }

    /// Reads a list of names, and reports duplicates and invalid names.
    fn names(&mut self, key: &str, what: &str) -> Vec<Name> {
        let list = self.settings.strings(key).unwrap_or_default();
        let mut seen = HashSet::new();
        for (n, name) in list.iter().enumerate() {
            let span = self.element_span(key, n, list.len());
            if !seen.insert(name) {
                self.vars.report.error(span, format!("{name} is in `{key}` twice"));
            }
            if let Err(why) = check_id(name) {
                let why = why.replace("`id`", &format!("the name of {what}"));
                self.vars.report.error(span, why).allowed("letters, digits and _ . : @ -");
            }
        }
        list.iter().map(|name| name.as_str().into()).collect()
    }

    /// Reads a list of other failover groups.
    fn other_groups(&mut self, key: &str, id: &str) -> Vec<Name> {
        let names = self.names(key, "a group");
        if let Some(n) = names.iter().position(|name| **name == *id) {
            let span = self.element_span(key, n, names.len());
            self.vars.report.error(span, format!("{id} names itself in `{key}`"));
        }
        names
    }

    fn timing(&mut self) -> Timing {
        let Some(table) = self.settings.table("timing") else {
            return match self.settings.keyword("timing") {
                Some("fast") => Timing::FAST,
                Some("calm") => Timing::CALM,
                _ => Timing::NORMAL,
            };
        };
        let time = |key, default| table.duration(key).unwrap_or(default);
        let timing = Timing {
            beat: time("beat", Timing::NORMAL.beat),
            hold: time("hold", Timing::NORMAL.hold),
            wait: time("wait", Timing::NORMAL.wait),
        };
        let complete = table.entries.len() == self.written.get("timing").map_or(0, entry_count);
        if let Err(why) = timing.check()
            && complete
            && let Some(span) = self.settings.span("timing")
        {
            let hint = "compare with the presets (beat, hold, wait): fast is 200ms, 1200ms, 1500ms; normal is 500ms, 2500ms, 3s; calm is 2s, 20s, 25s";
            self.vars
                .report
                .error(span, format!("two nodes could run the tree at once: {why}"))
                .hint(hint);
        }
        timing
    }

    fn addresses(&mut self) -> Vec<Address> {
        let list = self.settings.strings("address").unwrap_or_default();
        let mut addresses: Vec<Address> = Vec::new();
        let mut seen = HashSet::new();
        for (n, text) in list.iter().enumerate() {
            let span = self.element_span("address", n, list.len());
            match parse_address(text) {
                Ok(address) if !seen.insert(address.ip) => {
                    self.vars.report.error(span, format!("{} is in `address` twice", address.ip));
                }
                Ok(address) => addresses.push(address),
                Err(why) => {
                    let hint =
                        "use a form such as \"10.0.0.50/24 dev eth0\" or \"fd00::50/64 dev eth0\"";
                    self.vars.report.error(span, format!("{text:?}: {why}")).hint(hint);
                }
            }
        }
        addresses
    }

    /// Reads the failback policy, and the probe that must succeed before a failback.
    fn failback(&mut self) -> (Failback, Option<Vec<String>>) {
        let empty = DecodedTable::default();
        let table = self.settings.table("failback").unwrap_or(&empty);
        let mode = self.settings.keyword("failback").or(table.keyword("mode")).unwrap_or("earned");
        for setting in
            table.entries.iter().filter(|setting| setting.key != "mode" && mode != "earned")
        {
            let message = format!("`{}` has no effect when failback is {mode}", setting.key);
            self.vars
                .report
                .error(setting.span, message)
                .hint("remove it, or set mode = \"earned\" for automatic failback");
        }
        let time =
            |key, minutes: u64| table.duration(key).unwrap_or(Duration::from_secs(minutes * 60));
        let probe = table.strings("probe");
        let failback = match mode {
            "never" => Failback::Never,
            "manual" => Failback::Manual,
            _ => Failback::Earned(FailbackConditions {
                steady: time("steady", 5),
                quiet: time("quiet", 10),
                flap: time("flap", 60),
                probe: probe.is_some(),
            }),
        };
        (failback, probe)
    }

    /// Reads the fencing policy and the fence agents.
    fn fencing(&mut self, nodes: &[Name]) -> (Fencing, Vec<Agent>) {
        let tables = self.settings.tables("fencing");
        if tables.is_empty() {
            return (Fencing::None, Vec::new());
        }
        let Some(span) = self.settings.span("fencing") else {
            return (Fencing::None, Vec::new());
        };

        let mut agents = Vec::new();
        let mut policies: Vec<&str> = Vec::new();
        for table in tables {
            if let Some(policy) = table.keyword("policy")
                && !policies.contains(&policy)
            {
                policies.push(policy);
            }
            let Some(command) = table.strings("command") else {
                if table.get("command").is_none() {
                    self.vars
                        .report
                        .error(span, "`fencing` needs `command`")
                        .hint("add a fence agent, such as command = [\"fence_ipmilan\"]");
                }
                continue;
            };

            let named = table.strings("nodes").unwrap_or_default();
            if let Some(stranger) =
                named.iter().find(|name| !nodes.iter().any(|node| **node == **name))
            {
                let at = table.span("nodes").unwrap_or(span);
                self.vars.report.error(
                    at,
                    format!("a fence agent lists the node {stranger}, which is not in the tree's `nodes`"),
                );
            }

            let options_file = table.text("options_file").map(|path| {
                let dir = self.vars.report.sources.file(span.file).dir.clone();
                self.vars
                    .relocation
                    .as_ref()
                    .map_or(dir.clone(), |moved| moved.destination(&dir))
                    .join(encoding::to_path(&path))
            });
            agents.push(Agent {
                command,
                options_file,
                within: table.duration("within").unwrap_or(Duration::from_secs(30)),
                nodes: named.iter().map(|name| name.as_str().into()).collect(),
                level: table.integer("level"),
                reboot: table.keyword("action") == Some("reboot"),
            });
        }

        if policies.len() > 1 {
            let message = "the fencing agents differ in `policy`, which decides whether another node takes over when fencing fails";
            self.vars
                .report
                .error(span, message)
                .hint("use the same policy for all agents of a tree");
        }

        let required = policies.first().is_none_or(|policy| *policy == "required");
        let forgotten = nodes.iter().find(|node| !agents.iter().any(|agent| agent.fences(node)));
        if let Some(node) = forgotten
            && required
            && !agents.is_empty()
        {
            let message = format!(
                "no agent can fence {node}: if it fails, no other node takes over the tree"
            );
            self.vars
                .report
                .error(span, message)
                .hint("add an agent for it, or set policy = \"best_effort\"");
        }
        (if required { Fencing::Required } else { Fencing::BestEffort }, agents)
    }

    /// Returns whether `policy` is `strict`. If it is, reports the keys that would make the group
    /// unsafe on any node.
    fn strict(&mut self) -> bool {
        let Some(span) = self.settings.span("policy") else { return false };
        if self.settings.keyword("policy") != Some("strict") {
            return false;
        }
        if let (Some(TypedValue::Boolean(false)), Some(at)) =
            (self.settings.get("gate"), self.settings.span("gate"))
        {
            let message = "the strict policy needs `gate = true`: otherwise a frozen node that resumes can send packets before its lease is checked";
            self.vars.report.error(at, message);
        }
        if self.settings.keyword("isolate").is_none() {
            let message = "the strict policy needs `isolate = \"pid\"`: otherwise a process that detaches from a service survives when the keeper is killed";
            self.vars.report.error(span, message);
        }
        true
    }
}

fn entry_count(value: &Value) -> usize {
    value.table().map_or(0, |table| table.entries.len())
}

/// Parses a virtual IP address in the syntax of `ip address add`: `10.0.0.50/24 dev eth0`.
fn parse_address(text: &str) -> Result<Address, String> {
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    let [network, "dev", device] = words[..] else {
        return Err("expected ADDRESS/PREFIX dev DEVICE".to_owned());
    };
    let (ip, prefix) = network.split_once('/').ok_or("the prefix length is missing")?;
    let ip: IpAddr = ip.parse().map_err(|_| format!("{ip} is not an IP address"))?;
    let most = if ip.is_ipv4() { 32 } else { 128 };
    let prefix = prefix.parse::<u8>().ok().filter(|bits| (1..=most).contains(bits));
    let prefix = prefix.ok_or_else(|| format!("the prefix length must be 1 to {most}"))?;
    if ip.is_loopback() || ip.is_unspecified() || ip.is_multicast() {
        return Err(format!("{ip} cannot be assigned to a node"));
    }
    // IFNAMSIZ is 16, including the terminating NUL.
    if device.len() > 15 || device.contains('/') || device.is_empty() {
        return Err(format!("{device} is not a network device name"));
    }
    Ok(Address { ip, prefix, device: device.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_a_prefix_and_a_device() {
        let good = |text: &str| parse_address(text).unwrap_or_else(|why| panic!("{text}: {why}"));
        assert_eq!(good("10.0.0.50/24 dev eth0").prefix, 24);
        assert_eq!(good("fd00::50/64  dev  bond0.7").device, "bond0.7");
        for bad in [
            "10.0.0.50",
            "10.0.0.50/24",
            "10.0.0.50 dev eth0",
            "10.0.0.50/33 dev eth0",
            "10.0.0/24 dev eth0",
            "127.0.0.1/8 dev lo",
            "10.0.0.50/24 dev a-name-that-is-too-long",
            "10.0.0.50/24 dev eth0 label x",
        ] {
            assert!(parse_address(bad).is_err(), "{bad}");
        }
    }
}
