//! Events: their kinds and texts, and how they are stored in memory and in the history.
//!
//! `FactLine` stores an event as a kind, a sentence and a JSON map. Logic reads its data only as
//! the private enum `EventData` (`host/record/events/typed.rs`). One declaration gives both its
//! encoder, `FactLine::new`, and its decoder, `FactLine::event` (`codec.rs`). The decoder fills in
//! what earlier releases did not record (`codec/sentences.rs`).
//!
//! | Question | Owner |
//! |---|---|
//! | Why is this child in its state, and what is wanted of it? | `runtime/status/annotations.rs` and `runtime/status/rows.rs`. The dispatcher records each new answer in the event, and `server/control/offline/rows.rs` reads it back when no daemon runs. `runtime/status/last_rows.rs` stores the answers whose events are rotated away. |
//! | What does this child wait for? | `Engine::wait_of` in `engine/ordering/declared.rs`, for starts, jobs, health checks and rows |
//! | Was this exit a failure? | `End::failure` in `host/record/events/meaning.rs` |
//! | Why was this child restarted? | The engine's `RestartReason`. Only `host/record/events/codec.rs` knows how an event stores it as numbers. |
//! | What would a crash or a command lead to? | `engine/forecast`, which plays it on a copy of the engine. The dispatcher only makes the copy (`runtime/dispatcher/impact.rs`). |
//! | What is the root cause? | `host/record/analysis/condition/roots.rs`, for conditions, problems, verdicts and refusals |

pub(super) mod codec;
pub(super) mod event_store;
pub mod external;
pub mod fact;
pub mod history;
pub mod history_tail;
pub mod kinds;
pub mod meaning;
pub mod other_histories;
pub(super) mod packed;
pub(crate) mod recent;
pub mod steady;
pub mod typed;
