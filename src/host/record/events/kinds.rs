//! The table of event kinds, with the severity, journal message ID and journal catalog text of
//! each.
//!
//! A kind's `MESSAGE_ID` is derived from its name, so it is the same on every machine and in every
//! version. `units/woodward.catalog` is generated from this table. After
//! `journalctl --update-catalog`, `journalctl -x` explains every record.

use std::sync::LazyLock;

use woodward_model::util::hash::FastMap;

/// The severity of an event, as a syslog priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Weight {
    /// An operator has to act.
    Error = 3,
    /// Something unexpected happened.
    Warning = 4,
    /// What is running has changed, on request or as a consequence of another event.
    Notice = 5,
    /// Any other event.
    Info = 6,
}

use Weight::{Error, Info, Notice, Warning};

/// The description of one kind of event.
#[derive(Debug)]
pub struct Kind {
    /// The name, as it appears in recorded events.
    pub name: &'static str,
    /// The severity.
    pub weight: Weight,
    /// A short summary of what happened.
    pub subject: &'static str,
    /// What the event means and what to do about it. It is shown by `journalctl -x` and in alerts.
    pub text: &'static str,
}

/// Generates a [`KINDS`] row and an [`EventKind`] variant from each entry.
macro_rules! kinds {
    ($($variant:ident $name:literal $weight:ident $subject:literal $text:literal;)*) => {
        /// The kind of an event.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum EventKind {
            $(#[doc = $subject] $variant,)*
            /// A kind that another version has recorded.
            Unknown,
        }

        impl EventKind {
            /// Returns the name that appears in recorded events.
            pub const fn name(self) -> &'static str {
                match self {
                    $(EventKind::$variant => $name,)*
                    EventKind::Unknown => "unknown",
                }
            }
        }

        /// The variant of each row of [`KINDS`].
        const VARIANTS: &[EventKind] = &[$(EventKind::$variant),*];

        /// All kinds of events.
        pub const KINDS: &[Kind] = &[$(Kind { name: $name, weight: $weight, subject: $subject, text: $text }),*];
    };
}

kinds! {
    Adopted "adopted" Info
        "A new daemon took over a running process"
        "The process was already running when a new daemon started. It keeps running.";
    Applied "applied" Notice
        "A tree file was applied"
        "woodward is making the running tree match its edited file. Only services that were changed, added or removed are affected, and a separate event follows for each of them.";
    ApplyRefused "apply_refused" Warning
        "An edited tree file was rejected"
        "The running tree is unchanged. Run `woodward check FILE` to see the errors.";
    Asked "asked" Info
        "A service was asked to stop"
        "If it has not exited within the timeout given in the message, woodward kills it with SIGKILL.";
    AutoShutdown "auto_shutdown" Notice
        "A supervisor shuts down because a significant service exited"
        "The tree file marks the service as `significant` and sets `auto_shutdown` on its supervisor. The supervisor therefore stops its other services too.";
    Awaiting "awaiting" Info
        "A command is still waiting"
        "The message names what the command is waiting for. This event is sent only to that command, and is not in the event log.";
    Backoff "backoff" Info
        "A restart is delayed by backoff"
        "The delay before a restart grows with each consecutive crash. To start the service now, run: woodward start @WOODWARD_PATH@.";
    BackgroundKilled "background_killed" Warning
        "A service that forked into the background was killed"
        "The command exited successfully but left processes behind, and woodward killed them. A service must stay in the foreground. Add the program's option for that, such as `nginx -g 'daemon off;'` or `redis-server --daemonize no`.";
    Blocked "blocked" Error
        "An embedded Rust task is blocking its thread"
        "The task did not stop when it was cancelled, and it cannot be killed. It does not start again until its thread has returned. Restart the program to end a call that hangs.";
    BusyDrainFailed "busy_drain_failed" Warning
        "A service cannot be drained"
        "Its `busy.drain` command has failed. woodward repeats the command, and meanwhile waits for a pause in the service's work.";
    BusyDrained "busy_drained" Info
        "A service has been drained"
        "Its `busy.drain` command has told it to begin no new work, because a planned operation waits for it.";
    BusyExpired "busy_expired" Warning
        "A busy service is interrupted"
        "An operation has waited for the service for as long as its `busy.max` allows, or its provider on another host went down without waiting for it.";
    BusyNeverSeen "busy_never_seen" Notice
        "An operation relies on a busy probe that has never found its service busy"
        "If the service has been working, its `busy` probe is wrong and does not protect that work. Check the file name, command or URL in `busy`.";
    BusyProbeFailed "busy_probe_failed" Warning
        "The busy probe of a service gives no answer"
        "The probe cannot run or has timed out. Its last answer stays in effect. If it has never answered, the service counts as busy.";
    BusyProbeRestored "busy_probe_restored" Info
        "The busy probe of a service answers again"
        "Planned operations use its current answer again.";
    BusyResumeFailed "busy_resume_failed" Error
        "A service was left drained"
        "Its `busy.resume` command has failed, so the service does no work. woodward repeats the command. Fix the command, or restart the service.";
    BusyResumed "busy_resumed" Info
        "A drained service accepts work again"
        "The last operation that waited for the service has ended, and its `busy.resume` command has succeeded.";
    Chaos "chaos" Warning
        "A fault was injected"
        "`woodward chaos` is testing how this tree recovers. The failures that follow are intentional.";
    ClockSet "clock_set" Notice
        "The clock of this host was changed"
        "The system clock jumped by the amount in the message, so earlier timestamps are off by that amount. `woodward availability`, `woodward why` and `woodward status` correct for the jump.";
    ClusterJoined "cluster_joined" Notice
        "This node has joined its cluster"
        "The node can now be assigned failover groups. Any groups that it ran before joining have been stopped. For details, run: woodward cluster status.";
    ConsoleAttached "console_attached" Info
        "An operator attached to a console"
        "The operator named in the message sees the service's terminal. Only the operator who most recently attached with write access can type.";
    ConsoleDetached "console_detached" Info
        "An operator detached from a console"
        "The service keeps running.";
    ConsoleInput "console_input" Notice
        "An operator typed a line into a console"
        "The text is recorded only if it was visible on the terminal, so that passwords are left out.";
    ConsoleLost "console_lost" Warning
        "A running service has lost its terminal"
        "Its output is not logged, and no operator can attach. To give it a new terminal, run: woodward restart @WOODWARD_PATH@.";
    DaemonStarted "daemon_started" Notice
        "A woodward daemon has started"
        "If this start was not requested, the previous daemon has died. Services keep running when that happens, and their output is kept.";
    Declined "declined" Info
        "A service was skipped"
        "Its start condition was not met. This is not a failure: the service counts as completed.";
    DeferralCancelled "deferral_cancelled" Notice
        "An operation no longer waits for a busy service"
        "The operation was cancelled or superseded before it began. The message gives the reason.";
    DeferralOverridden "deferral_overridden" Notice
        "An operation goes ahead although a service is busy"
        "An operator has ended its wait with `woodward waits --now`.";
    Deferred "deferred" Notice
        "An operation waits for a busy service"
        "The operation continues when the service is idle or its `busy.max` has expired. `woodward waits` shows how to cancel it or let it go ahead now.";
    DependencyDown "dependency_down" Notice
        "A service has failed because of its dependency"
        "The service exited while @WOODWARD_DEPENDENCY@ was down or restarting. This does not count toward any restart limit. The service is started again when its dependency is up.";
    DependentsSkipped "dependents_skipped" Warning
        "A service stops before some of its dependents on other hosts"
        "The hosts named in the message did not respond, or did not stop their dependent services in time. They react when they next receive the state of the service. Run `woodward status` on those hosts.";
    DependentsStopped "dependents_stopped" Info
        "The dependents of a service have stopped on all other hosts"
        "woodward now stops the service that they depend on.";
    DependentsStopping "dependents_stopping" Info
        "A service waits for its dependents on other hosts to stop"
        "The hosts named in the message run services that restart together with this service, so those services are stopped first.";
    Done "done" Info
        "A task has completed"
        "It finished successfully and is not restarted.";
    DraggedAlong "dragged_along" Notice
        "A service is restarted together with another one"
        "This service did not fail. @WOODWARD_WITH@ is being restarted, and the supervisor's strategy requires this service to restart too. The additional restart does not count toward any restart limit.";
    Ended "ended" Info
        "A process exited"
        "The message gives the exit status. If it names a signal that woodward did not send, the signal came from an operator, from the kernel (for out-of-memory kills, see `journalctl -k`), or from a bug in the program.\nFor the whole incident, run: woodward why @WOODWARD_PATH@. For its last output, run: woodward logs @WOODWARD_PATH@.";
    EventsSkipped "events_skipped" Notice
        "The progress output of a command is incomplete"
        "Events occurred faster than the command read them. This event is sent only to that command. The event log is not affected. To read it, run: woodward events.";
    Evicted "evicted" Warning
        "A process left from before the daemon restarted was stopped"
        "A new daemon found the process still running, but its service is no longer in the tree file, or this node may no longer run its failover group. The message says which.";
    ExecFinished "exec_finished" Info
        "An operator's command has finished"
        "The command was started with `woodward exec`. Its exit status does not affect the service.";
    ExecStarted "exec_started" Notice
        "An operator runs a command in a service's environment"
        "The command was started with `woodward exec`. It has the service's user, environment, limits and sandbox.";
    MoveRefused "move_refused" Warning
        "A failover group could not be moved"
        "The target node can no longer run the group, or a `before_move` command failed. The message says which. For details, run: woodward cluster why @WOODWARD_PATH@.";
    FailbackWaits "failback_waits" Info
        "A failover group is waiting to move back to its preferred node"
        "The group moves back when its preferred node has been stable for long enough; see `failback` in the tree file. To move it now, run: woodward cluster move @WOODWARD_PATH@.";
    FailsafeActive "failsafe_active" Warning
        "A failover group is running in failsafe mode"
        "Its node cannot reach etcd. The group keeps running for as long as all its other nodes promise not to take over. To check etcd, run: woodward cluster status.";
    FailsafeEnded "failsafe_ended" Notice
        "A failover group is no longer in failsafe mode"
        "Either its node has reached etcd again, or the group has stopped there. To see which, run: woodward cluster status.";
    FailsafeUnavailable "failsafe_unavailable" Warning
        "This node cannot receive failsafe messages"
        "Its failover groups stop if etcd fails. woodward keeps trying to open the port. Check the setting `failsafe_address`.";
    GroupActive "group_active" Notice
        "A failover group is up on this node"
        "All its services are ready, and its virtual IP addresses are on this node.";
    GroupBroken "group_broken" Error
        "No node can run a failover group"
        "The message gives the reason for each node. Fix the cause, and then let the nodes try again with: woodward cluster forgive @WOODWARD_PATH@. For details, run: woodward cluster why @WOODWARD_PATH@.";
    GroupDown "group_down" Notice
        "A failover group has stopped on this node"
        "None of its services run on this node, and its virtual IP addresses have been removed.";
    GroupGiven "group_given" Notice
        "A failover group was reassigned"
        "The message names the old node, the new node and the reason. For details, run: woodward cluster why @WOODWARD_PATH@.";
    GroupStarting "group_starting" Notice
        "A failover group is starting on this node"
        "Its virtual IP addresses are added last, when all its services are ready.";
    GroupStopping "group_stopping" Notice
        "A failover group is stopping on this node"
        "Its virtual IP addresses have been removed, and its services are now being stopped.";
    GroupStuck "group_stuck" Error
        "A failover group was killed but has not exited"
        "One of its processes is stuck in the kernel, usually on an unresponsive disk or file server. No other node starts the group until the process has exited or this node is declared dead. Fix the cause, or power off this node.";
    Held "held" Notice
        "Automatic restarts are suspended"
        "An operator ran `woodward hold`. If the service exits, it is not restarted until the hold expires or you run: woodward release @WOODWARD_PATH@.";
    HealthFailing "health_failing" Warning
        "A service is unhealthy and keeps running"
        "Its `health` table has `action = \"report\"`, a dependency is down or failing, or the check cannot be run, so woodward does not restart it. It is degraded until the check succeeds. To restart it, run: woodward restart @WOODWARD_PATH@.";
    HealthRestored "health_restored" Notice
        "A service that was reported as unhealthy is healthy again"
        "Its health check succeeds, or its memory use is below the mark, without a restart.";
    MemoryMark "memory_mark" Warning
        "A service is above its memory mark"
        "The service uses more memory than `health.memory`. woodward restarts it in an orderly way, which does not count toward any restart limit. The restart waits while the service is busy or held.";
    HistoryBack "history_back" Notice
        "The event history can be written to disk again"
        "Events that were buffered in memory during the outage have now been written. If the buffer overflowed, the message says how many are missing from the history.";
    HistoryLost "history_lost" Error
        "The event history cannot be written to disk"
        "Services are not affected. New events are buffered in memory. Free up disk space or fix the error in the message, and woodward will write them to the history.";
    CoreDump "core_dump" Warning
        "A service was killed by a signal that dumps core"
        "If woodward found the core file, the message gives its path. Otherwise it names the program that `kernel.core_pattern` pipes core dumps to.";
    Evidence "evidence" Notice
        "Diagnostics are being collected from a hung service"
        "The `before_kill` hook runs before the service is stopped or killed. `woodward why` shows its output.";
    Revision "revision" Notice
        "A revision of a tree has an outcome"
        "The message says whether the revision went live, or what else an operator should know about it. For all revisions, run: woodward revisions @WOODWARD_PATH@.";
    Saved "saved" Notice
        "A persistent stop or variable was saved or removed"
        "A saved stop keeps a service stopped, and a saved variable keeps its value, even after a reboot or a failover. `woodward start` removes a saved stop, and `woodward apply --unset` removes a saved variable.";
    HookFailed "hook_failed" Warning
        "A hook has failed"
        "A hook such as `before_start` or `after_stop` failed. The message names the command.";
    JobDue "job_due" Info
        "A scheduled job is due"
        "The job is being started for the scheduled time given in the message.";
    JobFailed "job_failed" Error
        "A run of a scheduled job has failed"
        "The run is not repeated, and the job runs again at its next due time. For its output, run: woodward logs @WOODWARD_PATH@. To run it now, run: woodward start @WOODWARD_PATH@.";
    JobMissed "job_missed" Warning
        "A run of a scheduled job was missed"
        "The job could not start within the allowed delay (`late`) after its scheduled time, for the reason in the message. To run it now, run: woodward start @WOODWARD_PATH@.";
    JobReplaced "job_replaced" Notice
        "A run of a scheduled job is stopped to make way for the next one"
        "The job was due while its previous run was still in progress. Its `schedule` sets `overlap` to `replace`, so the previous run is stopped.";
    JobSkipped "job_skipped" Notice
        "A run of a scheduled job was skipped"
        "The job was due while its previous run was still in progress. To change what happens then, set `overlap` in its `schedule`.";
    JobSuspended "job_suspended" Notice
        "The schedule of a job is suspended"
        "An operator has stopped the job, so no run is due until it is started again. To run it now and resume its schedule, run: woodward start @WOODWARD_PATH@.";
    JournalBack "journal_back" Notice
        "The journal accepts records again"
        "The message gives the number of records that were dropped. Dropped events are still in the history.";
    JournalLost "journal_lost" Warning
        "The journal did not accept a record"
        "Services are not affected. Records are dropped and counted until the journal accepts them again. Check: systemctl status systemd-journald.";
    KeptAgain "kept_again" Notice
        "The daemon can save its state again"
        "The data that the message names is stored again, or no further damage to it was found.";
    KeeperFallback "keeper_fallback" Warning
        "An embedded tree runs without the keeper executable"
        "The message says which guarantee is weakened. Install woodward-keeper with the library, or set WOODWARD_KEEPER to its path.";
    KernelFailed "kernel_failed" Error
        "Internal error in woodward"
        "The part of the daemon that makes supervision decisions crashed, and was restarted from its saved state. Services are not affected. Please report this bug and include this record.";
    Killed "killed" Warning
        "A service was killed after its stop timeout"
        "The service did not stop in time, so all its processes were sent SIGKILL. If this happens every time, increase the `shutdown` timeout in the tree file.";
    KillsLate "kills_late" Warning
        "This node may stop its failover groups too late"
        "A node that loses contact with the cluster must kill its failover groups before another node starts them. The keeper process does this, but it lacks the real-time priority or watchdog named in the message. For real-time priority, grant CAP_SYS_NICE or set LimitRTPRIO=1 in woodward's systemd unit.";
    LeftoversKilled "leftovers_killed" Info
        "Leftover processes of a service were killed"
        "The main process exited, so woodward killed the remaining processes to give the next start a clean state. To leave them running, set `stop = { kill = \"process\" }` in the tree file.";
    LimitsMissing "limits_missing" Warning
        "A resource limit is not enforced"
        "This host lacks the cgroup controller or control file for the limit. The service runs without it. To see which limits apply, run: woodward check.";
    LimitExceeded "limit_exceeded" Error
        "A restart limit was exceeded"
        "There were more crashes than the restart limit allows (`intensity` restarts within `period`), so woodward no longer simply restarts the service. The message says what happens next. To find the cause, run: woodward why @WOODWARD_PATH@.";
    LimitSet "limit_set" Notice
        "An operator changed a resource limit"
        "The new limit is in effect without a restart. To see all limits of the service, run: woodward status @WOODWARD_PATH@.";
    MainProcess "main_process" Info
        "The main process of a service has changed"
        "The service sent `MAINPID=` through sd_notify. Signals now go to that process, and the service is down when that process exits.";
    Maintenance "maintenance" Warning
        "Automatic failover was suspended or resumed"
        "In maintenance mode, no failover group is started, moved or taken over automatically. To leave maintenance mode, run: woodward cluster maintenance off.";
    NameTaken "name_taken" Error
        "Two nodes have the same name"
        "The node that joined first keeps running, and this node runs no failover groups. Give this node a unique name (the setting `node`, or its host name) and restart woodward.";
    NoStream "no_stream" Error
        "The output of a service is not captured"
        "The output pipe could not be created, so the output is lost. Check whether the run directory is full.";
    NetworkMended "network_mended" Warning
        "The IP addresses or packet filter of a failover group were removed"
        "Another program removed addresses or nftables rules that woodward had added. woodward restores them. Configure that program to leave woodward's nftables table and addresses alone.";
    NodeBack "node_back" Notice
        "A cluster node is back"
        "The node is sending heartbeats again, or it has rejoined the cluster.";
    FenceAgent "fence_agent" Warning
        "A fence agent failed its check"
        "No node has failed yet, but fencing may not work when one does. To see the agent's response, run: woodward cluster fence --test NODE.";
    NodeOutdated "node_outdated" Warning
        "The nodes of a failover group have different releases"
        "A failover would change the release. Update the outdated node with: woodward apply FILE -H NODE.";
    OrderKept "order_kept" Notice
        "Stops and drains have outlasted a restore of etcd"
        "The message lists the stops, drains and saved values that this node remembered from before the restore, and that are still in effect.";
    OrderLost "order_lost" Warning
        "A stop or a drain is no longer in effect"
        "etcd was restored from an older backup, or never received the command. Check with the operator, and repeat the command if it is still needed.";
    NodeStaysOff "node_stays_off" Warning
        "A fenced node is still powered off"
        "The node was fenced, and its fence agent has not powered it on again. Inspect the node and power it on manually.";
    NodeDead "node_dead" Warning
        "A cluster node is dead"
        "The node sent no heartbeat within the failover timeout (`wait`). It may have lost power, frozen, or been cut off from the network. Other nodes take over its failover groups. For details, run: woodward cluster status.";
    NodeFenced "node_fenced" Warning
        "A cluster node was fenced"
        "woodward ran a fence agent (the `fencing` key) to power the node off, so that its failover groups can start safely elsewhere. If that failed, the message gives the reason.";
    NotKept "not_kept" Error
        "The daemon cannot save or read its state"
        "Services keep running, but data may be lost at a reboot or when the daemon exits. The message says what is at risk. Free up space or fix the error in the message, and woodward will write the data again.";
    OutputBack "output_back" Notice
        "Service output is no longer dropped"
        "The message gives the number of lines that are missing.";
    OutOfMemory "out_of_memory" Warning
        "A service exceeded its memory limit and was killed"
        "The service used more than its `memory_max`. If it needs more, run: woodward set @WOODWARD_PATH@ memory_max=SIZE. If it has a memory leak, it will be killed again.";
    OutputLost "output_lost" Error
        "Service output is dropped"
        "The service keeps running, but its output is dropped until its destination accepts it again. Free up space or fix the error in the message.";
    Parked "parked" Error
        "A service is parked and no longer restarted"
        "woodward has stopped restarting the service, usually because it crashed too often. It stays down until you start it, or until the next retry if one is scheduled.\nTo find the cause, run: woodward why @WOODWARD_PATH@\nTo start it now, run: woodward start @WOODWARD_PATH@";
    ProblemClosed "problem_closed" Info
        "A problem is over"
        "The service has recovered, or it was stopped or removed.";
    ProblemOpened "problem_opened" Info
        "A fault has become a problem"
        "woodward announces the problem on its alert channels, unless it is silenced. For all open problems, run: woodward status.";
    ProviderBack "provider_back" Notice
        "The state of a service on another host is known again"
        "The remote service has not restarted in the meantime, so no service on this host is restarted.";
    ProviderLost "provider_lost" Warning
        "The state of a service on another host is unknown"
        "This host cannot reach etcd, or the remote service's host has stopped reporting. Local services that depend on the remote service keep running, unless `lost_timeout` is set. Check etcd, the network and the remote host.";
    ProviderStopped "provider_stopped" Notice
        "An operator has stopped a service on another host"
        "Local services that depend on the remote service wait for it. That is not a problem for as long as the remote host reports the stop.";
    Ready "ready" Info
        "A service is ready"
        "It has finished starting. Services that were waiting for it can now start.";
    ReleaseChanged "release_changed" Warning
        "A failover group has moved to a node with another release"
        "Its files or variables differ from those on its previous node. To compare the nodes, run: woodward revisions -H all.";
    Released "released" Notice
        "Automatic restarts are enabled again"
        "An earlier `woodward hold` has expired, or an operator ran `woodward release`.";
    Reloaded "reloaded" Notice
        "A service was asked to reload"
        "woodward sent the signal or ran the command given by the service's `reload` key, so that the service rereads its configuration.";
    ReportChildTerminated "report_child_terminated" Info
        "OTP report: a child terminated"
        "This record repeats other events in the format of an Erlang/OTP supervisor report.";
    ReportShutdownError "report_shutdown_error" Info
        "OTP report: shutdown error"
        "This record repeats other events in the format of an Erlang/OTP supervisor report.";
    ReportStartError "report_start_error" Info
        "OTP report: start error"
        "This record repeats other events in the format of an Erlang/OTP supervisor report.";
    Restart "restart" Notice
        "A service is being restarted"
        "Its supervisor's strategy, @WOODWARD_STRATEGY@, decides which other services restart with it. The message gives their number, and how much of the restart limit is used up.";
    RestartedByApply "restarted_by_apply" Notice
        "A service is restarted because its configuration changed"
        "`woodward apply` found changes in the service's configuration. The message lists the changed keys.";
    Rests "rests" Info
        "A service waits for a connection"
        "The socket-activated service exited normally. Its sockets stay open, and the next connection starts it again.";
    Resumed "resumed" Info
        "Failed health checks restart a service again"
        "The services that this service depends on are up again, or its check has succeeded without them.";
    SettingsRefused "settings_refused" Error
        "A setting cannot be used"
        "Services keep running, but either alerts may not be delivered or the daemon is still using its previous settings. Run `woodward settings` to find the mistake, fix it, and run `woodward upgrade` to load the new settings.";
    Sick "sick" Warning
        "A health check has failed"
        "Too many consecutive checks failed, so the service is stopped and handled as if it had crashed. For details, run: woodward why @WOODWARD_PATH@.";
    Signal "signal" Notice
        "A signal was forwarded"
        "woodward received the signal and forwarded it to the services, as an init process does.";
    Signalled "signalled" Notice
        "A signal was sent on request"
        "An operator asked woodward to send the service the signal named in the message.";
    SilenceEnded "silence_ended" Notice
        "A silence has ended"
        "It has expired, or an operator has ended it. The problems that are still open are announced now.";
    Silenced "silenced" Notice
        "Alerts are silenced"
        "An operator ran `woodward silence`. The problems of this path are still listed, but they are not announced until the silence ends. Supervision does not change.";
    StartFailed "start_failed" Warning
        "A service failed to start"
        "The service never became ready. The message gives the reason. For its last output, run: woodward logs @WOODWARD_PATH@.";
    Started "started" Info
        "A process was started"
        "The process is running. A separate event reports when it is ready.";
    StartedByApply "started_by_apply" Notice
        "A service was added to the tree"
        "`woodward apply` started a service that is new in the tree file.";
    StartedByHand "started_by_hand" Notice
        "An operator started a service"
        "The service had been stopped manually or parked (left down after failures), and is now being started on request.";
    Starting "starting" Info
        "A service is starting"
        "woodward runs its `before_start` hooks, if it has any, and then starts its process.";
    Starved "starved" Warning
        "A health check failed on an overloaded host"
        "The service got too little CPU, memory or I/O to respond in time, so woodward allows one extra round of checks before it restarts the service. Find out what is overloading the host.";
    StoppedByApply "stopped_by_apply" Notice
        "A service was removed from the tree"
        "`woodward apply` stopped a service that is no longer in the tree file.";
    StoppedByHand "stopped_by_hand" Notice
        "An operator stopped a service"
        "The service stays stopped until you run: woodward start @WOODWARD_PATH@.";
    Stopping "stopping" Info
        "A supervisor is stopping"
        "The services below it are stopped in the reverse of their start order.";
    StoreAway "store_away" Warning
        "etcd is not responding"
        "If etcd does not respond within the time given in the message, all failover groups on this node are killed, unless failsafe mode keeps them running. To check etcd, run: woodward cluster status.";
    StoreBack "store_back" Notice
        "etcd is responding again"
        "Failover groups that were killed during the outage are restarted, on this node or another.";
    StoreOlder "store_older" Error
        "The cluster state in etcd has been rolled back"
        "etcd was restored from a backup or emptied. No failover group runs until an operator accepts the rollback. If it was intended, run on one node: woodward cluster confirm --etcd. Otherwise, check etcd first.";
    StoreRefused "store_refused" Error
        "etcd cannot be used"
        "etcd rejects requests, for example because of authentication, permissions, its storage quota or its version. The message contains the error. This node runs no failover groups until the problem is fixed.";
    Stranger "stranger" Warning
        "A notification from an unauthorized process was ignored"
        "A process that does not belong to a service sent an sd_notify message. woodward accepts those only from its services.";
    Stuck "stuck" Error
        "A killed process has not exited"
        "The process is stuck in the kernel, usually on an unresponsive disk or file server. The service is not restarted until the process has exited.";
    Suspended "suspended" Info
        "Failed health checks do not restart a service"
        "One of this service's dependencies is down, and may be why its check fails. The checks keep running.";
    TermOver "term_over" Error
        "This node has lost its permission (lease) to run failover groups"
        "All failover groups on this node were killed, so that other nodes can take them over safely. The message gives the reason. The node rejoins automatically as soon as etcd responds.";
    TreeEnded "tree_ended" Notice
        "A tree has stopped"
        "woodward has stopped all services of the tree, and the message says why. If the tree gave up because services kept failing, find the cause with: woodward why @WOODWARD_PATH@.";
    Unguarded "unguarded" Error
        "This node cannot run failover groups safely"
        "The keeper process cannot guarantee to kill failover groups when this node loses contact with the cluster, so none run on this node. The message gives the reason.";
    WorkCut "work_cut" Warning
        "A stop has interrupted work"
        "The service was busy, or a run of the job had not finished, when woodward had to stop it, or the service did not exit within its `stop.wait`. The events before this one show why it was stopped.";
    WorkerFailed "worker_failed" Error
        "Internal error in woodward"
        "A part of the daemon failed and was restarted. Services are not affected. Please report this bug and include this record.";
}

impl EventKind {
    /// Returns the kind with this name.
    pub(crate) fn named(name: &str) -> EventKind {
        position(name).map_or(EventKind::Unknown, |at| VARIANTS[at])
    }
}

/// Returns the index of a kind in [`KINDS`]. Each event is looked up several times, and a `match`
/// would compare its kind with every name in turn.
pub(super) fn position(name: &str) -> Option<usize> {
    static POSITIONS: LazyLock<FastMap<&str, usize>> =
        LazyLock::new(|| KINDS.iter().enumerate().map(|(at, kind)| (kind.name, at)).collect());

    POSITIONS.get(name).copied()
}

/// Returns the description of a kind, or `None` if this version does not know it.
pub(crate) fn find(name: &str) -> Option<&'static Kind> {
    KINDS.get(position(name)?)
}

/// Returns a kind's `MESSAGE_ID`: the 128-bit FNV-1a hash of `woodward:KIND`, marked as a custom
/// UUID (RFC 9562, version 8).
pub fn message_id(name: &str) -> String {
    const BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    const PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;
    let bytes = b"woodward:".iter().chain(name.as_bytes());
    let id = bytes.fold(BASIS, |hash, byte| (hash ^ u128::from(*byte)).wrapping_mul(PRIME));
    let id = id & !(0xf << 76) | (8 << 76);
    let id = id & !(0b11 << 62) | (0b10 << 62);
    format!("{id:032x}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    /// Returns the contents of the journal catalog file.
    fn catalog() -> String {
        let mut text =
            "# The explanations that `journalctl -x` shows for woodward's records. Install in /usr/lib/systemd/catalog/;\n\
             # journalctl --update-catalog reads it. Generated from src/host/record/events/kinds.rs.\n"
                .to_owned();
        for kind in KINDS {
            text.push_str(&format!(
                "\n-- {}\nSubject: {}\nDefined-By: woodward\n\n{}\n",
                message_id(kind.name),
                kind.subject,
                kind.text
            ));
        }
        text
    }

    #[test]
    fn every_kind_is_found_by_its_name() {
        for kind in KINDS {
            assert_eq!(EventKind::named(kind.name).name(), kind.name);
            assert_eq!(find(kind.name).map(|found| found.name), Some(kind.name));
        }
        assert_eq!(EventKind::named("from_a_later_release"), EventKind::Unknown);
    }

    #[test]
    fn the_catalog_file_matches_the_table() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../units/woodward.catalog");
        if std::env::var_os("WOODWARD_UPDATE").is_some() {
            std::fs::write(&path, catalog()).expect("written");
        }
        let written = std::fs::read_to_string(path).unwrap_or_default();
        assert_eq!(written, catalog(), "run with WOODWARD_UPDATE=1 to regenerate it");
    }

    #[test]
    fn every_kind_has_a_unique_and_stable_message_id() {
        let mut ids: Vec<String> = KINDS.iter().map(|kind| message_id(kind.name)).collect();
        assert_eq!(message_id("ended"), "a00ee72ac0de8314b98d566db8101924");
        assert!(ids.iter().all(|id| id.len() == 32 && id[12..].starts_with('8')));
        ids.sort();
        ids.dedup();
        assert_eq!(ids.len(), KINDS.len());
    }
}
