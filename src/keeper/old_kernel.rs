//! Test helper that simulates an older kernel, or a container runtime that blocks system calls that
//! it does not know.

/// Runs `body` on a thread where each system call in `refused` fails with the given errno.
/// Processes that the thread starts inherit the restriction.
pub(crate) fn with_failing_syscalls<T: Send>(
    refused: &[(libc::c_long, i32)],
    body: impl FnOnce() -> T + Send,
) -> T {
    const LOAD: u16 = 0x20;
    const JUMP_EQUAL: u16 = 0x15;
    const RETURN: u16 = 0x06;

    let step = |code, jf, k| libc::sock_filter { code, jt: 0, jf, k };
    let mut filter = vec![step(LOAD, 0, 0)];
    for &(call, errno) in refused {
        filter.extend([
            step(JUMP_EQUAL, 1, call as u32),
            step(RETURN, 0, libc::SECCOMP_RET_ERRNO | errno as u32),
        ]);
    }
    filter.push(step(RETURN, 0, libc::SECCOMP_RET_ALLOW));

    let changed = move || {
        let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
        // SAFETY: the call only reads `program` and its instructions. The filter applies only to
        // this thread.
        let refuses = unsafe {
            libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
            libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const program)
        };
        assert_eq!(refuses, 0, "a filter: {}", std::io::Error::last_os_error());
        body()
    };
    std::thread::scope(|scope| scope.spawn(changed).join().expect("a thread without a panic"))
}
