//! Services survive the death or replacement of the daemon and the keeper. These tests need only sh
//! and Python.

mod adoption;
mod bad_day;
mod console;
pub mod damage;
mod environment;
mod keeper_death;
mod keeper_kills;
mod kills;
mod stop_requests;
mod survival;
mod upgrade;
