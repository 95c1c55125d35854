//! Finds the running containers whose image name now refers to another local image, as it does
//! after a pull or a build. An image with the same layers and configuration does not count.
//!
//! `status` must not wait for a container runtime, so it gets the result of the latest comparison
//! and requests the next one. An apply waits for a new comparison.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use woodward_engine::spec::Kind;
use woodward_host::os::Program;
use woodward_host::record::format::is_within;
use woodward_host::record::view::State;
use woodward_model::plan::container::{
    CONTENTS_LABEL, Engine, IMAGE_CONTENTS, IMAGE_LABEL, Root, contents_digest,
};
use woodward_model::plan::outline;
use woodward_model::util::secrets::hide;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;

use super::changed_code::ChangedCode;
use crate::apply::start_order::started_before;
use crate::plans::running_plan::{RunningPlan, WorkerRef};
use crate::{Handle, command};

/// How long an apply waits for a comparison.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a runtime may take for one query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(20);
/// The time between two comparisons if `status` is called all the time, and if it is not called at
/// all.
const SHORTEST_INTERVAL: Duration = Duration::from_secs(2);
const LONGEST_INTERVAL: Duration = Duration::from_secs(300);
/// The number of containers in one query.
const BATCH: usize = 12;
/// How much of an answer is kept. The configuration of an image may have long labels and variables.
const MAX_ANSWER: usize = 256 << 10;
/// The beginning of the lines of an answer, which the runtime's warnings do not have.
const MARK: &str = "found ";

/// The ID and the digest of the contents of images, by name. An image that does not exist has none.
type Images = BTreeMap<String, Option<(String, String)>>;

/// The result of the latest comparison.
#[derive(Default)]
pub(crate) struct MovedImages {
    moved: Mutex<Vec<RunningContainer>>,
    is_watching: AtomicBool,
    wanted: Notify,
}

#[derive(Clone)]
struct RunningContainer {
    path: Arc<str>,
    generation: u64,
    engine: Engine,
    name: String,
    image: String,
    keeps_files: bool,
    /// The environment of its runtime.
    environment: Arc<Vec<(String, String)>>,
}

impl Handle {
    /// Returns a note for the containers at and below `top` that were last seen to run an earlier
    /// image.
    pub(super) fn moved_images(&self, top: &str) -> Vec<ChangedCode> {
        self.watch_images();

        let moved = self.images.moved.locked().clone();
        let mut by_change: BTreeMap<String, Vec<&RunningContainer>> = BTreeMap::new();
        for container in moved.iter().filter(|it| is_within(&it.path, top)) {
            if self.generation_if_up(&container.path) != Some(container.generation) {
                continue;
            }
            let mut change = format!("{} now names another local image", container.image);
            if container.keeps_files {
                change += ", and a restart discards the container's files outside of volumes";
            }
            by_change.entry(change).or_default().push(container);
        }

        let plans = self.plans.load_full();
        let masked =
            |change: String| plans.iter().fold(change, |text, plan| hide(plan.secrets(), &text));
        let note = |(change, containers): (String, Vec<&RunningContainer>)| ChangedCode {
            paths: containers.iter().map(|it| it.path.to_string()).collect(),
            change: masked(change),
            remedy: None,
            steps: plans.iter().flat_map(|plan| self.steps_before(plan, &containers)).collect(),
        };
        by_change.into_iter().map(note).collect()
    }

    /// Returns the one-shots of a tree that start before these containers and have their image,
    /// such as a migration. Those that are manual or stopped are left to the operator.
    fn steps_before(&self, plan: &RunningPlan, containers: &[&RunningContainer]) -> Vec<String> {
        let view = self.states();
        let is_step = |worker: &&WorkerRef| {
            let Some(own) = &worker.container else { return false };
            let Root::Image(image) = &own.root else { return false };
            worker.oneshot
                && worker.schedule.is_none()
                && containers.iter().any(|it| it.engine == own.engine && it.image == *image)
                && view.row(&worker.path).is_none_or(|row| row.state != State::Stopped)
        };
        let steps: HashSet<&str> =
            plan.workers.iter().filter(is_step).map(|it| &*it.path).collect();
        if steps.is_empty() {
            return Vec::new();
        }

        let tree = plan.tree();
        let children = outline::children_by_path(&tree);
        let is_manual = |path: &String| {
            children
                .get(path)
                .is_some_and(|it| matches!(&it.kind, Kind::Worker(worker) if worker.manual))
        };
        let paths: Vec<&str> = containers.iter().map(|it| &*it.path).collect();
        let mut earlier = started_before(&tree, &paths);
        earlier.retain(|path| steps.contains(&**path) && !is_manual(path));
        earlier
    }

    /// Brings the result of [`Handle::moved_images`] up to date, unless a runtime is slow.
    pub(super) async fn refresh_moved_images(&self) {
        let handle = self.clone();
        // The task runs on after the timeout, so that it can kill a query that hangs.
        let _ = timeout(APPLY_TIMEOUT, spawn(async move { handle.compare_images().await })).await;
    }

    /// Requests a comparison in the background. It is repeated for as long as containers run.
    fn watch_images(&self) {
        if self.images.is_watching.swap(true, Ordering::Relaxed) {
            self.images.wanted.notify_one();
            return;
        }

        let handle = self.clone();
        spawn(async move {
            while handle.compare_images().await > 0 {
                sleep(SHORTEST_INTERVAL).await;
                let _ = timeout(LONGEST_INTERVAL, handle.images.wanted.notified()).await;
            }
            handle.images.is_watching.store(false, Ordering::Relaxed);
        });
    }

    /// Compares the image of each running container with the one that has its name now. Returns the
    /// number of containers.
    async fn compare_images(&self) -> usize {
        let mut containers = self.running_containers();
        let count = containers.len();

        let mut moved = Vec::new();
        for engine in [Engine::Docker, Engine::Podman] {
            let of_engine: Vec<_> = containers.extract_if(.., |it| it.engine == engine).collect();
            moved.extend(self.with_moved_image(of_engine).await.unwrap_or_default());
        }
        *self.images.moved.locked() = moved;
        count
    }

    fn generation_if_up(&self, path: &str) -> Option<u64> {
        let view = self.states();
        let row = view.row(path)?;
        (row.state == State::Up).then_some(row.generation)
    }

    fn running_containers(&self) -> Vec<RunningContainer> {
        let plans = self.plans.load_full();
        let workers = plans.iter().flat_map(|plan| &plan.workers);
        let running = workers.filter_map(|worker| {
            let container = worker.container.as_ref()?;
            let Root::Image(image) = &container.root else { return None };
            Some(RunningContainer {
                path: worker.path.clone(),
                generation: self.generation_if_up(&worker.path)?,
                engine: container.engine,
                name: container.name_at(&worker.path),
                image: image.clone(),
                keeps_files: worker.keeps_container_files(),
                environment: worker.environment.clone(),
            })
        });
        running.collect()
    }

    /// Returns those containers of one runtime whose image has moved, or `None` if the runtime
    /// hangs.
    async fn with_moved_image(
        &self,
        containers: Vec<RunningContainer>,
    ) -> Option<Vec<RunningContainer>> {
        // A service cannot change the variables that select the runtime's socket or storage.
        let any = containers.first()?;

        let labels = [IMAGE_LABEL, CONTENTS_LABEL]
            .map(|label| format!("{{{{index .Config.Labels \"{label}\"}}}}"));
        let fields = format!("{{{{.Name}}}} {{{{.Image}}}} {}", labels.join(" "));
        let mut started_from = BTreeMap::new();
        for batch in containers.chunks(BATCH) {
            let names: Vec<&str> = batch.iter().map(|it| it.name.as_str()).collect();
            for line in self.inspect(any, "container", &fields, &names).await? {
                let mut fields = line.split(' ').map(str::to_owned);
                let [name, image, original, contents] =
                    [(); 4].map(|()| fields.next().unwrap_or_default());
                started_from
                    .insert(name.trim_start_matches('/').to_owned(), (image, original, contents));
            }
        }

        let mut images = Images::new();
        let mut moved = Vec::new();
        for container in containers {
            let Some((image, original, label)) = started_from.get(&container.name) else {
                continue;
            };
            let is_copy = container.keeps_files && container.engine == Engine::Podman;
            let started = if is_copy { original } else { image };
            let Some((id, contents)) =
                self.image(&container, &container.image, &mut images).await?
            else {
                continue;
            };
            if started.is_empty() || *started == id || *label == contents {
                continue;
            }

            let earlier = self.image(&container, started, &mut images).await?;
            if earlier.is_none_or(|(_, earlier)| earlier != contents) {
                moved.push(container);
            }
        }
        Some(moved)
    }

    /// Looks up an image of the runtime of `container`, unless it is `known`. Returns `None` if the
    /// runtime hangs.
    async fn image(
        &self,
        container: &RunningContainer,
        name: &str,
        known: &mut Images,
    ) -> Option<Option<(String, String)>> {
        if !known.contains_key(name) {
            // With `.Id`, docker would print the configuration in another order than for the label.
            let fields = format!("{{{{.ID}}}} {IMAGE_CONTENTS}");
            let line = self.inspect(container, "image", &fields, &[name]).await?.pop();
            let found = line.as_deref().and_then(|line| line.split_once(' '));
            let found = found.map(|(id, contents)| (id.to_owned(), contents_digest(contents)));
            known.insert(name.to_owned(), found);
        }
        known.get(name).cloned()
    }

    /// Returns a line with the `fields` of each object that the runtime of `container` has. Returns
    /// `None` if it hangs or cannot be run.
    async fn inspect(
        &self,
        container: &RunningContainer,
        kind: &str,
        fields: &str,
        names: &[&str],
    ) -> Option<Vec<String>> {
        // An apply and `status` can compare at the same time, and each query needs its own name.
        static QUERIES: AtomicU64 = AtomicU64::new(0);
        let name = format!("+images-{}", QUERIES.fetch_add(1, Ordering::Relaxed));

        let format = format!("--format={MARK}{fields}");
        let words = [container.engine.name(), kind, "inspect", &format, "--"];
        let mut program =
            Program::plain(&name, words.iter().chain(names).map(|it| (*it).to_owned()).collect());
        program.environment = container.environment.clone();

        let ended = command::run_keeping(
            &self.os,
            program,
            Vec::new(),
            Vec::new(),
            QUERY_TIMEOUT,
            MAX_ANSWER,
        )
        .await
        .ok()?;
        Some(
            ended
                .output
                .lines()
                .filter_map(|line| line.strip_prefix(MARK))
                .map(str::to_owned)
                .collect(),
        )
    }
}
