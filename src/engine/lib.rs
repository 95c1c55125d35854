//! The supervision logic of woodward: OTP's `supervisor` for any number of trees, as a pure state machine.
//!
//! [`Engine::handle`] takes the current time and one input [`Event`], and appends [`Effect`]s. It accepts any
//! event in any state, and never blocks, reads a clock or does I/O. The *embedder* (the program that drives
//! the engine) carries out the effects in order and reports each outcome as another input event.
//!
//! The rules are exactly those of OTP's `supervisor`, plus the extensions that [`spec`] marks as *beyond
//! OTP*. A *plan* is the specification of a tree, and the *forest* is the set of all trees.

#![forbid(unsafe_code)]

pub mod account;
pub mod adopt;
mod apply;
mod child;
pub mod cluster;
mod decide;
mod dependencies;
pub mod difference;
mod dropped;
pub mod effect;
pub mod engine;
pub mod event;
pub mod fact;
mod final_exit;
mod forest;
mod hold;
mod incarnation;
#[doc(hidden)]
pub mod job;
mod listed;
mod node;
mod outcome;
mod paths;
mod plan;
mod queued;
mod request;
mod restart;
mod restore;
mod rolling_restart;
mod saved_stops;
pub mod spec;
mod stop;
pub mod time;
mod timers;
pub mod trace;
#[doc(hidden)]
pub mod trial;
mod uptime;
pub mod view;

pub use adopt::{Fate, Found, Saved};
pub use difference::{Outlook, Prospect};
pub use effect::{Effect, Reply};
pub use engine::Engine;
pub use event::{Apply, Event, Exit, FailedStart, Gen, Key, PathId, Reason, ReqId, Verb};
pub use fact::{ByApply, Fact, Incident, What};
/// Exported for the daemon, whose plans also contain many equal values.
#[doc(hidden)]
pub use plan::share;
#[doc(hidden)]
pub use queued::QUEUE_STALL;
pub use time::Time;
