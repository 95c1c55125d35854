//! The sandbox keys of a service, and `harden = "strict"`, which sets all of them.

use std::path::PathBuf;

/// The sandbox restrictions of a service. They also apply to its hooks, probes and stop command.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Sandbox {
    /// Whether `execve` is prevented from granting new privileges.
    pub no_new_privileges: bool,
    /// The only capabilities that the service may have, by number. `None` leaves the capabilities
    /// unchanged.
    pub capabilities: Option<Vec<u8>>,
    /// Whether the service has its own `/tmp` and `/var/tmp`, which are empty at each start.
    pub private_tmp: bool,
    /// The paths below which the service cannot write.
    pub read_only_paths: Vec<PathBuf>,
    /// With `harden = "strict"`, the only paths that stay writable. That mode also hides most
    /// devices and protects the kernel's settings.
    pub strict: Option<Vec<PathBuf>>,
}

/// The names of the capabilities, indexed by number.
pub const CAPABILITIES: &[&str] = &[
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_DAC_READ_SEARCH",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_SETGID",
    "CAP_SETUID",
    "CAP_SETPCAP",
    "CAP_LINUX_IMMUTABLE",
    "CAP_NET_BIND_SERVICE",
    "CAP_NET_BROADCAST",
    "CAP_NET_ADMIN",
    "CAP_NET_RAW",
    "CAP_IPC_LOCK",
    "CAP_IPC_OWNER",
    "CAP_SYS_MODULE",
    "CAP_SYS_RAWIO",
    "CAP_SYS_CHROOT",
    "CAP_SYS_PTRACE",
    "CAP_SYS_PACCT",
    "CAP_SYS_ADMIN",
    "CAP_SYS_BOOT",
    "CAP_SYS_NICE",
    "CAP_SYS_RESOURCE",
    "CAP_SYS_TIME",
    "CAP_SYS_TTY_CONFIG",
    "CAP_MKNOD",
    "CAP_LEASE",
    "CAP_AUDIT_WRITE",
    "CAP_AUDIT_CONTROL",
    "CAP_SETFCAP",
    "CAP_MAC_OVERRIDE",
    "CAP_MAC_ADMIN",
    "CAP_SYSLOG",
    "CAP_WAKE_ALARM",
    "CAP_BLOCK_SUSPEND",
    "CAP_AUDIT_READ",
    "CAP_PERFMON",
    "CAP_BPF",
    "CAP_CHECKPOINT_RESTORE",
];

impl Sandbox {
    /// Returns whether no restriction is set.
    pub fn is_none(&self) -> bool {
        *self == Sandbox::default()
    }

    /// Returns whether the restrictions can only be enforced with a mount namespace.
    pub fn needs_mounts(&self) -> bool {
        self.private_tmp || self.strict.is_some()
    }
}
