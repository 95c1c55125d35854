//! Features that need root, such as other users, cgroups, namespaces and mounts.

mod sandbox;
