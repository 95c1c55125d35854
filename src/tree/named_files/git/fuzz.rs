//! The properties that the fuzz target checks for Git's index.

use std::path::Path;

use super::{HASH_SIZES, NAME_LENGTH_MASK, search_index};

/// Checks that names stay bounded, that a match does not hide damage, and that a cut index is not
/// accepted.
pub(crate) fn index(data: &[u8]) {
    let check_name = |name: &Path| {
        let name = name.as_os_str().as_encoded_bytes();
        assert!((1..=usize::from(NAME_LENGTH_MASK)).contains(&name.len()) && !name.contains(&0));
        true
    };

    for hash_size in HASH_SIZES {
        let found = search_index(data, hash_size, &check_name);
        let not_found = search_index(data, hash_size, &|name| !check_name(name));
        assert_eq!(not_found, found.and(Some(false)));
        if found.is_some() {
            assert_eq!(search_index(&data[..data.len() - 1], hash_size, &check_name), None);
        }
    }
}
