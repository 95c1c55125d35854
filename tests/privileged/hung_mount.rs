//! A file system that never responds delays only the services that use it.

use std::ffi::CString;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::ptr::null;

use super::mount_points;
use crate::support::bed::{Bed, kill, write_program};
use crate::support::daemon::daemon_pid;

/// A directory that can be made to hang. The mounts are visible only to the calling thread and its
/// child processes.
struct Share {
    directory: tempfile::TempDir,
    /// The server's end of a FUSE connection, which is never read.
    server: Option<File>,
}

fn c_path(path: &Path) -> CString {
    CString::new(path.as_os_str().as_bytes()).unwrap()
}

#[track_caller]
fn succeeds(result: libc::c_int) {
    assert_eq!(
        result,
        0,
        "this test needs root and /dev/fuse: {}",
        std::io::Error::last_os_error()
    );
}

impl Share {
    fn new() -> Share {
        let directory = tempfile::tempdir().unwrap();
        let (path, private) = (c_path(directory.path()), libc::MS_REC | libc::MS_PRIVATE);
        // SAFETY: the strings outlive the calls.
        unsafe {
            succeeds(libc::unshare(libc::CLONE_NEWNS));
            succeeds(libc::mount(null(), c"/".as_ptr(), null(), private, null()));
            succeeds(libc::mount(c"share".as_ptr(), path.as_ptr(), c"tmpfs".as_ptr(), 0, null()));
        }
        Share { directory, server: None }
    }

    fn join(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn fill_in(&self, text: &str) -> String {
        text.replace("SHARE", self.directory.path().to_str().unwrap())
    }

    fn hang(&mut self) {
        let server =
            File::options().read(true).write(true).open("/dev/fuse").expect("this test needs FUSE");
        let options = format!("fd={},rootmode=40000,user_id=0,group_id=0", server.as_raw_fd());
        let (options, path) = (CString::new(options).unwrap(), c_path(self.directory.path()));
        // SAFETY: the strings outlive the call.
        succeeds(unsafe {
            libc::mount(
                c"hung".as_ptr(),
                path.as_ptr(),
                c"fuse".as_ptr(),
                0,
                options.as_ptr().cast(),
            )
        });
        self.server = Some(server);
    }

    /// Completes the handshake, so that the kernel passes requests to the server.
    fn hang_after_handshake(&mut self) {
        self.hang();
        let init = self.accept_request();
        let mut reply = [0u8; 80];
        reply[..4].copy_from_slice(&80u32.to_ne_bytes());
        reply[8..16].copy_from_slice(&init[8..16]);
        reply[16..20].copy_from_slice(&7u32.to_ne_bytes());
        reply[20..24].copy_from_slice(&31u32.to_ne_bytes());
        self.server.as_ref().unwrap().write_all(&reply).unwrap();
    }

    /// Reads the next request. Not even SIGKILL ends the wait for its answer, as with some calls on
    /// NFS.
    fn accept_request(&self) -> Vec<u8> {
        let mut server = self.server.as_ref().unwrap();
        let mut ready = libc::pollfd { fd: server.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        let deadline = crate::support::wait::Deadline::long();
        // SAFETY: the call writes only to `ready`.
        while unsafe { libc::poll(&mut ready, 1, 0) } != 1 {
            deadline.pause(|| "waiting for a request to the file system".to_owned());
        }

        let mut request = vec![0; 1 << 16];
        let length = server.read(&mut request).unwrap();
        request.truncate(length);
        request
    }

    /// Accepts requests until one is from a thread of this process.
    fn trap_thread_of(&self, pid: i32) {
        let thread = || u32::from_ne_bytes(self.accept_request()[32..36].try_into().unwrap());
        while !Path::new(&format!("/proc/{pid}/task/{}", thread())).exists() {}
    }

    /// Does `umount -l`. Calls that are already hanging continue to hang.
    fn detach(&self) {
        // SAFETY: the string outlives the call.
        unsafe { libc::umount2(c_path(self.directory.path()).as_ptr(), libc::MNT_DETACH) };
    }

    /// Makes the healthy directory visible again, and ends the calls that hang.
    fn recover(&mut self) {
        self.detach();
        self.server = None;
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.recover();
        self.detach();
    }
}

const BASE_TREE: &str = "id = \"t\"\norder = \"dependencies\"\nintensity = 100000\n\
                    [[child]]\nid = \"other\"\ncommand = \"sleep 1000\"\n";

/// Kills a service and waits until another process has replaced it.
fn crash_and_wait(bed: &Bed, path: &str) {
    let pid = bed.pid(path);
    kill(pid, libc::SIGKILL);
    bed.wait("the restart", |bed| bed.state(path) == "up" && bed.row(path)["pid"] != pid);
}

#[test]
fn every_kind_of_path_delays_only_its_own_service() {
    let mut share = Share::new();
    let links = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(share.join("linked"), links.path().join("link")).unwrap();
    for name in ["bin", "cwd", "linked"] {
        fs::create_dir(share.join(name)).unwrap();
    }
    write_program(&share.join("bin/serve"), "#!/bin/sh\nexec sleep 1000\n");
    let sleep = "command = \"sleep 1000\"";
    let services = [
        ("directories", format!("{sleep}\ndirectories = [\"SHARE/spool\"]")),
        ("link", format!("{sleep}\ndirectories = [\"{}/link/spool\"]", links.path().display())),
        ("cwd", format!("{sleep}\nworking_directory = \"SHARE/cwd\"")),
        ("program", "command = \"SHARE/bin/serve\"".to_owned()),
        ("search", "command = \"serve\"\nenvironment.PATH = \"SHARE/bin:/usr/bin:/bin\"".to_owned()),
        ("hook", format!("{sleep}\nbefore_start = [[\"SHARE/bin/true\"]]")),
        ("socket", format!("{sleep}\nlisten = [{{ unix = \"SHARE/listen.sock\", mode = \"0666\" }}]")),
        ("ready-unix", format!("{sleep}\nready.unix = \"SHARE/ready.sock\"")),
        ("ready-file", "command = [\"sh\", \"-c\", \"date >SHARE/ready; exec sleep 1000\"]\nready.file = \"SHARE/ready\"".to_owned()),
    ];
    write_program(&share.join("bin/true"), "#!/bin/sh\n");
    let _listener = std::os::unix::net::UnixListener::bind(share.join("ready.sock")).unwrap();
    let children: String =
        services.iter().map(|(id, keys)| format!("[[child]]\nid = \"{id}\"\n{keys}\n")).collect();
    let logger = "[[child]]\nid = \"logger\"\noutput.file = \"SHARE/log\"\n\
                  command = [\"sh\", \"-c\", \"echo started; exec sleep 1000\"]\n";
    let bed = Bed::up(&share.fill_in(&format!("{BASE_TREE}{logger}{children}")));
    let paths: Vec<String> = services.iter().map(|(id, _)| format!("t/{id}")).collect();
    let daemon = daemon_pid(&bed);

    share.hang();
    for path in &paths {
        let pid = bed.pid(path);
        kill(pid, libc::SIGKILL);
        bed.wait("the waiting start", |bed| {
            bed.state(path) == "starting" && bed.row(path)["pid"] != pid
        });
    }
    crash_and_wait(&bed, "t/logger");
    crash_and_wait(&bed, "t/other");
    for path in ["t/directories", "t/hook", "t/socket"] {
        bed.client_ok(&["stop", path]);
    }
    assert_eq!(daemon_pid(&bed), daemon, "the keeper replaced a daemon that hung");

    // The earlier calls still hang, and new starts must not queue behind them.
    share.detach();
    for path in ["t/directories", "t/hook", "t/socket"] {
        bed.client_ok(&["start", path]);
    }
    share.server = None;
    bed.wait("all services", |bed| paths[..7].iter().all(|path| bed.state(path) == "up"));
    bed.stop();
}

/// Starts a tree with a service that logs to the share whenever it starts, and then makes the share
/// hang.
fn with_a_hung_log(share: &mut Share) -> Bed {
    let logger = "[[child]]\nid = \"logger\"\noutput.file = \"SHARE/log\"\n\
                  command = [\"sh\", \"-c\", \"echo started; exec sleep 1000\"]\n";
    let bed = Bed::up(&share.fill_in(&format!("{BASE_TREE}{logger}")));
    share.hang_after_handshake();
    bed
}

/// Leaves a thread of the current daemon stuck on the share, and returns that daemon.
fn trap_daemon(bed: &Bed, share: &Share) -> i32 {
    let daemon = daemon_pid(bed).expect("a daemon runs");
    crash_and_wait(bed, "t/logger");
    share.trap_thread_of(daemon);
    daemon
}

fn is_stuck(pid: i32) -> bool {
    fs::read_dir(format!("/proc/{pid}/task")).is_ok_and(|threads| threads.count() > 1)
}

#[test]
fn a_daemon_that_cannot_exit_is_replaced_after_a_kill_and_after_an_upgrade() {
    let mut share = Share::new();
    let mut bed = with_a_hung_log(&mut share);

    // The tree is idle, so only the client's request makes the keeper look at its daemon.
    let killed = trap_daemon(&bed, &share);
    kill(killed, libc::SIGKILL);
    bed.wait("another daemon", |bed| bed.client(&["status"]).status.success());
    crash_and_wait(&bed, "t/other");

    let upgraded = trap_daemon(&bed, &share);
    let other = bed.pid("t/other");
    bed.client_ok(&["upgrade"]);
    assert_eq!(bed.pid("t/other"), other);
    crash_and_wait(&bed, "t/other");

    let last = trap_daemon(&bed, &share);
    kill(bed.keeper_pid(), libc::SIGTERM);
    assert_eq!(bed.wait_for_exit().code(), Some(0), "{}", bed.output());
    assert!([killed, upgraded, last].into_iter().all(is_stuck));
    assert_eq!(bed.output().matches("is stuck in the kernel").count(), 3, "{}", bed.output());
    share.recover();
}

#[test]
fn a_new_keeper_takes_over_the_socket_of_a_daemon_that_cannot_exit() {
    let mut share = Share::new();
    let mut bed = with_a_hung_log(&mut share);
    let daemon = trap_daemon(&bed, &share);
    let other = bed.pid("t/other");

    kill(daemon, libc::SIGKILL);
    bed.kill_keeper();
    let file = bed.path().join("tree.toml");
    bed.run(&[file]);
    bed.wait_until_up();
    assert!(is_stuck(daemon));
    assert_eq!(bed.pid("t/other"), other);

    share.recover();
    bed.stop();
}

#[test]
fn many_hung_starts_delay_neither_other_services_nor_the_shutdown() {
    let mut share = Share::new();
    let pool = "[[child]]\nid = \"w${n}\"\neach.n = 150\ncommand = \"sleep 1000\"\nworking_directory = \"SHARE/${n}\"\n";
    share.hang();
    let bed = Bed::started(&share.fill_in(&format!("{BASE_TREE}{pool}")));
    bed.wait("the starts", |bed| bed.state("t/other") == "up" && bed.state("t/w149") == "starting");
    crash_and_wait(&bed, "t/other");
    bed.stop();
}

#[test]
fn a_start_that_times_out_on_a_hung_file_system_says_so() {
    let mut share = Share::new();
    let child = "[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\ndirectories = [\"SHARE/spool\"]\n\
                 ready = { exec = \"true\", within = \"1s\" }\n";
    share.hang();
    let bed = Bed::started(&share.fill_in(&format!("{BASE_TREE}{child}")));
    let text =
        "not ready within 1s: a file system with its program or directories has not responded";
    bed.wait("the reason", |bed| bed.client_ok(&["events", "--json"]).contains(text));
    bed.stop();
}

#[test]
fn status_and_is_up_answer_although_the_state_directory_hangs() {
    let mut share = Share::new();
    let bed = Bed::up(BASE_TREE);
    // With an explicit socket, the commands would not search for trees that have no daemon.
    let run = bed.path().join("run");
    fs::create_dir(&run).unwrap();
    fs::hard_link(bed.socket(), run.join("t.sock")).unwrap();
    share.hang();

    for name in ["status", "is-up"] {
        let mut command = bed.command();
        command.arg(name).env_remove("WOODWARD_SOCKET").env("WOODWARD_RUNTIME_DIRECTORY", &run);
        let mut client =
            command.env("WOODWARD_STATE_DIRECTORY", share.join("state")).spawn().unwrap();
        crate::support::wait::until(name, || client.try_wait().unwrap().is_some());
        assert!(client.wait().unwrap().success(), "{name}");
    }
    bed.stop();
}

#[test]
fn check_warns_about_hung_paths_and_apply_refuses_a_hung_file() {
    let mut share = Share::new();
    let bed = Bed::up(BASE_TREE);
    share.hang();
    let keys = "command = \"SHARE/serve\"\nworking_directory = \"SHARE/cwd\"\ndirectories = [\"SHARE/spool\"]";
    let file = bed.write(
        "new.toml",
        &share.fill_in(&format!("{BASE_TREE}[[child]]\nid = \"new\"\n{keys}\n")),
    );
    let checked = bed.command().arg("check").arg(&file).output().unwrap();
    let text = String::from_utf8_lossy(&checked.stdout);
    assert!(checked.status.success(), "{text}");
    assert_eq!(text.matches("the file system does not respond").count(), 3, "{text}");

    bed.write(
        "new.toml",
        &share.fill_in(&format!("{BASE_TREE}environment_file = [\"SHARE/a\", \"-SHARE/b\"]\n")),
    );
    let pid = bed.pid("t/other");
    let applied = bed.client(&["apply", file.to_str().unwrap()]);
    let text = String::from_utf8_lossy(&[applied.stdout, applied.stderr].concat()).into_owned();
    assert_eq!(applied.status.code(), Some(78), "{text}");
    assert!(text.contains("/a: the file system does not respond"), "{text}");
    assert_eq!(bed.pid("t/other"), pid);
    bed.stop();
}

#[test]
fn a_failed_unmount_names_a_process_that_also_has_a_file_on_a_hung_mount() {
    let disk = mount_points::Share::new("noauto");
    disk.sh("truncate -s 8M image && mkfs.ext4 -q image && echo ROOT/image ROOT/share ext4 noauto >fstab");
    let mut share = Share::new();
    let bed = Bed::up(&disk.fill("id = 't'\n[[child]]\nid = 'disk'\nmount = 'ROOT/share'\n"));

    share.hang();
    let hung =
        File::options().read(true).custom_flags(libc::O_PATH).open(share.directory.path()).unwrap();
    let log = File::create(disk.join("share/log")).unwrap();
    let mut user = Command::new("sleep").arg("100").stdin(hung).stdout(log).spawn().unwrap();
    disk.sh("umount -l share");

    let events = || mount_points::run(&bed, &["events"]).1;
    bed.wait("the failed unmount", |_| events().contains("its device is still in use"));
    user.kill().unwrap();
    user.wait().unwrap();
    assert!(events().contains(&format!("sleep (pid {})", user.id())), "{}", events());
    bed.wait_until_up();
    bed.stop();
}

#[test]
fn check_warns_about_an_existing_directory_that_the_user_cannot_write_to() {
    let bed = Bed::new();
    let data = bed.path().join("data");
    let tree = format!("{BASE_TREE}user = \"nobody\"\ndirectories = [\"{}\"]\n", data.display());
    let file = bed.write("t.toml", &tree);
    let check = || {
        String::from_utf8(bed.command().arg("check").arg(&file).output().unwrap().stdout).unwrap()
    };
    assert!(!check().contains("belongs to"), "{}", check());
    fs::create_dir(&data).unwrap();
    assert!(check().contains("belongs to root, and user nobody cannot write to it"), "{}", check());
    assert!(
        std::process::Command::new("chown").arg("nobody").arg(&data).status().unwrap().success()
    );
    assert!(!check().contains("belongs to"), "{}", check());
}
