//! Records the definition of each service that outlives the program, so that the next program can
//! tell which ones have changed.
//!
//! The file is written before anything is started. Variables inherited from the program's own
//! environment are left out, so that a different login restarts nothing.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};

use woodward_model::plan::container::OWN;
use woodward_model::plan::scheduling::Scheduling;
use woodward_model::plan::{Identity, Plan, WorkerPlan};
use woodward_model::util::atomic_file;
use woodward_model::util::sort::CollectMap;
use woodward_runtime::recovery::applied::Applied;

const FILE: &str = "services.json";

/// The fingerprint of each service, by path. They are written once the changed services have been
/// restarted.
pub(super) struct Fingerprints {
    state: PathBuf,
    services: BTreeMap<String, String>,
}

/// Finds the services whose definition differs from `plan`. Their old fingerprints stay on disk
/// until [`Fingerprints::write`], because this program may exit before it has restarted them.
pub(super) fn compare(state: &Path, plan: &Plan) -> io::Result<(Applied, Fingerprints)> {
    let own: HashSet<(String, String)> = woodward_host::os::own_environment().collect();
    let services = plan.workers.iter().filter(|worker| !worker.task);
    let wanted: BTreeMap<String, String> = services
        .clone()
        .map(|worker| (worker.path.clone(), fingerprint(worker, &own)))
        .collect_map();
    let stored = std::fs::read(state.join(FILE)).unwrap_or_default();
    let mut outdated: BTreeMap<String, String> =
        serde_json::from_slice(&stored).unwrap_or_default();
    outdated.retain(|path, old| wanted.get(path).is_some_and(|wanted| wanted != old));
    let former = services.filter(|worker| outdated.contains_key(&worker.path));
    let former = former.map(|worker| (worker.path.clone(), worker.clone())).collect_map();
    let fingerprints = Fingerprints { state: state.to_owned(), services: wanted };
    let mut running = fingerprints.services.clone();
    running.extend(outdated);
    write(state, &running)?;
    Ok((Applied::with_former_plans(former), fingerprints))
}

impl Fingerprints {
    /// Saves the fingerprints of this program's services for the next program.
    pub(super) fn write(&self) -> io::Result<()> {
        write(&self.state, &self.services)
    }
}

fn write(state: &Path, services: &BTreeMap<String, String>) -> io::Result<()> {
    // Only the owner may read the file, because it contains environment values.
    atomic_file::replace_unsynced(
        &state.join(FILE),
        serde_json::to_vec(services)?,
        atomic_file::PRIVATE,
    )
}

/// Returns a text that covers the parts of a service's definition whose change requires a restart.
fn fingerprint(worker: &WorkerPlan, own: &HashSet<(String, String)>) -> String {
    // Every field is listed, so that the compiler reports a new one.
    #[rustfmt::skip]
    let WorkerPlan {
        command, identity, working_directory, directories, stdin, sandbox, listen, environment, external,
        path: _, description: _, runbook: _, oneshot: _, apply_first: _, schedule: _, task: _, unit: _,
        container: _, command_on_restart: _, files: _, console: _, before_start: _, after_ready: _,
        after_stop: _, before_kill: _, busy: _, output: _, separate_errors: _, log_file: _, raw_output: _,
        error_output: _, credentials: _, log_rate_limit: _, log_waits: _, supervisord: _, ready: _,
        resources: _, lazy: _, calm_ends: _, stop: _, stop_wait: _, health: _, probe_options: _, reload: _,
        secret_names: _, environment_files: _, environment_refusal: _, step_environment: _, passes: _,
        failsafe: _, bound: _, mount: _, tree_has_mounts: _, is_engine_ambiguous: _,
        log_drops: _, has_default_directory: _, tree_directory: _,
    } = worker;
    let given: Vec<_> = environment.iter().filter(|variable| !own.contains(*variable)).collect();

    // The text of a released version must stay the same, or an upgrade would restart every service.
    // Newer fields are appended, and only if they are set.
    let Identity {
        user,
        group,
        supplementary_groups,
        umask,
        nice,
        oom_score_adjust,
        limits,
        cpu_affinity,
        scheduling,
        skips_login: _,
        ignored_signals: _,
    } = identity;
    let identity = format!(
        "Identity {{ user: {user:?}, group: {group:?}, supplementary_groups: {supplementary_groups:?}, umask: {umask:?}, \
         nice: {nice:?}, oom_score_adjust: {oom_score_adjust:?}, limits: {limits:?} }}"
    );

    // Released versions had the settings of an external child in its command. It has no provider in
    // an embedded tree.
    let command = external.as_ref().map_or(command.clone(), |external| {
        [OWN, "external", "", ""]
            .into_iter()
            .chain(external.device.as_deref())
            .map(str::to_owned)
            .collect()
    });

    let cpus =
        if cpu_affinity.is_empty() { String::new() } else { format!(" cpus {cpu_affinity:?}") };
    let scheduling = if *scheduling == Scheduling::default() {
        String::new()
    } else {
        format!(" {scheduling:?}")
    };
    format!(
        "{command:?} {given:?} {identity} {working_directory:?} {directories:?} {stdin:?} {sandbox:?} {listen:?}{cpus}{scheduling}"
    )
}

#[cfg(test)]
mod tests {
    use woodward_model::plan::external::External;
    use woodward_model::plan::scheduling::{CpuScheduling, IoScheduling};
    use woodward_model::plan::{Resource, Stdin};

    use super::*;

    #[test]
    fn a_service_without_newer_keys_keeps_its_released_fingerprint() {
        let mut worker = WorkerPlan::default();
        let released = "[] [] Identity { user: None, group: None, supplementary_groups: [], umask: None, nice: None, \
            oom_score_adjust: None, limits: [] } None [] Null Sandbox { no_new_privileges: false, capabilities: None, \
            private_tmp: false, read_only_paths: [], strict: None } []";
        assert_eq!(fingerprint(&worker, &HashSet::new()), released);

        let external =
            Some(Box::new(External { device: Some("/dev/a".to_owned()), ..External::default() }));
        assert_eq!(
            fingerprint(&WorkerPlan { external, ..worker.clone() }, &HashSet::new()),
            released.replacen("[]", r#"["/proc/self/exe", "external", "", "", "/dev/a"]"#, 1)
        );

        worker.identity.cpu_affinity = vec![1];
        assert_ne!(fingerprint(&worker, &HashSet::new()), released);
    }

    /// The text contains the `Debug` output of these types, so a new name for one of their fields
    /// or variants would restart services. `tests/released/fingerprints.rs` covers the other types.
    #[test]
    fn limits_and_scheduling_keep_their_released_text() {
        let mut worker = WorkerPlan { stdin: Stdin::Open, ..WorkerPlan::default() };
        worker.identity.limits = vec![(Resource::Nofile, 1, 2)];
        worker.identity.scheduling = Scheduling {
            cpu: Some(CpuScheduling { policy: 1, priority: 2, reset_on_fork: true }),
            io: Some(IoScheduling { class: 2, priority: Some(4) }),
        };

        let text = fingerprint(&worker, &HashSet::new());
        for released in [
            "limits: [(Nofile, 1, 2)] } None [] Open Sandbox {",
            "] Scheduling { cpu: Some(CpuScheduling { policy: 1, priority: 2, reset_on_fork: true }), \
             io: Some(IoScheduling { class: 2, priority: Some(4) }) }",
        ] {
            assert!(text.contains(released), "{released} is not in {text}");
        }
    }
}
