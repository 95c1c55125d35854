//! `start` for a failover group that does not run on this node. The cluster chooses a node, so the
//! result is in the cluster status and not in this node's rows.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use woodward_engine::cluster::{Name, Request};
use woodward_engine::{Reply, Verb};
use woodward_host::os::clock;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed::Marks;
use woodward_host::record::view::State;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::task::spawn;
use woodward_runtime::Impact;
use woodward_runtime::verdict::{Goal, Judge, Phase};

use super::outcome::{Concern, Follower, SeenEvents};
use super::{ChildCommand, CommandTask, refusal};
use crate::cluster::Handle;
use crate::cluster::starts::VERDICT_DELAY;
use crate::control::api::{Command, Step};
use crate::control::cluster::condition::{is_retained, is_stopped, why_nowhere_to_go};
use crate::control::cluster::status::{ClusterStatus, Seen};
use crate::control::cluster::{TIMEOUT, outage};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The node on which a group has become active.
enum Placement {
    Here,
    /// Another node, which has judged its services itself.
    Elsewhere,
}

impl CommandTask {
    /// Returns whether the path is a failover group that has run on this node, and no longer does.
    pub(super) fn is_inactive_group(&self) -> bool {
        !self.path.contains('/')
            && self.is_stopped_here()
            && self.daemon.plan_of(&self.path).is_some_and(|plan| plan.failover.is_some())
    }

    /// Starts the group, and sends the outcome once it is up on some node or has no node left.
    pub(super) async fn start_group(self, cluster: Handle) {
        self.send(&Step::Plan {
            path: self.path.clone(),
            goes_along: Vec::new(),
            stays_up: Vec::new(),
            cut: None,
        })
        .await;

        let plan = self.daemon.plan_of(&self.path);
        let goal = self.goal(
            &ChildCommand::Engine(Command::Start, Verb::Start),
            &self.path,
            &Impact::default(),
            plan.as_deref(),
        );

        let result = match self.request_placement(&cluster).await {
            Ok(epoch) => tokio::select! {
                result = self.wait_for_placement(&cluster, epoch) => result,
                () = self.sender.closed() => return,
            },
            Err(problem) => Err(problem),
        };

        if let (Ok(Placement::Here), Some(goal)) = (&result, goal) {
            return self.judge_services(goal).await;
        }

        let problem = result.err().map(|mut problem| {
            problem.hint.get_or_insert_with(|| format!("woodward cluster why {}", self.path));
            problem
        });
        self.daemon.caught_up().await;
        self.send(&self.outcome(&self.path, problem, Vec::new())).await;
    }

    /// Sends the verdict on the services of a group that is active here. A group is active even if
    /// one of its services is parked.
    async fn judge_services(&self, goal: Goal) {
        let follower = Follower {
            task: self,
            verb: Command::Start,
            facts: self.daemon.follow_facts(),
            concerned: Concern { paths: [self.path.clone()].into(), ..Concern::default() },
            starts_instance: false,
            seen: SeenEvents::default(),
        };

        // The cluster has already carried the request out.
        let request = spawn(async { Ok(Reply::Ok) });
        let judge = Judge::new(goal, Phase::Requested);
        if let Some(outcome) = follower.until_verdict(request, judge, &self.path).await {
            self.send(&outcome).await;
        }
    }

    /// Stores the request in the cluster state, and returns the group's epoch before it.
    async fn request_placement(&self, cluster: &Handle) -> Result<u64, Failure> {
        let request = Request::Start { group: Name::from(self.path.as_str()) };

        // After a stop, this node owns the group until its hooks have run. An earlier request would
        // be lost.
        let epoch = loop {
            outage::check(cluster, &request, &format!("start {}", self.path)).await?;
            let status = self.cluster_status(cluster).await?;
            let part = status.group(&self.path);
            let is_owner = part.is_some_and(|part| part.node.as_ref() == Some(&status.node));
            if !is_owner || !self.is_stopped_here() || part.is_some_and(is_retained) {
                break part.map_or(0, |part| part.epoch);
            }
            sleep(POLL_INTERVAL).await;
        };

        match timeout(TIMEOUT, cluster.request(request)).await {
            Ok(Ok(())) => Ok(epoch),
            Ok(Err(why)) => {
                // The cluster refuses to start a group that has a node, but `start` may be
                // repeated.
                let status = self.cluster_status(cluster).await?;
                let is_placed = status
                    .group(&self.path)
                    .is_some_and(|part| part.node.is_some() && part.wish.is_none());

                if is_placed {
                    Ok(epoch)
                } else {
                    Err(refusal::cannot(Command::Start, &self.path, &why))
                }
            }
            Err(_) => Err(self.not_yet("etcd does not respond; the request may still take effect")),
        }
    }

    async fn wait_for_placement(
        &self,
        cluster: &Handle,
        epoch_before: u64,
    ) -> Result<Placement, Failure> {
        let cannot = |why: &str| refusal::cannot(Command::Start, &self.path, why);
        let mut verdict_due = clock::now() + VERDICT_DELAY;

        loop {
            let status = self.cluster_status(cluster).await?;
            let part =
                status.group(&self.path).ok_or_else(|| cannot("the cluster has no such group"))?;
            let is_active = part.phase.as_deref() == Some("active");
            let is_new = part.epoch > epoch_before;

            if !is_active {
                verdict_due = clock::now() + VERDICT_DELAY;
            }
            let start = cluster.start(&self.path).filter(|start| start.epoch == part.epoch);
            let is_pending = match &start {
                Some(start) => start.is_pending,
                None => is_new && clock::now() < verdict_due,
            };
            let failure = match start.and_then(|start| start.failure) {
                // The failure of an earlier start may have been repaired since.
                Some(why) if is_new || cluster.trouble(&self.path).is_some() => Some(why),
                _ => None,
            };

            match &part.node {
                Some(node) if is_active && *node == status.node => return Ok(Placement::Here),
                Some(_) if is_active && is_pending => {}
                Some(node)
                    if is_active && status.node(node).is_some_and(|it| it.state == Seen::Alive) =>
                {
                    if let Some(why) = failure {
                        let problem = cannot(&format!("{} is on {node}, but {why}", self.path));
                        return Err(problem.hint(format!("woodward why {} -H {node}", self.path)));
                    }

                    let text = format!("is active on {node}");
                    let event = FactLine::plain(
                        clock::wall(),
                        0,
                        &self.path,
                        0,
                        EventKind::GroupActive,
                        text,
                    );
                    self.send(&Step::Fact(
                        event.with_part(Marks { remote: true, ..Marks::default() }),
                    ))
                    .await;
                    return Ok(Placement::Elsewhere);
                }
                Some(_) if is_retained(part) => {
                    return Err(cannot("an operator has stopped it again"));
                }
                None if is_new && is_stopped(part) => return Err(cannot(&part.why)),
                _ => {}
            }

            // The request first leaves the group without a node. That is final only if no node can
            // take it.
            if is_new
                && part.node.is_none()
                && let Some(why) = why_nowhere_to_go(&status, part)
            {
                return Err(cannot(&format!("no node is able to run it: {why}")));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the current cluster status. Without a lease, this node cannot know that it is
    /// current.
    async fn cluster_status(&self, cluster: &Handle) -> Result<ClusterStatus, Failure> {
        cluster.refresh().await;
        let status =
            ClusterStatus::of(&cluster.view(), "", Vec::new(), clock::boottime(), clock::wall());

        if status.term.is_some() {
            Ok(status)
        } else {
            Err(self.not_yet("this node has no lease from etcd"))
        }
    }

    fn is_stopped_here(&self) -> bool {
        self.daemon.state_of(&self.path).is_some_and(|row| row.state == State::Stopped)
    }

    fn not_yet(&self, why: &str) -> Failure {
        Failure::new(Code::TryAgain, format!("cannot start {} yet: {why}", self.path))
    }
}
