//! Notices that the files which a tree's services name are no longer those of its revision.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;

use super::Revisions;
use crate::os::clock;
use crate::tree::named_files::{ChangedPath, Recorded};
use crate::util::task::spawn_blocking;
use crate::util::values::shell_quote;

/// How long a query waits for a comparison. A slower one goes on, and a later query gets its result.
const TIMEOUT: Duration = Duration::from_secs(1);
/// A result is reused for this multiple of the time that it took, so that scrapes of the metrics cost little.
const REUSE_FACTOR: u32 = 20;
/// A result that took less time than this is not reused.
const CHEAP: Duration = Duration::from_millis(100);

/// The last costly comparison of each tree.
pub(super) type Comparisons = Arc<Mutex<BTreeMap<String, Comparison>>>;

pub(super) struct Comparison {
    recorded: Recorded,
    changed: Vec<ChangedPath>,
    valid_until: Duration,
}

impl Revisions {
    /// Returns a sentence about the named files of a tree that have changed since its revision, if any have.
    pub(in crate::runtime) async fn new_code(&self, tree: &str) -> Option<String> {
        let (file, recorded) = self.applied.load().named_files(tree).filter(|(_, it)| !it.is_empty())?;
        let command = shell_quote(&["woodward".to_owned(), "apply".to_owned(), file.display().to_string()]);
        let tree = tree.to_owned();

        let compare = async {
            let mut comparisons = self.comparisons.clone().lock_owned().await;
            comparisons.retain(|_, earlier| clock::precise() < earlier.valid_until);
            if let Some(earlier) = comparisons.get(&tree).filter(|earlier| earlier.recorded == recorded) {
                return Some(earlier.changed.clone());
            }

            let compared = spawn_blocking(move || {
                let began = clock::precise();
                let changed = recorded.changed(&file, &[]);
                let took = clock::precise().saturating_sub(began);
                if took > CHEAP {
                    let valid_until = began + took * REUSE_FACTOR;
                    comparisons.insert(tree, Comparison { recorded, changed: changed.clone(), valid_until });
                }
                changed
            });
            compared.await.ok()
        };
        let changed = tokio::time::timeout(TIMEOUT, compare).await.ok()??;

        let first = changed.first()?;
        Some(format!(
            "{} has changed since this revision{}; to deploy it, run {command}; if that is data, list its directory in `directories`",
            first.root.display(),
            first.details()
        ))
    }
}
