//! The properties that the fuzz target checks for the stored files of revisions.

use woodward_model::util::diagnostic::source::is_toml;
use woodward_model::util::secrets::hide_value;
use woodward_model::util::values::encoding::to_path;

use super::{Machine, RevisionLedger, RunFile, Snapshot, digest_of};

/// Reads `changes.json` or an `index.json`, and checks that it survives a round trip.
pub(in crate::changes) fn machine(json: &[u8]) -> Option<Machine> {
    let machine = serde_json::from_slice::<Machine>(json).ok().or_else(|| {
        let mut machine = Machine::default();
        machine
            .ledgers
            .insert("t0".to_owned(), serde_json::from_slice::<RevisionLedger>(json).ok()?);
        Some(machine)
    })?;
    let stored = serde_json::to_vec(&RunFile { machine: &machine, state: None }).expect("JSON");
    // The daemon reads the file in the first way, and other processes in the second.
    assert_eq!(serde_json::from_slice::<Machine>(&stored).expect("a machine"), machine);
    assert_eq!(
        serde_json::from_slice::<RunFile<Machine>>(&stored).expect("a machine").machine,
        machine
    );
    Some(machine)
}

/// Checks that the files of a revision keep their identity when they are stored, and that no secret
/// is left for the disk.
pub(in crate::changes) fn snapshot(json: &[u8]) {
    let Ok(snapshot) = serde_json::from_slice::<Snapshot>(json) else { return };
    let stored = serde_json::to_vec(&snapshot).expect("JSON");
    let again: Snapshot = serde_json::from_slice(&stored).expect("a snapshot");
    assert_eq!((&again.source, &again.seen), (&snapshot.source, &snapshot.seen));
    assert_eq!(again.identity(), snapshot.identity());
    assert_eq!(digest_of(&snapshot.identity()).len(), 16);
    assert_eq!(again.summary(Some(&snapshot)), "another attempt");

    let snapshot = Snapshot::new(snapshot.source, snapshot.seen);
    let public = snapshot.without_secrets();
    assert!(public.source.vars.iter().all(|(name, value)| hide_value(name, value) == *value));
    assert_eq!(public.source.vars.len() + public.withheld_vars.len(), snapshot.source.vars.len());
    for (path, content) in snapshot.seen.contents() {
        let is_tree_file = is_toml(&to_path(path)) || to_path(path) == snapshot.source.file;
        assert_eq!(
            public.seen.contents().any(|kept| kept == (path, content)),
            is_tree_file,
            "{path}"
        );
        assert_eq!(
            public.withheld_files.iter().any(|withheld| withheld == path),
            !is_tree_file,
            "{path}"
        );
    }
}
