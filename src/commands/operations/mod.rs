//! Client-side operations that both the command line and the Pacemaker agent perform on a whole
//! woodward.

#[cfg(feature = "full")]
pub(crate) mod detach;
#[cfg(feature = "full")]
mod diagnosis;
pub(crate) mod is_up;
pub(crate) mod own_wait;
#[cfg(feature = "full")]
pub(crate) mod shutdown;
#[cfg(feature = "full")]
pub(crate) mod sweep;
pub(crate) mod verdicts;
pub(crate) mod wait;
mod wait_messages;
