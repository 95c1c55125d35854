//! Warns before startup if the trees have more services than one woodward can run on this host.

use nix::sys::resource::{Resource, getrlimit};
use woodward_keeper::reserve::{FOR_DAEMON, RESERVE};
use woodward_keeper::wire::SLOTS;
use woodward_model::plan::{Output, Plan, Probe, WorkerPlan};
use woodward_model::util::diagnostic::{Diagnostic, Severity};

/// The most descriptors that the keeper reserves for starts. With a limit below about 4000, it
/// reserves a fraction of the limit.
const RESERVED_FOR_STARTS: u64 = 1152;
/// The most descriptors held by requests that wait for the keeper, and the number that the keeper
/// uses itself.
const OVERHEAD: (u64, u64) = (128, 32);

/// Returns a warning with a hint if these trees are too large. It first raises the descriptor
/// limit, as a run would.
pub fn warning(plans: &[Plan]) -> Option<Diagnostic> {
    // If the limit cannot be raised, the current one is checked.
    let _ = woodward_keeper::raise_descriptors();
    let (allowed, _) = getrlimit(Resource::RLIMIT_NOFILE).ok()?;
    warning_for_limit(plans.iter().flat_map(|plan| &plan.workers), allowed)
}

fn warning_for_limit<'w>(
    workers: impl Iterator<Item = &'w WorkerPlan>,
    allowed: u64,
) -> Option<Diagnostic> {
    let (services, theirs) =
        workers.fold((0, 0), |(n, all), worker| (n + 1, all + descriptors(worker)));
    let warn = |why: String, hint: String| {
        let message = format!("cannot run {services} services at once: {why}");
        Diagnostic::new(Severity::Warning, message).with_hint(hint)
    };
    if services > SLOTS as u64 {
        return Some(warn(
            format!("one woodward supports at most {SLOTS} processes"),
            "split the services into several trees and run a separate woodward for each".to_owned(),
        ));
    }

    let needed = theirs + services.min(OVERHEAD.0) + OVERHEAD.1 + (RESERVE + FOR_DAEMON) as u64;
    let enough = (needed + RESERVED_FOR_STARTS).next_multiple_of(1000);
    (needed + RESERVED_FOR_STARTS.min(allowed * 9 / 32) > allowed).then(|| {
        warn(
            format!("the limit of {allowed} file descriptors is too low"),
            format!("run `ulimit -Hn {enough}` as root before starting woodward, or set LimitNOFILE={enough} in its unit"),
        )
    })
}

/// Returns how many descriptors a running service needs in the keeper or in the daemon, whichever
/// needs more.
fn descriptors(worker: &WorkerPlan) -> u64 {
    let for_pipe = |output: &Output| match output {
        Output::Null if !matches!(worker.ready, Some(Probe::Log(_))) => 0,
        Output::File { .. } => 4,
        _ => 3,
    };
    let for_errors = match worker.outputs().last() {
        Some(errors) if worker.separate_errors => for_pipe(errors),
        _ => 0,
    };
    (for_pipe(&worker.output) + for_errors).max(1) + worker.listen.len() as u64
}

#[cfg(test)]
mod tests {
    use woodward_model::tree::syntax::files::Files;
    use woodward_model::tree::{self, Options};

    use super::*;

    fn warn(keys: &str, services: usize, allowed: u64) -> Option<String> {
        let file = std::path::Path::new("/t.toml");
        let files = Files::of(
            file,
            &format!("id = \"t\"\n[[child]]\nid = \"s\"\ncommand = \"sleep 1\"\n{keys}"),
        );
        let (plan, _) = tree::load(file, &Options { files, ..Options::default() }).expect("a tree");
        warning_for_limit(std::iter::repeat_n(&plan.workers[0], services), allowed)
            .map(|warning| warning.to_string())
    }

    #[test]
    fn captured_output_counts_toward_the_descriptor_limit() {
        assert_eq!(warn("output = \"null\"", 10_000, 20_000), None);
        assert_eq!(warn("", 6000, 20_000), None);
        assert_eq!(warn("", 100, 1024), None);
        let warning = warn("", 8000, 20_000).expect("three for each");
        assert!(
            warning.contains("8000 services") && warning.contains("ulimit -Hn 26000"),
            "{warning}"
        );
        assert_eq!(warn("", 8000, 26_000), None, "as the hint says");
        assert!(warn("stderr = \"separate\"", 6000, 20_000).is_some());
    }

    #[test]
    fn a_high_descriptor_limit_does_not_raise_the_process_limit() {
        assert_eq!(warn("", SLOTS, 1 << 20), None);
        assert!(
            warn("", SLOTS + 1, 1 << 20).is_some_and(|warning| warning.contains("16384 processes"))
        );
    }
}
