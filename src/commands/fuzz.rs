//! The entry points of the fuzz targets in `tests/fuzz`. They exist only in unit tests and under
//! cargo-fuzz.
//!
//! Each takes arbitrary bytes and panics if a parser breaks one of its properties. The input stays
//! in memory: it must never select a file to read or write, a command to run or an address to
//! connect to. The checks that need private items are in the `fuzz` module of the parser's own
//! module. The keeper's crate has its own entry points.

use woodward_formats::units::Release;
use woodward_formats::units::read::{self, Entry, SearchPath, UnitGraph};
use woodward_formats::{acs, compose, crontab, units};
use woodward_host::{os, record};
use woodward_keeper::wire::{MESSAGE, Message, Records};
use woodward_model::plan::{command_line, schedule};
use woodward_model::util::{fstab, mounts, terminal, values};
use woodward_model::{import, tree};
use woodward_runtime as runtime;
use woodward_server::cluster::store::codec::{self, Prefix};
use woodward_server::{alert, control};

/// Parses the input as the contents of a `${...}`, and as the `[vars]` table of a tree file.
pub fn tree_expression(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    tree::fuzz::expression(&text);
    tree::fuzz::variables(&text);
}

/// Parses an environment file as woodward does, and as each importer does.
pub fn environment_file(data: &[u8]) {
    tree::fuzz::environment_file(data);
    import::fuzz::environment_file(data);

    let text = String::from_utf8_lossy(data);
    crontab::fuzz::environment_file(&text);
    read::import::fuzz::environment_file(&text);
}

/// Parses a `supervisord.conf` and converts it to a tree.
pub fn ini(data: &[u8]) {
    import::fuzz::ini(data);
}

/// Parses a crontab and converts it to a tree.
pub fn crontab(data: &[u8]) {
    crontab::fuzz::crontab(data);
}

/// Reads the copy of the applied configuration, and removes its trees.
pub fn applied_copy(data: &[u8]) {
    runtime::recovery::applied::fuzz::applied_copy(data);
}

/// Reads the first line as the stored revisions, and the rest as changes, failures and restarts of
/// the daemon.
pub fn revisions(data: &[u8]) {
    runtime::changes::fuzz(data);
}

/// Divides the input into files. A line `## NAME` begins a file, and any text before that is the
/// file `first`.
fn split_files(first: &str, data: &[u8]) -> Vec<(String, Vec<u8>)> {
    let mut files = vec![(first.to_owned(), Vec::new())];
    for line in data.split_inclusive(|byte| *byte == b'\n') {
        match line.strip_prefix(b"## ") {
            Some(name) => files.push((String::from_utf8_lossy(name).trim().to_owned(), Vec::new())),
            None => files.last_mut().expect("there is a first file").1.extend(line),
        }
    }

    files.retain(|(name, text)| name != first || !text.is_empty());
    files
}

/// Loads, lints and imports unit files. A line `## NAME -> TARGET` is a link.
pub fn unit_file(data: &[u8]) {
    let mut search_path = SearchPath::default();
    let directory = search_path.directory("/etc/systemd/system");
    for (name, text) in split_files("a.service", data) {
        match name.split_once(" -> ") {
            Some((name, target)) => {
                search_path.put(directory, name, Entry::Link(target.to_owned()))
            }
            None => search_path.put(directory, name, Entry::Text(text.into())),
        }
    }

    let names: Vec<String> = search_path.units(directory).map(str::to_owned).collect();
    let graph = UnitGraph::new(&search_path, &names, Release(252));
    for finding in read::lint::lint(&graph) {
        assert!(finding.to_string().contains(finding.pitfall.name));
    }

    // The import would load the file of a time zone.
    let mut assignments = graph.units.iter().flat_map(|unit| &unit.loaded.assignments);
    if assignments.any(|line| line.key == "OnCalendar" && schedule::fuzz::names_a_zone(&line.value))
    {
        return;
    }
    if let Some(imported) = read::import::import(&graph, None) {
        tree::fuzz::assert_is_toml(&imported.text);
    }
}

/// Parses a calendar expression and computes due times. A second line gives the time to start from.
pub fn calendar(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let (expression, after) = text.split_once('\n').unwrap_or((&text, ""));
    for rendered in
        schedule::fuzz::calendar(expression, after.trim().parse().unwrap_or(1_800_000_000))
    {
        assert!(read::values::is_calendar(&rendered), "`units lint` rejects {rendered}");
    }
}

/// Parses the input as fstab and as the kernel's mount table. Mount points must survive a round
/// trip.
pub fn mount_table(data: &[u8]) {
    let listed = fstab::parse(data).into_iter().map(|point| point.path);
    for path in listed.chain(mounts::parse(data).into_iter().map(|mount| mount.point)) {
        let bytes = path.as_os_str().as_encoded_bytes();
        let escaped = Vec::from_iter(bytes.iter().map(|byte| format!("\\{byte:03o}"))).concat();
        let line = format!("22 1 8:1 / {escaped} rw - ext4 /dev/a rw");
        assert_eq!(mounts::parse(line.as_bytes())[0].point, path);
    }
}

/// Parses an sd_notify message.
pub fn notify(data: &[u8]) {
    os::channels::notify::fuzz::message(&String::from_utf8_lossy(data));
}

/// Reads the reply to a `corbaloc` probe, and parses the input as a reference.
pub fn giop_reply(data: &[u8]) {
    runtime::probes::readiness::fuzz::giop_reply(data);
}

/// Reads the response to an `http` probe, and resolves its redirect.
pub fn http_reply(data: &[u8]) {
    runtime::probes::readiness::fuzz::http_reply(data);
}

/// Decodes a message as requests to the keeper and as its reports. Each record must survive a round
/// trip.
pub fn keeper_wire(data: &[u8]) {
    let data = &data[..data.len().min(MESSAGE)];
    let (Ok(mut orders), Ok(mut reports)) = (Records::of(data), Records::of(data)) else { return };
    let mut message = Message::default();
    while let Ok(Some((order, descriptors))) = orders.order() {
        message.clear();
        message.order(&order);
        assert_eq!(
            Records::of(message.bytes()).and_then(|mut one| one.order()),
            Ok(Some((order, descriptors)))
        );
    }
    while let Ok(Some(report)) = reports.report() {
        message.clear();
        message.report(&report);
        assert_eq!(Records::of(message.bytes()).and_then(|mut one| one.report()), Ok(Some(report)));
    }
}

/// Decodes a datagram that arrives at the failsafe port.
pub fn failsafe_message(data: &[u8]) {
    woodward_server::cluster::failsafe::fuzz(data);
}

/// Reads the input as a state log, as a history, and as the keys and values of a cluster.
///
/// The fuzzer cannot guess checksums, so each line is also framed as one record.
pub fn stored_state(data: &[u8]) {
    let lines: Vec<&[u8]> = data.split(|byte| *byte == b'\n').collect();
    runtime::fuzz_state_log(data, &lines);
    record::fuzz::history(&lines);
    let prefix = Prefix::of("c");
    for line in lines {
        let (key, value) = line.split_at(line.iter().position(|byte| *byte == b' ').unwrap_or(0));
        if let Ok((key, value)) = prefix.read(key, value) {
            let again = prefix.read(prefix.key(&key).as_bytes(), codec::value(&value).as_bytes());
            assert_eq!(again, Ok((key, value)));
        }
    }
}

/// Reads the stored problems and silences, and continues with them.
pub fn stored_alerts(data: &[u8]) {
    alert::monitor::fuzz::stored_alerts(data);
}

/// Reads a cause that an early release has stored as a sentence.
pub fn older_row(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    text.lines().for_each(record::state::fuzz::cause);
    record::state::fuzz::comment(&text);
}

/// Reads a line of output from the journal's JSON and from a daemon's log, and removes its control
/// sequences.
pub fn log_record(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    record::log_search::fuzz::journal_record(data);
    record::log_search::fuzz::detached_line(&text);
    record::log_search::fuzz::control_sequences(&text);

    let shown = terminal::inert(&text);
    assert!(!shown.contains(|c: char| c.is_control() && c != '\t' && c != '\n'));
    assert_eq!(terminal::inert(&shown), shown);
}

/// Reads a request to supervisord's XML-RPC interface, or a response from it.
pub fn xml_rpc(data: &[u8]) {
    control::rpc::fuzz::message(data);
}

/// Reads the standard output of one of supervisord's event listeners.
pub fn event_listener(data: &[u8]) {
    runtime::fuzz_event_listener(data);
}

/// Expands a value of a `supervisord.conf` and of a Compose file.
pub fn expansion(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    import::fuzz::percent_expansion(&text);
    import::fuzz::dollar_expansion(&text);
    import::fuzz::assignments(&text);
}

/// Imports the XML files of an ACS deployment.
pub fn acs_database(data: &[u8]) {
    acs::fuzz::database(split_files("Managers/Manager/Manager.xml", data));
}

/// Splits a command by the rules of tree files, supervisord and Compose. Then writes its arguments
/// for a shell and into a unit, and reads them back.
pub fn command(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    match command_line::split(&text) {
        Ok(arguments) => {
            assert!(arguments.into_iter().all(|argument| text.get(argument.range).is_some()))
        }
        Err(error) => assert!(text.get(error.range).is_some()),
    }

    let split_for_compose = |text: &str| compose::words::split(text).map(|(words, _)| words);
    for words in [command_line::split_plain(&text), split_for_compose(&text)].into_iter().flatten()
    {
        let quoted = values::shell_quote(&words);
        assert_eq!(command_line::split_plain(&quoted).as_ref(), Some(&words));
        assert_eq!(split_for_compose(&quoted).as_ref(), Some(&words));

        units::fuzz::command_line(&Vec::from_iter(words.iter().map(String::as_str)));
    }
}

/// Reads the options of `units admit`, and the restart budget that it stores.
pub fn admission(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    units::fuzz::admission_options(&text);
    units::fuzz::restart_budget(&text);
}

/// Parses a duration, a timestamp, a size, a signal and the other single values.
pub fn quantity(data: &[u8]) {
    values::fuzz::value(&String::from_utf8_lossy(data));
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    type Target = fn(&[u8]);

    const TARGETS: [(&str, Target); 25] = [
        ("acs_database", acs_database),
        ("admission", admission),
        ("applied_copy", applied_copy),
        ("calendar", calendar),
        ("command", command),
        ("crontab", crontab),
        ("environment_file", environment_file),
        ("event_listener", event_listener),
        ("expansion", expansion),
        ("failsafe_message", failsafe_message),
        ("giop_reply", giop_reply),
        ("http_reply", http_reply),
        ("ini", ini),
        ("keeper_wire", keeper_wire),
        ("log_record", log_record),
        ("mount_table", mount_table),
        ("notify", notify),
        ("older_row", older_row),
        ("quantity", quantity),
        ("revisions", revisions),
        ("stored_alerts", stored_alerts),
        ("stored_state", stored_state),
        ("tree_expression", tree_expression),
        ("unit_file", unit_file),
        ("xml_rpc", xml_rpc),
    ];

    /// The seeds include the inputs of past findings.
    #[test]
    fn every_fuzz_target_accepts_its_seeds() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fuzz");
        let is_ours = |target: &Path| {
            fs::read_to_string(target).unwrap().contains("woodward_commands::fuzz::")
        };
        let targets =
            fs::read_dir(root.join("targets")).unwrap().map(|entry| entry.unwrap().path());
        assert_eq!(targets.filter(|target| is_ours(target)).count(), TARGETS.len());
        let mut failed = Vec::new();
        for (name, target) in TARGETS {
            // The targets are in a workspace of their own, which no test compiles.
            assert!(include_str!("fuzz.rs").contains(&format!("pub fn {name}(")), "{name}");
            let seeds = fs::read_dir(root.join("seeds").join(name)).unwrap();
            let seeds: Vec<_> = seeds.map(|entry| entry.unwrap().path()).collect();
            assert!(!seeds.is_empty(), "{name} has no seeds");
            for seed in seeds {
                let data = fs::read(&seed).unwrap();
                failed.extend(std::panic::catch_unwind(|| target(&data)).err().map(|_| seed));
            }
        }
        assert!(failed.is_empty(), "{failed:#?}");
    }
}
