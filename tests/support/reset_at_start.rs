//! Calls [`inherited::reset`] and raises the descriptor limit, in a program that uses the standard
//! test harness.

#[path = "inherited.rs"]
mod inherited;

// The standard test harness has no set-up hook, so the loader calls this before `main` starts any
// thread.
#[used]
#[unsafe(link_section = ".init_array")]
static RESET: unsafe extern "C" fn() = inherited::reset;

#[used]
#[unsafe(link_section = ".init_array")]
static RAISE_LIMIT: extern "C" fn() = raise_descriptor_limit;

/// The keeper threads of all tests share one process, so the usual soft limit of 1024 is too low.
extern "C" fn raise_descriptor_limit() {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the calls use only `limit`.
    unsafe {
        if libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) == 0 {
            limit.rlim_cur = limit.rlim_max.min(16_384).max(limit.rlim_cur);
            libc::setrlimit(libc::RLIMIT_NOFILE, &limit);
        }
    }
}

/// Runs this test program again with everything set wrongly, and inspects a process that the test
/// starts there.
#[test]
#[allow(clippy::disallowed_methods, reason = "this test starts programs")]
fn a_test_does_not_inherit_signals_umask_or_locale() {
    use std::process::Command;

    const RESTARTED: &str = "WOODWARD_TEST_RESTARTED";
    if std::env::var_os(RESTARTED).is_none() {
        let name =
            std::thread::current().name().expect("the thread has the name of the test").to_owned();
        let script = "umask 077; trap '' HUP INT QUIT; exec env --block-signal=TERM LC_ALL=POSIX LANG=POSIX \"$@\"";
        let mut again = Command::new("sh");
        again
            .args(["-c", script, "sh"])
            .arg(std::env::current_exe().expect("this program"))
            .args(["--exact", &name]);
        let output = again.env(RESTARTED, "1").output().expect("sh can be started");
        assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
    }
    let status = Command::new("cat").arg("/proc/self/status").output().expect("cat can be started");
    let status = String::from_utf8_lossy(&status.stdout);
    let field = |name: &str| {
        status.lines().find_map(|line| line.strip_prefix(name)).expect("a field").trim()
    };
    // The C library reserves signals 32 and 33, and may ignore them in a child.
    let signals = |name: &str| u64::from_str_radix(field(name), 16).expect("a mask") & 0x7fff_ffff;
    assert_eq!((signals("SigIgn:"), signals("SigBlk:"), field("Umask:")), (0, 0, "0022"));
    assert_eq!(
        (std::env::var("LANG").as_deref(), std::env::var_os("LC_ALL")),
        (Ok("C.UTF-8"), None)
    );
}
