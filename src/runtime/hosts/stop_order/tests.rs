use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use woodward_engine::Time;
use woodward_host::record::waits::AwaitedService;

use super::dependent::LAPSE_TIMEOUT;
use super::provider::{SILENCE_TIMEOUT, STOP_TIMEOUT};
use super::{CONFIRM_TIMEOUT, Dependent, Outcome, Provider};
use crate::hosts::directory::{Claim, Intent, Offer, Phase};

const START: Time = Time(10_000);
const HOSTS: [&str; 2] = ["dv01/manager", "dv02/manager"];

fn life(name: &str) -> Option<(String, String)> {
    Some(("gas01".to_owned(), name.to_owned()))
}

fn restart(phase: Phase) -> Vec<Intent> {
    vec![Intent { id: "r".to_owned(), life: "first".to_owned(), phase, ..Intent::default() }]
}

fn claim() -> Claim {
    Claim { can_be_busy: true, uses: life("first"), ..Claim::default() }
}

fn answer(now: Time, is_busy: bool) -> Claim {
    let services = Vec::from_iter(is_busy.then(AwaitedService::default));
    Claim { answers: [("r".to_owned(), services)].into(), ping: now.0, ..claim() }
}

/// Returns a provider whose restart has been announced to these hosts.
fn waiting(hosts: &[&str]) -> Provider {
    let mut provider = Provider::default();
    provider
        .replace_claims(Time(0), hosts.iter().map(|host| (host.to_string(), claim())).collect());
    provider.set_ready(life("first"));
    provider.set_operations(START, restart(Phase::Waiting));
    provider
}

fn only_dv01() -> BTreeSet<String> {
    ["dv01".to_owned()].into()
}

#[test]
fn an_operation_waits_exactly_for_live_hosts_that_are_not_known_to_be_idle_in_any_order() {
    for sequence in 0..6_usize.pow(4) {
        let mut provider = waiting(&HOSTS);
        let mut awaited_until = [START + CONFIRM_TIMEOUT; 2];
        let mut now = START;

        for event in (0..4).map(|at| sequence / 6_usize.pow(at) % 6) {
            now = now + Duration::from_millis([1, 1, 1, 1, 2000, 14_000][event]);
            if event < 4 {
                let is_busy = event >= 2;
                provider.set_claim(now, HOSTS[event % 2].to_owned(), Some(answer(now, is_busy)));
                awaited_until[event % 2] = if is_busy { now + SILENCE_TIMEOUT } else { now };
            }
            provider.set_operations(now, restart(Phase::Waiting));
            provider.skip_silent_hosts(now);

            let expected = (0..2).filter(|&host| now < awaited_until[host]).map(|host| HOSTS[host]);
            assert!(provider.awaited("r").iter().map(|(host, _)| *host).eq(expected), "{sequence}");
            assert!(provider.deadline() > Some(now), "{sequence}");
        }
    }
}

#[test]
fn hosts_that_are_never_idle_together_take_turns() {
    let mut provider = waiting(&HOSTS);

    for (host, is_busy) in [(0, true), (1, true), (0, false), (0, true), (1, false)] {
        assert!(!provider.awaited("r").is_empty());
        provider.set_claim(START, HOSTS[host].to_owned(), Some(answer(START, is_busy)));
    }
    assert!(provider.awaited("r").is_empty());

    provider.begin_stop(START, None);
    assert_eq!(provider.awaited("r").len(), 1);
}

#[test]
fn a_silent_host_is_waited_for_only_once() {
    let mut provider = waiting(&HOSTS[..1]);
    let now = START + CONFIRM_TIMEOUT;
    assert_eq!(provider.skip_silent_hosts(now), only_dv01());

    provider.replace_claims(now, [(HOSTS[0].to_owned(), claim())].into());
    provider.begin_stop(now, None);
    assert_eq!(
        provider.step_stop(now, false),
        Some(Outcome { silent: only_dv01(), ..Outcome::default() })
    );
}

#[test]
fn a_host_of_an_earlier_release_is_not_asked_but_still_stops_first() {
    let mut provider = waiting(&[]);
    let released = serde_json::from_str(r#"{"uses":["gas01","first"]}"#).unwrap();
    provider.set_claim(START, HOSTS[0].to_owned(), Some(released));
    assert!(provider.awaited("r").is_empty());

    provider.begin_stop(START, None);
    assert_eq!(provider.step_stop(START, false), None);
    provider.set_claim(START, HOSTS[0].to_owned(), Some(Claim::default()));
    assert_eq!(provider.step_stop(START, false), Some(Outcome::default()));
}

#[test]
fn only_a_planned_stop_is_extended_for_a_busy_dependent() {
    let minute = Duration::from_secs(60);
    let cases = [
        (Phase::Proceeding, None, minute + STOP_TIMEOUT),
        (Phase::Proceeding, Some(minute), minute),
        (Phase::Hurried, None, STOP_TIMEOUT),
        (Phase::Waiting, None, STOP_TIMEOUT),
    ];

    for (phase, limit, expected) in cases {
        let mut provider = waiting(&HOSTS[..1]);
        provider.begin_stop(START, limit);

        let took = (0..200).map(Duration::from_secs).find(|&elapsed| {
            let now = START + elapsed;
            let claim = Claim { stopping: true, ..answer(now, elapsed <= minute) };
            provider.set_claim(now, HOSTS[0].to_owned(), Some(claim));
            provider.set_operations(now, restart(phase));
            provider.step_stop(now, false).is_some()
        });
        assert_eq!(took, Some(expected), "{phase:?}");
    }
}

#[test]
fn a_restart_does_not_drain_the_dependents_of_the_next_life() {
    let mut provider = waiting(&HOSTS);
    provider.set_ready(life("second"));
    provider.set_operations(START, restart(Phase::Proceeding));
    let offers =
        [("gas01".to_owned(), Offer { intents: provider.intents(), ..Offer::default() })].into();

    let mut dependent = Dependent::default();
    dependent.step(START, &claim(), &offers);
    assert_eq!(dependent.intents.len(), 1);
    dependent.step(START, &Claim { uses: life("second"), ..claim() }, &offers);
    assert_eq!(dependent.intents, []);
}

#[test]
fn stopping_dependents_stay_protected_except_after_a_crash_a_failover_or_an_override() {
    let offer = |intents| ("gas01".to_owned(), Offer { intents, ..Offer::default() });
    let successor = ("gas02".to_owned(), Offer { epoch: 2, ..Offer::default() });
    let cases = [
        (Phase::Proceeding, vec![offer(Vec::new())], true),
        (Phase::Proceeding, vec![offer(restart(Phase::Hurried))], false),
        (Phase::Waiting, vec![offer(Vec::new())], false),
        (Phase::Waiting, vec![offer(restart(Phase::Waiting)), successor], false),
    ];

    for (phase, offers, is_protected) in cases {
        let offers = BTreeMap::from_iter(offers);
        let mut dependent = Dependent { intents: restart(phase), ..Dependent::default() };
        dependent.step(START, &Claim { stopping: true, ..claim() }, &offers);
        assert_eq!(
            dependent.intents.iter().any(|it| it.phase != Phase::Hurried),
            is_protected,
            "{offers:?}"
        );
    }
}

#[test]
fn dependents_do_not_stay_drained_when_the_pings_end() {
    let offer = Offer { intents: restart(Phase::Waiting), ping: 1, ..Offer::default() };
    let offers = BTreeMap::from([("gas01".to_owned(), offer)]);
    let mut dependent = Dependent::default();

    dependent.step(START, &claim(), &offers);
    assert_eq!(dependent.intents.len(), 1);
    dependent.step(START + LAPSE_TIMEOUT, &claim(), &offers);
    assert_eq!(dependent.intents, []);
}
