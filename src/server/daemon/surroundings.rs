//! Warns about what woodward cannot do from the place in systemd's hierarchy in which it was
//! started.

use woodward_host::os::SharedService;
use woodward_model::plan::Plan;
use woodward_model::plan::resources::Home;

/// Returns a warning if the trees have limits that need a cgroup which woodward shares with another
/// service.
pub fn unenforced_limits(plans: &[Plan]) -> Option<String> {
    let mut workers = plans.iter().flat_map(|plan| &plan.workers);
    if !workers
        .any(|it| it.cgroup_limits().given().any(|limit| *limit.controller.home() == Home::V2))
    {
        return None;
    }

    let service = SharedService::of_this_process()?;
    Some(format!("warning: resource limits are not enforced: {}", service.explanation()))
}

/// Returns the warning for `run -d` if a shutdown of the host would ignore the order of the
/// services. systemd then signals all processes of the session or service at once. A unit that runs
/// the command itself can have `ExecStop=`.
#[cfg(feature = "full")]
pub fn unordered_shutdown(plans: &[Plan]) -> Option<String> {
    let has_systemd = std::path::Path::new("/run/systemd/system").is_dir();
    let has_order = plans.iter().any(|plan| {
        plan.workers.iter().filter(|worker| !worker.oneshot && worker.external.is_none()).count()
            > 1
    });

    (has_systemd && has_order && super::existing::own_unit().is_none()).then(|| {
        "warning: a shutdown of the host will stop these services all at once; for an ordered stop, run them under systemd with woodward enable FILE".to_owned()
    })
}
