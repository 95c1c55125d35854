//! Tests of how the dispatcher starts and stops failover groups.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use woodward_engine::effect::{ErrorKind, TreeEnd};
use woodward_engine::{Reply, Verb};

use super::{TestRuntime, Who, is_up, kill};
use crate::Handle;
use crate::hosts::groups::{GroupEvent, GroupUpdate, Groups, Token};

const GROUP: &str = r#"
id = "g"
intensity = 1
period = "1m"
[failover]
nodes = ["h1", "h2"]
gate = false
[[child]]
id = "a"
before_start = "sh -c 'echo hook $FENCING_TOKEN $WOODWARD_PATH >> $OUT'"
command = "sh -c 'echo $FENCING_TOKEN $(cat $FENCING_TOKEN_FILE) $WOODWARD_GROUP $WOODWARD_NODE >> $OUT; exec sleep 1000'"
environment = { OUT = "${OUT}" }
"#;

struct Cluster {
    bed: TestRuntime,
    news: UnboundedReceiver<GroupUpdate>,
    dir: tempfile::TempDir,
}

impl Cluster {
    async fn start(tree: &str) -> Cluster {
        let dir = tempfile::tempdir().unwrap();
        let (tell, news) = unbounded_channel();
        let tree = tree.replace("${OUT}", &dir.path().join("out").display().to_string());
        let bed = TestRuntime::with_groups(&tree, Groups::new("h1", tell, [])).await;
        Cluster { bed, news, dir }
    }

    fn activate(&self, epoch: u64) {
        let file = self.dir.path().join("token");
        std::fs::write(&file, format!("{epoch}\n")).unwrap();
        self.bed.handle.activate(&Arc::from("g"), Token { epoch, file });
    }

    async fn next_report(&mut self) -> (u64, GroupEvent) {
        let news = tokio::time::timeout(Duration::from_secs(60), self.news.recv()).await;
        let news = news.expect("news in time").expect("a running dispatcher");
        assert_eq!(&*news.group, "g");
        (news.epoch, news.what)
    }

    async fn pid(&self) -> i32 {
        let pid = |handle: &Handle| handle.view().row("g/a").and_then(|row| row.pid);
        self.bed.wait("its process", |handle| pid(handle).is_some()).await;
        pid(&self.bed.handle).unwrap()
    }
}

fn ended(how: TreeEnd, words: &str) -> GroupEvent {
    GroupEvent::Ended { how, by: None, words: words.to_owned() }
}

fn is_inactive(handle: &Handle) -> bool {
    handle.view().row("g/a").is_none_or(|row| row.pid.is_none())
}

#[tokio::test]
async fn an_active_group_runs_and_its_processes_get_the_token() {
    let mut cluster = Cluster::start(GROUP).await;
    assert!(is_inactive(&cluster.bed.handle), "nothing runs by being in a file");
    for epoch in [7, 9] {
        cluster.activate(epoch);
        assert_eq!(cluster.next_report().await, (epoch, GroupEvent::Ready));
        let out = cluster.dir.path().join("out");
        let output = |out: &Path| std::fs::read_to_string(out).unwrap_or_default();
        let wanted = format!("hook {epoch} g/a\n{epoch} {epoch} g h1\n");
        cluster.bed.wait("its words", |_| output(&out) == wanted).await;
        std::fs::remove_file(&out).unwrap();
        cluster.bed.handle.deactivate(&Arc::from("g"), epoch, false);
        assert_eq!(cluster.next_report().await, (epoch, ended(TreeEnd::Stopped, "")));
        cluster.bed.wait("nothing", is_inactive).await;
    }
    // A late request for an activation that has already ended is still answered.
    cluster.bed.handle.deactivate(&Arc::from("g"), 7, false);
    assert_eq!(cluster.next_report().await, (7, ended(TreeEnd::Stopped, "")));
    assert_eq!(cluster.bed.stop().await, []);
}

#[tokio::test]
async fn a_group_that_gives_up_reports_why_and_the_daemon_stays() {
    let mut cluster = Cluster::start(GROUP).await;
    cluster.activate(7);
    assert_eq!(cluster.next_report().await, (7, GroupEvent::Ready));
    kill(cluster.pid().await);
    assert_eq!(cluster.next_report().await, (7, GroupEvent::Restarted));
    let again = |handle: &Handle| {
        handle.view().row("g/a").is_some_and(|row| row.restarts == 1) && is_up(handle)
    };
    cluster.bed.wait("the restart", again).await;
    kill(cluster.pid().await);
    let words = "a: killed by SIGKILL, 2 times in 1m";
    assert_eq!(cluster.next_report().await, (7, ended(TreeEnd::Failover, words)));
    cluster.activate(8);
    assert_eq!(cluster.next_report().await, (8, GroupEvent::Ready));
    cluster.bed.handle.shut_down(Who::default());
    assert_eq!(cluster.next_report().await, (8, ended(TreeEnd::Stopped, "")));
    assert_eq!(cluster.bed.stop().await, []);
}

#[tokio::test]
async fn a_service_killed_by_lease_expiry_is_not_restarted() {
    let mut cluster = Cluster::start(GROUP).await;
    cluster.activate(7);
    assert_eq!(cluster.next_report().await, (7, GroupEvent::Ready));
    // The keeper reports the expiry before it reports the exits that it causes.
    let pid = cluster.pid().await;
    cluster.bed.handle.term_over();
    kill(pid);
    assert_eq!(cluster.next_report().await, (7, ended(TreeEnd::Stopped, "")));
    let facts = cluster.bed.handle.record().facts("g");
    let counts = |kind: &str| facts.iter().filter(|fact| fact.kind == kind).count();
    assert_eq!((counts("restart"), counts("limit_exceeded"), counts("started")), (0, 0, 2));
    cluster.bed.stop().await;
}

#[tokio::test]
async fn manual_stops_and_starts_of_a_group_are_reported_to_the_cluster() {
    let mut cluster = Cluster::start(GROUP).await;
    let ana = || Who { by: "ana".to_owned(), text: None };
    let stop = || Verb::Stop { with_dependents: false };
    let ask = |verb, handle: &Handle| {
        let handle = handle.clone();
        async move { handle.request("g", verb, ana()).await.unwrap() }
    };
    assert_eq!(ask(stop(), &cluster.bed.handle).await, Reply::Error(ErrorKind::Noproc));
    cluster.activate(7);
    assert_eq!(cluster.next_report().await, (7, GroupEvent::Ready));
    assert_eq!(ask(stop(), &cluster.bed.handle).await, Reply::Ok);
    let by_hand =
        GroupEvent::Ended { how: TreeEnd::Stopped, by: Some(ana()), words: String::new() };
    assert_eq!(cluster.next_report().await, (7, by_hand));
    assert_eq!(ask(Verb::Start, &cluster.bed.handle).await, Reply::Ok);
    assert_eq!(cluster.next_report().await, (0, GroupEvent::Wanted { by: ana() }));
    cluster.activate(8);
    assert_eq!(cluster.next_report().await, (8, GroupEvent::Ready));
    cluster.bed.stop().await;
}
