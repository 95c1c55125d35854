//! Tests of the writer on a real directory. `tests/privileged/disks.rs` has those with full and
//! read-only disks.

use std::fs;

use super::testing::Fixture;
use super::*;

impl Fixture {
    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    async fn store(&self, name: &str, json: &str) -> Result<(), String> {
        self.durable.put(Data::Alerts, self.path(name), Content::Bytes(json.as_bytes().into()));
        self.durable.synced(Data::Alerts).await
    }
}

#[tokio::test]
async fn a_failed_write_is_a_problem_until_a_retry_has_stored_the_latest_contents() {
    let bed = Fixture::start();
    fs::create_dir(bed.path("a.new")).unwrap();
    bed.store("a.json", r#"{"n":1}"#).await.unwrap_err();
    bed.store("a.json", r#"{"n":2}"#).await.unwrap_err();
    assert!(bed.record.storage_problems()[0].contains("after a reboot, silences may end early"));

    fs::remove_dir(bed.path("a.new")).unwrap();
    bed.wait_until(|| bed.reports() == ["not_kept", "kept_again"]).await;
    assert_eq!(bed.text("a.json"), r#"{"n":2}"#);
    assert!(!bed.durable.shared.files.locked().has_needs());
}

#[tokio::test]
async fn a_file_comes_back_after_it_was_deleted_moved_or_damaged() {
    let bed = Fixture::start();
    bed.store("state/t/a.json", "{}").await.unwrap();
    // The file appears before its directory is synced, and that sync would fail after the next
    // fault.
    let is_back =
        || bed.text("state/t/a.json") == "{}" && !bed.durable.shared.files.locked().has_needs();

    fs::remove_dir_all(bed.path("state")).unwrap();
    bed.wait_until(is_back).await;
    fs::rename(bed.path("state"), bed.path("old")).unwrap();
    bed.wait_until(is_back).await;
    assert!(bed.reports().is_empty());

    fs::write(bed.path("state/t/a.json"), "{ torn").unwrap();
    bed.wait_until(|| bed.reports() == ["not_kept"]).await;
    assert_eq!(bed.text("state/t/a.json"), "{}");
    assert_eq!(bed.text("state/t/a.json.damaged"), "{ torn");
}

#[tokio::test]
async fn a_released_file_and_the_version_of_another_daemon_are_left_alone() {
    let bed = Fixture::start();
    // A fork in another test can keep a written file open. Through a link, its late close is not
    // seen as an edit.
    let replace = |name: &str, json: &str| {
        fs::write(bed.path(name), json).unwrap();
        fs::hard_link(bed.path(name), bed.path("link")).unwrap();
        fs::rename(bed.path("link"), bed.path("a.json")).unwrap();
    };
    replace("own", "{}");
    bed.store("a.json", "{}").await.unwrap();

    replace("other", r#"{"other":1}"#);
    bed.durable.close().await;
    assert_eq!(bed.text("a.json"), r#"{"other":1}"#);

    bed.durable.shared.files.locked().doubt(&bed.path("a.json"), Need::Contents);
    bed.durable.release(&Data::Alerts);
    fs::remove_file(bed.path("a.json")).unwrap();
    bed.durable.close().await;
    assert!(!bed.path("a.json").exists());
}

#[tokio::test]
async fn a_file_that_could_not_be_read_is_never_overwritten() {
    let bed = Fixture::start();
    for (json, aside) in [(r#"{"a":"x"}"#, "a.json.damaged"), (r#"{"a":"y"}"#, "a.json.damaged.2")]
    {
        fs::write(bed.path("a.json"), json).unwrap();
        assert_eq!(
            bed.durable.read::<BTreeMap<String, u64>>(&Data::Alerts, &bed.path("a.json")),
            None
        );
        bed.store("a.json", "{}").await.unwrap();
        assert_eq!(bed.text(aside), json);
    }
    assert_eq!(bed.reports(), ["not_kept", "not_kept"]);
}

#[tokio::test]
async fn a_write_that_hangs_is_a_problem_and_blocks_nothing() {
    let bed = Fixture::start();
    // The writer reads a file before it replaces it, and opening a pipe waits for its other end.
    nix::unistd::mkfifo(&bed.path("a.json"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    assert!(bed.store("a.json", "{}").await.unwrap_err().contains("does not respond"));
    bed.wait_until(|| bed.reports() == ["not_kept"]).await;

    fs::write(bed.path("a.json"), r#"{"old":1}"#).unwrap();
    bed.wait_until(|| bed.reports() == ["not_kept", "kept_again"]).await;
    assert_eq!(bed.text("a.json"), "{}");
}
