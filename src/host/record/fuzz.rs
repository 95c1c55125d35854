//! The properties that the fuzz target checks for the history.

use super::analysis::{availability, why};
use super::events::fact::FactLine;
use super::events::history;
use super::events::packed::PackedEvents;

/// The time of the queries, in milliseconds since 1970. It is shortly after the events of the
/// seeds.
const NOW: u64 = 1_800_000_000_000;

/// Stores each line that is an event and reads it back. Then runs the queries on these events.
pub fn history(lines: &[&[u8]]) {
    let mut facts: Vec<FactLine> = Vec::new();
    for line in lines {
        let mut framed = Vec::new();
        history::encode_json(line, &mut framed);
        assert_eq!(history::verified(&framed[..framed.len() - 1]), Some(*line));
        facts.extend(serde_json::from_slice(history::verified(line).unwrap_or(line)).ok());
    }
    for fact in &facts {
        let mut packed = PackedEvents::default();
        packed.push(fact, &fact.fields_as_json());
        let again =
            packed.iter(&fact.path).next().and_then(|event| event.decode()).expect("an event");
        // JSON does not preserve the last digit of every floating-point number.
        assert!(again.fields.keys().eq(fact.fields.keys()));
        assert_eq!(&FactLine { fields: fact.fields.clone(), ..again }, fact);
    }
    let Some(last) = facts.last() else { return };
    let query = availability::Replay { facts: &facts, path: "", since: None, now: NOW, live: true };
    let answer = availability::availability(&query);
    for row in &answer.rows {
        let total = row.up_ms + row.down_ms + row.planned_ms + row.unknown_ms;
        assert!(total <= answer.until - answer.since, "{row:?}");
    }
    let known =
        why::Known { path: &last.path, facts: &facts, rows: &[], lines: &[], now: NOW, zone: 0 };
    assert!(!why::explain(&known).text().is_empty());
}
