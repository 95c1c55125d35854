//! Commands across hosts (`-H`), through a real sshd.

mod apply;
mod changes;
mod consoles;
mod groups;
mod logins;
mod named_files;
mod order;
mod queries;
mod rollouts;
pub mod ssh;
mod waits;

/// A tree with one service that prints a line.
const TREE: &str = "id = \"t\"\n[[child]]\nid = \"web\"\ncommand = [\"sh\", \"-c\", \"echo started $$; exec sleep 1000\"]\n";
