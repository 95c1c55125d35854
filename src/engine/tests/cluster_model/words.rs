//! Descriptions of states and actions for counterexamples.

use super::*;

impl State {
    /// Describes an action.
    pub fn describe_action(&self, world: &World, act: &Action) -> String {
        let flight = |n: &usize, f: &usize| -> String {
            let flight = &self.node(*n).flights[*f];
            let age = (self.clock(*n).0 - flight.sent.0) / TICK;
            let what = if flight.beat { "beat".to_owned() } else { words(&flight.transaction) };
            format!("{}'s {what} (sent {age} ago)", world.names[*n])
        };
        let name = |n: &usize| &world.names[*n];

        match act {
            Action::AdvanceClock => "time goes on".into(),
            Action::DaemonTimer(n) => format!("{} looks at its clock", name(n)),
            Action::ExpireLease(n) => format!("{}'s keeper kills", name(n)),
            Action::Commit(n, f) => format!("the register gets {}", flight(n, f)),
            Action::DeliverResponse(n, f) => {
                format!(
                    "{} gets the answer {:?} to {}",
                    name(n),
                    self.node(*n).flights[*f].answer.unwrap(),
                    flight(n, f)
                )
            }
            Action::TimeOut(n, f) => format!("no answer comes to {}", flight(n, f)),
            Action::Lose(n, f) => format!("lost: {}", flight(n, f)),
            Action::Read(n) => format!("{} reads the register", name(n)),
            Action::DeliverChange(n) => {
                let (revision, changes) =
                    self.store.get().after(self.node(*n).watch.unwrap().0).unwrap();
                let keys: Vec<_> = changes.iter().map(|(key, _)| key).collect();
                format!("{} sees revision {revision}: {keys:?}", name(n))
            }
            Action::BreakWatch(n) => format!("{}'s watch tears", name(n)),
            Action::Freeze(n) => format!("{} freezes", name(n)),
            Action::Thaw(n) => format!("{} wakes", name(n)),
            Action::StallDaemon(n) => format!("{}'s daemon stands still", name(n)),
            Action::ResumeDaemon(n) => format!("{}'s daemon goes on", name(n)),
            Action::PowerOff(n) => format!("{} loses power", name(n)),
            Action::Boot(n) => format!("{} boots", name(n)),
            Action::KillDaemon(n) => format!("{}'s daemon dies", name(n)),
            Action::StartDaemon(n) => format!("{} has a new daemon", name(n)),
            Action::GroupUp(n, group) => format!("{group} is up on {}", name(n)),
            Action::GroupStopped(n, group) => format!("{group} is down on {}", name(n)),
            Action::GroupGivesUp(n, group) => format!("{group} gives up on {}", name(n)),
            Action::Request(r) => format!("{:?}", self.budget.get().requests[*r].1),
        }
    }

    /// Describes the time and the running groups in one line.
    pub fn describe(&self, world: &World) -> String {
        let start = 100 * TICK;
        let hosts = (0..self.nodes.len()).map(|n| {
            let node = self.node(n);
            let now = self.clock(n);
            let left = match node.keeper.deadline {
                Some(deadline) if node.keeper.term.is_some() => {
                    format!("{:+}", (deadline.0 as i64 - now.0 as i64) / TICK as i64)
                }
                _ => "-".into(),
            };
            let runs: Vec<_> = node
                .keeper
                .runs
                .iter()
                .map(|(g, run)| format!("{g} {:?} {:?}", run.epoch, run.phase))
                .collect();
            format!(
                "{} [{left}{}] {}",
                world.names[n],
                if node.frozen { " frozen" } else { "" },
                runs.join(", ")
            )
        });
        format!("{:>3}  {}", (self.now - start) / TICK, hosts.collect::<Vec<_>>().join("   "))
    }
}

fn words(transaction: &Transaction) -> String {
    let conditions =
        transaction.conditions.iter().map(|Condition::At(key, at)| format!("{key:?} at {at}"));
    let writes = transaction.writes.iter().map(|write| match write {
        Write::Put(key, Value::Owner(owner)) => {
            format!("{key:?} = {:?} because {:?}", owner.node, owner.why)
        }
        Write::Put(key, Value::Epoch(member)) => {
            format!("{key:?} = {:?} fenced {:?}", member.term, member.fenced)
        }
        Write::Put(key, _) => format!("{key:?}"),
        Write::Delete(key) => format!("no {key:?}"),
    });
    let (conditions, writes): (Vec<_>, Vec<_>) = (conditions.collect(), writes.collect());
    format!("[if {} then {}]", conditions.join(", "), writes.join(", "))
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{self:?}")
    }
}
