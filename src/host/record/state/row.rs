//! Converts between a child's record and its [`Row`], which is the form that JSON and `embed` show.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use woodward_engine::{Exit, Reason};
use woodward_model::util::values::timestamps::Timestamp;

use super::{ChildState, Hold, Wanted};
use crate::record::events::codec::Json;
use crate::record::format;
use crate::record::view::{Held, Row};

impl ChildState {
    /// Returns the row, in which the times and the exit status are text.
    pub fn to_row(&self) -> Row {
        let held = self.held.as_ref().map(|hold| Held {
            by: hold.by.clone(),
            text: hold.text.clone(),
            until: hold.until.map(|until| until.to_string()),
        });

        Row {
            path: self.path.clone(),
            kind: self.kind,
            state: self.state,
            pid: self.pid,
            generation: self.generation,
            restarts: self.restarts,
            since: write_since(self.since),
            reason: self.reason.clone(),
            held,
            next: self.next.map(|next| next.to_string()),
            exit: self.exit.map(format::exit),
            strategy: self.strategy.clone(),
            order: self.order.clone(),
            after: self.after.clone(),
            limit: self.limit,
            waits_for: self.waits_for.clone(),
            dropped_lines: self.dropped_lines,
            status_text: self.status_text.clone(),
            health: self.health.clone(),
            manual: self.manual,
        }
    }

    /// Reads a row that another process has written. A row has no cause, and none of its sentences
    /// is interpreted.
    pub fn from_row(row: Row) -> ChildState {
        let held = row.held.map(|held| Hold {
            until: held.until.as_deref().and_then(Timestamp::parse),
            by: held.by,
            text: held.text,
        });

        ChildState {
            path: row.path,
            pid: row.pid,
            generation: row.generation,
            restarts: row.restarts,
            since: Timestamp::parse(&row.since),
            reason: row.reason,
            held,
            next: row.next.as_deref().and_then(Timestamp::parse),
            exit: row.exit.as_deref().map(read_exit),
            strategy: row.strategy,
            order: row.order,
            after: row.after,
            limit: row.limit,
            waits_for: row.waits_for,
            dropped_lines: row.dropped_lines,
            status_text: row.status_text,
            health: row.health,
            manual: row.manual,
            wanted: Wanted::without_cause(row.kind, row.state, row.manual),
            ..ChildState::new("", row.kind, row.state)
        }
    }
}

/// A record is written as its row. `status` adds the cause and the condition to that.
impl Serialize for ChildState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_row().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ChildState {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ChildState, D::Error> {
        Row::deserialize(deserializer).map(ChildState::from_row)
    }
}

/// Returns the `since` of a row, which is empty if the time is unknown.
pub(in crate::record) fn write_since(since: Option<Timestamp>) -> String {
    since.map(|since| since.to_string()).unwrap_or_default()
}

/// Reads the `exit` of a row, as [`format::exit`] writes it.
pub(in crate::record) fn read_exit(text: &str) -> Exit {
    let number_after = |prefix: &str| text.strip_prefix(prefix)?.parse::<i32>().ok();

    if let Some(code) = number_after("exit ") {
        Exit::Code(code)
    } else if let Some(number) = number_after("signal ") {
        Exit::Signal(number)
    } else if let Ok(signal) = text.parse::<nix::sys::signal::Signal>() {
        Exit::Signal(signal as i32)
    } else {
        Reason::from_json(&text.into()).map_or(Exit::Unknown, Exit::Reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::view::{Kind, State};

    #[test]
    fn every_exit_is_read_as_it_was_written() {
        use Reason::*;
        let reasons =
            [Normal, Shutdown, ShutdownTerm, Crash, Killed, FailedStart, BadSpec, NotReady, Sick];
        let exits = (-1..=255).map(Exit::Code).chain((1..=64).map(Exit::Signal));

        for exit in exits.chain(reasons.map(Exit::Reason)).chain([Exit::Unknown]) {
            assert_eq!(read_exit(&format::exit(exit)), exit);
        }
    }

    #[test]
    fn a_row_of_the_last_release_is_written_again_byte_for_byte() {
        let json = concat!(
            r#"{"path":"t/a","kind":"service","state":"backoff","pid":null,"generation":4,"restarts":2,"#,
            r#""since":"2026-11-21T03:13:20.007Z","reason":"killed by SIGKILL","#,
            r#""held":{"by":"ana","text":null,"until":"2026-11-21T04:13:20.000Z"},"#,
            r#""next":"2026-11-21T03:13:21.000Z","exit":"SIGKILL","strategy":null,"limit":null,"#,
            r#""waits_for":null,"dropped_lines":0,"status_text":null,"health":null}"#,
        );
        let child: ChildState = serde_json::from_str(json).unwrap();

        assert_eq!(child.since, Some(Timestamp(1_795_230_800_007)));
        assert_eq!((child.exit, &child.local), (Some(Exit::Signal(9)), &None));
        assert_eq!(serde_json::to_string(&child).unwrap(), json);
    }

    #[test]
    fn an_unknown_time_is_an_empty_text() {
        let child = ChildState::new("t/a", Kind::Service, State::Stopped);

        assert_eq!(child.to_row().since, "");
        assert_eq!(ChildState::from_row(child.to_row()), child);
    }
}
