//! What the exit code 0 of each command guarantees. `--help`, the manual pages and the reference
//! show it, and `tests/operator/run` checks it in random sessions.

/// The heading of a guarantee.
pub(super) const HEADING: &str = "Exit code 0 guarantees";

/// Each guarantee with the commands that give it.
const GUARANTEES: &[(&[&str], &str)] = &[
    (
        &["run"],
        "With -d: the daemon is listening, and every service has come up, except those with \
         `autostart = false`. On a standby node, the node has joined the cluster and its \
         failover groups are up on other nodes.",
    ),
    (
        &["start"],
        "The service is ready. If the command started it, it has come up. For a supervisor, this \
         applies to every service below it, even one that was stopped, parked or failed. \
         Services with `autostart = false` or a saved stop, and transient services that have \
         exited successfully, are not started. With --arg, the new instance has come up. An \
         instance that never becomes ready is removed. If it crashes after that, its restart \
         type applies even though the command fails. A failover group that ran nowhere is active \
         on a node.",
    ),
    (
        &["restart"],
        "The old processes have exited and the new ones have come up. This includes the siblings \
         that restart with it. Stopped and held services below a restarted supervisor stay down, \
         and parked ones are retried. A `temporary` sibling in the restart group is stopped, and \
         then shown as failed. The command fails for a stopped service, for a supervisor on \
         hold, and for a service that could not start again because a sibling in its `after` is \
         stopped or parked, or waits for a dependency that is.",
    ),
    (
        &["stop"],
        "Every service at and below PATH has exited. The failure of a `temporary` service is \
         acknowledged. The command exits with 1 if a `mount` child cannot unmount its disk, a \
         Docker container may still be running, or a stop command has failed.",
    ),
    (
        &["reload"],
        "The service was ready, and its reload signal was sent or its reload command succeeded. \
         A signal does not show whether the service has accepted its configuration, so the \
         command prints what the service writes in the next 0.3 s. For a supervisor or `--all`, \
         this applies to every running service below it that has a `reload` key. The command \
         fails if there is no such service, and stops at the first failure.",
    ),
    (&["signal"], "The main process was running, and the keeper was told to send it the signal."),
    (
        &["attach"],
        "You detached. With `--send` or redirected input, the service's terminal has accepted \
         all the input.",
    ),
    (&["hold"], "Restarts at and below PATH are suspended."),
    (
        &["release"],
        "Neither PATH nor a supervisor above it is held. Services that exited during the hold \
         are being started; use `is-up --wait` to wait for them.",
    ),
    (
        &["apply", "rollback", "set"],
        "The new configuration is stored and in effect. Removed services have stopped. Started \
         and restarted services have come up.",
    ),
    (
        &["shutdown"],
        "All services, the daemon and the keeper (unless it is PID 1) have exited. If woodward \
         ran as a systemd unit, the unit was stopped. If woodward is killed meanwhile and the \
         main process of a service survives, the command exits with 1. It also exits with 1 if a \
         `mount` child cannot unmount its disk, a Docker container may still be running, or a \
         stop command has failed.",
    ),
    (
        &["upgrade"],
        "Every daemon was replaced by one that runs the new program and responds to requests. A \
         cluster node that had etcd has kept its lease, and etcd has confirmed a new heartbeat.",
    ),
    (
        &["enable"],
        "The tree is valid with the variables that a boot will have, and its unit is enabled. \
         Where no unit applies, a warning says so.",
    ),
    (&["disable"], "No unit starts the tree at boot."),
    (&["silence"], "The silence, or its end, is in effect and stored."),
    (
        &["test-alert"],
        "Every daemon has at least one alert channel and no invalid alert setting, and every \
         channel has accepted the test alert. Without a daemon, the same applies to the \
         settings.",
    ),
    (&["forget"], "The tree was not running, and its stored state was removed."),
    (&["sweep"], "The processes that a killed woodward left behind were terminated."),
    (
        &["cluster move"],
        "The failover group was started again, on NODE if one was named, and its services have \
         come up.",
    ),
    (
        &["cluster drain"],
        "The node is marked as drained, and other nodes have taken all of its failover groups, \
         whose services have come up. If no other node can run a group, or a group has returned, \
         the command exits with 1 and the node stays marked.",
    ),
    (&["cluster stop"], "The failover group is down, and no node starts it until `cluster start`."),
    (&["cluster start"], "The failover group is active on a node, and its services have come up."),
    (
        &[
            "cluster undrain",
            "cluster maintenance",
            "cluster forgive",
            "cluster confirm",
            "cluster remove",
        ],
        "The change is stored in etcd or was accepted by Pacemaker. The nodes act on it \
         afterwards.",
    ),
    (
        &["cluster pause"],
        "The pause is stored in etcd. The output names any nodes that have not yet acknowledged \
         the pause.",
    ),
    (&["units generate", "units package"], "The files were written."),
    (
        &["units install"],
        "The unit files are in place and systemd has reloaded them. With `--now`, the guarantee \
         of `units apply` covers the whole tree.",
    ),
    (
        &["units apply"],
        "The unit files are in place, and systemd has finished the stops, restarts and starts \
         that the command announced. Those services have come up, and so have those of an \
         earlier apply that failed. Each running supervised unit has applied the tree file \
         successfully.",
    ),
    (&["units remove"], "The units were stopped and disabled, and their files were removed."),
];

/// Returns the guarantee of the command at `path`, such as `cluster move`.
pub(super) fn of(path: &str) -> Option<&'static str> {
    GUARANTEES.iter().find(|(commands, _)| commands.contains(&path)).map(|(_, text)| *text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_guarantee_belongs_to_a_command() {
        let program = crate::cli::definition();
        for path in GUARANTEES.iter().flat_map(|(commands, _)| commands.iter()) {
            let found =
                path.split(' ').try_fold(&program, |above, name| above.find_subcommand(name));
            assert!(found.is_some(), "{path}");
        }
    }
}
