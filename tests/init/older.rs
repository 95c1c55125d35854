//! Runs the whole program under a seccomp filter that imitates Linux 5.4, or a container runtime
//! that forbids system calls it does not know. The fallbacks of individual calls are tested where
//! the calls are made.

use super::*;

/// System calls newer than Linux 5.4 for which the C library has a fallback.
const LIBC_SYSCALLS: [libc::c_long; 4] =
    [libc::SYS_clone3, libc::SYS_openat2, libc::SYS_faccessat2, libc::SYS_futex_waitv];
/// System calls newer than Linux 5.4 that woodward makes directly.
const DIRECT_SYSCALLS: [libc::c_long; 5] = [
    libc::SYS_close_range,
    libc::SYS_epoll_pwait2,
    libc::SYS_pidfd_getfd,
    libc::SYS_mount_setattr,
    libc::SYS_landlock_create_ruleset,
];

/// Runs this tree under a filter that makes [`DIRECT_SYSCALLS`] fail with `errno`.
fn run_with_filter(errno: i32, tree: &str) -> Init {
    use std::os::unix::process::CommandExt;
    let step = |code, jf, k| libc::sock_filter { code, jt: 0, jf, k };
    let mut filter = vec![step(0x20, 0, 0)];
    let calls = LIBC_SYSCALLS
        .map(|call| (call, libc::ENOSYS))
        .into_iter()
        .chain(DIRECT_SYSCALLS.map(|call| (call, errno)));
    for (call, errno) in calls {
        filter.extend([
            step(0x15, 1, call as u32),
            step(0x06, 0, libc::SECCOMP_RET_ERRNO | errno as u32),
        ]);
    }
    filter.push(step(0x06, 0, libc::SECCOMP_RET_ALLOW));
    let dir = directory();
    fs::write(dir.path().join("tree.toml"), tree).expect("a file can be written");
    let refuse = move || {
        let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
        // SAFETY: `prctl` only reads `program` and the filter that it points to.
        match unsafe {
            libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const program)
        } {
            0 => Ok(()),
            _ => Err(std::io::Error::last_os_error()),
        }
    };
    let args = ["run", "tree.toml", "--socket", "sock", "--state", "state"];
    // SAFETY: between fork and exec, the closure makes only one system call.
    Init::shell_with(InitMode::Process, dir, "", &args, |command| unsafe {
        command.pre_exec(refuse)
    })
}

#[test]
fn on_an_older_kernel_services_start_restart_and_stop() {
    let script =
        "echo serving as $(id -u); [ -e $D/again ] && exec sleep 1000; : > $D/again; exit 3";
    let tree = format!(
        "id = \"box\"\nshutdown = \"5s\"\n[[child]]\nid = \"server\"\nuser = \"nobody\"\ntasks_max = 50\n\
         harden = \"strict\"\ndirectories = [\"$D\"]\ncommand = [\"sh\", \"-c\", '''{script}''']\n"
    );
    for errno in [libc::ENOSYS, libc::EPERM] {
        let outside = tempfile::Builder::new()
            .prefix("woodward-older")
            .tempdir_in("/var")
            .expect("a directory");
        fs::set_permissions(outside.path(), std::os::unix::fs::PermissionsExt::from_mode(0o777))
            .expect("it is ours");
        let mut init =
            run_with_filter(errno, &tree.replace("$D", outside.path().to_str().expect("a path")));
        init.wait_for_output_count("serving as 65534", 2);
        init.signal(libc::SIGTERM);
        assert_eq!(init.exit_code(), 0, "{}", init.read("errors"));
    }
}
