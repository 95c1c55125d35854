//! What the program, libwoodward, the tests, the fuzzers and the benchmarks need beyond `embed`.
//!
//! Nothing here is promised, and any release may change it. Each item is listed by name, so that
//! the compiler still finds unused code in the private modules.

use std::sync::Arc;

use tokio::sync::broadcast;

pub use crate::embed::events::EventTexts;
use crate::embed::{Builder, Control, Event, Exit};
#[cfg(feature = "program")]
pub use woodward_commands::cli::main;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed::EventData;
pub use woodward_host::record::events::typed::TreeOutcome;
pub use woodward_model::util::version::set_commit;

/// Has `builder` pass the [`Control`] to a callback before its start returns.
pub fn on_control(
    builder: Builder,
    callback: impl FnOnce(Control) + Send + Sync + 'static,
) -> Builder {
    builder.steered_by(callback)
}

/// The recorded events of an embedded tree, for libwoodward.
#[derive(Clone)]
pub struct EventLog(woodward_host::record::Record);

impl EventLog {
    /// Returns the events of the tree that `control` belongs to.
    pub fn of(control: &Control) -> EventLog {
        EventLog(control.raw_handle().record().clone())
    }

    /// Returns the events that are in memory, oldest first.
    pub fn recent(&self) -> Vec<Arc<Event>> {
        self.0.facts("")
    }

    /// Returns the last event in memory in which a tree has ended.
    pub fn last_tree_end(&self) -> Option<Arc<Event>> {
        self.recent().into_iter().rfind(|event| event.has_kind(EventKind::TreeEnded))
    }

    /// Subscribes to the events that are recorded from now on.
    pub fn follow(&self) -> broadcast::Receiver<Arc<Event>> {
        self.0.follow_facts()
    }

    /// Returns all events, including those that are only on disk.
    pub async fn history(&self) -> Vec<Event> {
        self.0.history().await
    }
}

/// Returns why a tree has ended in `event`, and the exit of the essential child that has caused it.
pub fn tree_outcome(event: &Event) -> (Option<TreeOutcome>, Option<Exit>) {
    match event.event() {
        EventData::TreeEnded { how, exit, .. } => (how, exit),
        _ => (None, None),
    }
}

/// Returns the answer of `woodward why` about a child, and its last lines of output.
pub fn why(control: &Control, path: &str) -> (String, Vec<String>) {
    let why = control.raw_handle().why(path, 0);
    let lines = why.lines.iter().map(|line| woodward_host::record::format::printable(&line.text));
    (why.answer, lines.map(|line| line.to_string()).collect())
}

#[cfg(all(feature = "program", feature = "full"))]
pub mod acs {
    pub use woodward_commands::formats::acs::{File, Input, Options, import};
}

pub mod control {
    #[cfg(feature = "full")]
    pub use woodward_server::control::routes;
    pub mod client {
        pub use woodward_server::control::client::{Client, encode};
    }
    pub mod places {
        pub use woodward_server::control::places::Host;
    }
}

#[cfg(all(feature = "program", feature = "full"))]
pub mod import {
    pub use woodward_model::import::{Asked, Imported};
    pub mod compose {
        pub use woodward_commands::formats::compose::import;
    }
}

pub mod os {
    pub use woodward_host::os::keeper::hosted::{declare_c_host, keeper_main};
    pub use woodward_host::os::own_process::library_thread::spawn_library_thread;
    pub use woodward_host::os::{
        Launch, Os, ProcessEvent, Program, Role, Scope, channel, library, members, sweep,
    };
    pub mod clock {
        pub use woodward_host::os::clock::{boottime, wall};
    }
    pub mod lease {
        pub use woodward_host::os::failover::lease::{Lease, LeaseEvent};
    }
    pub mod stage {
        pub use woodward_host::os::stage::enter;
    }
}

pub mod record {
    pub use woodward_host::record::{Places, Record};
    pub mod format {
        pub use woodward_host::record::format::{from_rfc3339, rfc3339};
    }
    pub mod kinds {
        pub use woodward_host::record::events::kinds::{KINDS, Kind, message_id};
    }
}

#[cfg(feature = "full")]
pub mod store {
    pub use woodward_server::cluster::store::{Snapshot, Store, StoreError, Watched};
    pub mod codec {
        pub use woodward_server::cluster::store::codec::{Prefix, value};
    }
    pub mod etcd {
        pub use woodward_server::cluster::store::etcd::{Etcd, Settings, User};
    }
    pub mod tls {
        pub use woodward_host::net::tls::{Files, Tls};
    }
}

pub mod tree {
    pub use woodward_model::plan::{
        Bound, Identity, KillMode, Output, Plan, Probe, Stdin, WorkerPlan, instantiate,
    };
    pub use woodward_model::tree::{Diagnostic, Files, Options, Severity, load, read};
    pub mod container {
        pub use woodward_model::plan::container::Engine;
    }
    pub mod outline {
        pub use woodward_model::plan::outline::{children, longest_stop, waves};
    }
    pub mod schema {
        pub use woodward_model::tree::schema::schema;
    }
    pub mod together {
        pub use woodward_model::plan::together::contradictions;
    }
}

#[cfg(all(feature = "program", feature = "full"))]
pub mod units {
    pub use woodward_commands::formats::units::{
        Deviates, Deviation, Mode, Options, Release, Rendering, Scope, Unit, generate, refuse,
    };
    pub mod manifest {
        pub use woodward_commands::formats::units::manifest::files;
    }
    pub mod names {
        pub use woodward_commands::formats::units::names::stem;
    }
    pub mod native {
        pub mod spelled {
            pub use woodward_commands::formats::units::native::spelled::out;
        }
    }
    pub mod read {
        pub use woodward_commands::formats::units::read::quoting::Word;
        pub use woodward_commands::formats::units::read::{Entry, Loaded, SearchPath, UnitGraph};
        pub mod import {
            pub use woodward_commands::formats::units::read::import::{Imported, group, import};
        }
        pub mod keys {
            pub use woodward_commands::formats::units::read::keys::{check, known};
        }
        pub mod lint {
            pub use woodward_commands::formats::units::read::lint::{all, lint};
        }
    }
    pub mod readiness {
        pub use woodward_commands::formats::units::readiness::lines;
    }
    pub mod service {
        pub use woodward_commands::formats::units::service::lines;
    }
    pub mod template {
        pub use woodward_commands::formats::units::template::instances;
    }
}
