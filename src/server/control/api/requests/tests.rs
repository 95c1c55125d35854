//! Checks the URIs that clients send, and that the server reads them as the same requests.

use std::time::Duration;

use super::*;
use crate::control::api::{Command, Request, before_argument};

/// Checks the URI of `request`, and that reading it loses nothing.
#[track_caller]
fn check<R: Request>(request: R, uri: &str) {
    assert_eq!(request.uri(), uri);

    let (path, query) = uri.split_once('?').unwrap_or((uri, ""));
    let argument = path.strip_prefix(before_argument(R::ADDRESS)).unwrap_or_default();
    assert_eq!(R::read(Params::parse(argument, query)).unwrap().uri(), uri);
}

#[test]
fn defaults_are_not_sent() {
    check(Status::default(), "/v1/status");
    check(Events::default(), "/v1/events");
    check(Apply::default(), "/v1/apply");
    check(ChildCommand::new(Command::Stop).for_path("t/a"), "/v1/stop?path=t/a");
}

#[test]
fn a_daemon_of_release_0_10_gets_the_parameter_that_it_needs() {
    check(ChangedCode::of("t"), "/v1/changed-code?path=t&recorded=true");
}

#[test]
fn a_command_has_only_its_own_options() {
    let with_all = |command| ChildCommand {
        arguments: vec![("n".to_owned(), "a&b".to_owned())],
        save: true,
        only: true,
        lasts: Some(Duration::from_secs(2)),
        signal: Some(libc::SIGHUP),
        now: true,
        ..ChildCommand::new(command).for_path("a")
    };

    check(with_all(Command::Start), "/v1/start?arg.n=a%26b&path=a");
    check(with_all(Command::Stop), "/v1/stop?save=true&path=a&now=true");
    check(with_all(Command::Restart), "/v1/restart?only=true&path=a&now=true");
    check(with_all(Command::Hold), "/v1/hold?for=2000ms&path=a");
    check(with_all(Command::Signal), "/v1/signal?signal=SIGHUP&path=a");
    check(with_all(Command::Reload), "/v1/reload?path=a");
    check(Refusal { of: with_all(Command::Stop) }, "/v1/refusal?command=stop&save=true&path=a");
}

#[test]
fn changes_keep_their_values() {
    let apply = Apply {
        variables: vec![("a".to_owned(), String::new())],
        exact: Some(false),
        unset: vec!["b".to_owned()],
        ..Apply::preview()
    };
    check(apply, "/v1/apply?var.a=&exact=false&unset.b=&dry_run=true");
    check(Rollback::parse("3", "stored").unwrap(), "/v1/rollback?to=3&environment=stored");

    let action = ProgramsAction::Remove("web".to_owned());
    let change = ChangePrograms { tree: "t".to_owned(), action, ..ChangePrograms::default() };
    check(change, "/v1/programs?tree=t&action=remove&group=web");
}

#[test]
fn only_all_selects_every_silence() {
    check(Unsilence::default(), "/v1/unsilence?all=true");
    for query in ["", "path=", "path=a&all=true", "all=false"] {
        assert!(Unsilence::read(Params::parse("", query)).is_err(), "{query}");
    }
}

#[test]
fn an_invalid_precondition_is_not_dropped() {
    let apply = Apply {
        terms: ChangeTerms { expect: vec![String::new()], ..ChangeTerms::default() },
        ..Apply::default()
    };
    assert_eq!(apply.uri(), "/v1/apply?expect=");
    assert!(Apply::read(Params::parse("", "expect=")).is_err());
}
