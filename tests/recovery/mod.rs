//! Services survive the death or replacement of the daemon and the keeper. These tests need only sh and Python.

mod bad_day;
mod console;
mod damage;
pub mod keeper_death;
mod kills;
mod survival;
mod upgrade;
