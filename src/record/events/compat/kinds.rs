//! The public enum of event kinds. It was released with version 0.1 and cannot gain variants, so
//! woodward itself uses [`EventKind`].

use crate::record::events::kinds::EventKind;

macro_rules! released {
    ($($variant:ident)*) => {
        /// The kind of an event. [`crate::record::events::kinds::find`] describes each kind.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum FactKind {
            $(#[doc = concat!("The kind whose name is `", stringify!($variant), "` in snake_case.")] $variant,)*
            /// A kind that has no variant, because it was added later or was recorded by another
            /// version.
            Other(String),
        }

        impl FactKind {
            /// Returns the name that appears in recorded events.
            pub fn name(&self) -> &str {
                match self {
                    $(FactKind::$variant => EventKind::$variant.name(),)*
                    FactKind::Other(name) => name,
                }
            }
        }

        impl From<&str> for FactKind {
            fn from(name: &str) -> FactKind {
                match EventKind::named(name) {
                    $(EventKind::$variant => FactKind::$variant,)*
                    _ => FactKind::Other(name.to_owned()),
                }
            }
        }
    };
}

released! {
    Adopted Applied ApplyRefused Asked AutoShutdown Backoff BackgroundKilled Blocked Chaos ClockSet
    ClusterJoined ConsoleAttached ConsoleDetached ConsoleInput ConsoleLost DaemonStarted Declined
    DependentsSkipped DependentsStopped DependentsStopping Done DraggedAlong Ended EventsSkipped Evicted
    ExecFinished ExecStarted MoveRefused FailbackWaits GroupActive GroupBroken GroupDown GroupGiven
    GroupStarting GroupStopping GroupStuck Held HistoryBack HistoryLost CoreDump Evidence Saved HookFailed
    JobDue JobFailed JobMissed JobReplaced JobSkipped JournalBack JournalLost KeptAgain KeeperFallback
    KernelFailed Killed KillsLate LeftoversKilled LimitsMissing LimitExceeded MainProcess Maintenance
    NameTaken NoStream NetworkMended NodeBack FenceAgent NodeStaysOff NodeDead NodeFenced NotKept OutputBack
    OutOfMemory OutputLost Parked ProviderBack ProviderLost Ready Released Reloaded ReportChildTerminated
    ReportShutdownError ReportStartError Restart RestartedByApply Rests Resumed SettingsRefused Sick Signal
    Signalled StartFailed Started StartedByApply StartedByHand Starting Starved StoppedByApply StoppedByHand
    Stopping StoreAway StoreBack StoreOlder StoreRefused Stranger Stuck Suspended TermOver TreeEnded Unguarded
    WorkerFailed
}
