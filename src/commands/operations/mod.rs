//! Client-side operations that both the command line and the Pacemaker agent perform on a whole
//! woodward.

#[cfg(feature = "full")]
pub mod detach;
#[cfg(feature = "full")]
mod diagnosis;
pub mod is_up;
pub(crate) mod own_wait;
#[cfg(feature = "full")]
pub mod shutdown;
#[cfg(feature = "full")]
pub mod sweep;
pub(crate) mod verdicts;
pub(crate) mod wait;
mod wait_messages;
