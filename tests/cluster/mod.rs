//! Cluster tests with real etcd and real daemons, most of them on the three hosts of the harness in
//! `tests/beds/cluster`. The tests inject host faults, and a witness with a single clock checks
//! whether two hosts ever ran a group at once.

mod alerts;
mod apply;
mod array;
mod arrivals;
mod bed;
mod cameras;
mod commands;
mod container;
mod diagnosis;
mod engines;
mod example;
mod external;
mod failsafe;
mod fault;
mod grid;
mod guards;
mod late_hooks;
mod namespace;
mod network;
mod node_facts;
mod nodes;
mod observatory;
mod operators;
mod pacemaker;
mod problems;
mod proof;
mod release;
mod restores;
mod saved;
mod scale;
mod shared_disks;
mod shared_sockets;
mod shutdown;
mod site;
mod slow_write;
mod storage;
mod store;
mod store_model;
mod survival;
mod unfenced_disk;
mod upgrade;
