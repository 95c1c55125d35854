//! A cluster of three hosts with real etcd and real daemons, in the bed of `tests/beds/cluster`: everything that may happen to
//! a host happens, and a witness with the one true clock says whether two of them ever worked at once.

mod alerts;
mod apply;
mod array;
mod bed;
mod commands;
mod container;
mod diagnosis;
mod engines;
mod fault;
mod guards;
mod late_hooks;
mod namespace;
mod network;
mod nodes;
mod pacemaker;
mod proof;
mod site;
mod storage;
mod store;
