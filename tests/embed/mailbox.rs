//! An actor finishes its mailbox at a stop, as a gen_server that traps exits does.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use woodward::embed::ractor::{Actor, ActorProcessingErr, ActorRef};
use woodward::embed::{
    ActorHandle, Context, Outcome, Running, Shutdown, StopFailure, Supervisor, Task,
};

use crate::harness::{HOUR, finish, multi_thread_tests, random, start};
use crate::wait;

multi_thread_tests![
    queued_messages_are_handled_as_in_erlang,
    dropped_messages_are_an_error_of_finish,
    a_restart_finishes_the_mailbox_unless_it_is_discarded,
];

type Log = Arc<Mutex<Vec<&'static str>>>;

/// Logs each message and acts on it, like `tests/oracle/mailbox.escript`.
struct Writer {
    task: Context,
    log: Log,
    /// Counts the handlers that have begun.
    begun: watch::Sender<u32>,
}

impl Actor for Writer {
    type Msg = &'static str;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<Self::Msg>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle(
        &self,
        myself: ActorRef<Self::Msg>,
        message: Self::Msg,
        (): &mut (),
    ) -> Outcome {
        self.log.lock().expect("no panic").push(message);
        self.begun.send_modify(|count| *count += 1);

        match message {
            "await_stop" => self.task.stopped().await,
            "echo" => myself.cast("echo").expect("an actor can always send to itself"),
            "fail" => return Err("the disk is full".into()),
            "panic" => panic!("a fault on purpose"),
            "hang" => std::future::pending().await,
            _ => {}
        }
        Ok(())
    }

    async fn post_stop(&self, _: ActorRef<Self::Msg>, (): &mut ()) -> Outcome {
        self.log.lock().expect("no panic").push("terminate");
        Ok(())
    }
}

/// Starts an actor that has these messages in its mailbox when it is asked to stop.
async fn queue(
    handle: &ActorHandle<&'static str>,
    shutdown: Shutdown,
    messages: &[&'static str],
) -> (Running, Log) {
    let log = Log::default();
    let (begun, mut has_begun) = watch::channel(0);
    let own = log.clone();
    let create = move |task: &Context| {
        (Writer { task: task.clone(), log: own.clone(), begun: begun.clone() }, ())
    };
    let writer = Task::actor("writer", handle, create).shutdown(shutdown);
    let running = start(Supervisor::new("t").intensity(0, HOUR).child(writer)).await;

    for message in ["await_stop"].iter().chain(messages) {
        handle.send(message, wait::timeout()).await.expect("it is running");
    }
    has_begun.wait_for(|count| *count > 0).await.expect("it is running");
    (running, log)
}

fn text(log: &Log) -> String {
    log.lock().expect("no panic").join(" ")
}

async fn queued_messages_are_handled_as_in_erlang() {
    const KINDS: [&str; 8] = ["a", "b", "c", "d", "e", "echo", "fail", "panic"];
    let mut mailboxes: Vec<Vec<&str>> =
        vec![vec![], vec!["a"; 20], vec!["a", "echo", "b"], vec!["a", "hang", "b", "c"]];
    let mut below = random(0);
    mailboxes.extend(
        (0..8).map(|_| (0..1 + below(6)).map(|_| KINDS[below(KINDS.len())]).collect::<Vec<_>>()),
    );

    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/oracle/mailbox.escript");
    let lines = mailboxes.iter().map(|messages| messages.join(" "));
    let output = std::process::Command::new("escript").arg(script).args(lines).output();
    let output = output.expect("Erlang is installed; run `make needs`");
    let expected = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && expected.lines().count() == mailboxes.len(), "{output:?}");

    for (messages, expected) in mailboxes.iter().zip(expected.lines()) {
        let shutdown = if messages.contains(&"hang") {
            Shutdown::Time(Duration::from_secs(2))
        } else {
            Shutdown::Infinity
        };
        let handle = ActorHandle::new();
        let (running, log) = queue(&handle, shutdown, messages).await;
        running.stop().await.expect("the tree stops");

        assert_eq!(text(&log), expected, "{messages:?}");
        let handled =
            expected.split(' ').filter(|word| !["await_stop", "terminate"].contains(word)).count();
        assert_eq!(handle.dropped_messages(), (messages.len() - handled) as u64, "{messages:?}");
    }
}

async fn dropped_messages_are_an_error_of_finish() {
    let killed = "it was killed before it had finished";
    for (shutdown, first, cause) in [
        (Shutdown::Infinity, "fail", "the disk is full, and 2 messages were dropped".to_owned()),
        (Shutdown::BrutalKill, "a", format!("{killed}, and 3 messages were dropped")),
    ] {
        let (running, _) = queue(&ActorHandle::new(), shutdown, &[first, "b", "c"]).await;
        running.shut_down();

        let error = running.finish().await.expect_err("messages are lost");
        assert_eq!(error.to_string(), format!("t/writer did not stop cleanly: {cause}"));
        assert_eq!(
            error.failed_stops[0].cause == StopFailure::Killed,
            shutdown == Shutdown::BrutalKill
        );
    }
}

async fn a_restart_finishes_the_mailbox_unless_it_is_discarded() {
    let (running, log) = queue(&ActorHandle::new(), Shutdown::Infinity, &["a", "b"]).await;
    running.restart("writer").await.expect("it restarts");
    assert_eq!(text(&log), "await_stop a b terminate");
    finish(running).await;

    let (running, log) =
        queue(&ActorHandle::new().discard_mailbox(), Shutdown::Infinity, &["a", "b"]).await;
    finish(running).await;
    assert_eq!(text(&log), "await_stop terminate");
}
