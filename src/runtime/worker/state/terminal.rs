//! Opens, adopts and closes the terminal of a service that has a console, and types its
//! `stop.input`.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use woodward_host::os::channels::terminal::Pty;
use woodward_host::os::{Role, Scope};
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::format;
use woodward_model::util::values::encoding;

use super::{Outcome, WorkerState};
use crate::access::console::OpenTerminal;
use crate::worker::WorkerEvent;

impl WorkerState {
    /// Creates the terminal for the next main process, and returns the process's end of it.
    pub(super) fn open_terminal(&self) -> io::Result<Arc<OwnedFd>> {
        let console = self.context.consoles.open(&self.child.path);
        let pty = Pty::new(console.size())?;
        let terminal =
            OpenTerminal::new(console, pty, self.generation.0, self.log_pipe().as_deref())?;
        self.context.os.keep(&self.terminal_name(), terminal.pty().master.fd().clone());
        let slave = terminal.pty().slave.clone();
        self.lock().rare().terminal = Some(terminal);
        Ok(slave)
    }

    /// Resumes reading the terminal that the keeper has held since an earlier daemon created it.
    pub(super) fn adopt_terminal(&self) {
        let adopted = self.context.os.kept(&self.terminal_name()).map(|master| {
            let console = self.context.consoles.open(&self.child.path);
            OpenTerminal::new(
                console,
                Pty::from_master(master)?,
                self.generation.0,
                self.log_pipe().as_deref(),
            )
        });
        let why = match adopted {
            Some(Ok(terminal)) => {
                self.lock().rare().terminal = Some(terminal);
                return;
            }
            Some(Err(error)) => format!("cannot read its terminal: {error}"),
            None if self.pid().is_some() && self.child.plan.console.is_some() => {
                "its terminal was closed when the keeper died".to_owned()
            }
            None => return,
        };
        self.report(WorkerEvent::Note(
            EventKind::ConsoleLost,
            format!("{why}; restart the service to get a new terminal"),
        ));
    }

    /// Logs the last output of a terminal and closes it. Does nothing for a service without a
    /// console.
    pub(super) fn close_terminal(&self) {
        let mut progress = self.lock();
        let Some(terminal) = progress.rare.as_mut().and_then(|rare| rare.terminal.take()) else {
            return;
        };
        let path = &self.child.path;
        let notice = match &progress.outcome {
            Some(Outcome::Failed(why)) => format!("cannot start {path}: {}", why.text),
            Some(Outcome::Ended(exit)) => format!("{path} has exited: {}", format::exit(*exit)),
            None => format!("{path} has exited"),
        };
        drop(progress);
        terminal.close(self.child.stream.as_ref(), notice);
        self.context.os.drop_kept(&self.terminal_name());
    }

    /// Types the service's `stop.input`, and returns whether it did. The stop signal follows after
    /// half of the stop timeout, so that a service which ignores its input can still exit in
    /// order.
    pub(super) fn type_stop_input(self: &Arc<WorkerState>) -> bool {
        let plan = self.plan();
        let Some(input) = plan.stop_input() else { return false };
        let is_typed = {
            let progress = self.lock();
            let terminal = progress.rare.as_ref().and_then(|rare| rare.terminal.as_ref());
            terminal.is_some_and(|terminal| terminal.type_stop_input(&encoding::to_bytes(input)))
        };
        if !is_typed {
            return false;
        }
        // A paused service could not read its input.
        self.context.os.signal(
            &self.child.path,
            self.generation.0,
            Role::Main,
            libc::SIGCONT,
            Scope::Main,
        );
        self.report(WorkerEvent::StopInputTyped);
        let granted = self.lock().rare().granted_stop_time;
        self.signal_after(granted.or(self.child.shutdown).map(|time| time / 2));
        true
    }

    /// Notes the timeout of the coming stop, which can be shorter than `shutdown`. The signal that
    /// follows `stop.input` must still come before the kill.
    pub(crate) fn grant_stop_time(&self, within: Option<std::time::Duration>) {
        if self.plan().stop_input().is_some() {
            self.lock().rare().granted_stop_time = within;
        }
    }

    fn terminal_name(&self) -> String {
        format!("console {}", self.child.path)
    }
}
