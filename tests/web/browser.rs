//! Tests the page in headless Chromium, with the scenarios in `tests/beds/web/try.js`.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Command, Stdio};

use super::{Console, TREE, create_accounts};
use crate::supervision::escalation::{TELESCOPE, crash_encoder};
use crate::support::bed::{Bed, program, repository};
use crate::support::etcd::Etcd;

fn browser(what: &str, console: &Console, args: &[&str]) -> Command {
    let modules = repository("tests/beds/web/node_modules");
    assert!(modules.is_dir(), "the browser bed is not there: tests/beds/web/install");
    let mut command = Command::new("node");
    command.arg(repository("tests/beds/web/try.js")).arg(what).arg(&console.link).args(args);
    command
        .env("PROGRAM", program())
        .env("WOODWARD_SOCKET", &console.socket)
        .env("WOODWARD_SETTINGS", "/dev/null");
    command
}

pub fn run_scenario(what: &str, console: &Console, args: &[&str]) {
    let out = browser(what, console, args).output().expect("node can be started");
    assert!(out.status.success(), "{what}: {}", String::from_utf8_lossy(&out.stderr));
}

/// Like [`run_scenario`], on the screen `wide` or `phone`.
pub(super) fn run_on_screen(screen: &str, what: &str, console: &Console, args: &[&str]) {
    let out = browser(what, console, args).env("SCREEN", screen).output();
    let out = out.expect("node can be started");
    assert!(out.status.success(), "{what}: {}", String::from_utf8_lossy(&out.stderr));
}

#[test]
fn a_click_restarts_a_child_and_the_page_updates() {
    let bed = Bed::up(TREE);
    let console = Console::start(&bed, &[]);
    run_scenario("restart", &console, &["t/b"]);
    assert_eq!(bed.row("t/b")["restarts"], 1);
    drop(console);
    bed.stop();
}

const NESTED: &str = r#"
id = "t"

[[child]]
id       = "chain"
strategy = "rest_for_one"
child = [
  { id = "a", command = "sleep 1000", health = { exec = "true", every = "500ms" }, reload = { signal = "SIGCONT" } },
  { id = "b", command = "sleep 1000" },
  { id = "c", command = "sleep 1000" },
]

[[child]]
id        = "fragile"
command   = ["sh", "-c", "echo last words; exec sleep 1000"]
ready.log = "last words"
limit     = { intensity = 0, period = "10m" }
"#;

/// One service fills a log file, and the other prints colours, a hyperlink and a progress bar.
const TALKING: &str = r#"
id = "t"

[[child]]
id        = "archive"
command   = ["sh", "-c", "seq -f 'line %g' 3000; exec sleep 1000"]
output    = { file = "${dir}/archive.log", stamp = "time" }
ready.log = "line 3000"

[[child]]
id        = "tty"
command   = ["sh", "-c", "echo '\u001b[31mERROR\u001b(B\u001b[m see \u001b]8;;file:///x\u0007the manual\u001b]8;;\u0007'; echo '10%\r50%\r100%'; exec sleep 1000"]
ready.log = "100%"
"#;

fn run_on_tree(scenario: &str, tree: &str) {
    let bed = Bed::up(tree);
    let console = Console::start(&bed, &[]);
    run_scenario(scenario, &console, &[]);
    drop(console);
    bed.stop();
}

#[test]
fn the_overview_filters_and_controls_several_services_without_moving_rows() {
    run_on_tree("overview", NESTED);
}

#[test]
fn an_escalation_shows_its_culprit_and_is_repaired_on_a_phone() {
    let bed = Bed::up(TELESCOPE);
    bed.client_ok(&["stop", "motor"]);
    crash_encoder(&bed, 4);

    let console = Console::start(&bed, &[]);
    run_scenario("escalation", &console, &[]);
    assert_eq!(
        ["t/mount/plc", "t/mount/axes/motor"].map(|path| bed.state(path)),
        ["up", "stopped"]
    );
    drop(console);
    bed.stop();
}

#[test]
fn a_problem_is_silenced_and_its_failed_service_is_stopped() {
    run_on_tree("silence", NESTED);
}

#[test]
fn what_needs_attention_is_counted_readable_and_listed() {
    run_on_tree("attention", NESTED);
}

#[test]
fn a_waiting_stop_outlives_the_page_and_is_cancelled_or_hurried_there() {
    run_on_tree(
        "waits",
        "id = \"t\"\n[[child]]\nid = \"camera\"\ncommand = \"sleep 1000\"\nbusy.exec = \"true\"\n",
    );
}

#[test]
fn an_incident_leads_to_its_logs_and_axe_finds_nothing_on_the_way() {
    run_on_tree("incidents", NESTED);
}

#[test]
fn logs_are_searched_merged_paused_and_downloaded() {
    run_on_tree("logs", TALKING);
}

#[test]
fn a_silent_connection_greys_the_page_out_until_it_has_reconnected() {
    run_on_tree("dropped", NESTED);
}

#[test]
fn windows_with_more_streams_than_connections_follow_and_control_a_service() {
    run_on_tree("windows", NESTED);
}

#[test]
fn late_responses_still_show_the_buttons_and_the_incidents() {
    run_on_tree("late", NESTED);
}

#[test]
fn an_undo_is_only_offered_while_it_restores_the_earlier_state() {
    run_on_tree("undo", super::actions::MIXED);
}

#[test]
fn a_tree_that_gave_up_is_explained_with_the_command_that_starts_it() {
    let mut bed = Bed::up(super::history::FRAGILE);
    bed.write("broken", "");
    bed.wait_for_exit();
    let state = bed.path().join("state").display().to_string();
    let console = Console::start(&bed, &["--state", &state]);
    let out = browser("gave_up", &console, &[]).output().expect("node can be started");
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    let (file, socket) = (bed.path().join("tree.toml"), bed.socket());
    let expected = format!(
        "woodward run -d {} --socket {} --state {state}\n",
        file.display(),
        socket.display()
    );
    assert_eq!(String::from_utf8_lossy(&out.stdout), expected);
}

/// Starts a proxy that serves the console under `/trees/`, and returns the proxy's address.
fn start_prefix_proxy(console: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let own = listener.local_addr().expect("it has an address").to_string();
    std::thread::spawn(move || {
        for browser in listener.incoming().flatten() {
            let console = console.clone();
            std::thread::spawn(move || forward_request(browser, &console));
        }
    });
    own
}

/// Forwards one request. Requests outside the prefix get no response.
fn forward_request(mut browser: TcpStream, console: &str) -> io::Result<()> {
    let mut request = BufReader::new(browser.try_clone()?);
    let mut line = String::new();
    request.read_line(&mut line)?;
    let Some((method, rest)) = line.split_once(" /trees/") else { return Ok(()) };
    let mut server = TcpStream::connect(console)?;
    write!(server, "{method} /{rest}Connection: close\r\n")?;
    while !line.trim().is_empty() {
        line.clear();
        request.read_line(&mut line)?;
        if !line.to_lowercase().starts_with("connection:") {
            server.write_all(line.as_bytes())?;
        }
    }
    let mut answer = server.try_clone()?;
    std::thread::spawn(move || {
        let copied = io::copy(&mut answer, &mut browser);
        browser.shutdown(Shutdown::Both).and(copied)
    });
    io::copy(&mut request, &mut server)?;
    server.shutdown(Shutdown::Both)
}

#[test]
fn the_page_works_under_a_proxy_path_prefix() {
    let bed = Bed::up(TREE);
    let mut console = Console::start(&bed, &[]);
    let own = console.address().to_owned();
    console.link = console.link.replace(&own, &(start_prefix_proxy(own.clone()) + "/trees"));
    run_scenario("restart", &console, &["t/b"]);
    drop(console);
    bed.stop();
}

#[test]
fn a_click_is_not_lost_when_the_page_updates_during_it() {
    let bed = Bed::up(TREE);
    let console = Console::start(&bed, &[]);
    run_scenario("press", &console, &["t/a"]);
    drop(console);
    bed.stop();
}

#[test]
fn a_viewer_is_offered_no_commands() {
    let bed = Bed::up(TREE);
    let console = Console::start(&bed, &["--set", &create_accounts(&bed)]);
    run_scenario("viewer", &console, &["t/b", "vic", "vic"]);
    drop(console);
    bed.stop();
}

#[test]
fn another_server_of_the_host_cannot_use_the_cookie_that_it_receives() {
    let bed = Bed::up(TREE);
    let console = Console::start(&bed, &[]);
    run_scenario("neighbour", &console, &["t/b"]);
    assert_eq!(bed.row("t/b")["restarts"], 1);
    drop(console);
    bed.stop();
}

#[test]
fn a_second_window_shares_the_login_and_the_logout() {
    let bed = Bed::up(TALKING);
    let console = Console::start(&bed, &["--set", &create_accounts(&bed)]);
    run_scenario("logout", &console, &["ana", "ana"]);
    drop(console);
    bed.stop();
}

#[test]
fn a_proxy_user_gets_a_new_session_without_reloading() {
    let bed = Bed::up(TREE);
    let secret = "0123456789abcdef";
    let file = format!("web_proxy_secret={}", bed.write("secret", secret).display());
    let args = [
        "--set",
        &create_accounts(&bed),
        "--set",
        "web_proxy_header=X-Remote-User",
        "--set",
        &file,
    ];
    let console = Console::start(&bed, &args);
    run_scenario("renewed", &console, &["t/b", "carl", secret]);
    assert_eq!(bed.row("t/b")["restarts"], 1);
    drop(console);
    bed.stop();
}

#[test]
fn markup_from_a_service_is_shown_as_text() {
    let harm = "<script>window.harm = 1</script><img src=x onerror='window.harm = 1'>";
    let bed = Bed::up(&format!(
        "id = \"t\"\n[[child]]\nid = \"a\"\ndescription = \"{harm}\"\ncommand = [\"sh\", \"-c\", 'echo \"$0\"; exec sleep 1000', \"{harm}\"]\n"
    ));
    let console = Console::start(&bed, &[]);
    run_scenario("text", &console, &["t/a", harm]);
    drop(console);
    bed.stop();
}

#[test]
fn a_repeated_line_is_shown_after_line_numbers_restart() {
    let tree = |keys: &str| {
        let command = r#"command = ["sh", "-c", "echo listening; exec sleep 1000"]"#;
        format!("id = \"t\"\n[[child]]\nid = \"a\"\n{command}\n{keys}")
    };
    let bed = Bed::up(&tree(""));
    let console = Console::start(&bed, &[]);
    let mut browser = browser("again", &console, &["t/a", "listening"])
        .stdout(Stdio::piped())
        .spawn()
        .expect("node can be started");
    let mut lines = BufReader::new(browser.stdout.take().expect("it is piped")).lines();
    assert_eq!(lines.next().and_then(Result::ok).as_deref(), Some("here"));
    // Lines are numbered from 1 again.
    bed.write(
        "tree.toml",
        &tree(&format!("output = {{ file = {:?} }}\n", bed.path().join("a.log"))),
    );
    bed.client_ok(&["apply"]);
    assert!(browser.wait().expect("node ends").success());
    drop(console);
    bed.stop();
}

#[test]
fn an_apply_is_refused_unless_it_matches_its_preview_and_can_be_rolled_back() {
    let bed = Bed::up(TREE);
    let console = Console::start(&bed, &[]);
    let file = bed.write(
        "tree.toml",
        &TREE.replace(
            "id      = \"b\"\ncommand = [\"sleep\", \"1000\"]",
            "id = \"b\"\ncommand = [\"sleep\", \"1001\"]",
        ),
    );
    run_scenario("apply", &console, &[&file.to_string_lossy()]);
    assert_eq!(bed.row("t/b")["restarts"], 2);
    drop(console);
    bed.stop();
}

#[test]
fn the_dialog_of_a_rollback_asks_about_other_files_and_older_passwords() {
    let bed = Bed::new();
    std::fs::create_dir(bed.path().join("app")).expect("a directory");
    bed.write("env", "PASSWORD=first");
    let bed = bed.start(
        "id = 't'\nvars.n = 1\n[[child]]\nid = 'a'\nfiles = ['app']\nenvironment_file = 'env'\n\
         command = ['sh', '-c', 'echo ${n} $PASSWORD >${dir}/served; exec sleep 1000']",
    );
    bed.wait_until_up();
    bed.write("env", "PASSWORD=second");
    bed.write("app/upload", "");
    bed.client_ok(&["apply", "--var", "n=2"]);

    let console = Console::start(&bed, &[]);
    run_scenario("rollback", &console, &[]);
    bed.wait("the rollback", |bed| bed.read("served") == "1 second\n");
    drop(console);
    bed.stop();
}

#[test]
fn dialogs_do_not_mistake_a_stopped_service_for_a_running_one() {
    let tree = TREE.replace(
        "\"b\"\ncommand = [\"sleep\", \"1000\"]",
        "\"b\"\ncommand = [\"sleep\", \"1001\"]",
    );
    let bed = Bed::up(&tree);
    let console = Console::start(&bed, &[]);
    let file = bed.write("tree.toml", &tree);
    run_scenario("stopped", &console, &[&file.to_string_lossy()]);
    drop(console);
    bed.stop();
}

#[test]
fn the_page_reports_a_missing_daemon_and_reconnects() {
    let mut bed = Bed::up(TREE);
    let console = Console::start(&bed, &[]);
    let mut browser =
        browser("away", &console, &[]).stdout(Stdio::piped()).spawn().expect("node can be started");
    let mut lines = BufReader::new(browser.stdout.take().expect("it is piped")).lines();
    assert_eq!(lines.next().and_then(Result::ok).as_deref(), Some("here"));
    bed.kill_keeper();
    assert_eq!(lines.next().and_then(Result::ok).as_deref(), Some("away"));
    let file = bed.path().join("tree.toml");
    bed.run(&[file.as_os_str()]);
    assert!(browser.wait().expect("node ends").success());
    bed.wait_until_up();
    drop(console);
    bed.stop();
}

#[test]
fn a_hung_daemon_is_named_while_other_trees_are_shown() {
    let mut bed = Bed::up(TREE);
    let sockets = bed.path().join("sockets");
    std::fs::create_dir(&sockets).expect("a directory");
    std::os::unix::fs::symlink(bed.socket(), sockets.join("t.sock")).expect("a link");
    let silent =
        std::os::unix::net::UnixListener::bind(sockets.join("silent.sock")).expect("a socket");
    bed.settings(&format!("runtime_directory = \"{}\"\n", sockets.display()));
    let console = Console::start_with(&bed, &[], |command| command.env_remove("WOODWARD_SOCKET"));
    run_scenario("silent", &console, &["t/b", "silent.sock"]);
    drop((console, silent));
    bed.stop();
}

#[test]
fn a_thousand_services_are_collapsed_and_searchable() {
    // The services are not started, because only the page is tested here.
    let bed = Bed::up(
        "id = \"t\"\nstrategy = \"one_for_one\"\n[[child]]\nid = \"w${n}\"\neach.n = 1000\nautostart = false\ncommand = [\"sleep\", \"1000\"]\n",
    );
    let console = Console::start(&bed, &[]);
    run_scenario("many", &console, &["t/w777"]);
    drop(console);
    bed.stop();
}

/// Returns a node's cluster status, or null while it has none.
fn cluster_status(bed: &Bed) -> serde_json::Value {
    serde_json::from_slice(&bed.client(&["cluster", "status", "--json"]).stdout).unwrap_or_default()
}

#[test]
fn a_group_is_moved_by_a_click() {
    // The lease is long enough not to expire on a busy machine.
    let tree = "id = \"g\"\n[failover]\nnodes = [\"one\", \"two\"]\n\
                timing = { beat = \"500ms\", hold = \"15s\", wait = \"18s\" }\n\
                [[child]]\nid = \"a\"\ncommand = [\"sleep\", \"1000\"]\n";
    let etcd = Etcd::with_members(1);
    let nodes = ["one", "two"].map(|node| {
        let mut bed = Bed::new();
        bed.settings(&format!("node = \"{node}\"\netcd = [\"{}\"]\n", etcd.url(0)));
        let file = bed.write("tree.toml", tree);
        bed.run(&[file]);
        bed.wait("the node to join", |bed| cluster_status(bed)["term"].is_object());
        bed
    });
    nodes[0]
        .wait("the group to be up", |bed| cluster_status(bed)["groups"][0]["phase"] == "active");
    nodes[0].wait("the other node to be seen", |bed| {
        let sheet = cluster_status(bed);
        let other = &sheet["groups"][0]["candidates"][1];
        other["node"] == "two" && other["why_not"] == serde_json::json!([])
    });
    let console = Console::start(&nodes[0], &[]);
    run_scenario("move", &console, &["g", "one", "two"]);
    assert_eq!(cluster_status(&nodes[0])["groups"][0]["node"], "two");
}

#[test]
fn the_vendored_chart_library_is_the_published_one() {
    for (vendored, published) in [
        ("uPlot.iife.min.js", "dist/uPlot.iife.min.js"),
        ("uPlot.min.css", "dist/uPlot.min.css"),
        ("uPlot.LICENSE", "LICENSE"),
    ] {
        let read = |path: String| std::fs::read(repository(&path)).expect("the file exists");
        let package = read(format!("tests/beds/web/node_modules/uplot/{published}"));
        assert!(
            read(format!("src/commands/web/page/vendor/{vendored}")) == package,
            "{vendored} differs from the package"
        );
    }
}
