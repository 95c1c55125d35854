//! Patches the files of a run state that name the boot and the PID namespace in which they are
//! valid.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use serde_json::Value;

/// Makes the keeper's table and the state log in `run` appear to be from this boot and this PID
/// namespace.
pub fn move_to_namespace(run: &Path, namespace: u64) {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").expect("Linux has a boot ID");

    let table = File::options()
        .read(true)
        .write(true)
        .open(run.join("keeper.tab"))
        .expect("there is a table");
    let mut magic = [0; 8];
    table.read_exact_at(&mut magic, 0).expect("the table has a header");
    assert_eq!(&magic, b"woodtab1", "the tests know no other format");
    table
        .write_all_at(&[&namespace.to_ne_bytes(), boot.as_bytes()].concat(), 8)
        .expect("the table is writable");

    // A record of the state log consists of a length, a checksum and JSON. The first one is the
    // header.
    let log = fs::read(run.join("journal")).expect("there is a state log");
    let length = u32::from_le_bytes(log[..4].try_into().expect("four bytes")) as usize;
    let (header, rest) = log[8..].split_at(length);
    let mut header: Value = serde_json::from_slice(header).expect("the header is JSON");
    header["boot"] = boot.trim().into();
    header["namespace"] = namespace.into();
    let header = header.to_string().into_bytes();
    let (length, checksum) =
        ((header.len() as u32).to_le_bytes(), crc32fast::hash(&header).to_le_bytes());
    fs::write(run.join("journal"), [&length[..], &checksum, &header, rest].concat())
        .expect("the log is writable");
}
