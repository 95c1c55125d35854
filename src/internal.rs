//! What the program, libwoodward, the tests, the fuzzers and the benchmarks need beyond `embed`.
//!
//! Nothing here is promised, and any release may change it. Each item is listed by name, so that
//! the compiler still finds unused code in the private modules.

use std::sync::Arc;

use tokio::sync::broadcast;

#[cfg(feature = "program")]
pub use crate::cli::main;
pub use crate::embed::events::EventTexts;
use crate::embed::{Builder, Control, Event, Exit};
use crate::record::events::kinds::EventKind;
use crate::record::events::typed::EventData;
pub use crate::record::events::typed::TreeOutcome;
pub use crate::util::version::set_commit;

/// Has `builder` pass the [`Control`] to a callback before its start returns.
pub fn on_control(
    builder: Builder,
    callback: impl FnOnce(Control) + Send + Sync + 'static,
) -> Builder {
    builder.steered_by(callback)
}

/// The recorded events of an embedded tree, for libwoodward.
#[derive(Clone)]
pub struct EventLog(crate::record::Record);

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
    let lines = why.lines.iter().map(|line| crate::record::format::printable(&line.text));
    (why.answer, lines.map(|line| line.to_string()).collect())
}

#[cfg(feature = "full")]
pub mod acs {
    pub use crate::import::acs::{File, Input, Options, import};
}

pub mod control {
    #[cfg(feature = "full")]
    pub use crate::control::routes;
    pub mod client {
        pub use crate::control::client::{Client, encode};
    }
    pub mod places {
        pub use crate::control::places::Host;
    }
}

#[cfg(all(feature = "full", any(test, fuzzing)))]
pub mod fuzz {
    pub use crate::fuzz::*;
}

#[cfg(feature = "full")]
pub mod import {
    pub use crate::import::{Asked, Imported};
    pub mod compose {
        pub use crate::import::compose::import;
    }
}

pub mod os {
    pub use crate::os::keeper::hosted::{declare_c_host, keeper_main};
    pub use crate::os::own_process::library_thread::spawn_library_thread;
    pub use crate::os::{
        Launch, Os, ProcessEvent, Program, Role, Scope, channel, library, members, sweep,
    };
    pub mod clock {
        pub use crate::os::clock::{boottime, wall};
    }
    pub mod lease {
        pub use crate::os::failover::lease::{Lease, LeaseEvent};
    }
    pub mod stage {
        pub use crate::os::stage::enter;
    }
}

pub mod record {
    pub use crate::record::{Places, Record};
    pub mod format {
        pub use crate::record::format::{from_rfc3339, rfc3339};
    }
    pub mod kinds {
        pub use crate::record::events::kinds::{KINDS, Kind, message_id};
    }
}

#[cfg(feature = "full")]
pub mod store {
    pub use crate::cluster::store::{Snapshot, Store, StoreError, Watched};
    pub mod codec {
        pub use crate::cluster::store::codec::{Prefix, value};
    }
    pub mod etcd {
        pub use crate::cluster::store::etcd::{Etcd, Settings, User};
    }
    pub mod tls {
        pub use crate::net::tls::{Files, Tls};
    }
}

pub mod tree {
    pub use crate::plan::{
        Bound, Identity, KillMode, Output, Plan, Probe, Stdin, WorkerPlan, instantiate,
    };
    pub use crate::tree::{Diagnostic, Files, Options, Severity, load, read};
    pub mod container {
        pub use crate::plan::container::Engine;
    }
    pub mod outline {
        pub use crate::plan::outline::{children, longest_stop, waves};
    }
    pub mod schema {
        pub use crate::tree::schema::schema;
    }
    pub mod together {
        pub use crate::plan::together::contradictions;
    }
}

#[cfg(feature = "full")]
pub mod units {
    pub use crate::units::{
        Deviates, Deviation, Mode, Options, Release, Rendering, Scope, Unit, generate, refuse,
    };
    pub mod manifest {
        pub use crate::units::manifest::files;
    }
    pub mod names {
        pub use crate::units::names::stem;
    }
    pub mod native {
        pub mod spelled {
            pub use crate::units::native::spelled::out;
        }
    }
    pub mod read {
        pub use crate::units::read::quoting::Word;
        pub use crate::units::read::{Entry, Loaded, SearchPath, UnitGraph};
        pub mod import {
            pub use crate::units::read::import::{Imported, group, import};
        }
        pub mod keys {
            pub use crate::units::read::keys::{check, known};
        }
        pub mod lint {
            pub use crate::units::read::lint::{all, lint};
        }
    }
    pub mod readiness {
        pub use crate::units::readiness::lines;
    }
    pub mod service {
        pub use crate::units::service::lines;
    }
    pub mod template {
        pub use crate::units::template::instances;
    }
}
