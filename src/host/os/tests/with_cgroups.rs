//! Tests of the client that need to create cgroups.

use super::*;
use crate::os::cgroups::pressure;

impl Bed {
    /// Runs a first generation that kills itself, and returns its cgroup.
    async fn run_until_killed(
        &self,
        path: &str,
        change: impl FnOnce(&mut Program),
    ) -> cgroup::Group {
        let mut program = program(path, &["sh", "-c", "kill -9 $$"]);
        change(&mut program);
        let mut events = self.launch(program, 1);
        events.started().await;
        assert_eq!(events.emptied().await, ExitStatus::Signal(libc::SIGKILL));
        self.os.client.group(path, 1).expect("a cgroup")
    }
}

/// Writes to a cgroup file, as another program would.
fn write_cgroup_file(group: &cgroup::Group, file: &str, value: &str) {
    std::fs::write(group.directory().join(file), value).expect("the kernel takes it");
}

#[tokio::test]
async fn leftovers_are_killed_before_a_generation_counts_as_empty() {
    let bed = bed().await;
    let (reader, writer) = nix::unistd::pipe().expect("a pipe");
    // One process has its own session and ignores SIGTERM, and another is orphaned twice over.
    // Neither exits by itself.
    let script = "trap 'exit 3' USR1; setsid sh -c 'trap \"\" TERM; echo $$; exec sleep 1000' & \
                  (setsid sh -c 'sh -c \"echo \\$\\$; exec sleep 1000\" &' &) ; while :; do sleep 0.01; done";
    let mut events = bed.launch_as(program("t/a", &["sh", "-c", script]), 1, |launch| {
        launch.output = Some(Arc::new(writer));
    });
    events.started().await;
    let left = read_lines(&reader, 2).await;
    bed.os.signal("t/a", 1, Role::Main, libc::SIGUSR1, Scope::Main);
    assert_eq!(events.emptied().await, ExitStatus::Code(3));
    for pid in left.lines() {
        assert!(is_dead(pid.parse().expect("a process id")), "{pid} is left");
    }
}

#[tokio::test]
async fn a_starting_helper_neither_hides_a_daemon_nor_is_reported_with_it() {
    let bed = Arc::new(bed().await);
    let (sender, mut reports) = mpsc::unbounded_channel();
    bed.os.client.on_leftovers(Arc::new(move |generation, description| {
        let _ = sender.send((generation, description));
    }));

    let daemonize = ["setsid", "--fork", "sleep", "1000"];
    for generation in 1..=20 {
        let mut helper = run_with_a_late_helper(&bed, &daemonize, generation).await;
        let (reported, description) = reports.try_recv().expect("the daemon is reported");
        assert_eq!(reported, generation);
        assert!(!description.contains("more"), "{description}");
        // The next round needs the helper's slot.
        while let ProcessEvent::Started { .. } = helper.next().await {}
    }
}

#[tokio::test]
async fn spared_processes_survive_a_new_daemon_and_their_cgroup_is_removed_later() {
    let bed = bed().await;
    let (reader, writer) = nix::unistd::pipe().expect("a pipe");
    let writer = Arc::new(writer);
    let launch = |path: &str, script: &str, kill| {
        bed.launch_as(program(path, &["sh", "-c", script]), 1, |launch| {
            (launch.kill, launch.output) = (kill, Some(writer.clone()));
        })
    };
    let mut alone = launch("t/alone", "setsid sleep 1000 & echo $!", KillMode::Process);
    alone.started().await;
    alone.emptied().await;
    let job = read_lines(&reader, 1).await.trim().parse().expect("a process id");
    // This service's main process is running, but the next keeper does not know it.
    let mut lost = launch("t/lost", "exec sleep 1000", KillMode::Process);
    let lost = lost.started().await;
    let group = bed.os.client.group("t/alone", 1).expect("a cgroup");

    let next = Os::connect(library().expect("a keeper"), bed.dir.path()).await.expect("connected");
    assert!(!is_dead(job) && is_dead(lost));
    // SAFETY: this kills a process that the test started.
    unsafe { libc::kill(job, libc::SIGKILL) };
    let gone = async {
        while group.directory().exists() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(crate::wait::timeout(), gone).await.expect("the group is removed in time");
    drop(next);
}

#[tokio::test]
async fn a_generation_reuses_the_previous_cgroup_unless_processes_were_left() {
    let bed = bed().await;
    let busy = "i=0; while [ $i -lt 200000 ]; do i=$((i + 1)); done; exit 1";

    for (path, script, kill, same) in [
        ("t/crash", busy, KillMode::Mixed, true),
        ("t/killed", &busy.replace("exit 1", "kill -9 $$"), KillMode::Mixed, true),
        ("t/left", "sleep 1000 & exit 1", KillMode::Mixed, false),
        ("t/alone", "exit 1", KillMode::Process, false),
    ] {
        let launch = |script: &str, generation| {
            bed.launch_as(program(path, &["sh", "-c", script]), generation, |launch| {
                launch.kill = kill
            })
        };
        let mut events = launch(script, 1);
        events.started().await;
        events.emptied().await;
        let before = bed.os.client.group(path, 1).expect("a cgroup");

        let begun = clock::now();
        let mut events = launch("exec sleep 1000", 2);
        let pid = events.started().await;

        let pressure = bed.os.pressure(path, 2);
        let has_stalls = std::fs::read("/proc/pressure/cpu").is_ok();
        assert_eq!(
            matches!(pressure, pressure::Pressure::Stall { .. }),
            has_stalls,
            "{path}: {pressure:?}"
        );
        if let pressure::Pressure::Stall { source, .. } = pressure
            && clock::now().since(begun) < Duration::from_secs(10)
        {
            // The averages of a reused cgroup still describe the previous generation.
            let expected = if same { pressure::Source::Machine } else { pressure::Source::Group };
            assert_eq!(source, expected, "{path}");
        }

        let after = bed.os.client.group(path, 2).expect("a cgroup");
        assert_eq!(before == after, same, "{path}: {before:?}, {after:?}");
        assert!(bed.os.owns(path, 2, pid) && !bed.os.owns(path, 1, pid), "{path}");

        // Read the generation's time before the total, because its shell may still be using CPU.
        let own = bed.os.usage(path, 2, pid).cpu_us.expect("it has run");
        let stat =
            std::fs::read_to_string(after.directory().join("cpu.stat")).expect("version 2 has it");
        let all = stat
            .lines()
            .find_map(|line| line.strip_prefix("usage_usec ")?.parse::<u64>().ok())
            .unwrap_or(0);
        assert!(
            !same || own < all / 2,
            "{path}: what the one before has used is not its: {own} of {all}"
        );

        bed.os.kill(path, 2);
        events.emptied().await;
    }
}

#[tokio::test]
async fn a_service_restarts_after_another_program_kills_or_freezes_its_cgroup() {
    let bed = bed().await;
    for (path, file) in [("t/killed", "cgroup.kill"), ("t/frozen", "cgroup.freeze")] {
        write_cgroup_file(&bed.run_until_killed(path, |_| ()).await, file, "1");
        let mut events = bed.launch(program(path, &["sh", "-c", "exit 7"]), 2);
        events.started().await;
        assert_eq!(events.emptied().await, ExitStatus::Code(7), "{path}");
    }
}

/// Some kernels kill every process that enters a cgroup whose `cgroup.kill` was used. A frozen
/// cgroup reproduces that on any kernel.
#[tokio::test]
async fn a_start_killed_on_entry_is_retried_unless_woodward_killed_it() {
    let bed = bed().await;
    for (path, by_woodward) in [("t/other", false), ("t/own", true)] {
        let group = bed.run_until_killed(path, |_| ()).await;
        write_cgroup_file(&group, "cgroup.freeze", "1");
        let hook = program(path, &["sh", "-c", "exit $CODE"]);
        let mut events = bed.launch_as(hook, 1, |launch| {
            (launch.role, launch.additions) = (Role::Helper(1), vec![("CODE", "7".to_owned())]);
        });
        until(|| !group.processes().is_empty()).await;
        if by_woodward {
            bed.os.kill(path, 1);
            assert!(events.failed().await.to_string().contains("killed before it started"));
        } else {
            write_cgroup_file(&group, "cgroup.kill", "1");
            until(|| group.processes().is_empty()).await;
            write_cgroup_file(&group, "cgroup.freeze", "0");
            events.started().await;
            assert_eq!(events.exited().await, ExitStatus::Code(7));
        }
    }
}

#[tokio::test]
async fn a_possible_oom_kill_gives_the_next_generation_a_new_cgroup() {
    let bed = bed().await;
    let limit = |program: &mut Program| program.resources.memory_max = Some(1 << 30);
    let before = bed.run_until_killed("t/a", limit).await;
    let mut next = program("t/a", &["true"]);
    limit(&mut next);
    bed.launch(next, 2).started().await;
    assert_ne!(bed.os.client.group("t/a", 2), Some(before));
}

#[tokio::test]
async fn the_cgroup_of_a_forgotten_service_is_not_kept_open() {
    let bed = bed().await;
    let place =
        bed.run_until_killed("t/a", |_| ()).await.directory().to_string_lossy().into_owned();
    let mut events = bed.launch(program("t/a", &["true"]), 2);
    events.started().await;
    events.emptied().await;
    bed.os.forget("t/a");
    let is_open = || {
        let all = std::fs::read_dir("/proc/self/fd").expect("our own").flatten();
        all.filter_map(|fd| std::fs::read_link(fd.path()).ok())
            .any(|to| to.to_string_lossy().starts_with(&place))
    };
    until(|| !is_open()).await;
}

#[tokio::test]
async fn a_crash_loop_reuses_one_cgroup_until_it_is_removed_or_subdivided() {
    let bed = bed().await;
    let mut numbers = Vec::new();
    for generation in 1..=7 {
        let mut events = bed.launch_as(program("t/loop", &["false"]), generation, |_| ());
        events.started().await;
        events.emptied().await;
        let group = bed.os.client.group("t/loop", generation).expect("a cgroup");
        match generation {
            3 => std::fs::remove_dir(group.directory()).expect("the cgroup is empty"),
            6 => std::fs::create_dir(group.directory().join("below")).expect("made"),
            _ => {}
        }
        numbers.push(group.created_for().expect("that of a generation"));
    }
    assert_eq!(numbers, [1, 1, 1, 4, 4, 4, 7]);
}

#[tokio::test]
async fn a_start_through_the_stage_also_removes_the_previous_cgroup() {
    let bed = bed().await;
    let launch = |generation| {
        let mut program = program("t/a", &["sleep", "1000"]);
        program.sandbox.no_new_privileges = true;
        bed.launch(program, generation)
    };
    let mut events = launch(1);
    events.started().await;
    let former = bed.os.client.group("t/a", 1).expect("a cgroup");
    bed.os.kill("t/a", 1);
    events.emptied().await;
    assert!(former.directory().exists());
    launch(2).started().await;
    until(|| !former.directory().exists()).await;
}

#[tokio::test]
async fn adopting_a_service_removes_limits_that_are_no_longer_configured() {
    let bed = bed().await;
    let mut program = program("t/a", &["sleep", "1000"]);
    program.resources.tasks_max = Some(50);
    let mut events = bed.launch(program, 1);
    events.started().await;
    let home = match Controller::Pids.home() {
        Home::V1(own) => {
            own.join(cgroup::instance_id(bed.dir.path()).expect("a number")).join("t/a")
        }
        Home::V2 => bed.os.client.limits_state("t/a").0.expect("a cgroup"),
        Home::Nowhere => panic!("this test needs the pids controller"),
    };
    let limit = || std::fs::read_to_string(home.join("pids.max")).expect("it has the controller");
    assert_eq!(limit(), "50\n");
    bed.os.limit("t/a", &Default::default()).expect("it can be taken away");
    assert_eq!(limit(), "max\n");
    bed.os.kill("t/a", 1);
    events.emptied().await;
}
