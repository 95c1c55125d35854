//! Tests the HTTP conventions that browsers, proxies and scrapers rely on.

use super::{Console, basic_auth, create_accounts};
use crate::support::bed::Bed;

const JSON: &str = "Content-Type: application/json";
const LOGIN: &str = r#"{"name":"ana","password":"ana"}"#;

fn console_with_accounts(bed: &Bed) -> Console {
    Console::start(bed, &["--set", &create_accounts(bed)])
}

#[test]
fn a_401_offers_basic_authentication_except_to_browsers() {
    let bed = Bed::new();
    let console = console_with_accounts(&bed);
    let scheme = |headers: &[&str]| {
        let response = console.request("GET /metrics", headers, "");
        assert_eq!(response.status, 401);
        response.header("www-authenticate").split(' ').next().map(str::to_owned)
    };
    assert_eq!(scheme(&[]).as_deref(), Some("basic"));
    for browser in
        ["Sec-Fetch-Mode: cors", "X-Requested-With: woodward", "Accept: text/event-stream"]
    {
        assert_eq!(scheme(&[browser]).as_deref(), Some("cookie"), "{browser}");
    }
}

#[test]
fn a_session_works_behind_a_proxy_with_tls_and_its_own_password() {
    let bed = Bed::new();
    let console = console_with_accounts(&bed);
    let [cookie, token] = console.log_in(LOGIN);
    let session = console.request("GET /session", &[&cookie, &token, &basic_auth("wrong")], "");
    assert_eq!((session.status, session.header("x-accel-buffering")), (200, "no"));
    let is_secure = |header: &str| {
        console
            .request("POST /login", &[JSON, header], LOGIN)
            .header("set-cookie")
            .ends_with("; secure")
    };
    assert!(
        is_secure("X-Forwarded-Proto: https") && is_secure("Forwarded: for=192.0.2.1;proto=https")
    );
    assert!(is_secure(&format!("Origin: https://{}", console.address())));
    assert!(!is_secure("X-Forwarded-Proto: http"));
}

#[test]
fn two_consoles_on_the_same_port_use_different_cookies() {
    let bed = Bed::new();
    let first = console_with_accounts(&bed);
    let other_address = first.address().replace("127.0.0.1", "127.0.0.2");
    let second = Console::listening_on(
        &bed,
        &other_address,
        &["--set", &create_accounts(&bed)],
        |command| command,
    );
    let name = |console: &Console| console.log_in(LOGIN)[0].split('=').next().map(str::to_owned);
    assert_ne!(name(&first), name(&second));
}

#[test]
fn an_invalid_log_search_is_refused_with_its_reason() {
    let bed = Bed::up(super::TREE);
    let console = Console::start(&bed, &[]);
    assert_eq!(console.status("GET /logs", &[]), 403);
    for (query, reason) in [
        ("n=100001", "the limit is 100000"),
        ("since=2&until=1", "it ends before it begins"),
        ("grep=(", "cannot read the pattern"),
        ("path=other/a", "cannot find other/a"),
    ] {
        let response =
            console.request(&format!("GET /logs?{query}"), &[&console.auth_header()], "");
        assert!(
            response.status == 400 && response.body.contains(reason),
            "{query}: {}",
            response.body
        );
    }
    drop(console);
    bed.stop();
}

#[test]
fn logins_survive_a_restart_of_the_console_and_logouts_do_too() {
    let bed = Bed::up(super::TREE);
    let accounts = create_accounts(&bed);
    let address = format!("127.0.0.1:{}", crate::support::bed::free_port());
    let start = || {
        Console::listening_on(&bed, &address, &["--set", &accounts], |command| {
            command.env_remove("STATE_DIRECTORY")
        })
    };
    let console = start();
    let ([cookie, token], [ended, ended_token]) = (console.log_in(LOGIN), console.log_in(LOGIN));
    assert_eq!(console.status("POST /logout", &[&ended]), 200);
    drop(console);
    let console = start();
    assert_eq!(console.status("POST /v1/hold?path=t/a", &[&cookie, &token]), 200);
    assert_eq!(console.status("GET /session", &[&ended, &ended_token]), 401);
    let stored = bed.read(&address.replace("127.0.0.1:", "web-sessions-"));
    assert!(
        stored.contains("ana") && !stored.contains(cookie.rsplit('=').next().expect("a value"))
    );
    drop(console);
    bed.stop();
}

#[test]
fn a_polled_stream_belongs_to_the_user_who_opened_it() {
    let bed = Bed::up(super::TREE);
    let console = console_with_accounts(&bed);
    let [cookie, token] = console.log_in(LOGIN);
    let opened = console.request("GET /live", &[&cookie, &token, "X-Woodward-Poll: 1"], "").json();
    let address = format!("/poll/{}", opened["poll"].as_str().expect("the stream has an ID"));
    let poll = format!("GET {address}");
    assert_eq!(
        (console.status(&poll, &[]), console.status(&poll, &[&basic_auth("vic")])),
        (401, 204)
    );
    bed.wait("the status", |_| {
        console.request(&poll, &[&cookie, &token], "").body.contains("event: state")
    });
    assert_eq!(console.status(&format!("DELETE {address}"), &[&cookie, &token]), 204);
    assert_eq!(console.status(&poll, &[&cookie, &token]), 204);
    drop(console);
    bed.stop();
}

#[test]
fn a_slow_refusal_reaches_the_page_as_the_outcome() {
    let hook =
        r#"before_apply = [["sh", "-c", "until [ -e ${dir}/go ]; do sleep 0.1; done; exit 3"]]"#;
    let tree = format!("{hook}{}", super::TREE);
    let bed = Bed::up(&tree);
    let console = Console::start(&bed, &[]);
    bed.write("tree.toml", &tree.replace("1000", "1001"));
    let auth = console.auth_header();
    let headers = [auth.as_str(), "X-Requested-With: woodward", "X-Woodward-Poll: 1"];
    let opened = console.request("POST /v1/apply", &headers, "").json();
    let poll = format!("GET /poll/{}", opened["poll"].as_str().expect("the response has begun"));
    bed.write("go", "");
    bed.wait("the refusal", |_| {
        console.request(&poll, &headers, "").body.contains("failed before the apply")
    });
    drop(console);
    bed.stop();
}
