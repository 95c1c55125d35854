//! Runs trees under Pacemaker: an existing Pacemaker cluster carries out a tree's `[failover]`
//! table.
//!
//! ```text
//! plan ─ config: resources, constraints ─ write: crm, pcs, cib    woodward pacemaker generate
//! crm_mon ─ status ─► the same cluster status as with etcd        woodward cluster status, why, what-if
//! operator's request ─ commands ─► crm_resource, crm_attribute    woodward cluster move, drain, maintenance
//! ```
//!
//! A tree is one Pacemaker resource. woodward controls the order inside the tree. Pacemaker decides
//! where the tree runs and which nodes are fenced.

pub(crate) mod agent;
pub(crate) mod commands;
pub(crate) mod config;
pub(crate) mod status;
pub(crate) mod tools;
pub(crate) mod write;

/// The name of woodward's OCF resource agent.
pub(crate) const AGENT: &str = "ocf:woodward:tree";
