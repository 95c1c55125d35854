//! The released interface between the server and a daemon. The runtime's [`Handle`] implements it,
//! and so may other programs. It no longer grows: the handlers use `Backend`, which contains it.

use std::borrow::Cow;
use std::collections::HashSet;
use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::broadcast::Receiver;
use woodward_engine::{Reply, Time, Verb};

use super::message::Memory;
#[cfg(feature = "full")]
use super::usage::ChildUsage;
use crate::os::Members;
use crate::os::cgroups::pressure;
use crate::plan::Plan;
use crate::record::Line;
use crate::record::analysis::condition::{Encoding, json_array};
use crate::record::analysis::why::Why;
use crate::record::events::fact::FactLine;
use crate::record::output::stores::Store;
use crate::record::state::compat;
use crate::record::view::{Row, View};
use crate::runtime::apply::{Refused, Reload, Wanted};
use crate::runtime::faults::{Done, Fault, FaultError};
use crate::runtime::{Closed, Handle, InstanceError, ServiceAction, ServiceActionError, Who};
#[cfg(feature = "full")]
use crate::runtime::{apply::Operation, changes::Terms};

/// The operations that the server needs from a running daemon.
pub trait DaemonApi: Clone + Send + Sync + 'static {
    /// Returns the published view. Never blocks.
    fn view(&self) -> Arc<View>;
    /// Returns the runtime, if there is one. Consoles and commands need its processes.
    #[doc(hidden)]
    fn runtime(&self) -> Option<Handle> {
        None
    }
    /// Calls `look` for each row of the view.
    fn each_row(&self, look: &mut dyn FnMut(&Row)) {
        self.view().rows().for_each(look);
    }
    /// Returns the rows at and below `top` with their conditions, as a JSON array.
    fn status_json(&self, top: &str) -> Vec<u8> {
        let view = self.view();
        json_array(
            || view.rows().cloned().map(compat::read).map(Cow::Owned),
            top,
            &Default::default(),
            |path| self.dropped(path),
            Encoding::Full,
        )
    }
    /// Completes when the view reflects all input that the daemon has received so far.
    fn caught_up(&self) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }
    /// Returns the plans of the running trees, without their services and without anything below
    /// their roots.
    fn heads(&self) -> Vec<Arc<Plan>>;
    /// Returns the complete plan of the tree that contains `path`.
    fn plan_of(&self, path: &str) -> Option<Arc<Plan>>;
    /// Returns the paths of all services in the plans.
    fn planned_paths(&self) -> Vec<Arc<str>>;
    /// Returns the current time on the engine's clock.
    fn now(&self) -> Time;
    /// Returns the events about `path` and everything below it, oldest first.
    fn facts(&self, path: &str) -> Vec<Arc<FactLine>>;
    /// Like [`DaemonApi::facts`], with the times corrected for changes of the clock.
    fn steady_facts(&self, path: &str) -> Vec<Arc<FactLine>>;
    /// Returns all events, including those of earlier daemons, oldest first.
    fn history(&self) -> impl Future<Output = Vec<FactLine>> + Send;
    /// Subscribes to future events.
    fn follow_facts(&self) -> Receiver<Arc<FactLine>>;
    /// Completes when [`DaemonApi::lines`] includes everything that these children have written so
    /// far. An empty list means all children.
    fn read_out(&self, paths: &[String]) -> impl Future<Output = ()> + Send;
    /// Returns the last `n` lines of output of these children and everything below them.
    fn lines(&self, paths: &[String], n: usize) -> Vec<Arc<Line>>;
    /// Returns where the output of these children and everything below them is stored.
    #[doc(hidden)]
    fn log_stores(&self, _paths: &[String]) -> impl Future<Output = Vec<Store>> + Send {
        std::future::ready(Vec::new())
    }
    /// Subscribes to future lines of output.
    fn follow_lines(&self) -> Receiver<Arc<Line>>;
    /// Returns how many lines of this child's output have been dropped so far. The view only has
    /// the count as of the child's last change.
    fn dropped(&self, path: &str) -> u64;
    /// Returns the memory usage of a generation of `path`, whose main process is `pid`.
    fn memory(&self, path: &str, generation: u64, pid: i32) -> Option<Memory>;
    /// Returns a child's resource usage and counters. This reads from the kernel and may block, so
    /// it must not be called on the runtime's thread.
    #[cfg(feature = "full")]
    fn usage(&self, row: &Row) -> ChildUsage {
        ChildUsage::of(row)
    }
    /// Sends a signal to the main process of `path`, or makes the service reload.
    fn act(
        &self,
        path: &str,
        action: ServiceAction,
        who: Who,
    ) -> impl Future<Output = Result<(), ServiceActionError>> + Send;
    /// Explains the state of `path`. `zone` is the UTC offset in seconds.
    fn why(&self, path: &str, zone: i32) -> Why;
    /// Injects a fault, if chaos testing is enabled.
    fn inject(&self, fault: &Fault) -> Result<Done, FaultError>;
    /// Returns the processes of every generation, if chaos testing is enabled.
    fn processes(&self) -> Result<Option<Vec<Members>>, FaultError>;
    /// Sends a command to the engine and waits for its reply.
    fn request(
        &self,
        path: &str,
        verb: Verb,
        who: Who,
    ) -> impl Future<Output = Result<Reply, Closed>> + Send;
    /// Stops all services in order, then exits woodward including the keeper. Without `who`, only
    /// the keeper is notified. A daemon embedded in another program ignores this.
    fn end(&self, _who: Option<Who>) {}
    /// Applies a tree file or, without `file`, rereads the files of all trees. With `dry`, only
    /// reports what would change.
    fn apply(
        &self,
        file: Option<PathBuf>,
        vars: Vec<(String, String)>,
        dry: bool,
        who: Who,
    ) -> impl Future<Output = Result<Vec<Reload>, Refused>> + Send;
    /// Applies a change that does not come from a tree file, such as an undo or a `set`.
    fn change(
        &self,
        _wanted: Wanted,
        _dry: bool,
        _who: Who,
    ) -> impl Future<Output = Result<Vec<Reload>, Refused>> + Send {
        std::future::ready(Err(Refused::Closed))
    }
    /// Stops a tree and removes it from the daemon.
    #[cfg(feature = "full")]
    fn remove_tree(
        &self,
        _tree: String,
        _dry: bool,
        _who: Who,
    ) -> impl Future<Output = Result<Vec<Reload>, Refused>> + Send {
        std::future::ready(Err(Refused::Closed))
    }
    /// Returns the paths of a tree that an apply has started and that have not come up.
    #[cfg(feature = "full")]
    fn unfinished(&self, _tree: String) -> impl Future<Output = Vec<String>> + Send {
        std::future::ready(Vec::new())
    }
    /// Undoes the last apply, provided that it changed one of these trees.
    #[cfg(feature = "full")]
    fn roll_back(
        &self,
        _trees: Vec<String>,
        _who: Who,
    ) -> impl Future<Output = Result<Vec<Reload>, Refused>> + Send {
        std::future::ready(Err(Refused::Closed))
    }
    /// Returns the limits of a child that were overridden by `woodward set`, each with its value in
    /// the tree file.
    fn set_values(&self, _path: &str) -> Vec<(String, Option<String>)> {
        Vec::new()
    }
    /// Starts an instance of a template and waits for the engine's reply.
    fn start_instance(
        &self,
        path: &str,
        args: &[(String, String)],
        who: Who,
    ) -> impl Future<Output = Result<Reply, InstanceError>> + Send;
}

impl DaemonApi for Handle {
    fn runtime(&self) -> Option<Handle> {
        Some(self.clone())
    }

    fn view(&self) -> Arc<View> {
        self.view()
    }

    fn status_json(&self, top: &str) -> Vec<u8> {
        self.status_json(top, Encoding::Full)
    }

    async fn caught_up(&self) {
        self.wait_until_view_is_current().await;
    }

    fn heads(&self) -> Vec<Arc<Plan>> {
        self.plan_headers()
    }

    fn plan_of(&self, path: &str) -> Option<Arc<Plan>> {
        self.plan_of(path)
    }

    fn planned_paths(&self) -> Vec<Arc<str>> {
        self.planned_paths()
    }

    fn now(&self) -> Time {
        self.now()
    }

    fn facts(&self, path: &str) -> Vec<Arc<FactLine>> {
        self.record().facts(path)
    }

    fn steady_facts(&self, path: &str) -> Vec<Arc<FactLine>> {
        self.record().steady_facts(path)
    }

    async fn history(&self) -> Vec<FactLine> {
        self.record().history().await
    }

    fn follow_facts(&self) -> Receiver<Arc<FactLine>> {
        self.record().follow_facts()
    }

    async fn read_out(&self, paths: &[String]) {
        self.record().read_out(paths).await;
    }

    fn lines(&self, paths: &[String], n: usize) -> Vec<Arc<Line>> {
        self.record().lines(paths, n)
    }

    async fn log_stores(&self, paths: &[String]) -> Vec<Store> {
        let plans: Vec<_> =
            self.plan_headers().iter().filter_map(|head| self.plan_of(&head.tree.id)).collect();
        let view = self.view();
        // A template has no row, and its output file is not known before an instance starts.
        let rows: HashSet<&str> = view.rows().map(|row| row.path.as_str()).collect();
        let planned = plans.iter().flat_map(|plan| &plan.workers);
        let planned = planned.filter(|worker| rows.contains(worker.path.as_str())).collect();
        self.record().stores(paths, planned).await
    }

    fn follow_lines(&self) -> Receiver<Arc<Line>> {
        self.record().follow_lines()
    }

    fn dropped(&self, path: &str) -> u64 {
        self.record().dropped(path)
    }

    fn memory(&self, path: &str, generation: u64, pid: i32) -> Option<Memory> {
        Some(match self.memory(path, generation, pid)? {
            pressure::Memory::Group(bytes) => Memory { bytes, group: true },
            pressure::Memory::Main(bytes) => Memory { bytes, group: false },
        })
    }

    #[cfg(feature = "full")]
    fn usage(&self, row: &Row) -> ChildUsage {
        let used = row.pid.map(|pid| self.usage(&row.path, row.generation, pid));
        let counts = self.record().counts(&row.path);
        ChildUsage {
            used,
            restarts: counts.restarts,
            ready_ms: counts.ready_ms,
            ..ChildUsage::of(row)
        }
    }

    async fn act(
        &self,
        path: &str,
        action: ServiceAction,
        who: Who,
    ) -> Result<(), ServiceActionError> {
        self.act(path, action, who).await
    }

    fn why(&self, path: &str, zone: i32) -> Why {
        self.why(path, zone)
    }

    fn inject(&self, fault: &Fault) -> Result<Done, FaultError> {
        self.faults().inject(fault, self.view().row(&fault.path))
    }

    fn processes(&self) -> Result<Option<Vec<Members>>, FaultError> {
        self.faults().processes()
    }

    async fn request(&self, path: &str, verb: Verb, who: Who) -> Result<Reply, Closed> {
        self.request(path, verb, who).await
    }

    fn end(&self, who: Option<Who>) {
        self.end(who);
    }

    async fn apply(
        &self,
        file: Option<PathBuf>,
        vars: Vec<(String, String)>,
        dry: bool,
        who: Who,
    ) -> Result<Vec<Reload>, Refused> {
        self.apply(file, vars, dry, who).await
    }

    async fn change(&self, wanted: Wanted, dry: bool, who: Who) -> Result<Vec<Reload>, Refused> {
        self.change(wanted, dry, who).await
    }

    #[cfg(feature = "full")]
    async fn remove_tree(&self, tree: String, dry: bool, who: Who) -> Result<Vec<Reload>, Refused> {
        self.changes()
            .submit(Operation::Remove(tree), Terms { who, dry, ..Terms::default() })
            .into_reloads(dry)
            .await
    }

    #[cfg(feature = "full")]
    async fn unfinished(&self, tree: String) -> Vec<String> {
        self.unfinished_paths(&tree).await.unwrap_or_default()
    }

    #[cfg(feature = "full")]
    async fn roll_back(&self, trees: Vec<String>, who: Who) -> Result<Vec<Reload>, Refused> {
        if !self.revisions().can_undo(&trees) {
            let trees = trees.join(", ");
            return Err(Refused::Broken(format!(
                "cannot undo: the last change was not applied to {trees}"
            )));
        }
        self.change(Wanted::Before, false, who).await
    }

    fn set_values(&self, path: &str) -> Vec<(String, Option<String>)> {
        self.set_values(path)
    }

    async fn start_instance(
        &self,
        path: &str,
        args: &[(String, String)],
        who: Who,
    ) -> Result<Reply, InstanceError> {
        self.start_instance(path, args, who).await
    }
}
