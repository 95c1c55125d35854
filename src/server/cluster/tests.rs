//! Tests of fencing and alerts, with mock fence agents, sendmail and webhook, and a real keeper.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::timeout;
use woodward_engine::cluster::register::Why;
use woodward_engine::cluster::{Epoch, Fact};
use woodward_host::os::{Os, library};
use woodward_model::plan::failover::Agent;

use super::fence::power_off;
use super::reporter::{ProblemReporter, Settings};
use crate::alert::monitor::{Monitor, Options};

struct Harness {
    os: Os,
    dir: tempfile::TempDir,
}

async fn harness() -> Harness {
    let dir = tempfile::tempdir().expect("a directory");
    let os = Os::connect(library().expect("a keeper"), dir.path()).await.expect("connected");
    Harness { os, dir }
}

async fn fence(os: &Os, node: &str, agents: &[Agent]) -> Result<(), String> {
    power_off(os, node, agents).await.map(drop)
}

/// Returns a reporter with a monitor of its own.
fn start_reporter(settings: Settings, os: Os) -> Result<ProblemReporter, String> {
    let reporter = ProblemReporter::new(settings, os)?;
    let (monitor, task) = Monitor::prepare();
    task.start(reporter.report_to(monitor), Options::default());
    Ok(reporter)
}

impl Harness {
    /// Writes a shell script and returns its path. In the script, `$dir` is the harness's
    /// directory.
    fn program(&self, name: &str, text: &str) -> String {
        let file = self.dir.path().join(name);
        let text = format!("#!/bin/sh\ndir={}\n{text}\n", self.dir.path().display());
        std::fs::write(&file, text).expect("a program can be written");
        std::fs::set_permissions(&file, PermissionsExt::from_mode(0o755))
            .expect("it can be made executable");
        // A file cannot be executed while any process has it open for writing.
        woodward_host::os::testing::wait_for_pending_execs();
        file.display().to_string()
    }

    fn agent(&self, name: &str, text: &str) -> Agent {
        Agent {
            command: vec![self.program(name, text)],
            options_file: None,
            within: crate::wait::timeout(),
            nodes: Vec::new(),
            level: None,
            reboot: false,
        }
    }

    /// Returns a `ProblemReporter` that delivers with this shell script as its sendmail.
    fn reporter_with(&self, sendmail: &str) -> ProblemReporter {
        let sendmail = vec![self.program("sendmail", sendmail)];
        let settings = Settings { to: vec!["ops@site".to_owned()], sendmail, ..settings() };
        start_reporter(settings, self.os.clone()).expect("all is in order")
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir.path().join(name)).unwrap_or_default()
    }

    /// Waits until a file is not empty, and returns its contents.
    async fn wait_for_file(&self, name: &str) -> String {
        let tried = async {
            while self.read(name).is_empty() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            self.read(name)
        };
        timeout(crate::wait::timeout(), tried)
            .await
            .unwrap_or_else(|_| panic!("{name} was never written"))
    }
}

/// A fence agent that logs its input. After `off`, `status` reports that the node is off.
const SWITCH: &str = r#"
options=$(cat); echo "$options" >>$dir/asked
case "$options" in
  *action=off*) touch $dir/off;;
  *action=status*) if [ -e $dir/off ]; then exit 2; else exit 0; fi;;
esac"#;

#[tokio::test]
async fn a_fence_agent_receives_its_options_and_its_result_is_verified() {
    let bed = harness().await;
    let options = bed.dir.path().join("options");
    std::fs::write(&options, "ip=10.0.0.9\npasswd=s3cret\nplug={node}-ipmi\n").expect("options");
    let agent = Agent { options_file: Some(options), ..bed.agent("switch", SWITCH) };
    assert_eq!(fence(&bed.os, "h2", &[agent]).await, Ok(()));
    let options = "ip=10.0.0.9\npasswd=s3cret\nplug=h2-ipmi\nnodename=h2\n";
    assert_eq!(bed.read("asked"), format!("action=off\n{options}action=status\n{options}"));
}

#[tokio::test]
async fn agents_are_tried_in_turn_and_failed_ones_are_retried() {
    let bed = harness().await;
    let broken = bed.agent(
        "broken",
        "[ -e $dir/mended ] && exec $dir/switch; cat >/dev/null; echo x >>$dir/tries; echo 'no route' >&2; exit 1",
    );
    let other =
        Agent { nodes: vec!["h9".into()], ..bed.agent("other", "touch $dir/other.asked; exit 0") };
    let alone = [broken.clone(), other.clone()];
    for tries in 1..=2 {
        assert_eq!(
            fence(&bed.os, "h2", &alone).await,
            Err("broken: action=off: exit 1: no route".to_owned())
        );
        assert_eq!(bed.read("tries").lines().count(), tries);
    }
    let all = [broken, other, bed.agent("switch", SWITCH)];
    assert_eq!(fence(&bed.os, "h2", &all).await, Ok(()));
    std::fs::write(bed.dir.path().join("mended"), "").expect("the fault is fixed");
    assert_eq!(fence(&bed.os, "h2", &alone).await, Ok(()));
    assert!(!bed.dir.path().join("other.asked").exists(), "an agent of another node was asked");
    assert_eq!(
        fence(&bed.os, "h2", &[]).await,
        Err("no fence agent is configured for h2".to_owned())
    );
}

#[tokio::test]
async fn a_hung_lying_or_missing_agent_fails_without_leaking_secrets() {
    let bed = harness().await;
    let options = bed.dir.path().join("options");
    std::fs::write(&options, "passwd=s3cret\n").expect("options");

    let hangs = Agent {
        within: Duration::from_millis(300),
        ..bed.agent(
            "hangs",
            "echo $$ >$dir/hangs.pid; sleep 1000 & echo $! >>$dir/hangs.pid; sleep 1000",
        )
    };
    let lies =
        Agent { within: Duration::from_secs(2), ..bed.agent("lies", "cat >/dev/null; exit 0") };
    let tells =
        Agent { options_file: Some(options), ..bed.agent("tells", "echo $(cat) >&2; exit 3") };
    let gone =
        Agent { command: vec!["/nowhere/fence_it".to_owned()], ..bed.agent("unused", "exit 0") };
    let agents = [hangs, lies, tells, gone];

    let mut why = String::new();
    for _ in 0..20 {
        why = fence(&bed.os, "h2", &agents).await.expect_err("none has done it");
        // On a busy machine the last status query may time out, and the hung agent may not have
        // started yet.
        if !why.contains("lies: action=") && bed.read("hangs.pid").lines().count() == 2 {
            break;
        }
    }

    assert!(why.contains("hangs: action=off: it did not finish in time"), "{why}");
    assert!(
        why.contains(
            "lies: the agent reported that it switched the node off, but the power is still on"
        ),
        "{why}"
    );
    assert!(
        why.contains(
            "tells: action=off: exit 3: action=off passwd=(not shown) plug=h2 nodename=h2"
        ) && !why.contains("s3cret"),
        "{why}"
    );
    assert!(why.contains("fence_it: action=off: exit 127"), "{why}");

    let pids = bed.read("hangs.pid");
    assert_eq!(pids.lines().count(), 2, "the hung agent and its child never ran");
    for pid in pids.lines() {
        let gone = async {
            while Path::new(&format!("/proc/{pid}/cwd/.")).exists() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        assert!(timeout(crate::wait::timeout(), gone).await.is_ok(), "{pid} is left behind");
    }
}

#[tokio::test]
async fn all_agents_of_a_level_must_succeed_before_power_is_restored() {
    let bed = harness().await;
    let supply = |name: &str, level| {
        Agent {
        level: Some(level),
        reboot: true,
        ..bed.agent(
            name,
            &format!(
                "options=$(cat); action=$(echo \"$options\" | sed -n 's/^action=//p'); echo \"{name} $action\" >>$dir/done\n\
                 [ -e $dir/{name}.broken ] && exit 1\n[ $action = status ] && exit 2; exit 0"
            ),
        )
    }
    };
    let agents = [supply("spare", 2), supply("left", 1), supply("right", 1)];
    let again = super::fence::power_off(&bed.os, "h2", &agents).await.expect("both are off");
    super::fence::switch_on(&bed.os, "h2", &again).await.expect("both are on");
    let done = "left off\nleft status\nright off\nright status\nleft on\nright on\n";
    assert_eq!(bed.read("done"), done);
    std::fs::write(bed.dir.path().join("right.broken"), "").expect("it breaks");
    let again =
        super::fence::power_off(&bed.os, "h2", &agents).await.expect("the next level does it");
    assert_eq!(again.len(), 1);
    std::fs::write(bed.dir.path().join("spare.broken"), "").expect("it breaks");
    let why = fence(&bed.os, "h2", &agents).await.expect_err("one supply is not enough");
    assert_eq!(why, "right: action=off: exit 1; spare: action=off: exit 1");
}

#[tokio::test]
async fn an_agent_that_floods_its_output_does_not_block() {
    let bed = harness().await;
    let flood = bed.agent(
        "flood",
        "cat >/dev/null; head -c 1000000 /dev/zero | tr '\\0' x; echo; echo bad; exit 1",
    );
    assert_eq!(
        fence(&bed.os, "h2", &[flood]).await,
        Err("flood: action=off: exit 1: bad".to_owned())
    );
}

fn moved() -> Fact {
    let why = Why::GaveUp("3 restarts in 5s".to_owned());
    Fact::Given {
        group: "acs".into(),
        epoch: Epoch(7),
        from: Some("h1".into()),
        to: Some("h2".into()),
        why,
    }
}

fn settings() -> Settings {
    Settings { node: "h2".to_owned(), cluster: "site".to_owned(), ..Settings::default() }
}

#[tokio::test]
async fn a_move_is_mailed_and_posted() {
    let bed = harness().await;
    let sendmail = bed.program(
        "sendmail",
        "echo \"$@\" >$dir/args; cat >$dir/mail.new; mv $dir/mail.new $dir/mail",
    );
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let hook = format!("http://{}/moves?room=ops", listener.local_addr().expect("an address"));
    let reporter = start_reporter(
        Settings {
            to: vec!["ops@site".to_owned()],
            from: Some("woodward@h2".to_owned()),
            sendmail: vec![sendmail],
            webhook: Some(hook),
            ..settings()
        },
        bed.os.clone(),
    )
    .expect("all is in order");

    reporter.tell(&moved());
    let text = bed.wait_for_file("mail").await;
    assert!(text.starts_with(
        "To: ops@site\nFrom: woodward@h2\nSubject: [woodward site] acs moves from h1 to h2\n"
    ));
    assert!(text.contains("\nWhy:  it gave up: 3 restarts in 5s\n"), "{text}");
    assert_eq!(bed.read("args"), "-t -i\n");

    let (mut stream, _) = timeout(crate::wait::timeout(), listener.accept())
        .await
        .expect("a request arrives")
        .expect("accepted");
    let mut posted = String::new();
    while !posted.contains("\"why\":\"it gave up: 3 restarts in 5s\"")
        || !posted.trim_end().ends_with('}')
    {
        let mut piece = [0; 4096];
        let read = timeout(crate::wait::timeout(), stream.read(&mut piece))
            .await
            .expect("more of it")
            .expect("read");
        posted += &String::from_utf8_lossy(&piece[..read]);
    }
    assert!(posted.starts_with("POST /moves?room=ops HTTP/1.1\r\n"), "{posted}");
    stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.expect("answered");
    assert_eq!(reporter.lost(), 0);
}

#[tokio::test]
async fn a_hung_sendmail_blocks_nothing_and_dropped_alerts_are_counted() {
    let bed = harness().await;
    let reporter = bed.reporter_with("cat >/dev/null; sleep 1000");
    // A channel is owed at most 64 events.
    for _ in 0..100 {
        reporter.tell(&moved());
    }
    let counted = async {
        while reporter.lost() < 36 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(crate::wait::timeout(), counted).await.expect("the losses are counted");
    assert_eq!(reporter.lost(), 36);
}

#[tokio::test]
async fn a_repeated_event_sends_only_one_alert() {
    let bed = harness().await;
    let reporter = bed.reporter_with("grep Subject >>$dir/mails");
    for _ in 0..5 {
        reporter.tell(&Fact::Fenced { node: "h1".into(), result: Err("no route".to_owned()) });
    }
    // An outage as short as a leader election causes no alert.
    reporter.tell(&Fact::StoreAway { left: 900 });
    reporter.tell(&Fact::StoreBack);
    reporter.tell(&moved());
    let tried = async {
        while !["acs moves", "fenced"].iter().all(|text| bed.read("mails").contains(text)) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(crate::wait::timeout(), tried).await.expect("the last one comes");
    let subjects = bed.read("mails");
    assert_eq!(subjects.lines().count(), 2, "{subjects}");
    assert!(subjects.contains("Subject: [woodward site] h1 cannot be fenced\n"), "{subjects}");
}

/// Otherwise a hung disk would stop the node's heartbeats, and the node would lose its groups.
#[tokio::test]
async fn a_hung_options_file_times_out_without_blocking() {
    let bed = harness().await;
    let fifo = bed.dir.path().join("options");
    nix::unistd::mkfifo(&fifo, nix::sys::stat::Mode::S_IRWXU).expect("a pipe can be made");
    let agent = Agent {
        options_file: Some(fifo.clone()),
        within: Duration::from_millis(300),
        ..bed.agent("switch", SWITCH)
    };
    let why = fence(&bed.os, "h2", &[agent]).await.expect_err("its options have not been provided");
    assert!(why.ends_with("/options: timed out"), "{why}");
    // Unblock the thread that is still reading the pipe.
    std::fs::write(&fifo, "").expect("the FIFO has a reader");
}

#[tokio::test]
async fn an_invalid_webhook_url_is_refused() {
    let bed = harness().await;
    let settings = Settings { webhook: Some("ftp://x".to_owned()), ..settings() };
    assert!(
        start_reporter(settings, bed.os.clone())
            .is_err_and(|why| why.starts_with("cannot use webhook: "))
    );
}
