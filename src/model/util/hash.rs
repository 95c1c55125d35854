//! Hash maps for the paths and numbers that are looked up for every event.
//!
//! A restart makes about sixty lookups, and the standard hash function costs more than the rest of
//! each one. This function is seeded too, but it is not designed to withstand an attacker. Keys
//! that come from the network belong in a standard map.

pub type FastMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::RandomState>;
