//! The properties that the fuzz target checks for the state log.

use super::{LogOwner, LogRecord, RestoredState, SavedPath, append_record, replay};

/// Replays `data` as a damaged log, and `lines` as intact records. Compacting the result must not
/// change it.
pub fn state_log(data: &[u8], lines: &[&[u8]]) {
    let owner = LogOwner { boot: "b".to_owned(), namespace: 1, keeper: (1, 0) };
    let replay_records = |records: &[LogRecord], tail: &[u8]| -> RestoredState {
        let mut bytes = Vec::new();
        append_record(&mut bytes, &owner).expect("a header can be written");
        for record in records.iter() {
            append_record(&mut bytes, record).expect("a record can be written");
        }
        bytes.extend(tail);
        replay(&bytes, &owner, false)
    };
    replay_records(&[], data);

    let mut records: Vec<LogRecord> =
        lines.iter().filter_map(|line| serde_json::from_slice(line).ok()).collect();
    // A daemon converts the fields of earlier releases before it writes a record again.
    for record in &mut records {
        record.annotations = record.annotations.drain(..).map(|it| it.migrated()).collect();
    }
    let state = replay_records(&records, &[]);
    let mut direct = RestoredState::default();
    for record in records {
        direct.apply(record);
    }
    assert_eq!(state, direct);

    let compacted = LogRecord {
        generation: direct.generation,
        incident: direct.incident,
        paths: direct.paths.into_values().collect(),
        gone: Vec::new(),
        annotations: direct.annotations.into_values().collect(),
        ends: direct.ends,
        notified: direct.notified.into_values().collect(),
        deferred: Some(direct.deferred),
        operations: Some(direct.operations),
        stops: direct.stops.map(|stops| stops.into_iter().collect()),
    };
    assert_eq!(replay_records(&[compacted], &[]), state);
    for path in state.paths.into_values() {
        let restored = path.restore(None);
        assert_eq!(SavedPath::from_engine(restored.clone(), Vec::new()).restore(None), restored);
    }
}
