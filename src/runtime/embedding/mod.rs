//! Tasks, and the children and subtrees that are added at run time.
//!
//! # Running inside another program
//!
//! With `embed`, a thread of the host program takes the daemon's place (`embed/running.rs`). For C
//! and C++ programs and shared objects, the keeper and the stage that sets up a sandbox are the
//! executable `woodward-keeper` (`capi/keeper.rs`, found by `host/os/keeper/keeper_file.rs`), so
//! that no code of the host runs twice. A Rust program is executed a second time instead, and a
//! constructor in the library takes over before its `main` runs (`host/os/keeper/hosted.rs`,
//! `keeper/hosted.rs`). The keeper watches the host's pidfd and its channel, and stops the services
//! however the host exits. Tasks, actors and checks run on the host's own async runtime
//! (`runtime/embedding/task.rs`), and the dispatcher never waits for them.
//!
//! The host's functions are dropped on threads of their own (`runtime/embedding/task/disposal.rs`),
//! and a check that a blocked runtime keeps from answering is inconclusive
//! (`runtime/embedding/task/polling.rs`). Once a call has sent its request, the rest of it runs on
//! the supervision thread, so cancelling it changes nothing (`embed/control.rs`).
//!
//! A run of a task is its future, its threads and its subtasks (`runtime/embedding/task/run.rs`),
//! and a start waits until the previous run is over. If the host dies, a thread in the keeper's
//! process connects in its place and carries out the stop settings that the workers have saved
//! (`host/os/keeper/last_stop.rs`). It follows the order that the engine has written down
//! beforehand (`engine/ordering/stop_stages.rs`). The host's next run waits for that keeper, and a
//! second copy of a live host is refused (`embed/directory.rs`).
//!
//! The library's threads block asynchronous signals, and the supervision thread keeps the working
//! directory of the start (`host/os/own_process/library_thread.rs`). The C layer makes its calls on
//! one such thread while the caller waits (`capi/host.rs`). A C task is a thread of its run like a
//! Rust one, and both ways to end a host go through `Running::finish` (`capi/finish.rs`).
//!
//! `embed/actor.rs` runs a user's actor as a task that returns only when the actor and its linked
//! actors (`embed/linked.rs`) are gone. `embed/mailbox.rs` lets it finish its messages at a stop. A
//! thread passes events to `tracing` (`embed/events.rs`), so a blocked subscriber cannot delay
//! supervision. woodward's own actors use `#[ractor::actor]` and `()` as their message, so they
//! compile with ractor's features `cluster` and `async-trait`.

pub mod branch;
pub mod dynamic;
pub mod task;
