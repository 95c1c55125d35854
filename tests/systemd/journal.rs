//! Tests of the records that a real journald stores for woodward and its services.

use std::collections::BTreeMap;
use std::fs;

use serde_json::Value;

use crate::support::bed::repository;
use crate::systemd::Systemd;

fn up(script: &str) -> Systemd {
    let script = serde_json::to_string(script).expect("a text");
    let tree = format!(
        "id = \"t\"\nintensity = 1000\n[[child]]\nid = \"a\"\ncommand = [\"sh\", \"-c\", {script}]\n"
    );
    let bed = Systemd::up(&tree, |_, text| text);
    bed.sh("systemctl start woodward && woodward is-up --wait 2m");
    bed
}

/// Returns the matching journal records, oldest first.
fn records(bed: &Systemd, matches: &str) -> Vec<Value> {
    let lines = bed.sh(&format!("journalctl --sync; journalctl --no-pager -a -o json {matches}"));
    lines.lines().map(|line| serde_json::from_str(line).expect("a record is JSON")).collect()
}

/// Returns the number of the service's last line, from its counter file. The file is briefly empty
/// at each update.
fn last_line_number(bed: &Systemd) -> u64 {
    let number = bed.sh("until n=$(cat /run/count) && [ -n \"$n\" ]; do sleep 0.01; done; echo $n");
    number.parse().expect("a number")
}

fn field<'a>(record: &'a Value, name: &str) -> &'a str {
    record[name].as_str().unwrap_or_else(|| panic!("no {name} in {record}"))
}

#[test]
fn output_and_events_are_found_by_path_and_have_catalog_entries() {
    let bed = up(
        "echo hello; echo '<3>bad'; head -c 100000 /dev/zero | tr '\\0' x; echo; echo last; exec sleep 1000",
    );
    bed.wait("journalctl -o cat SYSLOG_IDENTIFIER=t/a | grep -qx last");
    let lines = records(&bed, "WOODWARD_PATH=t/a SYSLOG_IDENTIFIER=t/a");
    let seen = |n: usize, name: &str| field(&lines[n], name);
    for (name, value) in
        [("MESSAGE", "hello"), ("PRIORITY", "6"), ("WOODWARD_CHILD", "a"), ("WOODWARD_SEQ", "1")]
    {
        assert_eq!(seen(0, name), value);
    }
    assert_eq!(
        (seen(1, "MESSAGE"), seen(1, "PRIORITY"), seen(1, "WOODWARD_SEQ")),
        ("bad", "3", "2")
    );
    // A line over journald's limit arrives complete, split into several records.
    let long = |record: &Value| {
        field(record, "MESSAGE").trim_end_matches(" [woodward: line continues]").len()
    };
    let last = lines.len() - 1;
    assert_eq!(lines[2..last].iter().map(long).sum::<usize>(), 100_000);

    bed.sh(&format!("kill -KILL {}", bed.pid("t/a")));
    bed.wait("journalctl WOODWARD_PATH=t/a WOODWARD_KIND=restart | grep -q one_for_one");
    let facts = records(&bed, "WOODWARD_PATH=t/a SYSLOG_IDENTIFIER=woodward");
    let fact = |kind: &str| {
        let found = facts.iter().find(|fact| field(fact, "WOODWARD_KIND") == kind);
        found.unwrap_or_else(|| panic!("no {kind} in {facts:?}"))
    };
    let (ended, restart) = (fact("ended"), fact("restart"));
    assert_eq!(field(ended, "MESSAGE"), "t/a: ended: SIGKILL, not sent by woodward");
    for (name, value) in [("PRIORITY", "4"), ("WOODWARD_CHILD", "a"), ("WOODWARD_EXIT", "SIGKILL")]
    {
        assert_eq!(field(ended, name), value);
    }
    assert_eq!(field(ended, "WOODWARD_GENERATION"), seen(0, "WOODWARD_GENERATION"));
    assert_eq!(field(restart, "WOODWARD_STRATEGY"), "one_for_one");
    assert_eq!(field(restart, "WOODWARD_INCIDENT"), field(ended, "WOODWARD_INCIDENT"));
    assert!(!field(ended, "WOODWARD_REASON").is_empty());

    let catalog = fs::read_to_string(repository("units/woodward.catalog")).expect("the catalog");
    bed.sh(&format!(
        "cat > /usr/lib/systemd/catalog/woodward.catalog <<'END'\n{catalog}END\njournalctl --update-catalog"
    ));
    let explained =
        bed.sh(&format!("journalctl --no-pager -x MESSAGE_ID={}", field(ended, "MESSAGE_ID")));
    for text in ["Subject: A process exited", "woodward why t/a"] {
        assert!(explained.contains(text), "{explained}");
    }
}

#[test]
fn logs_and_the_web_console_search_the_journal_for_lines_that_are_no_longer_in_memory() {
    let bed = up("seq 1500; exec sleep 1000");
    bed.wait("journalctl -o cat SYSLOG_IDENTIFIER=t/a | grep -qx 1500");
    let lines = bed.sh("woodward logs --since 1h t/a");
    let numbers: Vec<u32> =
        lines.lines().filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect();
    assert_eq!(numbers, (1..=1500).collect::<Vec<_>>());

    bed.sh("echo word | woodward web --add-user ana --role viewer; systemctl start woodward-web");
    let found = bed.sh("curl -sSf -u ana:word 'http://127.0.0.1:8470/logs?path=t/a&n=2000'");
    let found: Value = serde_json::from_str(&found).expect("the result is JSON");
    let lines = found["lines"].as_array().expect("it has lines");
    let in_console: Vec<u32> =
        lines.iter().filter_map(|line| field(line, "text").parse().ok()).collect();
    assert_eq!(in_console, numbers, "{}", found["warnings"]);
    bed.sh("systemctl stop woodward");
}

#[test]
fn a_journald_outage_loses_no_line_and_blocks_no_service() {
    let bed = up("while :; do i=$((i+1)); echo line $i; echo $i > /run/count; sleep 0.02; done");
    bed.sh("systemctl stop systemd-journald.service 2>/dev/null; true");
    let before = last_line_number(&bed);
    bed.wait(&format!("test \"$(cat /run/count)\" -gt {}", before + 100));
    assert!(bed.sh("woodward status --json").contains("\"up\""));
    bed.sh("systemctl start systemd-journald.service");
    let last = last_line_number(&bed);
    bed.wait(&format!("journalctl WOODWARD_PATH=t/a | grep -q 'line {last}$'"));
    let lines = records(&bed, "WOODWARD_PATH=t/a SYSLOG_IDENTIFIER=t/a");
    let numbers: Vec<u64> =
        lines.iter().filter_map(|line| field(line, "MESSAGE")[5..].parse().ok()).collect();
    let gap = numbers.windows(2).find(|pair| pair[0] + 1 != pair[1]);
    assert!(numbers.first() == Some(&1) && gap.is_none(), "{gap:?} of {}", numbers.len());
}

#[test]
fn daemon_crashes_lose_no_line_and_sequence_numbers_identify_duplicates() {
    let bed = up("while :; do i=$((i+1)); echo line $i; echo $i > /run/count; sleep 0.005; done");
    let pid = bed.pid("t/a");
    for _ in 0..5 {
        let old = bed.sh("pgrep -f '^[^ ]*woodward daemon'");
        bed.sh(&format!("kill -KILL {old}"));
        bed.wait(&format!(
            "new=$(pgrep -f '^[^ ]*woodward daemon') && test \"$new\" != {old} && woodward is-up"
        ));
    }
    assert_eq!(bed.pid("t/a"), pid);
    let last = last_line_number(&bed);
    bed.wait(&format!("journalctl WOODWARD_PATH=t/a | grep -q 'line {last}$'"));
    let mut seen: BTreeMap<u64, String> = BTreeMap::new();
    let mut repeated = 0;
    for line in records(&bed, "WOODWARD_PATH=t/a SYSLOG_IDENTIFIER=t/a") {
        let (seq, message) =
            (field(&line, "WOODWARD_SEQ").parse().expect("a number"), field(&line, "MESSAGE"));
        if let Some(before) = seen.insert(seq, message.to_owned()) {
            assert_eq!(before, message, "one number, two lines");
            repeated += 1;
        }
    }
    for (n, (seq, message)) in (1..).zip(&seen) {
        assert_eq!((*seq, message.as_str()), (n, format!("line {n}").as_str()));
    }
    assert!(seen.len() as u64 >= last, "{repeated} repeated");
}
