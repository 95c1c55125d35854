//! Reads indexes that Git has written for the files `lock`, `src/app` and `src/apple`.

use std::path::Path;

use super::{HASH_SIZES, fuzz, search_index};

const COMPLETE: [&str; 4] = ["version-2", "version-3", "version-4", "sha256"];

fn seed(name: &str) -> Vec<u8> {
    let seeds = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz/seeds/git_index");
    std::fs::read(seeds.join(name)).unwrap()
}

fn lists(index: &[u8], file: &str) -> Option<bool> {
    HASH_SIZES
        .into_iter()
        .find_map(|size| search_index(index, size, &|name| name == Path::new(file)))
}

#[test]
fn every_format_lists_the_tracked_files() {
    for name in COMPLETE {
        assert_eq!(lists(&seed(name), "src/apple"), Some(true), "{name}");
        assert_eq!(lists(&seed(name), "dist"), Some(false), "{name}");
    }
    assert_eq!(lists(&seed("split"), "src/apple"), None);
}

#[test]
fn a_cut_index_never_calls_a_tracked_file_untracked() {
    for index in COMPLETE.map(seed) {
        for length in 0..index.len() {
            assert_ne!(lists(&index[..length], "src/apple"), Some(false), "{length}");
            fuzz::index(&index[..length]);
        }
    }
}
