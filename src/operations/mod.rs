//! Client-side operations that both the command line and the Pacemaker agent perform on a whole woodward.

pub mod detach;
pub mod is_up;
pub mod shutdown;
pub mod sweep;
