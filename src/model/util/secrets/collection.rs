//! The one collection of the secret values that services were given. Every excerpt of their output
//! passes through [`hide_output`].
//!
//! The collection belongs to the process, because a service can print the secret of another service
//! or tree. It keeps the earlier versions of each source, because a log still has the lines from
//! before a rotation.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::ops::Bound::{Included, Unbounded};
use std::ops::Range;
use std::sync::{LazyLock, Mutex};

use super::{HIDDEN, MIN_LENGTH, find, in_value, lines_of, replace};
use crate::util::sync::Locked;

/// The number of versions that are kept for each source.
const MAX_VERSIONS: usize = 32;

static COLLECTION: LazyLock<Mutex<Collection>> = LazyLock::new(Mutex::default);

/// The secrets that a source had at one time.
type Version = BTreeSet<String>;

/// It has no `Debug`, so that it cannot be logged.
#[derive(Default)]
struct Collection {
    sources: BTreeMap<String, VecDeque<Version>>,
    /// Each secret, with the number of versions that have it.
    counts: BTreeMap<Vec<u8>, usize>,
    /// The copy for the next daemon, with one JSON value for each version.
    mirror: Option<File>,
    /// The number of versions that have been dropped since the mirror was written from its start.
    dropped: usize,
}

/// Adds the current secrets of a `source`, such as a tree or a file.
pub fn remember(source: &str, values: &[String]) {
    let mut version = Version::new();
    for line in values.iter().flat_map(|value| lines_of(value)) {
        version.insert(line.to_owned());
        version.extend(in_value(line));
    }
    COLLECTION.locked().add(source, version);
}

/// Returns output with the remembered secrets and all secrets of a recognised form masked. Call
/// this before the text is shortened, because a part of a secret is not found.
pub fn hide_output(text: &str) -> String {
    let known = COLLECTION.locked().occurrences(text);
    replace(text, [known, find(text)].concat(), |_| HIDDEN.to_owned())
}

/// Takes over the secrets in `file`, and copies all later ones into it. The file must exist only in
/// memory.
pub fn mirror_in(file: File) -> io::Result<()> {
    COLLECTION.locked().mirror_in(file)
}

impl Collection {
    fn add(&mut self, source: &str, version: Version) {
        if version.is_empty() {
            return;
        }
        let versions = self.sources.entry(source.to_owned()).or_default();
        if versions.back() == Some(&version) {
            return;
        }

        for secret in &version {
            *self.counts.entry(secret.clone().into_bytes()).or_default() += 1;
        }
        if let Some(file) = &self.mirror {
            // The next daemon finds the current secrets even without the mirror.
            let _ = append(file, source, &version);
        }
        versions.push_back(version);

        if versions.len() > MAX_VERSIONS
            && let Some(oldest) = versions.pop_front()
        {
            self.forget(&oldest);
        }
    }

    fn forget(&mut self, version: &Version) {
        for secret in version.iter().map(String::as_bytes) {
            match self.counts.get_mut(secret) {
                Some(count) if *count > 1 => *count -= 1,
                _ => {
                    self.counts.remove(secret);
                }
            }
        }

        self.dropped += 1;
        if self.dropped > self.sources.len() * MAX_VERSIONS {
            // The next daemon finds the current secrets even without the mirror.
            let _ = self.rewrite_mirror();
        }
    }

    fn mirror_in(&mut self, mut file: File) -> io::Result<()> {
        let mut bytes = Vec::new();
        file.rewind()?;
        file.read_to_end(&mut bytes)?;

        // A daemon that was killed may have left half a line.
        for line in bytes.split(|byte| *byte == b'\n') {
            if let Ok((source, version)) = serde_json::from_slice::<(String, Version)>(line) {
                self.add(&source, version);
            }
        }
        self.mirror = Some(file);
        self.rewrite_mirror()
    }

    fn rewrite_mirror(&mut self) -> io::Result<()> {
        self.dropped = 0;
        let Some(mut file) = self.mirror.as_ref() else { return Ok(()) };

        file.rewind()?;
        for (source, versions) in &self.sources {
            versions.iter().try_for_each(|version| append(file, source, version))?;
        }
        let end = file.stream_position()?;
        file.set_len(end)
    }

    /// Looks up each position of `text`, so that the time hardly depends on the number of secrets.
    fn occurrences(&self, text: &str) -> Vec<Range<usize>> {
        let text = text.as_bytes();
        let mut found = Vec::new();

        for (at, start) in text.windows(MIN_LENGTH).enumerate() {
            let following = self.counts.range::<[u8], _>((Included(start), Unbounded));
            for (secret, _) in following.take_while(|(secret, _)| secret.starts_with(start)) {
                if text[at..].starts_with(secret) {
                    found.push(at..at + secret.len());
                }
            }
        }
        found
    }
}

fn append(mut file: &File, source: &str, version: &Version) -> io::Result<()> {
    let mut line = serde_json::to_vec(&(source, version))?;
    line.push(b'\n');
    file.write_all(&line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endless_rotations_take_bounded_memory_and_displace_no_other_source() {
        let file = tempfile::tempfile().unwrap();
        let mut first = Collection::default();
        first.mirror_in(file.try_clone().unwrap()).unwrap();
        first.add("steady", ["pässword".to_owned()].into());
        for n in 1000..2000 {
            first.add("job", [format!("token-{n}"), "pässword".to_owned()].into());
        }
        assert!(file.metadata().unwrap().len() < 5000);

        let mut next = Collection::default();
        next.mirror_in(file).unwrap();
        for collection in [first, next] {
            assert_eq!(collection.counts.len(), MAX_VERSIONS + 1);
            assert_eq!(collection.occurrences("pässword token-1968 token-1967"), [0..9, 10..20]);
        }
    }
}
