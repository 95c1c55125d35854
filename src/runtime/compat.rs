//! The names of version 0.1, for programs that were written against it.

use std::sync::Arc;

use super::faults::{FaultError, Faults};
use super::hosts::groups::Token;
use super::{Handle, ServiceAction, ServiceActionError, Who};
use crate::os::Members;

pub use super::KernelConfig as Surroundings;
pub use super::apply as reload;
pub use super::embedding::task;
pub use super::hosts::groups;
pub use super::plans::{set, values};
pub use super::recovery::applied;
pub use super::{ServiceAction as Nudge, ServiceActionError as NudgeError};

impl Handle {
    /// The name of [`Handle::act`] in version 0.1.
    #[doc(hidden)]
    pub async fn nudge(
        &self,
        path: &str,
        action: ServiceAction,
        who: Who,
    ) -> Result<(), ServiceActionError> {
        self.act(path, action, who).await
    }

    /// The name of [`Handle::activate`] in version 0.1.
    #[doc(hidden)]
    pub fn plant(&self, group: &Arc<str>, token: Token) {
        self.activate(group, token);
    }

    /// The name of [`Handle::deactivate`] in version 0.1.
    #[doc(hidden)]
    pub fn uproot(&self, group: &Arc<str>, epoch: u64, kill: bool) {
        self.deactivate(group, epoch, kill);
    }
}

impl Faults {
    /// The name of [`Faults::processes`] in version 0.1.
    #[doc(hidden)]
    pub fn census(&self) -> Result<Option<Vec<Members>>, FaultError> {
        self.processes()
    }
}
