//! Tests of the client with a keeper thread and real processes.

#[cfg(feature = "all-tests")]
mod with_cgroups;

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use super::channels::{notify, pipe};
use super::failover::lease;
use super::testing::{stat_field, wait_for_pending_execs};
use super::*;

/// The test harness: a client with its own keeper thread and state directory.
struct Bed {
    os: Os,
    dir: tempfile::TempDir,
}

async fn bed() -> Bed {
    let dir = tempfile::tempdir().expect("a directory");
    let os = Os::connect(library().expect("a keeper"), dir.path()).await.expect("connected");
    Bed { os, dir }
}

fn program(path: &str, command: &[&str]) -> Program {
    Program {
        path: path.into(),
        command: command.iter().map(|&c| c.to_owned()).collect(),
        environment: Arc::new(vec![("PATH".to_owned(), "/usr/bin:/bin".to_owned())]),
        identity: Identity::default(),
        working_directory: None,
        enters_directory_first: false,
        directories: Vec::new(),
        directory_mode: None,
        stdin: Stdin::Null,
        resources: Default::default(),
        sandbox: Default::default(),
        bound: Default::default(),
    }
}

#[tokio::test]
async fn a_keeper_thread_cannot_enforce_a_lease() {
    let bed = bed().await;
    let term = woodward_engine::cluster::Term(1);
    let error = bed.os.lease().begin(term, Duration::from_secs(1)).expect_err("refused");
    assert!(matches!(error, lease::LeaseError::Library), "{error}");
    assert_eq!(bed.os.lease().found(), None);
}

struct Events(mpsc::UnboundedReceiver<ProcessEvent>);

impl Events {
    async fn next(&mut self) -> ProcessEvent {
        let next = tokio::time::timeout(crate::wait::timeout(), self.0.recv()).await;
        next.expect("an event in time").expect("a sink")
    }

    async fn started(&mut self) -> i32 {
        match self.next().await {
            ProcessEvent::Started { pid } => pid,
            other => panic!("not started: {other:?}"),
        }
    }

    async fn failed(&mut self) -> SpawnError {
        match self.next().await {
            ProcessEvent::Failed(error) => error,
            other => panic!("did not fail: {other:?}"),
        }
    }

    /// Waits until the main process has exited and no process is left, and returns the exit status.
    async fn emptied(&mut self) -> ExitStatus {
        let status = self.exited().await;
        assert!(matches!(self.next().await, ProcessEvent::Emptied));
        status
    }

    async fn exited(&mut self) -> ExitStatus {
        match self.next().await {
            ProcessEvent::Exited(status) => status,
            other => panic!("not exited: {other:?}"),
        }
    }
}

impl Bed {
    fn launch(&self, program: Program, generation: u64) -> Events {
        self.launch_as(program, generation, |_| {})
    }

    fn launch_as(
        &self,
        program: Program,
        generation: u64,
        change: impl FnOnce(&mut Launch),
    ) -> Events {
        let (sink, events) = mpsc::unbounded_channel();
        let mut launch = Launch {
            program: Arc::new(program),
            generation,
            role: Role::Main,
            additions: Vec::new(),
            output: None,
            descriptors: Vec::new(),
            kill: KillMode::Mixed,
            sink: Box::new(move |event| {
                let _ = sink.send(event);
            }),
        };
        change(&mut launch);
        self.os.launch(launch);
        Events(events)
    }

    /// Runs a shell script and returns its output.
    async fn output(&self, script: &str, change: impl FnOnce(&mut Launch)) -> String {
        let (reader, writer) = nix::unistd::pipe().expect("a pipe");
        let mut events = self.launch_as(program("t/sh", &["sh", "-c", script]), 1, |launch| {
            launch.output = Some(Arc::new(writer));
            change(launch);
        });
        events.started().await;
        events.emptied().await;
        self.os.forget("t/sh");
        read_available(&reader)
    }
}

/// Returns whether a process is gone or is already exiting.
fn is_dead(pid: i32) -> bool {
    const PF_EXITING: u64 = 4;
    let flags = stat_field(pid, 6).and_then(|flags| flags.parse::<u64>().ok());
    flags.is_none_or(|flags| flags & PF_EXITING != 0)
}

/// Reads from a pipe until it has produced `lines` lines.
async fn read_lines(reader: &OwnedFd, lines: usize) -> String {
    let mut seen = String::new();
    let said = async {
        while seen.lines().count() < lines {
            tokio::time::sleep(Duration::from_millis(5)).await;
            seen += &read_available(reader);
        }
    };
    tokio::time::timeout(crate::wait::timeout(), said).await.expect("it is said in time");
    seen
}

/// Returns the current contents of a pipe, without blocking.
fn read_available(reader: &OwnedFd) -> String {
    use nix::fcntl::{FcntlArg, OFlag, fcntl};
    fcntl(reader, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).expect("a pipe");
    let mut buffer = vec![0; 1 << 16];
    let n = nix::unistd::read(reader, &mut buffer).unwrap_or(0);
    String::from_utf8_lossy(&buffer[..n]).into_owned()
}

#[tokio::test]
async fn an_exit_is_reported_with_its_status() {
    let bed = bed().await;
    for (generation, (script, status)) in [
        ("exit 0", ExitStatus::Code(0)),
        ("exit 7", ExitStatus::Code(7)),
        ("kill -9 $$", ExitStatus::Signal(9)),
    ]
    .into_iter()
    .enumerate()
    {
        let mut events = bed.launch(program("t/a", &["sh", "-c", script]), generation as u64 + 1);
        assert!(events.started().await > 0);
        assert_eq!(events.emptied().await, status);
    }
}

#[tokio::test]
async fn a_replaced_sink_may_own_a_log_pipe() {
    let bed = bed().await;
    // Dropping the pipe calls the client, so the client must not hold its lock when it replaces or
    // releases the sink.
    for generation in [1, 2] {
        let pipe = pipe::LogPipe::open(bed.dir.path(), &format!("t/{generation}"), Some(&bed.os))
            .expect("a pipe");
        let mut events = bed.launch_as(program("t/a", &["true"]), generation, |launch| {
            let mut sink = std::mem::replace(&mut launch.sink, Box::new(drop));
            launch.sink = Box::new(move |event| {
                let _owned = &pipe;
                sink(event);
            });
        });
        events.started().await;
        assert_eq!(events.emptied().await, ExitStatus::Code(0));
    }
    bed.os.forget("t/a");
}

impl Drop for Bed {
    fn drop(&mut self) {
        // This also removes the cgroups.
        self.os.exit(0);
    }
}

#[tokio::test]
async fn a_failed_start_is_reported_with_its_reason() {
    let bed = bed().await;
    let dir = tempfile::tempdir().expect("a directory");
    let file = |name: &str, text: &str, mode: u32| {
        use std::os::unix::fs::PermissionsExt;
        let file = dir.path().join(name);
        std::fs::write(&file, text).expect("a file");
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).expect("its mode");
        file.to_string_lossy().into_owned()
    };

    let plain = file("plain", "x", 0o644);
    let orphaned = file("orphaned", "#!/no/such/interpreter -x\n", 0o755);
    let binary = file("binary", "\x01\x02", 0o755);
    // A file cannot be executed while any process has it open for writing.
    wait_for_pending_execs();

    let mut generation = 0;
    let mut check = async |change: &dyn Fn(&mut Program), message: &str| {
        generation += 1;
        let mut program = program("t/a", &["true"]);
        change(&mut program);
        let error = bed.launch(program, generation).failed().await;
        assert_eq!(error.to_string(), message);
    };
    let command = |p: &mut Program, c: &str| p.command = vec![c.to_owned()];

    let absent = "no-such-program: not found in PATH (/usr/bin:/bin)";
    check(&|p| command(p, "no-such-program"), absent).await;
    check(&|p| command(p, "/no/such"), "/no/such: not found in /no").await;
    check(&|p| command(p, &plain), &format!("{plain}: not executable")).await;
    let interpreter = format!("{orphaned}: its interpreter /no/such/interpreter was not found");
    check(&|p| command(p, &orphaned), &interpreter).await;
    check(&|p| command(p, &binary), &format!("{binary}: Exec format error (os error 8)")).await;

    let directory = "working directory /no/such: No such file or directory (os error 2)";
    check(&|p| p.working_directory = Some("/no/such".into()), directory).await;
    let user = "user nobody-by-this-name: not known on this host";
    check(&|p| p.identity.user = Some("nobody-by-this-name".to_owned()), user).await;

    // The service still starts after all these failures.
    let mut events = bed.launch(program("t/a", &["true"]), 100);
    events.started().await;
    assert_eq!(events.emptied().await, ExitStatus::Code(0));
}

#[tokio::test]
async fn a_child_starts_with_clean_signals_its_own_session_and_only_stdio() {
    let bed = bed().await;
    let script = "cat /proc/self/status | grep -E '^Sig(Blk|Ign|Cgt)'; ls /proc/self/fd; \
                  set -- $(cat /proc/$$/stat); [ $5 = $$ ] && [ $6 = $$ ] && echo leader";
    let output = bed.output(script, |_| {}).await;
    let zero = "0000000000000000";
    // Descriptor 3 is the directory that `ls` has opened.
    let expected =
        format!("SigBlk:\t{zero}\nSigIgn:\t{zero}\nSigCgt:\t{zero}\n0\n1\n2\n3\nleader\n");
    assert_eq!(output, expected);
}

#[tokio::test]
async fn extra_descriptors_get_the_requested_numbers() {
    let bed = bed().await;
    let pipes: Vec<_> = (0..3).map(|_| nix::unistd::pipe().expect("a pipe")).collect();
    let (readers, writers): (Vec<_>, Vec<_>) = pipes.into_iter().unzip();
    let descriptors = writers.into_iter().zip([5, 3, 4]).map(|(w, n)| (n, Arc::new(w))).collect();
    bed.output("echo five >&5; echo three >&3; echo four >&4", |launch| {
        launch.descriptors = descriptors
    })
    .await;
    let texts: Vec<_> = readers.iter().map(read_available).collect();
    assert_eq!(texts, ["five\n", "three\n", "four\n"]);
}

#[tokio::test]
async fn the_environment_and_process_settings_are_applied() {
    let bed = bed().await;
    let dir = tempfile::tempdir().expect("a directory");
    let home = dir.path().to_path_buf();
    let script = "echo $A $B; pwd; umask; nice; ulimit -c; ulimit -Sn";
    let output = bed
        .output(script, |launch| {
            launch.additions = vec![("B", "of this start".to_owned())];
            let program = Arc::make_mut(&mut launch.program);
            program.environment = Arc::new(vec![("A".to_owned(), "always".to_owned())]);
            program.working_directory = Some(home.clone());
            program.identity.umask = Some(0o027);
            program.identity.nice = Some(7);
            program.identity.limits = vec![
                (woodward_model::plan::Resource::Core, 0, 0),
                (woodward_model::plan::Resource::Nofile, 64, 128),
            ];
        })
        .await;
    assert_eq!(output, format!("always of this start\n{}\n0027\n7\n0\n64\n", home.display()));
}

#[tokio::test]
async fn kill_mode_process_spares_leftovers() {
    let bed = bed().await;
    let (reader, writer) = nix::unistd::pipe().expect("a pipe");
    let script = "setsid sleep 1000 & echo $!; exit 0";
    let mut events = bed.launch_as(program("t/a", &["sh", "-c", script]), 1, |launch| {
        launch.kill = KillMode::Process;
        launch.output = Some(Arc::new(writer));
    });
    events.started().await;
    assert_eq!(events.emptied().await, ExitStatus::Code(0));
    let pid = read_available(&reader).trim().parse().expect("a process id");
    // SAFETY: signal 0 only checks that the process exists.
    assert_eq!(unsafe { libc::kill(pid, 0) }, 0);
    // SAFETY: this kills a process that the test started.
    unsafe { libc::kill(pid, libc::SIGKILL) };
}

async fn until(condition: impl Fn() -> bool) {
    let holds = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(crate::wait::timeout(), holds).await.expect("it holds in time");
}

#[tokio::test]
async fn signals_reach_only_the_requested_processes() {
    let bed = bed().await;
    let script = "exec 2>/dev/null; trap 'echo main; exit 1' USR1; \
                  sh -c 'trap \"echo child; exit\" USR1; echo up; while :; do sleep 0.01; done' & \
                  while :; do sleep 0.01; done";
    for (generation, (scope, expected)) in
        [(Scope::Main, &["main", "up"][..]), (Scope::All, &["child", "main", "up"])]
            .into_iter()
            .enumerate()
    {
        let generation = generation as u64 + 1;
        let (reader, writer) = nix::unistd::pipe().expect("a pipe");
        let mut events =
            bed.launch_as(program("t/a", &["sh", "-c", script]), generation, |launch| {
                launch.output = Some(Arc::new(writer));
            });
        events.started().await;
        let mut seen = read_lines(&reader, 1).await;
        // A signal for another generation or another service has no effect.
        bed.os.signal("t/a", generation + 1, Role::Main, libc::SIGKILL, scope);
        bed.os.signal("t/b", generation, Role::Main, libc::SIGKILL, scope);
        bed.os.signal("t/a", generation, Role::Main, libc::SIGUSR1, scope);
        assert_eq!(events.emptied().await, ExitStatus::Code(1));
        seen += &read_available(&reader);
        let mut lines: Vec<_> = seen.lines().collect();
        lines.sort_unstable();
        assert!(lines.iter().all(|l| expected.contains(l)) && lines.contains(&"main"), "{lines:?}");
    }
}

#[tokio::test]
async fn kill_terminates_all_processes_of_a_generation() {
    let bed = bed().await;
    let script = "trap '' TERM; setsid sh -c \"trap '' TERM; sleep 1000\" & sleep 1000";
    let mut events = bed.launch(program("t/a", &["sh", "-c", script]), 1);
    events.started().await;
    bed.os.kill("t/a", 1);
    assert_eq!(events.emptied().await, ExitStatus::Signal(9));
}

/// Runs a command, and requests a helper at its exit, so that the keeper has not answered yet when
/// the exit is handled. Returns the helper's events once the generation is empty.
async fn run_with_a_late_helper(bed: &Arc<Bed>, command: &[&str], generation: u64) -> Events {
    let (sender, emptied) = mpsc::unbounded_channel();
    let (helper_sender, mut requested) = mpsc::unbounded_channel();
    let weak = Arc::downgrade(bed);
    let sink = move |event| match (event, weak.upgrade()) {
        (ProcessEvent::Exited(_), Some(bed)) => {
            let probe = program("t/a", &["sleep", "1000"]);
            let as_helper = |launch: &mut Launch| launch.role = Role::Helper(1);
            let _ = helper_sender.send(bed.launch_as(probe, generation, as_helper));
        }
        (ProcessEvent::Emptied, _) => {
            let _ = sender.send(ProcessEvent::Emptied);
        }
        _ => {}
    };
    bed.launch_as(program("t/a", command), generation, |launch| launch.sink = Box::new(sink));

    Events(emptied).next().await;
    requested.try_recv().expect("the main process has exited")
}

#[tokio::test]
async fn a_helper_that_is_requested_as_the_main_process_exits_is_killed() {
    let bed = Arc::new(bed().await);
    for generation in 1..=20 {
        let mut helper = run_with_a_late_helper(&bed, &["true"], generation).await;
        match helper.next().await {
            ProcessEvent::Started { .. } => {
                assert_eq!(helper.exited().await, ExitStatus::Signal(libc::SIGKILL))
            }
            other => assert!(matches!(other, ProcessEvent::Failed(_)), "{other:?}"),
        }
    }
}

#[tokio::test]
async fn the_leftovers_of_a_helper_can_be_cleared() {
    let bed = bed().await;
    let hook = program("t/a", &["sh", "-c", "setsid sleep 1000 & exit 4"]);
    let mut events = bed.launch_as(hook, 1, |launch| launch.role = Role::Helper(1));
    events.started().await;
    assert_eq!(events.exited().await, ExitStatus::Code(4));
    let (done, cleared) = tokio::sync::oneshot::channel();
    bed.os.clear(
        "t/a",
        1,
        Box::new(move || {
            let _ = done.send(());
        }),
    );
    let cleared = tokio::time::timeout(crate::wait::timeout(), cleared).await;
    cleared.expect("in time").expect("called");
    // The next generation starts with no leftovers.
    let mut events = bed.launch(program("t/a", &["true"]), 2);
    events.started().await;
    assert_eq!(events.emptied().await, ExitStatus::Code(0));
}

#[tokio::test]
async fn an_older_generation_is_refused() {
    let bed = bed().await;
    let mut first = bed.launch(program("t/a", &["sleep", "1000"]), 5);
    first.started().await;
    bed.os.kill("t/a", 5);
    first.emptied().await;
    let error = bed.launch(program("t/a", &["true"]), 4).failed().await;
    assert_eq!(error.to_string(), "start: a previous generation is still running");
}

#[tokio::test]
async fn sd_notify_messages_are_accepted_only_from_the_service() {
    let bed = bed().await;
    let dir = tempfile::tempdir().expect("a directory");
    let (rejections, mut unauthorized) = mpsc::unbounded_channel();
    let file = dir.path().join("notify");
    let server = notify::NotifyServer::open(&bed.os, &file, false, move |sender| {
        let _ = rejections.send(sender);
    })
    .expect("a server");
    let (notify, mut notices) = mpsc::unbounded_channel();
    server.listen("t/a", 1, move |notice| {
        let _ = notify.send(notice);
    });
    let send = |text: &str| {
        let socket = std::os::unix::net::UnixDatagram::unbound().expect("a socket");
        socket.send_to(text.as_bytes(), &file).expect("sent");
    };
    send("READY=1");
    let sender = tokio::time::timeout(crate::wait::timeout(), unauthorized.recv()).await;
    assert_eq!(sender.expect("in time").map(|s| s.pid), Some(std::process::id() as i32));
    assert!(notices.try_recv().is_err());

    let script = format!(
        "import socket, time\ns = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)\n\
         s.sendto(b'STATUS=well\\nREADY=1', '{}')\ntime.sleep(1000)",
        file.display()
    );
    let mut events = bed.launch(program("t/a", &["python3", "-c", &script]), 1);
    events.started().await;
    let mut next = async || {
        tokio::time::timeout(crate::wait::timeout(), notices.recv()).await.expect("in time")
    };
    assert_eq!(next().await, Some(notify::Notice::Status("well".to_owned())));
    assert_eq!(next().await, Some(notify::Notice::Ready));
    bed.os.kill("t/a", 1);
    events.emptied().await;
}

#[tokio::test]
async fn children_of_the_host_program_are_not_reaped() {
    let bed = bed().await;
    // SAFETY: the child does nothing but exit.
    let pid = unsafe { libc::fork() };
    if pid == 0 {
        // SAFETY: `_exit` is safe to call after a fork.
        unsafe { libc::_exit(5) };
    }
    let mut events = bed.launch(program("t/a", &["true"]), 1);
    events.started().await;
    events.emptied().await;
    let mut status = 0;
    // SAFETY: waits for the child above.
    assert_eq!(unsafe { libc::waitpid(pid, &mut status, 0) }, pid);
    assert_eq!(libc::WEXITSTATUS(status), 5);
}

#[tokio::test]
async fn a_hook_can_run_in_a_generation_that_was_killed() {
    let bed = bed().await;
    let mut events = bed.launch(program("t/a", &["sleep", "1000"]), 1);
    events.started().await;
    bed.os.kill("t/a", 1);
    events.emptied().await;
    let mut hook =
        bed.launch_as(program("t/a", &["sh", "-c", "exit 6"]), 1, |l| l.role = Role::Helper(1));
    hook.started().await;
    assert_eq!(hook.exited().await, ExitStatus::Code(6));
}

#[tokio::test]
async fn kill_mode_group_gives_signalled_processes_time_to_exit() {
    let bed = bed().await;
    let (reader, writer) = nix::unistd::pipe().expect("a pipe");
    let member = "trap 'sleep 0.3; echo done; exit' TERM; echo up; while :; do sleep 0.01; done";
    let script = format!(
        "exec 2>/dev/null; trap 'exit 0' TERM; sh -c '{}' & while :; do sleep 0.01; done",
        member.replace('\'', "'\\''")
    );
    let mut events = bed.launch_as(program("t/a", &["sh", "-c", &script]), 1, |launch| {
        launch.kill = KillMode::Group;
        launch.output = Some(Arc::new(writer));
    });
    events.started().await;
    assert_eq!(read_lines(&reader, 1).await, "up\n");
    bed.os.signal("t/a", 1, Role::Main, libc::SIGTERM, Scope::All);
    assert_eq!(events.emptied().await, ExitStatus::Code(0));
    assert_eq!(read_available(&reader), "done\n");
}

async fn bed_without_cgroups() -> Bed {
    let dir = tempfile::tempdir().expect("a directory");
    let limits = super::cgroups::limits::Limits::new("woodward-test".to_owned());
    let os = Os::connect_with(library().expect("a keeper"), None, limits).await.expect("connected");
    Bed { os, dir }
}

#[tokio::test]
async fn without_cgroups_a_notification_sent_before_the_start_report_is_delivered() {
    let bed = bed_without_cgroups().await;
    let file = bed.dir.path().join("notify");
    let server = notify::NotifyServer::open(&bed.os, &file, false, |sender| panic!("{sender:?}"))
        .expect("a server");
    let (notify, mut notices) = mpsc::unbounded_channel();
    server.listen("t/a", 1, move |notice| {
        let _ = notify.send(notice);
    });

    let script = format!(
        "import socket, time\ns = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)\n\
         s.sendto(b'READY=1', '{}')\nprint('sent', flush=True)\ntime.sleep(1000)",
        file.display()
    );
    let (reader, writer) = nix::unistd::pipe().expect("a pipe");
    let mut events = bed.launch_as(program("t/a", &["python3", "-c", &script]), 1, |launch| {
        launch.output = Some(Arc::new(writer));
    });

    // Block this thread, so that the notification is read before the keeper's report of the start.
    let mut word = [0; 4];
    nix::unistd::read(&reader, &mut word).expect("a pipe");
    assert_eq!(&word, b"sent");
    bed.os.client.notify_flush.get().expect("a server")("t/a");
    assert!(notices.try_recv().is_err(), "its sender is unknown");

    events.started().await;
    let notice = tokio::time::timeout(crate::wait::timeout(), notices.recv()).await;
    assert_eq!(notice.expect("in time"), Some(notify::Notice::Ready));

    bed.os.kill("t/a", 1);
    events.emptied().await;
}

#[tokio::test]
async fn without_cgroups_the_process_group_is_killed() {
    let bed = bed_without_cgroups().await;
    let (reader, writer) = nix::unistd::pipe().expect("a pipe");
    let script = "sleep 1000 & echo $!; exit 3";
    let mut events = bed.launch_as(program("t/a", &["sh", "-c", script]), 1, |launch| {
        launch.output = Some(Arc::new(writer));
    });
    let leader = events.started().await;
    assert_eq!(events.emptied().await, ExitStatus::Code(3));
    let pid: i32 = read_available(&reader).trim().parse().expect("a process id");
    assert!(is_dead(pid), "{pid} is left");
    // A process is attributed by its environment marker and its session.
    let mut events = bed.launch(program("t/a", &["sleep", "1000"]), 2);
    let next = events.started().await;
    assert!(
        bed.os.owns("t/a", 2, next)
            && !bed.os.owns("t/a", 1, next)
            && !bed.os.owns("t/a", 2, leader)
    );
    bed.os.kill("t/a", 2);
    assert_eq!(events.emptied().await, ExitStatus::Signal(9));
}

#[tokio::test]
async fn an_exiting_keeper_thread_spares_services_of_another_keeper() {
    let ending = bed_without_cgroups().await;
    let other = bed_without_cgroups().await;
    let mut own = ending.launch(program("t/a", &["sleep", "1000"]), 1);
    let mut others = other.launch(program("t/a", &["sleep", "1000"]), 1);
    let keeper = thread_that_started(own.started().await);
    others.started().await;
    ending.os.kill("t/a", 1);
    own.emptied().await;
    drop(ending);
    until(|| !keeper.exists()).await;
    other.os.signal("t/a", 1, Role::Main, libc::SIGTERM, Scope::All);
    assert_eq!(others.emptied().await, ExitStatus::Signal(libc::SIGTERM));
}

/// Returns the `/proc` directory of the thread that is the parent of `pid`.
fn thread_that_started(pid: i32) -> std::path::PathBuf {
    let threads = std::fs::read_dir("/proc/self/task").expect("our own").flatten();
    let is_parent = |thread: &std::path::PathBuf| {
        let children = std::fs::read_to_string(thread.join("children")).unwrap_or_default();
        children.split_ascii_whitespace().any(|child| child.parse() == Ok(pid))
    };
    threads.map(|thread| thread.path()).find(is_parent).expect("one of this process")
}
