//! The properties that the fuzz target checks for images. No process is started.

use std::ffi::{CStr, c_char};

use super::{ImageSource, PID_DIGITS, SLOT_SIZE, Slot, StartRequest, load_job};
use crate::image::{
    BOUND, DIRECTORY_FIRST, HAS_DIRECTORY, HAS_IDS, HAS_NICE, HAS_OOM, HAS_UMASK, Ids, Image,
    Limit, Stdin,
};

const ADDITIONS: [&[u8]; 2] = [b"X=7", b"LISTEN_PID=##########"];

/// Loads the input as an image. Every pointer that the child would follow must stay within the
/// image, and what the child would see must survive a round trip.
pub fn exec_image(data: &[u8]) {
    let Some(image) = load(data) else { return };
    let again = image.encode();
    // Strings may overlap in the input, so they can exceed the size limit once each has its own
    // place.
    if again.len() <= super::MAX_IMAGE / 2 {
        assert_eq!(load(&again), Some(image));
    }
}

/// Returns what the child would find through the pointers of its job, or `None` if the image is
/// refused.
fn load(bytes: &[u8]) -> Option<Image> {
    let mut memory = vec![0_u64; SLOT_SIZE / 8];
    let mut slot =
        Slot { base: memory.as_mut_ptr().cast(), window: Vec::new(), used: 0, since: None };
    let additions = [ADDITIONS[0], b"\0", ADDITIONS[1], b"\0"].concat();
    let image = ImageSource::Bytes(bytes);
    let start = StartRequest {
        image,
        additions: &additions,
        output: None,
        cgroup: None,
        extras: &[],
        has_lease: true,
    };
    let job = load_job(&mut slot, &start).ok()?;
    let buffer = &*slot.buffer();
    let head = job.head;

    // All reads go through slices, so a stray pointer is a panic even without a sanitizer.
    let offset = |address: usize| {
        address.checked_sub(buffer.as_ptr() as usize).expect("an address in the slot")
    };
    let string = |address: usize, end: usize| {
        CStr::from_bytes_until_nul(&buffer[offset(address)..end])
            .expect("a NUL byte")
            .to_bytes()
            .to_vec()
    };
    let own_string = |address: usize| string(address, bytes.len());
    let pointers = |table: *const *const c_char| -> Vec<usize> {
        assert!(table.is_aligned());
        let all = buffer[offset(table as usize)..]
            .as_chunks()
            .0
            .iter()
            .map(|it| usize::from_ne_bytes(*it));
        all.take_while(|address| *address != 0).collect()
    };
    let (argv, envp) = (pointers(job.argv), pointers(job.envp));
    let (added, envp) = envp.split_at(ADDITIONS.len());
    assert_eq!((argv.len(), envp.len()), (head.arguments as usize, head.environment as usize));
    assert!(!argv.is_empty());
    assert!(
        added.iter().map(|address| string(*address, bytes.len() + additions.len())).eq(ADDITIONS)
    );
    assert_eq!(buffer[offset(job.own_pid as usize)..][..=PID_DIGITS], *b"##########\0");

    assert!(job.limits.is_aligned() && job.groups.is_aligned());
    let limits = &bytes[offset(job.limits as usize)..][..size_of::<Limit>() * head.limits as usize];
    let limits: Vec<u64> = limits.as_chunks().0.iter().map(|it| u64::from_ne_bytes(*it)).collect();
    let groups = &bytes[offset(job.groups as usize)..][..4 * head.groups as usize];
    let groups = groups.as_chunks().0.iter().map(|it| u32::from_ne_bytes(*it)).collect();
    let has = |flag: u32| head.flags & flag != 0;
    Some(Image {
        program: own_string(job.program as usize),
        arguments: argv.into_iter().map(own_string).collect(),
        environment: envp.iter().copied().map(own_string).collect(),
        directory: has(HAS_DIRECTORY).then(|| own_string(job.directory as usize)),
        enters_directory_first: has(DIRECTORY_FIRST),
        stdin: [Stdin::Null, Stdin::Open, Stdin::Inherit][head.stdin as usize],
        ids: has(HAS_IDS).then_some(Ids { uid: head.uid, gid: head.gid, groups }),
        umask: has(HAS_UMASK).then_some(head.umask),
        nice: has(HAS_NICE).then_some(head.nice),
        oom_score_adjust: has(HAS_OOM).then_some(head.oom_score_adjust),
        limits: limits
            .as_chunks()
            .0
            .iter()
            .map(|&[resource, soft, hard]| (resource as u32, soft, hard))
            .collect(),
        bound: has(BOUND),
    })
}
