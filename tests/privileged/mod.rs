//! Features that need root, such as other users, cgroups, namespaces and mounts.

mod control_socket;
mod disks;
mod exposure;
mod hung_mount;
mod installer;
mod links;
mod mount_children;
pub(crate) mod mount_points;
mod notify;
mod sandbox;
mod users;
