//! Sets up this node's cluster membership. A daemon joins a cluster only if one of its trees has
//! `[failover]`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::task::JoinHandle;
use woodward_engine::cluster::{Name, Request, Timing};
use woodward_host::net::tls::Files;
use woodward_host::os::Os;
use woodward_host::record::Record;
use woodward_host::settings::{self, Settings};
use woodward_model::plan::Plan;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::sort::StableSort;
use woodward_model::util::values::fnv1a;
use woodward_runtime::Handle;
use woodward_runtime::hosts::groups::Groups;

use crate::cluster::failsafe::Port;
use crate::cluster::job_claims::JobClaims;
use crate::cluster::reporter::{self, ProblemReporter};
use crate::cluster::store::etcd::{self, Etcd};
use crate::cluster::{self, Prepared};

/// A cluster node that is ready to join.
pub(super) struct Member {
    prepared: Prepared,
    store: Arc<Etcd>,
    /// Whether the settings have neither a login nor a client certificate for etcd.
    is_etcd_open: bool,
    reporter: ProblemReporter,
}

/// A node that has joined its cluster.
pub(super) struct Joined {
    /// The handle through which the rest of the daemon reaches the cluster task.
    pub(super) handle: cluster::Handle,
    task: JoinHandle<()>,
}

/// Validates the cluster settings and recovers the state that an earlier daemon left. Returns
/// `None` if no tree has `[failover]`.
pub(super) async fn prepare(
    plans: &[Plan],
    settings: &Settings,
    at: Option<&str>,
    os: &Os,
    run: &Path,
) -> Result<Option<Member>, Failure> {
    let Some(first) = plans.iter().find(|plan| plan.failover.is_some()) else { return Ok(None) };
    let id = &first.tree.id;
    let wrong = |why: String| Failure::new(Code::Config, format!("cannot run {id}: {why}"));

    if let Some(at) = at {
        let why =
            format!("it has [failover], so it can only run as a whole and not as the subtree {at}");
        return Err(wrong(why).hint(
            "to disable failover for this run, set failover = false in a layer (a drop-in file in NAME.d/)",
        ));
    }

    let beat = first.failover.as_ref().map_or(Timing::NORMAL, |failover| failover.timing).beat;
    let (node, store, port) = open_cluster(plans, settings, first, beat)?;
    let prepared = cluster::prepare(os, run, &node, plans).await.map_err(|problem| {
        let failure = Failure::new(Code::NotPermitted, problem.to_string());
        match problem.hint() {
            Some(hint) => failure.hint(hint),
            None => failure,
        }
    })?;
    let watchdog = !settings.watchdog_device.as_os_str().is_empty();
    if watchdog {
        enable_watchdog(os, settings, first)?;
    }

    let site = woodward_model::plan::failover::Site { members: settings.etcd.0.len(), watchdog };
    let prepared =
        prepared.with_settings(&shared_settings_hash(settings)).with_site(site).with_failsafe(port);
    let prepared = prepared.with_etcd(store.clone());
    prepared.groups().claim_jobs_in(Arc::new(JobClaims::new(store.clone(), &node)));
    let reporter =
        ProblemReporter::new(alert_settings(settings, &node), os.clone()).map_err(wrong)?;
    let is_etcd_open =
        settings.etcd_user.is_empty() && settings.etcd_certificate.as_os_str().is_empty();
    Ok(Some(Member { prepared, store: Arc::new(store), is_etcd_open, reporter }))
}

/// Returns this node's name, its etcd client and its failsafe port, without using the network.
/// Errors are about the failover group `first`.
pub(super) fn open_cluster(
    plans: &[Plan],
    settings: &Settings,
    first: &Plan,
    beat: std::time::Duration,
) -> Result<(Name, Etcd, Option<Port>), Failure> {
    let wrong =
        |why: String| Failure::new(Code::Config, format!("cannot run {}: {why}", first.tree.id));
    if settings.etcd.0.is_empty() {
        let why = "it has [failover], but the `etcd` setting is empty".to_owned();
        return Err(wrong(why).hint(format!(
            "set etcd = [\"http://10.0.0.1:2379\", ...] in {}",
            woodward_host::settings::file_to_edit()
        )));
    }

    let host = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
    let node: Name = node_name(settings, &host, plans).into();
    if node.is_empty() || node.contains('/') {
        return Err(wrong(format!("\"{node}\" is not a valid node name"))
            .hint(format!("set node = \"h1\" in {}", woodward_host::settings::file_to_edit())));
    }

    let password_file = optional_path(&settings.etcd_password_file);
    let store = Etcd::open_with_password_file(etcd_settings(settings, beat)?, password_file)
        .map_err(|error| wrong(error.to_string()))?;
    let port =
        Port::new(&settings.failsafe_address, &settings.failsafe_key_file, &settings.cluster)
            .map_err(|(why, hint)| wrong(why).hint(hint))?;

    Ok((node, store, port))
}

/// Creates the etcd client for the service directory, and returns it with this node's name. It
/// shares no connection with the cluster's client, so it cannot delay a heartbeat.
pub(super) fn open_directory(
    settings: &Settings,
    plans: &[Plan],
) -> Result<(Etcd, String), Failure> {
    let host = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
    let node = node_name(settings, &host, plans);
    if node.is_empty() || node.contains('/') {
        let failure = Failure::new(Code::Config, format!("\"{node}\" is not a valid node name"));
        return Err(failure
            .hint(format!("set node = \"h1\" in {}", woodward_host::settings::file_to_edit())));
    }
    let password_file = optional_path(&settings.etcd_password_file);
    let etcd =
        Etcd::open_with_password_file(etcd_settings(settings, Timing::NORMAL.beat)?, password_file);
    Ok((etcd.map_err(|error| Failure::new(Code::Config, error.to_string()))?, node))
}

/// Returns this node's name: the `node` setting, or else the host name. If the host name and
/// exactly one entry of `nodes` differ only in case or in having a domain, that entry is used.
fn node_name(settings: &Settings, host: &str, plans: &[Plan]) -> String {
    let listed: BTreeSet<&str> = plans
        .iter()
        .filter_map(|plan| plan.failover.as_ref())
        .flat_map(|failover| failover.group.nodes.iter().map(|node| &**node))
        .collect();
    if !settings.node.is_empty() || listed.contains(host) {
        return settings.node(host).to_owned();
    }
    let whole = |name: &str| name.contains('.');
    let first = |name: &str| name.split('.').next().unwrap_or_default().to_lowercase();
    let alike = |name: &&str| {
        first(name) == first(host)
            && (!whole(name) || !whole(host) || name.eq_ignore_ascii_case(host))
    };
    let mut meant = listed.into_iter().filter(alike);
    match (meant.next(), meant.next()) {
        (Some(name), None) => name.to_owned(),
        _ => host.to_owned(),
    }
}

/// Returns a hash of the settings that should be the same on all nodes of a cluster.
fn shared_settings_hash(settings: &Settings) -> String {
    let mut members = settings.etcd.0.clone();
    members.stable_sort();
    let alike =
        [members.join(" "), settings.etcd_user.clone(), settings.mail_to.clone()].join("\n");
    format!("{:x}", fnv1a(alike.bytes()))
}

/// Returns the settings for alerts.
pub(super) fn alert_settings(settings: &Settings, node: &str) -> reporter::Settings {
    let to = settings.mail_to.split(',').map(str::trim).filter(|to| !to.is_empty());
    reporter::Settings {
        to: to.map(str::to_owned).collect(),
        from: Some(settings.mail_from.clone()).filter(|from| !from.is_empty()),
        sendmail: vec![settings.sendmail.display().to_string()],
        webhook: settings.webhook.0.first().cloned(),
        node: node.to_owned(),
        cluster: settings.cluster.clone(),
        smtp: Some(settings.smtp.clone()).filter(|server| !server.is_empty()),
        webhook_format: settings.webhook_format,
        webhook_headers: settings.webhook_headers.clone(),
        webhook_secret_file: optional_path(&settings.webhook_secret_file),
        webhook_proxy: settings.webhook_proxy.clone(),
        command: settings.alert_command.clone(),
    }
}

/// Returns the path of a setting, or `None` if the setting is empty.
fn optional_path(path: &Path) -> Option<PathBuf> {
    Some(path.to_owned()).filter(|path| !path.as_os_str().is_empty())
}

/// Returns the settings for the connection to etcd.
fn etcd_settings(
    settings: &Settings,
    beat: std::time::Duration,
) -> Result<etcd::Settings, Failure> {
    let tls = Files {
        ca: optional_path(&settings.etcd_ca),
        certificate: optional_path(&settings.etcd_certificate),
        key: optional_path(&settings.etcd_key),
    };
    let any = tls.ca.is_some() || tls.certificate.is_some();
    Ok(etcd::Settings {
        members: settings.etcd.0.clone(),
        cluster: settings.cluster.as_str().into(),
        beat,
        user: etcd_user(settings)?,
        tls: any.then_some(tls),
    })
}

fn etcd_user(settings: &Settings) -> Result<Option<etcd::User>, Failure> {
    if settings.etcd_user.is_empty() {
        return Ok(None);
    }
    let file = &settings.etcd_password_file;
    let text = if file.as_os_str().is_empty() {
        String::new()
    } else {
        settings::file::text(file).map_err(|error| {
            let message = format!("cannot log in to etcd: {}: {error}", file.display());
            Failure::new(Code::Config, message).hint("check the setting `etcd_password_file`")
        })?
    };
    let password = text.lines().next().unwrap_or_default().to_owned();
    Ok(Some(etcd::User { name: settings.etcd_user.clone(), password }))
}

/// Hands the watchdog device to the keeper. The device resets the host if the keeper cannot kill
/// the services of an expired lease.
fn enable_watchdog(os: &Os, settings: &Settings, first: &Plan) -> Result<(), Failure> {
    let timing = first.failover.as_ref().map_or(Timing::NORMAL, |failover| failover.timing);
    let timeout = timing.wait.saturating_sub(timing.hold);
    os.lease().use_watchdog(&settings.watchdog_device, timeout).map_err(|error| {
        let failure = Failure::new(Code::NotPermitted, error.to_string());
        match error.hint() {
            Some(hint) => failure.hint(hint),
            None => failure,
        }
    })
}

impl Member {
    /// Returns the failover state that the dispatcher shares with the cluster task.
    pub(super) fn groups(&self) -> Groups {
        self.prepared.groups()
    }

    /// Makes the cluster report its problems to `monitor`, and returns the alert channels.
    pub(super) fn report_to(
        &self,
        monitor: crate::alert::monitor::Monitor,
    ) -> crate::alert::Alerter {
        self.reporter.report_to(monitor)
    }

    /// Starts the cluster task.
    pub(super) fn join(self, dispatcher: Handle, record: Record) -> Joined {
        let etcd = self.store.clone();
        let decisions = super::decision_store::DecisionStore { etcd, is_open: self.is_etcd_open };
        dispatcher.saver().save_groups_in(Box::new(decisions));
        let (handle, task) = self.prepared.start(dispatcher, record, self.store, self.reporter);
        Joined { handle, task }
    }
}

impl Joined {
    /// Hands this node's failover groups to other nodes, and resolves when the node has left the
    /// cluster.
    pub(super) async fn leave(handle: cluster::Handle) {
        // If the cluster task has already exited, there is nothing to leave.
        let _ = handle.request(Request::Leave).await;
    }

    /// Resolves only if the cluster task panics or is cancelled.
    pub(super) async fn failed(&mut self) {
        if (&mut self.task).await.is_ok() {
            std::future::pending().await
        }
    }
}

#[cfg(test)]
mod tests {
    use woodward_model::tree::{self, Options};

    use super::*;

    #[test]
    fn a_host_matches_its_node_name_with_or_without_a_domain() {
        let file = tempfile::NamedTempFile::new().expect("a file can be made");
        let text = "id = \"g\"\n[failover]\nnodes = [\"gas01\", \"gas02.site.org\", \"vote.a.org\", \"vote.b.org\"]\n\
                    [[child]]\nid = \"a\"\ncommand = \"sleep 1\"\n";
        std::fs::write(file.path(), text).expect("it can be written");
        let plans = [tree::load(file.path(), &Options::of_this_process()).expect("it is a tree").0];
        let mut settings = Settings::default();
        for (host, node) in [
            ("gas01", "gas01"),
            ("gas01.site.org", "gas01"),
            ("GAS01", "gas01"),
            ("gas02", "gas02.site.org"),
            ("gas02.other.org", "gas02.other.org"),
            ("vote", "vote"),
            ("gas03.site.org", "gas03.site.org"),
        ] {
            assert_eq!(node_name(&settings, host, &plans), node, "{host}");
        }
        settings.node = "gas09".to_owned();
        assert_eq!(node_name(&settings, "gas01", &plans), "gas09", "the setting takes precedence");
    }
}
