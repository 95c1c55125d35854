//! The task that reads the keeper's channel and the client's local events.

use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};

use tokio::io::unix::AsyncFd;
use tokio::sync::mpsc;
use woodward_keeper::wire::{self, Order, Records, Report};

use super::{Client, LocalEvent};
use crate::os::keeper::socket::receive;
use crate::os::{ProcessEvent, Role};

/// Handles reports and local events until the client is dropped. If the keeper dies, it continues
/// with local events only.
pub(super) async fn serve(
    client: Weak<Client>,
    channel: Arc<AsyncFd<OwnedFd>>,
    mut locals: mpsc::UnboundedReceiver<LocalEvent>,
    mut buffer: Vec<u8>,
) {
    let mut refused = None;
    let mut blocked = false;
    loop {
        tokio::select! {
            biased;
            local = locals.recv() => match (local, client.upgrade()) {
                (Some(LocalEvent::Blocked), Some(_)) => blocked = true,
                (Some(local), Some(client)) => client.deliver(local),
                _ => return,
            },
            received = receive(&channel, &mut buffer) => {
                let (Ok((length, _)), Some(client)) = (received, client.upgrade()) else { break };
                if client.handle_message(&buffer[..length], &mut refused).is_err() {
                    break;
                }
            }
            writable = channel.writable(), if blocked => {
                let (Ok(mut ready), Some(client)) = (writable, client.upgrade()) else { break };
                if client.flush() {
                    blocked = false;
                } else {
                    ready.clear_ready();
                }
            }
        }
    }

    if let Some(client) = client.upgrade() {
        client.handle_keeper_death().await;
        // Close the signal stream, so that its receiver learns that the keeper is gone.
        client.lock().signal_sender = None;
    }
    while let (Some(local), Some(client)) = (locals.recv().await, client.upgrade()) {
        client.deliver(local);
    }
}

impl Client {
    /// Handles a message from the keeper. Any replies are batched into one message.
    fn handle_message(
        &self,
        message: &[u8],
        refused: &mut Option<(u32, u64)>,
    ) -> Result<(), wire::Malformed> {
        self.lock().corked = true;
        let result = self.handle_reports(message, refused);
        self.resume_deferred_exits();
        self.uncork(&mut self.lock());
        result
    }

    fn handle_reports(
        &self,
        message: &[u8],
        refused: &mut Option<(u32, u64)>,
    ) -> Result<(), wire::Malformed> {
        let mut records = Records::of(message)?;
        while let Some(report) = records.report()? {
            match report {
                Report::Entry { slot, generation, state, pid, .. } => {
                    match refused.take().filter(|r| r.0 == slot) {
                        Some((_, wanted)) if wanted != generation => {
                            self.fail_refused_start(slot, wanted)
                        }
                        Some(_) => self.lock().slots[slot as usize].pending_main_pid = None,
                        None => {}
                    }
                    self.handle_slot_state(slot, generation, state, pid);
                }
                Report::Refused { slot, generation } => *refused = Some((slot, generation)),
                Report::Orphans { count } => self.lock().orphans = count,
                Report::Signalled { signal } => {
                    if let Some(signals) = &self.lock().signal_sender {
                        let _ = signals.send(i32::from(signal));
                    }
                }
                Report::Ping => self.send_request(&mut self.lock(), &Order::Pong, Vec::new()),
                Report::Logs if self.turn.is_daemons() => self.logs_handed_over.notify_one(),
                // The keeper took the log pipes because this daemon did not answer. Ask for them
                // back.
                Report::Logs => self.send_request(&mut self.lock(), &Order::Logs, Vec::new()),
                Report::Lease(standing) => self.lease.handle_status(standing),
                Report::Hello { .. }
                | Report::HeldDescriptors { .. }
                | Report::Bound { .. }
                | Report::End => {}
            }
        }

        Ok(())
    }

    fn deliver(&self, local: LocalEvent) {
        match local {
            LocalEvent::Blocked => {}
            LocalEvent::StartFailed(mut sink, error) => sink(ProcessEvent::Failed(error)),
            LocalEvent::Emptied(path, generation) => {
                let slot = {
                    let mut table = self.lock();
                    if let Some(child) =
                        table.children.get_mut(&path).filter(|c| c.generation == generation)
                    {
                        child.empty = true;
                    }
                    table.find(&path, Role::Main)
                };
                if let Some(slot) = slot {
                    self.call_sink(slot, generation, ProcessEvent::Emptied);
                }
            }
            LocalEvent::Adopted(slot, generation, ended) => {
                if ended.is_some() {
                    let path = self.lock().slots[slot as usize].path.clone();
                    self.flush_notify_messages(&path);
                }

                let (path, pid) = {
                    let mut table = self.lock();
                    self.mark_exit_delivered(&mut table, slot, generation);
                    (table.slots[slot as usize].path.clone(), table.slots[slot as usize].pid)
                };
                self.call_sink(slot, generation, ProcessEvent::Started { pid });
                if let Some(status) = ended {
                    self.call_sink(slot, generation, ProcessEvent::Exited(status));
                    self.handle_main_exit(slot, &path, generation);
                }
            }
            LocalEvent::StageFinished(slot, generation, outcome) => {
                self.handle_stage_outcome(slot, generation, outcome);
                self.resume_deferred_exits();
            }
            LocalEvent::StopCommandFinished(path, generation) => {
                let slot = self.lock().find(&path, Role::Main);
                if let Some(slot) = slot {
                    self.handle_main_exit(slot, &path, generation);
                }
            }
            LocalEvent::Launch(launch) => self.launch(launch),
            LocalEvent::Prepared(path, generation, role, file) => {
                self.resume_prepared_start(&path, generation, role, file)
            }
            LocalEvent::Call(done) => done(),
        }
    }
}
