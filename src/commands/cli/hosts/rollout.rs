//! What `apply -H` and `rollback -H` share: the last rollout, the check on all hosts, and the order
//! of the steps.
//!
//! The hosts are the only record of a rollout. Each stores its ID with the revisions that it
//! creates.
//!
//! `identity` derives the ID, `release` finds the hosts that have a release and their way back, and
//! `control/hosts/revert.rs` restores the files.

use woodward_server::control::hosts::order::{Levels, Target, rollout_stages};
use woodward_server::control::hosts::protocol::{Preview, Query, Request, Revision, Survey};

use super::change::{Change, Step, print_output};
use super::identity::time_of;
use super::revisions::tree;
use super::site::{Running, Site, Surveyed, concurrently, surveys};

/// Why the other hosts are skipped after a failed check.
pub(super) const CHECK_FAILED: &str =
    "nothing was changed, because the check did not pass on every host";

/// A step that has not been checked yet.
pub(super) struct PlannedStep {
    /// The index of the host.
    pub host: usize,
    /// The tree that changes, or `None` for all trees of the host.
    pub tree: Option<String>,
    pub preview: Option<Preview>,
    pub check: Request,
    pub step: Step,
}

/// Returns the revisions of a host by tree, newest first. If the command names a tree, the others
/// are left out.
pub(super) fn ledgers<'s>(site: &Site, survey: &'s Survey) -> Vec<&'s [Revision]> {
    let all =
        survey.revisions.as_deref().unwrap_or_default().chunk_by(|one, next| one.tree == next.tree);
    all.filter(|ledger| tree(site).is_none_or(|tree| ledger[0].tree == *tree)).collect()
}

pub(super) fn all_ledgers<'h>(site: &Site, hosts: &'h [Surveyed]) -> Vec<&'h [Revision]> {
    surveys(hosts).flat_map(|survey| ledgers(site, survey)).collect()
}

pub(super) fn newest<'h>(site: &Site, hosts: &'h [Surveyed]) -> Option<&'h str> {
    let all = all_ledgers(site, hosts).into_iter().flatten();
    all.filter_map(|revision| revision.rollout.as_deref()).max_by_key(|id| time_of(id))
}

/// Returns the newest rollout, unless other changes have since replaced it on every host.
pub(super) fn last<'h>(site: &Site, hosts: &'h [Surveyed]) -> Option<&'h str> {
    let id = newest(site, hosts)?;
    let is_current = |ledger: &[Revision]| {
        let mut recent =
            ledger.iter().take(1).chain(ledger.iter().filter(|revision| revision.in_effect));
        recent.any(|revision| revision.rollout.as_deref() == Some(id))
    };
    surveys(hosts).flat_map(|survey| ledgers(site, survey)).any(is_current).then_some(id)
}

/// Surveys the hosts again, with their status and the trees that the steps would give them.
pub(super) async fn preview(
    site: &Site,
    hosts: &[Surveyed],
    planned: &[PlannedStep],
) -> Vec<Surveyed> {
    let query = |number: usize| {
        let previews =
            planned.iter().filter(|one| one.host == number).filter_map(|one| one.preview.clone());
        Query {
            with_rows: true,
            with_revisions: true,
            previews: previews.collect(),
            ..site.query(&[])
        }
    };
    site.survey_again(hosts, query).await
}

/// Checks the steps on all hosts at once, and adds those of the hosts that pass to `change`.
pub(super) async fn schedule(
    site: &Site,
    hosts: &[Surveyed],
    planned: Vec<PlannedStep>,
    change: &mut Change<'_>,
    is_reversed: bool,
    prints_checks: bool,
) {
    let checks = hosts.iter().enumerate().filter_map(|(number, host)| {
        let name = host.name.clone();
        let link = host.answer.as_ref().ok()?.0.clone();
        let own = planned.iter().filter(|one| one.host == number);
        let checks: Vec<Request> = own.map(|one| one.check.clone()).collect();
        (!checks.is_empty()).then_some(async move {
            let mut text = String::new();
            for check in &checks {
                let (more, problem) = Running::start(&name, &link, check).await.finish().await;
                text += &more;
                if problem.is_some() {
                    return (number, text, problem);
                }
            }
            (number, text, None)
        })
    });

    let mut passed = Vec::new();
    for (number, text, problem) in concurrently(checks).await {
        if prints_checks {
            print_output(&hosts[number].name, &text, site.json);
        }
        match problem {
            Some(mut problem) => {
                problem.hint = super::rollback::hint_after_check(site, &problem).or(problem.hint);
                change.fail(number, problem)
            }
            None if site.invocation.has("dry-run") => {
                change.skip(number, "the check passed; this is a dry run")
            }
            None => passed.push(number),
        }
    }

    let surveyed: Vec<(usize, &Survey)> = hosts
        .iter()
        .enumerate()
        .filter_map(|(number, host)| Some((number, host.survey()?)))
        .collect();
    let planned: Vec<PlannedStep> =
        planned.into_iter().filter(|one| passed.contains(&one.host)).collect();
    let targets: Vec<Target<'_>> = planned
        .iter()
        .filter_map(|one| Some((one.host, hosts[one.host].survey()?, one.tree.as_deref())))
        .collect();
    let stages = rollout_stages(&Levels::new(&surveyed), &targets, is_reversed);
    for (one, stage) in planned.into_iter().zip(stages) {
        change.add(stage, one.host, one.step);
    }
}
