use super::*;
use crate::ui::tests::samples::{NOW, degraded_cluster};

fn fact(at: u64, path: &str, kind: &str, text: &str) -> FactLine {
    FactLine::note(NOW - 252_000 + at, 0, path, 0, kind, text.to_owned()).with("node", "gas02")
}

fn recorded() -> Vec<FactLine> {
    vec![
        fact(0, "acs", "group_given", "assigned to gas01, epoch 480: it had no owner")
            .with("epoch", 480),
        fact(100_000, "acs/web", "started", "started, pid 7"),
        fact(240_000, "", "node_dead", "gas01 is dead: no heartbeat for 3s"),
        fact(
            240_004,
            "acs",
            "group_given",
            "assigned from gas01 to gas02, epoch 512: its node was dead: no heartbeat for 3s",
        )
        .with("epoch", 512),
        fact(240_006, "acs", "group_starting", "is starting here, epoch 512"),
        fact(240_010, "grid", "group_starting", "is starting here, epoch 513"),
        fact(241_206, "acs", "group_active", "is up here, after 1.2s"),
    ]
}

#[test]
fn events_begin_with_the_cause_and_earlier_moves_come_last() {
    let status = degraded_cluster();
    let part = status.group("acs").expect("it is there");
    let (facts, earlier) = select_events(part, &recorded());
    let kinds: Vec<&str> = facts.iter().map(|fact| fact.kind.as_str()).collect();
    assert_eq!(kinds, ["node_dead", "group_given", "group_starting", "group_active"]);
    assert_eq!(earlier.len(), 1);
    insta::assert_snapshot!(page(&status, part, &facts, &earlier, |_| 0, Style::plain(true)), @r#"
    acs is on gas02: its node was dead: no heartbeat for 3s
      epoch 512, since 2026-11-21 03:09:08, decided by gas02
    events recorded on gas02
    03:13:08.000       gas01 is dead: no heartbeat for 3s
              +4  acs  assigned from gas01 to gas02, epoch 512: its node was dead:
                       no heartbeat for 3s
              +6  acs  is starting here, epoch 512
           +1206  acs  is up here, after 1.2s
    now   up for 4m; the lease (term 7 of gas02) has 2.3s left unless a heartbeat
          renews it; its last start took 1.2s
    not on gas01: sends no heartbeats
    earlier moves
      2026-11-21 03:09:08  assigned to gas01, epoch 480: it had no owner
    "#);
}

#[test]
fn a_group_that_cannot_run_gets_a_reason_for_each_node() {
    let status = degraded_cluster();
    let part = status.group("integral").expect("it is there");
    let text = page(&status, part, &[], &[], |_| 0, Style::plain(false));
    assert!(text.lines().all(|line| width(line) <= WIDTH), "{text}");
    insta::assert_snapshot!(text, @r#"
    integral is on no node: no node is able to run it: gas01: sends no heartbeats;
      gas03: gave up there: broker: exit 1, 6 times in 10m
      epoch 530, since 2026-11-21 03:03:20, decided by gas02
    now   down; its last start took 1.2s
    not on gas01: sends no heartbeats
    not on gas03: gave up there: broker: exit 1, 6 times in 10m; avoided for 7m more
    "#);
}
