//! Refuses a change that would start a service with a path that cannot be used, before anything is
//! stopped.

use std::collections::HashMap;
use std::io::ErrorKind;
use std::sync::Arc;

use woodward_host::record::events::fact::FactLine;
use woodward_model::plan::Plan;
use woodward_model::plan::mounts::{MountCheck, first_bare, mountable_line};
use woodward_model::tree::unusable_paths;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::secrets::hide;
use woodward_model::util::task::spawn_blocking;

use super::{Applier, Batch, Purpose, Refused, What};
use crate::changes::notice;

/// Returns the first error of each service that has one. It blocks on the file system.
fn errors(plan: &Plan) -> HashMap<String, String> {
    let may_create_files = !plan.before_apply.is_empty()
        || plan.workers.iter().any(|worker| worker.is_step() || worker.mount.is_some());

    let mut errors = HashMap::new();
    for worker in &plan.workers {
        let may_appear = may_create_files || !worker.before_start.is_empty();
        let mut unusable = unusable_paths(worker).into_iter();
        let first = unusable.find(|it| it.error.kind() != ErrorKind::NotFound || !may_appear);

        let unmounted =
            if may_create_files { None } else { first_bare(worker.missing_environment_files()) };
        let unmounted =
            unmounted.map(|point| format!("cannot read its `environment_file`: {point}"));
        let error =
            worker.environment_refusal.clone().or(unmounted).or(first.map(|it| it.to_string()));
        if let Some(error) = error {
            errors.insert(worker.path.clone(), error);
        }

        // The failed start would make the group give up on this node.
        if let Some(point) = &worker.mount
            && plan.failover.is_some()
            && let Err(error) = mountable_line(point)
        {
            errors
                .insert(worker.path.clone(), format!("cannot mount {}: {error}", point.display()));
        }
    }
    errors
}

/// Returns a notice for each service that a bare mount point would hinder.
pub(super) async fn mount_notices(plan: Arc<Plan>) -> Vec<FactLine> {
    let find = move || {
        let check = MountCheck::new(&plan.workers);
        let mut notices = Vec::new();
        for worker in &plan.workers {
            for (_, message) in check.obstacles(worker) {
                notices.push(notice(
                    &plan.tree.id,
                    hide(&plan.secrets, &format!("{}: {message}", worker.path)),
                ));
            }
        }
        notices
    };
    spawn_blocking(find).await.unwrap_or_default()
}

impl Applier<'_> {
    /// Fails if a service that the change starts or alters has such a path. Another account can
    /// cause that, so the other services can still be deployed, and going back is never
    /// refused.
    pub(super) async fn check_paths(&self, batch: &Batch) -> Result<(), Failure> {
        for proposal in batch.proposals.iter().filter(|proposal| proposal.purpose == Purpose::Files)
        {
            let plan = Arc::clone(&proposal.plan);
            let errors =
                spawn_blocking(move || errors(&plan)).await.map_err(|_| Refused::Closed)?;
            if errors.is_empty() {
                continue;
            }

            let forecast = self.preview(proposal, &batch.terms.who).await?;
            let mut affected =
                forecast.paths.iter().filter(|it| it.what != What::Stay || !it.changed.is_empty());
            if let Some((path, error)) = affected.find_map(|it| errors.get_key_value(&it.path)) {
                let error = hide(&proposal.plan.secrets, error);
                let message = format!("cannot apply {path}: {error}; nothing was changed");
                return Err(Failure::new(Code::Config, message));
            }
        }
        Ok(())
    }
}
