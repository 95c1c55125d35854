//! Tests the command line as an operator uses it: the output and exit code of each command.

mod acting;
mod asking;
mod causes;
mod code;
mod conditions;
mod control_sequences;
mod detached;
mod failed_queries;
mod first_day;
mod fixture;
mod guarantees;
mod habits;
mod help;
mod init;
mod instances;
mod logs;
mod options;
pub mod overhead;
mod projects;
mod readme;
mod refusing;
mod secrets;
mod several;
mod transcripts;
mod tutorial;
mod verdicts;

use fixture::{TREE, check};
