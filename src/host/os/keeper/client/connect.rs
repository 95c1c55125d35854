//! Connects to the keeper: reads its snapshot, and cleans up what an earlier daemon left behind.

use std::collections::HashSet;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};

use tokio::io::unix::AsyncFd;
use tokio::sync::{Notify, mpsc};
use woodward_keeper::drain::Turn;
use woodward_keeper::wire::{self, Order, Records, Report};
use woodward_model::plan::ChildPath;
use woodward_model::util::task::spawn;

use super::Client;
use super::reader::serve;
use crate::os::cgroups::cgroup::{self, Cgroups, Group};
use crate::os::cgroups::limits::Limits;
use crate::os::channels::held_sockets::HeldSockets;
use crate::os::failover::lease;
use crate::os::keeper::hosted;
use crate::os::keeper::slots::{Slot, SlotState, Table};
use crate::os::keeper::socket::{Descriptor, malformed, receive, set_nonblocking};
use crate::os::{Found, Role};

/// The state that the keeper sends to a new daemon.
struct Snapshot {
    /// The keeper's PID.
    keeper: i32,
    /// The shared page of the [`Turn`].
    page: OwnedFd,
    table: Table,
    found: Vec<Found>,
    held: Vec<(String, OwnedFd)>,
    lease_status: Option<wire::lease::Standing>,
    /// The bound failover groups, each with its term.
    bound: Vec<(Arc<str>, u64)>,
}

async fn read_snapshot(channel: &AsyncFd<OwnedFd>, buffer: &mut [u8]) -> io::Result<Snapshot> {
    let mut keeper = 0;
    let mut page = None;
    let mut ended = false;
    let mut table = Table::default();
    let mut found = Vec::new();
    let mut held = Vec::new();
    let mut lease_status = None;
    let mut bound = Vec::new();

    while !ended {
        let (length, descriptors) = receive(channel, buffer).await?;
        let mut descriptors = descriptors.into_iter();
        let mut records = Records::of(&buffer[..length]).map_err(malformed)?;
        while let Some(report) = records.report().map_err(malformed)? {
            match report {
                Report::Hello { pid } => {
                    keeper = pid as i32;
                    page = descriptors.next();
                }
                Report::HeldDescriptors { name } => {
                    let name = String::from_utf8_lossy(name).into_owned();
                    if let Some(fd) = descriptors.next() {
                        held.push((name, fd));
                    }
                }
                Report::Entry { slot, generation, state, pid, name } => {
                    found.extend(table.add_snapshot_entry(slot, generation, state, pid, name));
                }
                Report::Lease(lease) => lease_status = Some(lease),
                Report::Bound { group, term } => {
                    bound.push((Arc::from(String::from_utf8_lossy(group)), term));
                }
                Report::End => ended = true,
                _ => {}
            }
        }
    }

    let page = page.ok_or_else(|| malformed(wire::Malformed))?;
    Ok(Snapshot { keeper, page, table, found, held, lease_status, bound })
}

impl Client {
    /// Reads the snapshot, kills processes that the keeper does not know, and starts the reader
    /// task.
    pub async fn connect(
        channel: OwnedFd,
        cgroups: Option<Cgroups>,
        limits: Limits,
    ) -> io::Result<Arc<Client>> {
        set_nonblocking(&channel)?;
        // SAFETY: an `OwnedFd` keeps its descriptor open and unchanged.
        let channel = Arc::new(unsafe { AsyncFd::register(channel) }?);

        let mut buffer = vec![0; wire::MESSAGE];
        let Snapshot { keeper, page, mut table, found, held, lease_status, bound } =
            read_snapshot(&channel, &mut buffer).await?;
        let hooks = table.find_hooks();
        let mut has_spared = false;
        if let Some(cgroups) = &cgroups {
            let active_term =
                lease_status.filter(|status| status.fired == 0).map(|status| status.term);
            let has_lease = |tree: &str| {
                bound.iter().any(|(name, term)| **name == *tree && Some(*term) == active_term)
            };
            let all: Vec<Found> = found.iter().chain(&hooks).cloned().collect();
            let (kept, any_spared) = remove_stale_cgroups(cgroups, &all, has_lease).await;
            has_spared = any_spared;
            table.found_groups = all.into_iter().map(|found| found.path).zip(kept).collect();
        }

        let (inbox, locals) = mpsc::unbounded_channel();
        let (signals, receiver) = mpsc::unbounded_channel();
        table.signal_sender = Some(signals);
        table.signal_receiver = Some(receiver);
        let lease = lease::LeaseTracker::new(keeper, lease_status, bound, cgroups.as_ref());
        let client = Arc::new(Client {
            channel: channel.clone(),
            keeper,
            turn: Turn::map(&page)?,
            logs_handed_over: Notify::new(),
            cgroups,
            held_sockets: HeldSockets::from_snapshot(held),
            limits,
            exe: hosted::open_stage()?,
            state: Mutex::new(table),
            inbox,
            runtime: tokio::runtime::Handle::current(),
            found_index: found
                .iter()
                .enumerate()
                .map(|(at, found)| (found.path.clone(), at))
                .collect(),
            found,
            found_hooks: hooks.into_iter().map(|hook| (hook.path.clone(), hook)).collect(),
            has_spared,
            lease,
            notify_flush: OnceLock::new(),
            deferred_readiness: Mutex::default(),
            leftovers: Mutex::default(),
        });

        {
            let mut table = client.lock();
            if let Some(Ok(file)) = client.cgroups.as_ref().map(Cgroups::kill_file) {
                client.send_request(&mut table, &Order::Cgroup, vec![Descriptor::Own(file)]);
            }
            client.send_request(&mut table, &Order::Logs, Vec::new());
            client.clean_up_old_helpers(&mut table);
        }

        spawn(serve(Arc::downgrade(&client), channel, locals, buffer));
        Ok(client)
    }

    /// Kills the helper processes of an earlier daemon and frees their slots, because nothing waits
    /// for them any more. The latest hook of each service is left to be adopted or discarded.
    fn clean_up_old_helpers(&self, table: &mut Table) {
        for slot in 0..table.slots.len() as u32 {
            let Slot { role, generation, stage, .. } = table.slots[slot as usize];
            match (role, stage) {
                (Role::Main, _) => {}
                _ if table.is_latest_hook(slot) => {}
                (_, SlotState::Requested | SlotState::Running) => {
                    let signal = libc::SIGKILL as u8;
                    self.send_request(
                        table,
                        &Order::Signal { slot, generation, signal, group: true },
                        Vec::new(),
                    );
                }
                (_, SlotState::Idle | SlotState::Ended) if !table.free.contains(&slot) => {
                    self.send_request(table, &Order::Ack { slot, generation }, Vec::new());
                    self.release_slot(table, slot);
                }
                _ => {}
            }
        }
    }
}

/// Kills and removes the cgroups of an earlier run, because the state of their services is unknown
/// and nothing may run twice. The cgroups of found processes and of spared processes are kept.
///
/// `has_lease` returns whether a tree is bound to a valid lease. Returns the cgroup of each found
/// process, and whether there are any spared processes.
async fn remove_stale_cgroups(
    cgroups: &Cgroups,
    found: &[Found],
    has_lease: impl Fn(&str) -> bool,
) -> (Vec<Group>, bool) {
    let kept = cgroups.existing_groups(found.iter().map(|f| (&*f.path, f.generation)));
    let living =
        found.iter().zip(&kept).filter(|(found, _)| found.ended.is_none() && found.pid > 0);
    for (found, group) in living {
        group.adopt_processes(found.pid);
    }

    let all = cgroups.all();
    let mut spared = cgroup::spared_groups(&all, |group| {
        cgroups
            .relative_path(group.directory())
            .is_some_and(|place| has_lease(ChildPath::new(&place).tree()))
    });
    spared.retain(|group| !kept.contains(group));

    let protected: HashSet<&Path> = kept.iter().chain(&spared).map(Group::directory).collect();
    let above: HashSet<&Path> = protected.iter().flat_map(|dir| dir.ancestors()).collect();
    for group in all.iter().skip(1).rev() {
        let is_protected = above.contains(group.directory())
            || group.directory().ancestors().any(|dir| protected.contains(dir));
        if !is_protected {
            group.wait_until_empty(true).await;
            group.remove();
        }
    }
    drop((protected, above));

    // What a helper command has left behind, such as a mail delivery, does not continue a run.
    let is_of_helper = |group: &Group| {
        cgroups.relative_path(group.directory()).is_some_and(|place| place.starts_with('+'))
    };
    let any_spared = !spared.iter().all(is_of_helper);
    for group in spared {
        group.retire();
    }
    (kept, any_spared)
}
