//! Tests the web console: authentication and roles over HTTP, and the page in a browser.

mod actions;
mod agreement;
mod browser;
mod conventions;
mod history;
mod metrics;
mod proxy;
mod screens;
mod sessions;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, Stdio};

use serde_json::Value;

use crate::support::bed::Bed;
use crate::systemd::Systemd;
pub use browser::run_scenario;

const TREE: &str = r#"
id       = "t"
strategy = "rest_for_one"

[[child]]
id          = "a"
command     = ["sleep", "1000"]
environment = { PASSWORD = "swordfish" }

[[child]]
id      = "b"
command = ["sleep", "1000"]
"#;

/// A running web console for the daemon of a test. Dropping it kills the process.
pub struct Console {
    process: Child,
    /// The link that the console printed at startup.
    link: String,
    /// The socket of the test's daemon.
    socket: PathBuf,
    /// Keeps the pipe open, in case the console prints more.
    _output: BufReader<ChildStdout>,
}

impl Console {
    pub fn start(bed: &Bed, args: &[&str]) -> Console {
        Console::start_with(bed, args, |command| command)
    }

    fn start_with(
        bed: &Bed,
        args: &[&str],
        change: impl FnOnce(&mut Command) -> &mut Command,
    ) -> Console {
        Console::listening_on(bed, "127.0.0.1:0", args, change)
    }

    fn listening_on(
        bed: &Bed,
        address: &str,
        args: &[&str],
        change: impl FnOnce(&mut Command) -> &mut Command,
    ) -> Console {
        let mut command = bed.command();
        command.args(["web", "--listen", address]).args(args).stdout(Stdio::piped());
        let mut process = change(&mut command).spawn().expect("the program can be started");
        let mut output = BufReader::new(process.stdout.take().expect("it is piped"));
        let mut link = String::new();
        output.read_line(&mut link).expect("the console says where it is");
        assert!(link.starts_with("http"), "the console did not start: {link:?}");
        Console { process, link: link.trim().to_owned(), socket: bed.socket(), _output: output }
    }

    /// Starts a console for both daemons, with the settings of the first.
    fn for_both(bed: &mut Bed, other: &Bed) -> Console {
        bed.share_runtime_directory(other);
        Console::start_with(bed, &[], |command| command.env_remove("WOODWARD_SOCKET"))
    }

    /// Returns the console's `HOST:PORT`.
    pub fn address(&self) -> &str {
        let rest = self.link.split("//").nth(1).expect("a link has an address");
        rest.split('/').next().expect("a split has a first part")
    }

    /// Returns the `Authorization` header with the key from the printed link.
    pub fn auth_header(&self) -> String {
        format!("Authorization: Bearer {}", self.link.rsplit('=').next().expect("a key"))
    }

    fn request(&self, request: &str, headers: &[&str], body: &str) -> HttpResponse {
        fetch(self.address(), request, headers, body).expect("the console answers")
    }

    fn status(&self, request: &str, headers: &[&str]) -> u16 {
        self.request(request, headers, "").status
    }

    /// Logs in as the page does, and returns the cookie and token headers of the session.
    fn log_in(&self, body: &str) -> [String; 2] {
        let json = "Content-Type: application/json";
        let answer = self.request("POST /login", &[json], body);
        assert_eq!(answer.status, 200, "{}", answer.body);
        let cookie = answer.header("set-cookie");
        assert!(cookie.contains("httponly; samesite=strict"), "{cookie}");
        let cookie = format!("Cookie: {}", cookie.split(';').next().expect("a cookie"));
        let session = answer.json();
        let token = session["token"].as_str().expect("a session has a token");
        [cookie, format!("X-Woodward-Token: {token}")]
    }
}

/// Sends one HTTP request. A correct `Host` header is added unless `headers` has one. Returns
/// `None` if there is no response.
pub fn fetch(address: &str, request: &str, headers: &[&str], body: &str) -> Option<HttpResponse> {
    let mut stream = TcpStream::connect(address).ok()?;
    let mut head =
        format!("{request} HTTP/1.1\r\nConnection: close\r\nContent-Length: {}\r\n", body.len());
    if !headers.iter().any(|header| header.starts_with("Host:")) {
        head.push_str(&format!("Host: {address}\r\n"));
    }
    for header in headers.iter() {
        head.push_str(&format!("{header}\r\n"));
    }
    write!(stream, "{head}\r\n{body}").ok()?;
    let mut all = Vec::new();
    stream.read_to_end(&mut all).ok()?;
    let all = String::from_utf8_lossy(&all).into_owned();
    let (head, body) = all.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    Some(HttpResponse { status, head: head.to_lowercase(), body: body.to_owned() })
}

impl Drop for Console {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

pub struct HttpResponse {
    pub status: u16,
    /// The status line and headers, in lowercase.
    head: String,
    pub body: String,
}

impl HttpResponse {
    fn header(&self, name: &str) -> &str {
        let prefix = format!("{name}: ");
        self.head
            .lines()
            .find_map(|line| line.strip_prefix(&prefix))
            .unwrap_or_else(|| panic!("no {name}"))
    }

    /// Parses the body as JSON, even if it was sent with chunked encoding.
    pub fn json(&self) -> Value {
        let from = self.body.find(['{', '[']).unwrap_or(0);
        let to = self.body.rfind(['}', ']']).map_or(self.body.len(), |at| at + 1);
        serde_json::from_str(&self.body[from..to])
            .unwrap_or_else(|error| panic!("{error}: {}", self.body))
    }
}

/// Creates the accounts `ana` (operator), `vic` (viewer) and `carl` (admin, proxy only). The
/// passwords equal the names. Returns the `web_accounts` setting.
pub fn create_accounts(bed: &Bed) -> String {
    let file = format!("web_accounts={}", bed.path().join("accounts").display());
    for (name, role, more) in [
        ("ana", "operator", None),
        ("vic", "viewer", None),
        ("carl", "admin", Some("--no-password")),
    ] {
        let mut command = bed.command();
        command.args(["web", "--set", &file, "--add-user", name, "--role", role]).args(more);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().expect("it starts");
        writeln!(child.stdin.take().expect("it is piped"), "{name}").ok();
        assert!(child.wait().expect("it ends").success());
    }
    file
}

pub fn basic_auth(name: &str) -> String {
    // These are `ana:ana`, `vic:vic` and `ana:vic` in Base64.
    let known = [("ana", "YW5hOmFuYQ=="), ("vic", "dmljOnZpYw=="), ("wrong", "YW5hOnZpYw==")];
    let (_, both) = known.iter().find(|(known, _)| *known == name).expect("it is known");
    format!("Authorization: Basic {both}")
}

#[test]
fn the_printed_link_is_required_for_access() {
    let bed = Bed::up(TREE);
    let console = Console::start(&bed, &[]);
    let page = console.request("GET /", &[], "");
    assert!(
        page.status == 200 && page.header("content-security-policy").contains("script-src 'self'")
    );
    assert_eq!(console.status("GET /v1/status", &[]), 403);
    assert_eq!(console.status("GET /metrics", &["Authorization: Bearer 0"]), 403);
    let json = "Content-Type: application/json";
    assert_eq!(console.request("POST /login", &[json], "{\"key\":\"0\"}").status, 401);
    assert_eq!(
        console.request("GET /v1/status", &[&console.auth_header()], "").json()[1]["path"],
        "t/a"
    );
    let key = console.link.rsplit('=').next().expect("a key");
    let [cookie, token] = console.log_in(&format!("{{\"key\":\"{key}\"}}"));
    assert_eq!(console.status("GET /v1/status", &[&cookie, &token]), 200);
    assert_eq!(console.status("GET /session", &[&cookie]), 403);
    drop(console);
    bed.stop();
}

#[test]
fn idle_connections_of_one_address_do_not_lock_out_another() {
    let bed = Bed::up("id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n");
    let console = Console::start(&bed, &[]);
    let limit = [format!("--pid={}", console.process.id()), "--nofile=128:".to_owned()];
    assert!(Command::new("prlimit").args(limit).status().expect("prlimit runs").success());

    let connect = |_| {
        let mut stream = TcpStream::connect(console.address()).expect("the console listens");
        // The console closes the connections beyond the limit.
        let _ = stream.write_all(b"GET / HTTP/1.1\r\n");
        stream
    };
    let idle: Vec<TcpStream> = (0..150).map(connect).collect();

    let mut curl = Command::new("curl");
    curl.args([
        "-qsf",
        "--noproxy",
        "*",
        "--max-time",
        "60",
        "--interface",
        "127.0.0.2",
        "-H",
        &console.auth_header(),
    ]);
    let output =
        curl.arg(format!("http://{}/v1/status", console.address())).output().expect("curl runs");
    assert!(String::from_utf8_lossy(&output.stdout).contains("t/a"), "{output:?}");
    drop((idle, console));
    bed.stop();
}

#[test]
fn roles_limit_commands_and_events_name_the_user() {
    let bed = Bed::up(TREE);
    let console = Console::start(&bed, &["--set", &create_accounts(&bed)]);
    let [viewer, operator] = [basic_auth("vic"), basic_auth("ana")];
    assert_eq!(console.status("GET /v1/why?path=t/a", &[&viewer]), 200);
    assert_eq!(console.status("GET /v1/why?path=t/a", &[&basic_auth("wrong")]), 401);
    let refused = console.request("POST /v1/restart?path=t/b", &[&viewer], "");
    assert_eq!(refused.status, 403);
    assert!(
        refused.json()["error"]
            .as_str()
            .is_some_and(|error| error.contains("it requires the role operator"))
    );
    let generation = bed.generation("t/b");
    assert_eq!(console.status("POST /v1/restart?path=t/b&text=lenses", &[&operator]), 200);
    assert!(bed.generation("t/b") > generation);
    let facts = bed.client_ok(&["events", "--json", "t/b"]);
    assert!(facts.contains("\"ana through ") && facts.contains("lenses"), "{facts}");
    assert_eq!(console.status("POST /v1/apply", &[&operator]), 403);
    // Endpoints and parameters that the console does not forward are refused for every role.
    for request in [
        "POST /v1/shutdown",
        "POST /v1/attach?path=t/b",
        "POST /v1/exec?path=t/b",
        "GET /v1/settings",
        "POST /v1/restart?path=t/b&by=eve",
    ] {
        assert!(matches!(console.status(request, &[&operator]), 400 | 404), "{request}");
    }
    drop(console);
    bed.stop();
}

#[test]
fn cross_site_requests_can_neither_read_nor_change_anything() {
    let bed = Bed::up(TREE);
    let console = Console::start(&bed, &["--set", &create_accounts(&bed)]);
    let [cookie, token] = console.log_in("{\"name\":\"ana\",\"password\":\"ana\"}");
    let restart = "POST /v1/restart?path=t/b";
    let generation = bed.generation("t/b");
    let own = format!("Origin: http://{}", console.address());
    let refused: [(&str, &[&str], u16); 6] = [
        // This simulates DNS rebinding.
        ("GET /v1/status", &[&cookie, &token, "Host: elsewhere.example"], 421),
        ("GET /v1/status", &[&cookie, &token, "Sec-Fetch-Site: cross-site"], 403),
        (restart, &[&cookie, &token, "Origin: http://elsewhere.example"], 403),
        (restart, &[&cookie, &token, "Origin: null"], 403),
        (restart, &[&cookie, &own], 401),
        (restart, &[&cookie, &own, "X-Woodward-Token: 0"], 401),
    ];
    for (request, headers, status) in refused {
        assert_eq!(console.status(request, headers), status, "{request} {headers:?}");
    }
    assert_eq!(bed.generation("t/b"), generation);
    assert_eq!(console.status(restart, &[&cookie, &token, &own]), 200);
    assert_eq!(console.status("POST /logout", &[&cookie]), 200);
    assert_eq!(console.status("GET /v1/status", &[&cookie, &token]), 401);
    drop(console);
    bed.stop();
}

#[test]
fn a_proxy_with_the_shared_secret_may_name_the_user() {
    let bed = Bed::up(TREE);
    let secret = bed.write("secret", "0123456789abcdef\n");
    let secret = format!("web_proxy_secret={}", secret.display());
    let args = [
        "--set",
        &create_accounts(&bed),
        "--set",
        "web_proxy_header=X-Remote-User",
        "--set",
        &secret,
    ];
    let console = Console::start(&bed, &args);
    let (carl, proof) = ("X-Remote-User: carl", "X-Woodward-Secret: 0123456789abcdef");
    assert_eq!(console.request("GET /session", &[carl, proof], "").json()["role"], "admin");
    let passed_on = "Authorization: Basic Y2FybDpvdGhlcg==";
    assert_eq!(
        console.status("GET /session", &[carl, proof, passed_on]),
        200,
        "the proxy's own password"
    );
    for headers in [&[carl][..], &[carl, "X-Woodward-Secret: 0"], &["X-Remote-User: eve", proof]] {
        assert_eq!(console.status("GET /session", headers), 401, "{headers:?}");
    }
    bed.write("secret", "\u{feff}fedcba9876543210\r\n");
    let renewed = "X-Woodward-Secret: fedcba9876543210";
    bed.wait("the secret that the file has now to be asked for", |_| {
        console.status("GET /session", &[carl, renewed]) == 200
    });
    assert_eq!(console.status("GET /session", &[carl, proof]), 401);
    drop(console);
    bed.stop();
}

#[test]
fn environment_secrets_appear_in_no_response() {
    let bed = Bed::up(TREE);
    let console = Console::start(&bed, &[]);
    let changed = TREE.replace("swordfish", "catfish");
    bed.write("tree.toml", &changed);
    for request in [
        "GET /v1/show/t/a",
        "GET /v1/why?path=t/a",
        "GET /v1/events",
        "GET /v1/usage",
        "GET /changes",
        "GET /metrics",
        "POST /v1/apply",
        "GET /v1/events?n=500",
    ] {
        let answer = console.request(request, &[&console.auth_header()], "");
        assert_eq!(answer.status, 200, "{request}: {}", answer.body);
        assert!(!answer.body.contains("fish"), "{request}: {}", answer.body);
        let names = answer.body.contains("environment.PASSWORD");
        assert!(names || request != "GET /changes", "{}", answer.body);
    }
    // An error is reported with its location, but without the source line that a terminal would
    // show.
    let broken = changed.replace("{ PASSWORD", "{ BAIT = \"dogfish\" PASSWORD");
    for line in [8, 34, 120] {
        bed.write("tree.toml", &("\n".repeat(line - 8) + &broken));
        for request in ["GET /changes", "POST /v1/apply"] {
            let answer = console.request(request, &[&console.auth_header()], "");
            let place = format!("tree.toml:{line}:");
            assert!(answer.body.contains(&place), "{request}: {}", answer.body);
            assert!(!answer.body.contains("fish"), "{request}: {}", answer.body);
        }
    }
    for request in ["GET /changes", "GET /v1/events?n=500", "GET /v1/problems", "GET /v1/status"] {
        let answer = console.request(request, &[&console.auth_header()], "");
        assert!(!answer.body.contains("fish"), "{request}: {}", answer.body);
    }
    drop(console);
    bed.stop();
}

/// Returns a tree with one service that prints a line.
fn tree_with_output(id: &str) -> String {
    format!(
        "id = \"{id}\"\n[[child]]\nid = \"a\"\ncommand = [\"sh\", \"-c\", \"echo up; exec sleep 1000\"]\n"
    )
}

#[test]
fn applying_one_tree_never_changes_another() {
    let (mut bed, other) = (Bed::up(&tree_with_output("t")), Bed::up(&tree_with_output("u")));
    let console = Console::for_both(&mut bed, &other);
    let generation = bed.generation("t/a");
    bed.write("tree.toml", &tree_with_output("t").replace("1000", "2000"));
    other.stop();
    let apply = |tree: &str| {
        console.request(&format!("POST /v1/apply?tree={tree}"), &[&console.auth_header()], "")
    };
    bed.wait("the other one to be gone", |_| apply("u").status == 400);
    assert_eq!(bed.generation("t/a"), generation);
    assert_eq!(apply("t").status, 200);
    assert!(bed.generation("t/a") > generation);
    drop(console);
    bed.stop();
}

#[test]
fn following_several_daemons_starts_with_past_events_in_time_order() {
    let (mut bed, other) = (Bed::up(&tree_with_output("t")), Bed::up(&tree_with_output("u")));
    bed.client_ok(&["restart", "t/a"]);
    let count = |bed: &Bed| bed.client_ok(&["events", "--json"]).lines().count();
    let all = count(&bed) + count(&other);
    bed.share_runtime_directory(&other);
    let mut command = bed.command();
    command.args(["events", "-f", "--json"]).env_remove("WOODWARD_SOCKET").stdout(Stdio::piped());
    let mut follower = command.spawn().expect("the program can be started");
    let lines = BufReader::new(follower.stdout.take().expect("it is piped")).lines();
    let mut facts = lines
        .map(|line| serde_json::from_str::<Value>(&line.expect("it goes on")).expect("a fact"));
    let told: Vec<Value> = facts.by_ref().take(all).collect();
    assert!(told.is_sorted_by_key(|fact| fact["at"].as_u64()), "{told:?}");
    for (bed, path) in [(&other, "u/a"), (&bed, "t/a")] {
        bed.client_ok(&["restart", path]);
        let next = facts.by_ref().next().expect("it goes on");
        assert_eq!(
            (next["kind"].as_str(), next["path"].as_str()),
            (Some("restart"), Some(path)),
            "not twice"
        );
        facts.by_ref().find(|fact| fact["kind"] == "ready").expect("it goes on");
    }
    follower.kill().ok();
    follower.wait().ok();
    bed.stop();
    other.stop();
}

#[test]
fn queries_without_a_path_merge_all_daemons_in_time_order() {
    let (mut bed, other) = (Bed::up(&tree_with_output("t")), Bed::up(&tree_with_output("u")));
    // The first daemon has both the oldest and the newest events.
    bed.client_ok(&["restart", "t/a"]);
    bed.wait("both to have said something", |bed| {
        [(bed, 2), (&other, 1)]
            .iter()
            .all(|(bed, lines)| bed.client_ok(&["logs"]).lines().count() == *lines)
    });
    let console = Console::for_both(&mut bed, &other);
    let key = console.auth_header();
    let ask = |address: &str| {
        let answer = console.request(&format!("GET /v1/{address}"), &[&key], "");
        assert_eq!(answer.status, 200, "{address}: {}", answer.body);
        let json = answer.json();
        json.get("rows").unwrap_or(&json).as_array().expect("an array").clone()
    };
    let in_order = |all: &[Value]| all.is_sorted_by_key(|one| one["at"].as_u64().expect("a time"));
    for address in ["events", "logs", "usage", "availability", "strips"] {
        let all = ask(address);
        for path in ["t/a", "u/a"] {
            assert!(
                all.iter().any(|one| one["path"] == path),
                "{address}: nothing of {path}: {all:?}"
            );
        }
        assert!(all[0]["at"].is_null() || in_order(&all), "{address}: {all:?}");
    }
    let found = console.request("GET /logs?path=t/a,u/a&grep=up", &[&key], "").json();
    let paths: Vec<_> =
        found["lines"].as_array().expect("lines").iter().map(|line| &line["path"]).collect();
    assert_eq!(paths, ["t/a", "u/a", "t/a"]);
    assert_eq!(ask("logs?n=1")[0]["path"], "t/a");
    assert_eq!(ask("events?n=3").len(), 3);

    let before = ask("events");
    let mut stream = TcpStream::connect(console.address()).expect("the console listens");
    let host = console.address();
    write!(stream, "GET /v1/events?follow=true HTTP/1.0\r\nHost: {host}\r\n{key}\r\n\r\n")
        .expect("it is heard");
    let mut lines = BufReader::new(stream).lines().map(|line| line.expect("it goes on"));
    let mut facts = lines.by_ref().skip_while(|line| !line.is_empty()).skip(1);
    let fact = |line: String| serde_json::from_str::<Value>(&line).expect("a fact");
    let told: Vec<Value> = facts.by_ref().take(before.len()).map(fact).collect();
    assert_eq!(told, before);
    for (bed, path) in [(&other, "u/a"), (&bed, "t/a")] {
        bed.client_ok(&["restart", path]);
        let ready = facts.by_ref().map(fact).find(|fact| fact["kind"] == "ready");
        assert_eq!(ready.expect("it goes on")["path"], path);
    }
    let found = console.request("GET /v1/incidents", &[&key], "").json();
    let incidents = found["incidents"].as_array().expect("incidents");
    assert!(
        ["t/a", "u/a"].iter().all(|path| incidents.iter().any(|one| one["path"] == *path)),
        "{found}"
    );
    drop(console);
    bed.stop();
    other.stop();
}

#[test]
fn configuration_errors_are_reported_with_a_hint() {
    let bed = Bed::new();
    let output = |args: &[&str]| {
        let out = bed.client(&[&["web"], args].concat());
        (out.status.code(), String::from_utf8_lossy(&out.stderr).into_owned())
    };
    let (code, text) = output(&["--listen", "0.0.0.0:0"]);
    assert!(
        code == Some(78) && text.contains("without HTTPS") && text.contains("hint: "),
        "{text}"
    );
    let (code, text) = output(&["--listen", "8470"]);
    assert!(code == Some(78) && text.contains("allowed: \"127.0.0.1:8470\""), "{text}");
    let file = bed.write("accounts", "ana oprator -\nben\n");
    let (code, text) = output(&["--set", &format!("web_accounts={}", file.display())]);
    assert_eq!(code, Some(78));
    assert!(
        text.contains("accounts:1: error: unknown role \"oprator\", did you mean \"operator\"?"),
        "{text}"
    );
    assert!(text.contains("accounts:2: error: "), "{text}");
}

#[test]
fn an_empty_or_missing_accounts_file_is_reported() {
    let bed = Bed::up(TREE);
    let file = bed.write("accounts", "");
    let said = std::fs::File::create(bed.path().join("said")).expect("a file");
    let args = ["--set", &format!("web_accounts={}", file.display())];
    let console = Console::start_with(&bed, &args, |command| command.stderr(said));
    assert!(bed.read("said").contains("accounts has no accounts\nhint: woodward web --add-user"));
    std::fs::remove_file(&file).expect("it was there");
    assert_eq!(console.status("GET /v1/status", &[&basic_auth("ana")]), 401);
    assert!(bed.read("said").contains("accounts: No such file"), "{}", bed.read("said"));
    drop(console);
    bed.stop();
}

#[test]
fn https_keeps_working_after_the_certificate_is_renewed() {
    let bed = Bed::up(TREE);
    let sh = |script: &str| {
        let mut command = std::process::Command::new("sh");
        command.args(["-c", script]).current_dir(bed.path()).output().expect("a shell is there")
    };
    let certify = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -out cert -days 2 \
                   -subj /CN=localhost -addext subjectAltName=IP:127.0.0.1";
    assert!(sh(certify).status.success());
    let set = |key: &str, file: &str| format!("{key}={}", bed.path().join(file).display());
    let args = ["--set", &set("web_certificate", "cert"), "--set", &set("web_key", "key")];
    let console = Console::start(&bed, &args);
    let url = format!("https://{}/metrics", console.address());
    let speaks_by = |certificate: &str| {
        let ask = format!("curl -sS --cacert {certificate} -H '{}' {url}", console.auth_header());
        bed.wait(&format!("https by {certificate}"), |_| {
            String::from_utf8_lossy(&sh(&ask).stdout).contains("woodward_up 1")
        });
    };
    speaks_by("cert");
    let saved =
        |file: &str| bed.write(&format!("{file}.saved"), &format!("\u{feff}{}", bed.read(file)));
    let (certificate, key) = (saved("cert"), saved("key"));
    let args = [
        format!("web_certificate={}", certificate.display()),
        format!("web_key={}", key.display()),
    ];
    // The console also accepts files to which an editor has added a byte order mark.
    drop(Console::start(&bed, &["--set", &args[0], "--set", &args[1]]));
    // The certificate is replaced before its key.
    let renew = format!("cp cert old && {}", certify.replace("-keyout key", "-keyout new"));
    assert!(sh(&renew).status.success());
    speaks_by("old");
    assert!(sh("mv new key").status.success());
    speaks_by("cert");
    drop(console);
    bed.stop();
}

#[test]
fn the_systemd_unit_starts_only_once_an_account_exists() {
    let bed = Systemd::up(TREE, |_, text| text);
    bed.sh("systemctl start woodward");
    bed.sh("systemctl start woodward-web; ! systemctl -q is-active woodward-web");
    bed.sh("echo word | woodward web --add-user ana --role admin");
    bed.sh("systemctl start woodward-web");
    let text = bed.sh("curl -sS -u ana:word http://127.0.0.1:8470/metrics");
    assert!(text.contains("woodward_child_up{tree=\"t\",path=\"t/a\"} 1"), "{text}");
    bed.sh("curl -sSf -u ana:word -X POST 'http://127.0.0.1:8470/v1/restart?path=t/b'");
}

#[test]
fn accounts_are_listed_without_their_password_hashes() {
    let bed = Bed::new();
    let list = |file: &str| {
        let output =
            bed.command().args(["web", "--set", file, "--list-users"]).output().expect("it starts");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    assert_eq!(list(&format!("web_accounts={}", bed.path().join("accounts").display())), "");
    let expected =
        "ana   operator  password\nvic   viewer    password\ncarl  admin     proxy only\n";
    assert_eq!(list(&create_accounts(&bed)), expected);
}
