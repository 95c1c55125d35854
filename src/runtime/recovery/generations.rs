//! Ensures that generation numbers are never reused, even by the next daemon. The run state stores
//! an upper bound of the numbers in use. The bound is raised a block at a time, so that most starts
//! need no write.

use std::fs;
use std::path::PathBuf;

use woodward_engine::Gen;
use woodward_model::util::atomic_file;

/// How many generation numbers one write reserves.
const BLOCK_SIZE: u64 = 10_000;

/// The persistent upper bound of the generation numbers in use.
pub(crate) struct GenerationBound {
    file: Option<PathBuf>,
    bound: u64,
}

impl GenerationBound {
    /// Reads the bound from `file`. Without a file, the bound is kept only in memory.
    pub(crate) fn open(file: Option<PathBuf>) -> GenerationBound {
        let text = file.as_ref().and_then(|file| fs::read_to_string(file).ok());
        GenerationBound { file, bound: text.and_then(|text| text.trim().parse().ok()).unwrap_or(0) }
    }

    /// Returns the highest generation that may have been used.
    pub(crate) fn bound(&self) -> Gen {
        Gen(self.bound)
    }

    /// Raises the bound if `generation` exceeds it. Call this before starting anything with that
    /// generation.
    pub(crate) fn reserve(&mut self, generation: Gen) -> std::io::Result<()> {
        if generation.0 <= self.bound {
            return Ok(());
        }
        let bound = generation.0 + BLOCK_SIZE;
        if let Some(file) = &self.file {
            atomic_file::replace_unsynced(file, format!("{bound}\n"), atomic_file::ORDINARY)?;
        }
        self.bound = bound;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_daemon_never_reuses_a_generation() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("generations");
        let mut first = GenerationBound::open(Some(file.clone()));
        assert_eq!(first.bound(), Gen(0));
        for generation in [1, 2, BLOCK_SIZE + 1, BLOCK_SIZE + 2] {
            first.reserve(Gen(generation)).unwrap();
        }
        let second = GenerationBound::open(Some(file));
        assert!(second.bound() > Gen(BLOCK_SIZE + 2));
    }
}
