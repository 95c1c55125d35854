//! Saves how to stop a generation if the program that embeds the tree dies. See [`last_stop`].

use woodward_host::os::keeper::last_stop::{self, StopInstructions};
use woodward_host::record::events::kinds::EventKind;

use super::WorkerState;
use crate::worker::WorkerEvent;

impl WorkerState {
    /// Saves the instructions, with the `after_stop` hooks from index `first_hook` on.
    pub(super) fn save_stop_instructions(&self, first_hook: usize) {
        let Some(state) = self.context.tasks.directory() else { return };
        let plan = self.plan();
        if plan.task {
            return;
        }

        let mut saved =
            StopInstructions::new(&self.child.path, self.generation.0, &plan, self.shutdown());
        saved.hooks.drain(..first_hook.min(plan.after_stop.len()));
        for (name, value) in self.identity_variables() {
            saved.environment.retain(|(inherited, _)| inherited != name);
            saved.environment.push((name.to_owned(), value));
        }
        saved.inherit_from(self.context.os.keeper());

        if let Err(error) = saved.save(state) {
            let text = format!(
                "cannot save its stop settings, so it only gets SIGTERM if this program dies: {error}"
            );
            self.report(WorkerEvent::Note(EventKind::NotKept, text));
        }
    }

    pub(super) fn remove_stop_instructions(&self) {
        if let Some(state) = self.context.tasks.directory()
            && !self.child.plan.task
        {
            last_stop::forget(state, &self.child.path);
        }
    }
}
