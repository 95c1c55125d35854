use super::*;

/// Reads a history, oldest first. `v2@ID` was applied by a rollout, and `<v1@ID` restored by its
/// rollback.
fn ledger(history: &str) -> Vec<Revision> {
    let mut all = Vec::new();
    for (number, entry) in (1_u64..).zip(history.split(' ')) {
        let mut parts = entry.trim_start_matches('<').split('@').map(str::to_owned);
        let cause = match number {
            1 => "run",
            _ if entry.starts_with('<') => "rollback",
            _ => "apply",
        };
        all.push(Revision {
            number,
            digest: parts.next().unwrap(),
            rollout: parts.next(),
            state: "live".to_owned(),
            cause: cause.to_owned(),
            fallback: Some((number - 1).max(1)),
            ..Revision::default()
        });
    }

    all.reverse();
    all[0].in_effect = true;
    all
}

/// Returns the digest that each host goes to when the newest rollout is undone.
fn undone(histories: &[&str]) -> String {
    let owned: Vec<Vec<Revision>> = histories.iter().copied().map(ledger).collect();
    let ledgers: Vec<&[Revision]> = owned.iter().map(Vec::as_slice).collect();
    let newest = owned.iter().flatten().filter_map(|it| it.rollout.as_deref()).max().unwrap();
    let release = Release::by_content(&ledgers, newest);

    let outcomes = owned.iter().map(|ledger| match release.undo(ledger) {
        Some(RollbackAction::Back(to)) => {
            ledger.iter().find(|it| Some(it.number) == to).unwrap().digest.as_str()
        }
        Some(RollbackAction::Refused(_)) => "refused",
        Some(RollbackAction::Stay(_)) | None => "stays",
    });
    outcomes.collect::<Vec<_>>().join(" ")
}

#[test]
fn rollouts_of_the_same_files_are_undone_together_and_only_once() {
    assert_eq!(undone(&["a1 a2@1-s-x", "b1 b2@2-s-y", "c1"]), "a1 b1 stays");
    assert_eq!(undone(&["a1 a2@1-s-x", "b1 b2@2-s-y <b1@2-s-y"]), "a1 stays");
    assert_eq!(undone(&["a1 a2@1-s-x <a1@2-s-y", "b1 b2@2-s-y <b1@2-s-y"]), "stays stays");
    assert_eq!(undone(&["a1 a2@1-s-x", "b1 b2@2-t-y"]), "stays b1");
}

#[test]
fn a_canary_or_a_late_host_is_recognized_by_its_digest() {
    assert_eq!(undone(&["a1 a2@1-x", "a1 a2@2-y", "b1 b2@2-y"]), "a1 a1 b1");
    assert_eq!(undone(&["a1 a2@2-y", "a1 a2@1-x", "b1 b2@1-x"]), "a1 a1 b1");
    assert_eq!(undone(&["a1 a2@2-y <a1@2-y", "a1 a2@1-x <a1@2-y", "b1 b2@1-x"]), "stays stays b1");
    assert_eq!(undone(&["a1 a2", "a1 a2@1-x"]), "a1 a1");
}

#[test]
fn a_host_that_cannot_leave_the_release_fails_the_rollback() {
    assert_eq!(undone(&["a2", "a1 a2@1-x"]), "refused a1");
    assert_eq!(undone(&["a0 a2", "a1 a2@1-x"]), "refused a1");
}

#[test]
fn a_host_that_has_caught_up_does_not_undo_the_release_before() {
    assert_eq!(
        undone(&["a1 a2@1-x", "a1 a2@1-x", "a1 a2@2-y", "b1 b2@2-y"]),
        "refused refused a1 b1"
    );
}

#[test]
fn a_return_to_earlier_files_does_not_undo_their_first_rollout() {
    let returned = "a1 a2@1-s-x a3@2-t-y a2@3-s-x";
    assert_eq!(undone(&[returned, "b1 b2@1-s-x", "a1 a2@1-s-x"]), "a3 stays refused");
}
