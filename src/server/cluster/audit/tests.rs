use super::*;

/// An event as its time, path, kind and fields.
type Line<'a> = (u64, &'a str, &'a str, &'a [(&'a str, &'a str)]);

/// Builds the log of `node` from these events.
fn record(node: &str, lines: &[Line<'_>]) -> NodeLog {
    let fact = |(at, path, kind, fields): &Line<'_>| {
        let fact = FactLine::note(*at, 0, path, 0, kind, kind.replace('_', " "));
        fields.iter().fold(fact.with("node", node), |fact, (name, value)| {
            match value.parse::<u64>() {
                Ok(number) => fact.with(name, number),
                Err(_) => fact.with(name, *value),
            }
        })
    };
    NodeLog { node: node.to_owned(), facts: lines.iter().map(fact).collect() }
}

fn audit_one_group(records: &[NodeLog]) -> Audit {
    let mut audits = audit(records, 100);
    assert_eq!(audits.len(), 1);
    audits.remove(0)
}

fn proof_kinds(audit: &Audit) -> Vec<&'static str> {
    audit.proofs.iter().map(|proof| proof.by).collect()
}

#[test]
fn a_planned_move_is_proved_by_cause_despite_clock_skew() {
    // The clock of b is an hour behind.
    let a = record(
        "a",
        &[
            (5_000_000, "acs", "group_starting", &[("epoch", "10")]),
            (5_001_000, "acs", "group_down", &[("epoch", "10")]),
            (5_001_010, "acs", "group_given", &[("epoch", "20"), ("from", "a"), ("to", "b")]),
        ],
    );
    let b = record(
        "b",
        &[
            (1_401_012, "acs", "group_given", &[("epoch", "20"), ("from", "a"), ("to", "b")]),
            (1_401_013, "acs", "group_starting", &[("epoch", "20")]),
        ],
    );
    let found = audit_one_group(&[a, b]);
    assert_eq!(
        (proof_kinds(&found), found.overlaps.len(), found.unproved.len()),
        (vec!["cause"], 0, 0)
    );
}

#[test]
fn a_takeover_is_proved_by_clocks_if_the_gap_exceeds_their_error() {
    let dead = |until: u64| {
        record(
            "a",
            &[
                (1000, "acs", "group_starting", &[("epoch", "10")]),
                (until, "acs", "term_over", &[("term", "3")]),
            ],
        )
    };
    let b = record(
        "b",
        &[
            (9000, "", "node_dead", &[("about", "a"), ("silent", "3000")]),
            (9001, "acs", "group_starting", &[("epoch", "20")]),
        ],
    );
    let found = audit_one_group(&[dead(8500), b.clone()]);
    assert_eq!((proof_kinds(&found), found.proofs[0].gap), (vec!["clocks"], 501));
    let found = audit_one_group(&[dead(8950), b.clone()]);
    assert!(found.proofs.is_empty() && found.overlaps.is_empty());
    assert!(found.unproved[0].contains("51 ms apart"), "{:?}", found.unproved);
    let found = audit_one_group(&[dead(9400), b]);
    assert!(
        found.overlaps[0].contains("b started 399 ms before a had stopped"),
        "{:?}",
        found.overlaps
    );
}

#[test]
fn an_owner_whose_log_is_missing_is_named() {
    let moved: Line<'_> =
        (2000, "acs", "group_given", &[("epoch", "20"), ("from", "a"), ("to", "b")]);
    let a = record("a", &[(1000, "acs", "group_starting", &[("epoch", "10")]), moved]);
    let b = record("b", &[moved, (2010, "acs", "group_starting", &[("epoch", "20")])]);
    let missing = |records: &[NodeLog]| -> Vec<String> {
        let unproved = audit_one_group(records).unproved;
        let nodes = unproved
            .iter()
            .filter_map(|text| text.strip_prefix("the event log of ")?.split(' ').next());
        nodes.map(str::to_owned).collect()
    };

    assert_eq!(missing(std::slice::from_ref(&a)), ["b"]);
    assert_eq!(missing(std::slice::from_ref(&b)), ["a"]);
    assert_eq!(missing(&[record("witness", &[moved])]), ["a", "b"]);
    assert_eq!(missing(&[NodeLog { node: "renamed".to_owned(), ..a }, b]), [""; 0]);
}

#[test]
fn a_forged_overlap_is_found() {
    // The log of node a was altered: its stop comes after the start on b, and its handover before
    // the stop.
    let a = record(
        "a",
        &[
            (1000, "acs", "group_starting", &[("epoch", "10")]),
            (2000, "acs", "group_given", &[("epoch", "20"), ("from", "a"), ("to", "b")]),
            (3500, "acs", "group_down", &[("epoch", "10")]),
        ],
    );
    let b = record("b", &[(2010, "acs", "group_starting", &[("epoch", "20")])]);
    let found = audit_one_group(&[a, b]);
    assert_eq!(found.overlaps.len(), 1, "{found:?}");
    let twice = |node| record(node, &[(1000, "acs", "group_starting", &[("epoch", "10")])]);
    let found = audit_one_group(&[twice("a"), twice("b")]);
    assert!(found.overlaps[0].contains("one epoch has two owners"));
    let again = record(
        "a",
        &[
            (1000, "acs", "group_starting", &[("epoch", "10")]),
            (1500, "acs", "group_starting", &[("epoch", "20")]),
        ],
    );
    assert_eq!(audit_one_group(&[again]).overlaps.len(), 1);
}

#[test]
fn a_run_without_a_logged_end_is_unproved() {
    let a = record(
        "a",
        &[
            (900, "", "daemon_started", &[("boot", "one")]),
            (1000, "acs", "group_starting", &[("epoch", "10")]),
            (20_000, "", "daemon_started", &[("boot", "two")]),
        ],
    );
    let b = record(
        "b",
        &[
            (9000, "", "node_dead", &[("about", "a"), ("silent", "3000")]),
            (9001, "acs", "group_starting", &[("epoch", "20")]),
        ],
    );
    let found = audit_one_group(&[a, b]);
    assert!(found.proofs.is_empty() && found.overlaps.is_empty());
    let text = &found.unproved[0];
    assert!(text.contains("rebooted later; b had seen no heartbeat from a for 3000 ms"), "{text}");
}

#[test]
fn clock_offsets_are_measured_from_moves_that_both_nodes_logged() {
    // The clock of b is 10 s ahead: without the correction the takeover would look safe by ten
    // seconds too much.
    let moves = |ahead: u64, node: &str| -> NodeLog {
        let ends: &[(&str, &str)] = &[("node", node)];
        let mut record = record(node, &[]);
        for n in 1..=3u64 {
            let fact = FactLine::note(n * 1000 + ahead, 0, "acs", 0, "group_given", String::new());
            let fact = fact.with("epoch", n).with("from", "x").with("to", "y");
            record
                .facts
                .push(ends.iter().fold(fact, |fact, (name, value)| fact.with(name, *value)));
        }
        record
    };

    let mut a = moves(0, "a");
    a.facts.extend(
        record(
            "a",
            &[
                (5000, "acs", "group_starting", &[("epoch", "10")]),
                (9000, "acs", "term_over", &[("term", "1")]),
            ],
        )
        .facts,
    );
    let mut b = moves(10_000, "b");
    b.facts.extend(record("b", &[(18_500, "acs", "group_starting", &[("epoch", "20")])]).facts);

    let found = audit_one_group(&[a, b]);
    assert!(found.overlaps[0].contains("500 ms before"), "{found:?}");
}

#[test]
fn a_clock_that_was_set_back_proves_nothing() {
    let a = record(
        "a",
        &[
            (5000, "acs", "group_starting", &[("epoch", "10")]),
            (6000, "acs", "group_active", &[("epoch", "10")]),
            (2000, "acs", "term_over", &[("term", "1")]),
        ],
    );
    let b = record("b", &[(5800, "acs", "group_starting", &[("epoch", "20")])]);
    let found = audit_one_group(&[a, b]);
    assert!(found.unproved[0].contains("a clock was set back"), "{found:?}");
}

#[test]
fn a_service_started_outside_every_epoch_is_reported() {
    let a = record(
        "a",
        &[
            (1000, "acs", "group_starting", &[("epoch", "10")]),
            (1100, "acs/web", "started", &[]),
            (2000, "acs", "group_down", &[("epoch", "10")]),
            (3000, "acs/web", "started", &[]),
        ],
    );
    assert_eq!(audit_one_group(&[a]).unproved, ["acs/web was started on a outside any epoch"]);
}

/// Builds the events of a node with sequence numbers, which restart from 1 at each boot.
fn numbered_events(node: &str, lines: &[Line<'_>]) -> Vec<FactLine> {
    let mut facts = record(node, lines).facts;
    let mut seq = 0;
    for fact in &mut facts {
        seq = if fact.has_kind(EventKind::DaemonStarted) && !fact.flag("follows") {
            1
        } else {
            seq + 1
        };
        fact.seq = seq;
    }
    facts
}

#[test]
fn overlapping_copies_of_a_log_are_merged_into_one_node() {
    let mut lines: Vec<Line<'_>> = Vec::new();
    let epochs = ["10", "20", "30", "40", "50", "60"].map(|epoch| [("epoch", epoch)]);
    for (n, epoch) in epochs.iter().enumerate() {
        let at = 100_000 * (n as u64 + 1);
        if n == 0 || n == 3 {
            lines.push((
                at,
                "",
                "daemon_started",
                if n == 0 { &[("boot", "one")] } else { &[("boot", "two")] },
            ));
            lines.push((
                at + 1,
                "",
                "cluster_joined",
                if n == 0 { &[("term", "1")] } else { &[("term", "2")] },
            ));
        }

        lines.push((at + 10, "acs", "group_starting", epoch));
        lines.push((at + 11, "acs/web", "started", &[("pid", "7")]));
        lines.push((at + 5000, "acs", "group_down", epoch));
        lines.push((at + 5001, "", "node_dead", &[("about", "b"), ("silent", "3000")]));
    }

    let all = numbered_events("a", &lines);
    let found =
        |records: &[NodeLog]| serde_json::to_value(audit_one_group(records)).expect("plain values");
    let alone = audit_one_group(&nodes::merge_by_node(vec![all.clone()]));
    assert_eq!((alone.lives.len(), proof_kinds(&alone).len()), (6, 5));
    assert!(alone.overlaps.is_empty() && alone.unproved.is_empty(), "{alone:?}");
    let alone = serde_json::to_value(alone).expect("plain values");

    let len = all.len();
    let part = |from: usize, to: usize| all[from..to].to_vec();

    // The log as it was printed before the clock was corrected. The clock was one minute slow in
    // the first boot and two in the second.
    let before = |facts: &[FactLine]| -> Vec<FactLine> {
        let late = |fact: &FactLine| if fact.at < 400_000 { 60_000 } else { 120_000 };
        facts.iter().map(|fact| FactLine { at: fact.at - late(fact), ..fact.clone() }).collect()
    };
    let named = |name: &str, facts: &[FactLine]| -> Vec<FactLine> {
        let name = |fact: &FactLine| fact.clone().with("node", name);
        facts.iter().map(name).collect()
    };

    let mut ways: Vec<(String, Vec<Vec<FactLine>>)> = Vec::new();
    for cut in 1..len {
        for from in [0, cut / 2, cut] {
            let (old, new) = (part(0, cut), part(from, len));
            ways.push((format!("{from}, {cut}: two files"), vec![old.clone(), new.clone()]));
            ways.push((
                format!("{from}, {cut}: one file"),
                vec![[old.clone(), new.clone()].concat()],
            ));
            ways.push((
                format!("{from}, {cut}: the newer first"),
                vec![[new.clone(), old.clone()].concat()],
            ));
            // The clock offset can only be measured for a boot that appears in both logs.
            if all[from..cut].iter().any(|fact| fact.at < 400_000 && fact.number("epoch").is_some())
            {
                ways.push((
                    format!("{from}, {cut}: another clock"),
                    vec![new.clone(), before(&old)],
                ));
            }
        }
        ways.push((
            format!("{cut}: a copy that ends earlier"),
            vec![part(0, cut), all.clone(), part(0, cut)],
        ));
    }

    let few = all.iter().filter(|fact| !fact.path.is_empty()).cloned().collect();
    ways.push(("a file of one tree".to_owned(), vec![few, all.clone()]));

    for (way, sources) in ways {
        for sources in [sources.clone(), sources.into_iter().rev().collect()] {
            let records = nodes::merge_by_node(sources);
            assert_eq!(records.len(), 1, "{way}");
            assert_eq!(found(&records), alone, "{way}");
        }
    }

    // The node had another name when the copy was made, but is still recognized.
    let old = named("a.example.org", &part(0, len / 2));
    let whole = [old.clone(), part(len / 2, len)].concat();
    let records = nodes::merge_by_node(vec![old, whole]);
    assert_eq!((records.len(), records[0].node.as_str()), (1, "a"));
    let found = audit_one_group(&records);
    assert!(found.overlaps.is_empty() && found.unproved.is_empty(), "{found:?}");
    assert_eq!(
        (found.lives[0].node.as_str(), found.lives[5].node.as_str()),
        ("a.example.org", "a")
    );
}

#[test]
fn a_log_stays_in_order_if_the_clock_resets_at_boot() {
    let lines: &[Line<'_>] = &[
        (900_000, "", "daemon_started", &[("boot", "one")]),
        (900_010, "", "cluster_joined", &[("term", "1")]),
        (900_020, "acs", "group_starting", &[("epoch", "10")]),
        (5, "", "daemon_started", &[("boot", "two")]),
        (10, "", "cluster_joined", &[("term", "2")]),
        (20, "acs", "group_starting", &[("epoch", "20")]),
    ];
    let found = audit_one_group(&nodes::merge_by_node(vec![
        numbered_events("a", lines),
        numbered_events("a", &lines[..4]),
    ]));
    assert_eq!((proof_kinds(&found), found.overlaps.len()), (vec!["order"], 0), "{found:?}");
}

#[test]
fn two_machines_with_one_name_are_not_mistaken_for_duplicate_logs() {
    let machine = |at: u64, boot: &str, epoch: &str| {
        let lines: &[Line<'_>] = &[
            (at, "", "daemon_started", &[("boot", boot)]),
            (at + 10, "acs", "group_starting", &[("epoch", epoch)]),
            (at + 5000, "acs", "group_down", &[("epoch", epoch)]),
        ];
        numbered_events("a", lines)
    };
    let found = audit_one_group(&nodes::merge_by_node(vec![
        machine(1000, "one", "10"),
        machine(2000, "two", "10"),
    ]));
    assert!(found.overlaps[0].contains("one epoch has two owners"), "{found:?}");
    let found = audit_one_group(&nodes::merge_by_node(vec![
        machine(1000, "one", "10"),
        machine(2000, "two", "20"),
    ]));
    assert!(found.overlaps[0].contains("started before the earlier one had stopped"), "{found:?}");
    let found = audit_one_group(&nodes::merge_by_node(vec![
        machine(1000, "one", "10"),
        machine(9000, "two", "20"),
    ]));
    assert_eq!((found.overlaps.len(), proof_kinds(&found)), (0, vec!["order"]));
}
