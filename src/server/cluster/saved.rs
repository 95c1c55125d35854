//! The state that this node's next daemon needs to take over the running groups: `cluster.json` in
//! the run state.
//!
//! The file is valid only under the keeper for which it was written, and only while that keeper
//! holds a deadline for the same term. The deadline is not in the file, because the keeper has it.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use woodward_engine::Time;
use woodward_engine::cluster::config::Held;
use woodward_engine::cluster::register::{Owner, Why};
use woodward_engine::cluster::{Epoch, Name, Saved, Term, Timing, Value, failsafe};
use woodward_host::os::clock;
use woodward_host::os::failover::lease;
use woodward_model::util::sort::CollectMap;
use woodward_runtime::durable::{Data, Durable};

use crate::cluster::store::codec::{self, Prefix};

/// The file, and what was last written to it.
pub(super) struct SavedFile {
    path: PathBuf,
    written: Option<SavedJson>,
    /// The state of failsafe mode for the next write.
    failsafe: FailsafeJson,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct SavedJson {
    /// The PID and start time of the keeper.
    keeper: (i32, u64),
    /// The boot ID.
    #[serde(default)]
    boot: String,
    term: u64,
    revision: u64,
    seen: u64,
    groups: Vec<HeldGroupJson>,
    /// `beat`, `hold` and `wait` as they are in effect. Older releases do not write them.
    #[serde(default)]
    timing: Option<[Duration; 3]>,
    #[serde(default)]
    failsafe: FailsafeJson,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct FailsafeJson {
    /// The name and address of each standby, by group.
    standbys: BTreeMap<String, Vec<(String, String)>>,
    changing: bool,
    extended: bool,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    retained: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct HeldGroupJson {
    group: String,
    epoch: u64,
    up: bool,
    /// Why the group is being stopped, encoded like the value of an owner key.
    stopping: Option<String>,
}

impl SavedFile {
    pub(super) fn new(path: PathBuf) -> SavedFile {
        SavedFile { path, written: None, failsafe: FailsafeJson::default() }
    }

    /// Reads the state that an earlier daemon wrote under this keeper. The caller must get the
    /// deadline from the keeper.
    pub(super) fn read(&self, keeper: i32) -> Option<Saved> {
        let SavedJson { keeper: writer, term, revision, seen, groups, .. } = self.load()?;
        (writer == process_identity(keeper)).then(|| Saved {
            term: Term(term),
            revision,
            deadline: Time::default(),
            seen,
            groups: groups.into_iter().map(decode_held).collect(),
        })
    }

    /// Returns the timing that was in effect for the earlier daemon, if it recorded one.
    pub(super) fn timing(&self) -> Option<Timing> {
        self.load()?.timing.map(|[beat, hold, wait]| Timing { beat, hold, wait })
    }

    /// Returns the state of failsafe mode that belongs to the result of [`SavedFile::read`].
    pub(super) fn failsafe(&self) -> failsafe::Saved {
        let json = self.load().map(|saved| saved.failsafe).unwrap_or_default();
        let mut saved = failsafe::Saved::default();
        for (group, standbys) in json.standbys {
            let standbys =
                standbys.into_iter().map(|(node, address)| (Name::from(node), Name::from(address)));
            saved.standbys.insert(group.into(), standbys.collect());
        }
        saved.is_changing = json.changing;
        saved.is_extended = json.extended;
        saved.retained = json
            .retained
            .into_iter()
            .map(|(group, epoch)| (group.into(), Epoch(epoch)))
            .collect_map();
        saved
    }

    /// Sets the state of failsafe mode that the next write includes.
    pub(super) fn set_failsafe(&mut self, saved: failsafe::Saved) {
        let text = |(node, address): &(Name, Name)| (node.to_string(), address.to_string());
        let standbys = saved
            .standbys
            .iter()
            .map(|(group, all)| (group.to_string(), all.iter().map(text).collect()));
        self.failsafe = FailsafeJson {
            standbys: standbys.collect_map(),
            changing: saved.is_changing,
            extended: saved.is_extended,
            retained: saved
                .retained
                .iter()
                .map(|(group, epoch)| (group.to_string(), epoch.0))
                .collect_map(),
        };
    }

    /// Returns the term of this host's last keeper since boot. That keeper's processes are killed
    /// before anything starts.
    pub(super) fn last_term_since_boot(&self) -> Term {
        let contents =
            self.load().filter(|contents| !contents.boot.is_empty() && contents.boot == boot());
        contents.map(|contents| Term(contents.term)).unwrap_or_default()
    }

    fn load(&self) -> Option<SavedJson> {
        serde_json::from_slice(&fs::read(&self.path).ok()?).ok()
    }

    /// Writes the state if it has changed.
    pub(super) fn write(
        &mut self,
        durable: &Durable,
        keeper: i32,
        saved: Option<Saved>,
        timing: Timing,
    ) {
        let contents = saved.map(|saved| SavedJson {
            keeper: process_identity(keeper),
            boot: boot(),
            term: saved.term.0,
            revision: saved.revision,
            seen: saved.seen,
            groups: saved.groups.into_iter().map(encode_held).collect(),
            timing: Some([timing.beat, timing.hold, timing.wait]),
            failsafe: self.failsafe.clone(),
        });

        if contents != self.written {
            let json = contents.as_ref().and_then(|contents| serde_json::to_vec(contents).ok());
            durable.copy(Data::ClusterState, self.path.clone(), json.map(Into::into));
            self.written = contents;
        }
    }
}

fn encode_held(held: Held) -> HeldGroupJson {
    let owner = |why| Owner { node: None, from: None, why, by: "".into(), since: 0 };
    HeldGroupJson {
        group: held.group.to_string(),
        epoch: held.epoch.0,
        up: held.up,
        stopping: held.stopping.map(|why| codec::value(&Value::Owner(owner(why)))),
    }
}

fn decode_held(contents: HeldGroupJson) -> Held {
    let why =
        |text: String| match Prefix::of("x").read(b"/woodward/x/group/x/owner", text.as_bytes()) {
            Ok((_, Value::Owner(owner))) => owner.why,
            // The group was being stopped, so any reason will do.
            _ => Why::Left,
        };
    Held {
        group: contents.group.into(),
        epoch: Epoch(contents.epoch),
        up: contents.up,
        stopping: contents.stopping.map(why),
    }
}

/// Returns `saved` with its deadline, if the keeper holds an unexpired lease for the same term.
pub(super) fn with_valid_lease(saved: Saved, found: Option<&lease::Held>) -> Option<Saved> {
    let found = found.filter(|found| found.term == saved.term && found.fired.is_none())?;
    let deadline = found.deadline.filter(|deadline| *deadline > clock::boottime())?;
    Some(Saved { deadline, ..saved })
}

fn boot() -> String {
    clock::boot().unwrap_or_default()
}

/// Identifies a process uniquely within this boot, by PID and start time.
fn process_identity(pid: i32) -> (i32, u64) {
    (pid, clock::started(pid))
}

#[cfg(test)]
mod tests {
    use woodward_runtime::durable::testing::Fixture;

    use super::*;

    #[tokio::test]
    async fn a_failed_write_is_reported_once_and_leaves_no_stale_file() {
        let bed = Fixture::start();
        let keeper = i32::try_from(std::process::id()).expect("a process id");
        let mut file = SavedFile::new(bed.path("cluster.json"));
        let of = |groups| Saved {
            term: Term(3),
            revision: 5,
            deadline: Time::default(),
            seen: 7,
            groups,
        };
        let held = Held { group: "acs".into(), epoch: Epoch(7), up: true, stopping: None };
        let (before, after) = (of(vec![held]), of(Vec::new()));
        file.write(&bed.durable, keeper, Some(before.clone()), Timing::CALM);
        assert_eq!((file.read(keeper), file.timing()), (Some(before), Some(Timing::CALM)));

        // This makes the write fail, like a full disk.
        let new = bed.path("cluster.new");
        fs::create_dir(&new).expect("it is in the way");
        file.write(&bed.durable, keeper, Some(after.clone()), Timing::CALM);
        assert_eq!(file.read(keeper), None, "the group has been given away");

        fs::remove_dir(&new).expect("there is room again");
        bed.wait_until(|| bed.reports() == ["not_kept", "kept_again"]).await;
        assert_eq!(file.read(keeper), Some(after));
    }
}
