//! The properties that the fuzz target checks for `keeper.tab`.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::FromRawFd;
use std::os::unix::fs::FileExt;

use super::{HEADER, LENGTH, MAX_INDEXES, RECORD, Record, read_records};

/// Writes records into a sparse table, and checks that the newest valid copy at each index is read,
/// and nothing else.
///
/// Each record of the input follows three bytes for its position, and one byte that says whether to
/// correct its checksum, which the fuzzer cannot guess. A last record that is too short is a torn
/// write.
pub fn keeper_table(data: &[u8]) {
    // SAFETY: the name ends with a NUL byte.
    let fd = unsafe { libc::memfd_create(c"keeper.tab".as_ptr(), libc::MFD_CLOEXEC) };
    assert!(fd >= 0, "cannot create a file in memory");
    // SAFETY: nothing else owns the new descriptor.
    let file = unsafe { File::from_raw_fd(fd) };
    file.set_len(LENGTH as u64).expect("the file can grow");

    let mut copies: BTreeMap<usize, [u8; RECORD]> = BTreeMap::new();
    for chunk in data.chunks(4 + RECORD) {
        let Some((&[low, middle, high, flags], bytes)) = chunk.split_first_chunk() else { break };
        let position = u32::from_le_bytes([low, middle, high, 0]) as usize % (2 * MAX_INDEXES);
        let copy = copies.entry(position).or_insert([0; RECORD]);
        copy[..bytes.len()].copy_from_slice(bytes);
        if flags & 1 == 1 {
            let checksum = record_of(*copy).compute_checksum();
            copy[RECORD - 8..].copy_from_slice(&checksum.to_ne_bytes());
        }
        file.write_all_at(copy, (HEADER + position * RECORD) as u64)
            .expect("the file can be written");
    }

    let mut newest: BTreeMap<usize, Record> = BTreeMap::new();
    for (position, bytes) in copies {
        let record = record_of(bytes);
        let Some(entry) = record.decode() else { continue };
        assert_eq!(Record::encode(&entry, record.sequence).decode(), Some(entry));
        for at in (0..RECORD).step_by(7) {
            let mut damaged = bytes;
            damaged[at] ^= 1 << (at % 8);
            assert_eq!(record_of(damaged).decode(), None, "byte {at} is not protected");
        }
        if newest.get(&(position / 2)).is_none_or(|other| other.sequence <= record.sequence) {
            newest.insert(position / 2, record);
        }
    }
    let words = |(index, record): (usize, Record)| (index, record.words());
    let found = read_records(&file).expect("the file can be read");
    assert_eq!(
        Vec::from_iter(found.into_iter().map(words)),
        Vec::from_iter(newest.into_iter().map(words))
    );
}

fn record_of(bytes: [u8; RECORD]) -> Record {
    // SAFETY: every bit pattern is a valid `Record`.
    unsafe { std::mem::transmute(bytes) }
}
