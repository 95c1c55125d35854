//! Runs the monitor's task beside a dispatcher with real processes.

use woodward_engine::Verb;
use woodward_host::record::Who;
use woodward_host::record::events::kinds::EventKind;
use woodward_runtime::Handle;
use woodward_runtime::testing::{TestRuntime, is_up, kill};

use crate::alert::monitor::{Monitor, Options};
use crate::alert::{Alerter, Settings};

#[tokio::test]
async fn a_problem_opens_although_a_survey_came_between_its_event_and_the_view() {
    let text = r#"
id = "t"
[[child]]
id = "a"
command = ["sleep", "1000"]
[[child]]
id = "b"
command = ["sleep", "1000"]
limit = { intensity = 0, period = "1m", exhausted = "park" }
"#;
    let bed = TestRuntime::start(text).await;
    bed.wait("both", is_up).await;
    let run = tempfile::tempdir().unwrap();
    let host = Some((bed.handle.clone(), run.path().to_owned()));
    let (monitor, task) = Monitor::prepare();
    let post = Alerter::new(Settings::default(), None).unwrap();
    let task = task.start(post, Options { host, ..Default::default() });
    assert!(monitor.list().await.unwrap().problems.is_empty());

    // The answer to a request publishes a view, so the next view is deferred.
    let mut facts = bed.handle.record().follow_facts();
    bed.handle.request("t/b", Verb::Restart { only: true }, Who::default()).await.unwrap();
    kill(bed.row("t/b").pid.unwrap());
    while facts.recv().await.unwrap().event_kind() != EventKind::Parked {}
    monitor.list().await.unwrap();

    let has_opened = |handle: &Handle| {
        handle.record().facts("t/b").iter().any(|fact| fact.has_kind(EventKind::ProblemOpened))
    };
    bed.wait("the problem", has_opened).await;
    monitor.finish();
    task.await.unwrap();
    bed.stop().await;
}
