//! A writer for the tests of this and other modules.

use std::path::PathBuf;
use std::time::Duration;

use tokio::time::timeout;
use woodward_host::record::{Places, Record};

use super::Durable;

/// A writer with a directory of its own.
pub struct Fixture {
    pub dir: tempfile::TempDir,
    pub record: Record,
    pub durable: Durable,
}

impl Fixture {
    pub fn start() -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let places = Places::new(dir.path().join("run"), None);
        let record = Record::open(
            Places { console: false, journal: dir.path().join("none"), ..places },
            None,
        )
        .unwrap();

        Fixture { dir, durable: Durable::start(record.clone()), record }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns the kinds of the events that the writer has recorded.
    pub fn reports(&self) -> Vec<String> {
        self.record.facts("").iter().skip(1).map(|event| event.kind.to_string()).collect()
    }

    pub async fn wait_until(&self, condition: impl Fn() -> bool) {
        let poll = async {
            while !condition() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        assert!(
            timeout(Duration::from_secs(60), poll).await.is_ok(),
            "{:?}",
            self.record.facts("")
        );
    }
}
