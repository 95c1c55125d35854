//! Connects an operator to a service's terminal, or to a command in its environment.

pub(super) mod console;
pub(super) mod operator;
