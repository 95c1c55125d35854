//! `rollback -H`: undoes the last rollout on the hosts that it has reached, or takes all hosts to a
//! named revision.

use nix::sys::signal::Signal;
use woodward_host::record::format::printable;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::values::shell_quote;
use woodward_server::control::api::ApiError;
use woodward_server::control::hosts::protocol::{Preview, Request, Revert, Revision};

use super::change::{Change, Step, print};
use super::invocation::Invocation;
use super::release::{Release, RollbackAction, current, rollback_target};
use super::rollout::{self, PlannedStep};
use super::site::{Site, Surveyed, surveys};
use super::{drift, revisions};

/// The action for each tree, with the index of its host.
type Actions = Vec<(usize, String, RollbackAction)>;

pub(super) async fn run(site: &Site) -> Result<Code, Failure> {
    of_surveyed(site, &revisions::survey(site).await?).await
}

pub(super) async fn of_surveyed(site: &Site, hosts: &[Surveyed]) -> Result<Code, Failure> {
    let (actions, id) = choose(site, hosts)?;
    let planned = steps(site, hosts, &actions, id, None);
    let hosts = rollout::preview(site, hosts, &planned).await;
    let change = prepare(site, &hosts, actions, planned).await;
    if site.invocation.has("dry-run") || change.has_problem() && !site.keep_going {
        return Ok(change.finish(rollout::CHECK_FAILED));
    }
    if let Some(id) = id
        && !site.json
    {
        print(&format!("undoing the rollout {}\n", printable(id)));
    }
    let code = change.run(site.parallel.unwrap_or(1)).await;

    // A host that had missed a release has gone back further than its peers.
    if code == Code::Done && hosts.len() > 1 && !site.json {
        let after = rollout::preview(site, &hosts, &[]).await;
        print(&drift::lines(&drift::between_hosts(site, &after)));
    }
    Ok(code)
}

/// Undoes a rollout that has just failed, on as many hosts as possible, and adds the results to
/// `failed`.
pub(super) async fn after_failure(
    site: &Site,
    hosts: &[Surveyed],
    id: &str,
    failed: &mut Change<'_>,
) -> Result<(), Signal> {
    let release = Release::by_source(&rollout::all_ledgers(site, hosts), id);
    let actions = each_tree(site, hosts, |ledger| release.undo(ledger));
    let planned = steps(site, hosts, &actions, Some(id), Some("rollback of a failed rollout"));
    let has_steps = !planned.is_empty();
    let hosts = rollout::preview(site, hosts, &planned).await;
    let mut change = prepare(site, &hosts, actions, planned).await;
    let mut outcome = Ok(());
    if has_steps {
        if !site.json {
            print(&format!("\nundoing the rollout {id}\n"));
        }
        outcome = change.execute(site.parallel.unwrap_or(1), true).await.map(drop);
    }
    failed.absorb_rollback(change);
    outcome
}

fn each_tree(
    site: &Site,
    hosts: &[Surveyed],
    decide: impl Fn(&[Revision]) -> Option<RollbackAction>,
) -> Actions {
    let mut actions = Vec::new();
    for (number, host) in hosts.iter().enumerate() {
        for ledger in host.survey().into_iter().flat_map(|survey| rollout::ledgers(site, survey)) {
            if let Some(action) = decide(ledger) {
                actions.push((number, ledger[0].tree.clone(), action));
            }
        }
    }
    actions
}

/// Returns the action for each tree, and the rollout that this undoes.
fn choose<'h>(site: &Site, hosts: &'h [Surveyed]) -> Result<(Actions, Option<&'h str>), Failure> {
    let hint = format!(
        "compare the hosts with woodward revisions -H {}, and name a revision with --digest",
        site.selection
    );

    if let Some(digest) = &site.digest {
        // A refused revision has not had its migration, which a rollback does not run.
        let find = |ledger: &[Revision]| {
            let found = ledger.iter().find(|one| one.digest == *digest && one.took_effect());
            current(ledger).and(found).map(|found| RollbackAction::Back(Some(found.number)))
        };
        let mut actions = each_tree(site, hosts, find);
        for (number, host) in hosts.iter().enumerate() {
            if !revisions::lacks_tree(site, host)
                && actions.iter().all(|(other, ..)| *other != number)
            {
                let error = format!(
                    "cannot roll back: no revision with the digest {digest} has run on this host"
                );
                actions.push((
                    number,
                    String::new(),
                    RollbackAction::Refused(ApiError::with_code(Code::Usage, error)),
                ));
            }
        }
        return Ok((actions, None));
    }

    let to = site.invocation.values("to").next();
    if let Some(id) = rollout::last(site, hosts)
        && to.is_none()
    {
        let release = Release::by_content(&rollout::all_ledgers(site, hosts), id);
        return Ok((each_tree(site, hosts, |ledger| release.undo(ledger)), Some(id)));
    }

    let running = || {
        surveys(hosts).map(|survey| {
            rollout::ledgers(site, survey)
                .into_iter()
                .filter(|ledger| current(ledger).is_some())
                .collect::<Vec<_>>()
        })
    };
    if running().any(|trees| trees.len() > 1) {
        return Err(Failure::usage("cannot tell which tree is meant")
            .hint("name the tree: woodward rollback TREE"));
    }

    if let Some(to) = to {
        if hosts.len() > 1 {
            let error =
                "cannot use --to with several hosts: each host numbers its revisions itself";
            return Err(Failure::usage(error).hint(hint));
        }
        let error =
            |_| Failure::usage("cannot read the command line: --to needs the number of a revision");
        let number: u64 = to.parse().map_err(error)?;
        return Ok((
            each_tree(site, hosts, |ledger| {
                current(ledger).map(|_| RollbackAction::Back(Some(number)))
            }),
            None,
        ));
    }

    // The hosts were changed one by one, so each goes back by itself, unless that would make them
    // differ.
    let moves: Vec<_> = running()
        .flatten()
        .filter_map(|ledger| current(ledger).zip(rollback_target(ledger)))
        .collect();
    for (from, to) in &moves {
        let diverges = |(other_from, other_to): &(&Revision, &Revision)| {
            [&from.digest, &to.digest].contains(&&other_from.digest) && other_to.digest != to.digest
        };
        if moves.iter().any(diverges) {
            let error = format!(
                "cannot roll back {}: the hosts would go to different revisions",
                from.tree
            );
            return Err(Failure::usage(printable(&error).into_owned()).hint(hint));
        }
    }

    let action = |ledger: &[Revision]| {
        let error =
            format!("cannot roll back {}: no earlier revision was live", current(ledger)?.tree);
        let refused = RollbackAction::Refused(ApiError::with_code(Code::Usage, error));
        Some(
            rollback_target(ledger)
                .map_or(refused, |target| RollbackAction::Back(Some(target.number))),
        )
    };
    Ok((each_tree(site, hosts, action), None))
}

/// Returns whether the hosts must end up with exactly the files of their revisions. The rollback of
/// a failed rollout has no operator to ask.
fn is_exact(site: &Site) -> bool {
    !site.invocation.has("rollback") && site.invocation.values("exact").all(|it| it != "false")
}

/// Returns the hint for a host whose check has refused to go back, with the choices that the
/// operator has not made yet. The host's own hint names a local command, which would not restore
/// the files.
pub(super) fn hint_after_check(site: &Site, problem: &ApiError) -> Option<String> {
    let invocation = &site.invocation;
    let is_rollback = invocation.command == "rollback";
    let is_refusal = problem.code == Code::Failed.number() && problem.connection.is_none();
    if !is_refusal || !is_rollback && !invocation.has("undo") {
        return None;
    }

    let repeated = |without: &str| {
        let mut words = invocation.clone().keeping(|it| it != without).words(&invocation.arguments);
        words.retain(|word| word != "--");
        words.extend(site.digest.iter().flat_map(|digest| ["--digest".to_owned(), digest.clone()]));
        words.extend(site.keep_going.then(|| "--keep-going".to_owned()));
        format!("woodward {} -H {}", shell_quote(&words), site.selection)
    };

    let mut choices = Vec::new();
    if is_rollback && !invocation.has("environment") {
        choices.push(
            "if the revision has older values, add --environment current or --environment stored"
                .to_owned(),
        );
    }
    if is_exact(site) {
        let command = repeated("exact");
        choices
            .push(format!("if the files that differ are only data, run {command} --exact=false"));
    }
    (!choices.is_empty()).then(|| choices.join("; "))
}

fn steps(
    site: &Site,
    hosts: &[Surveyed],
    actions: &Actions,
    id: Option<&str>,
    message: Option<&str>,
) -> Vec<PlannedStep> {
    let mut shared: Invocation = site.invocation.clone().keeping(|option| {
        matches!(option, "socket" | "message" | "no-wait" | "now" | "timeout" | "json")
    });
    if let Some(message) = message {
        shared = shared.with("message", Some(message.to_owned()));
    }

    let mut planned = Vec::new();
    for (host, tree, action) in actions {
        let RollbackAction::Back(to) = *action else { continue };
        let mut invocation = shared.clone();
        let mut arguments = Vec::new();
        let description = match to {
            Some(number) => {
                "rollback".clone_into(&mut invocation.command);
                invocation = invocation.with("to", Some(number.to_string()));
                // `apply --rollback` and `apply --undo` restore the stored values.
                let of_apply = (site.invocation.command == "apply").then_some("stored");
                if let Some(choice) = site.invocation.values("environment").next().or(of_apply) {
                    invocation = invocation.with("environment", Some(choice.to_owned()));
                }
                if is_exact(site) {
                    invocation = invocation.with("exact", None);
                } else if hosts[*host].survey().is_some_and(|it| it.is_exact_by_default) {
                    invocation = invocation.with("exact", Some("false".to_owned()));
                }
                if let Some(id) = id {
                    invocation = invocation.with("rollout", Some(id.to_owned()));
                }
                arguments.push(tree.clone());
                format!("rollback {tree} --to {number}")
            }
            None => {
                "apply".clone_into(&mut invocation.command);
                invocation = invocation.with("remove", Some(tree.clone()));
                format!("apply --remove {tree}")
            }
        };

        let revert = Revert::new(tree, to, site.query(&[]).socket);
        let request = Request::Revert(revert.clone(), site.command(invocation.words(&arguments)));

        let dry_run = invocation.with("dry-run", None);
        let before_restoring = dry_run.clone().with("exact", Some("false".to_owned()));
        let revert = Revert {
            is_exact: is_exact(site),
            dry_run: Some(site.command(before_restoring.words(&arguments))),
            ..revert
        };
        planned.push(PlannedStep {
            host: *host,
            tree: Some(tree.clone()),
            preview: Some(Preview::Revision(revert)),
            check: Request::Run(site.command(dry_run.words(&arguments))),
            step: Step { description, request },
        });
    }

    planned
}

/// Checks and orders the steps, and gives the other hosts their results.
async fn prepare<'a>(
    site: &'a Site,
    hosts: &'a [Surveyed],
    actions: Actions,
    mut planned: Vec<PlannedStep>,
) -> Change<'a> {
    let mut change = Change::new(site, hosts);
    for (number, host) in hosts.iter().enumerate() {
        let Some(survey) = host.survey() else { continue };
        match &survey.problem {
            Some(problem) => change.fail(number, problem.clone()),
            None if revisions::lacks_tree(site, host) => {
                change.skip(number, "no such tree runs on this host")
            }
            None if survey.revisions.is_none() => {
                let error =
                    "cannot roll back: the woodward of this host is too old to have revisions";
                let hint = format!(
                    "apply the previous files, or install this release and run woodward upgrade -H {}",
                    host.name
                );
                change.fail(number, ApiError::with_code(Code::Failed, error).hint(hint));
            }
            None => change.skip(number, "the last rollout did not change this host"),
        }
    }

    for (number, _, action) in actions {
        match action {
            RollbackAction::Back(_) => {}
            RollbackAction::Stay(why) => change.skip(number, why),
            RollbackAction::Refused(problem) => change.fail(number, problem),
        }
    }

    for one in &mut planned {
        let restorable = hosts[one.host].survey().map_or(&[][..], |survey| &survey.restorable);
        if let Some(Preview::Revision(revert)) = &one.preview
            && restorable.contains(&revert.tree)
        {
            one.check = Request::CheckRevert(revert.clone());
        }
    }

    // Dependents go back first, unless they would then wait for a provider that only the rollback
    // brings back.
    let runs = |provider: &str| {
        let mut rows = surveys(hosts).flat_map(|survey| &survey.rows);
        rows.any(|row| row["path"] == provider && row["external"] != true && row["state"] == "up")
    };
    let is_reversed = surveys(hosts)
        .flat_map(|survey| &survey.planned)
        .filter_map(|row| row["provider"].as_str())
        .all(runs);
    rollout::schedule(
        site,
        hosts,
        planned,
        &mut change,
        is_reversed,
        site.invocation.has("dry-run"),
    )
    .await;
    change
}
