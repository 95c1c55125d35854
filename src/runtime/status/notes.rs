//! The notes that `status` prints about the daemon's services as a whole.

use crate::Handle;

/// The number of services that a note names.
const MAX_NAMED: usize = 5;

impl Handle {
    /// Returns one note about all running services whose limits are not enforced, if there are any.
    pub fn unenforced_limits_note(&self) -> Option<String> {
        let mut unenforced = self.os.unenforced_limits();
        if unenforced.is_empty() {
            return None;
        }

        let view = self.states();
        unenforced.retain(|path, _| view.row(path).is_some_and(|row| row.pid.is_some()));
        let named: Vec<String> = unenforced
            .iter()
            .take(MAX_NAMED)
            .map(|(path, keys)| format!("{path} ({})", keys.join(", ")))
            .collect();
        let services = match unenforced.len() {
            0 => return None,
            1..=MAX_NAMED => named.join(", "),
            count => format!("{} and {} more", named.join(", "), count - MAX_NAMED),
        };
        Some(format!(
            "resource limits are not enforced for {services}: {}",
            self.os.why_limits_are_unenforced()
        ))
    }
}
