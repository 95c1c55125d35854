//! The parsers of [`crate::util::values::quantities`] with the signatures of version 0.1, in which
//! errors are strings.

use std::time::Duration;

pub use crate::util::values::durations::show;
use crate::util::values::quantities;
pub use crate::util::values::quantities::{exit_code, show_size, signal_name, signal_names};

/// Calls [`quantities::duration`].
pub fn duration(text: &str) -> Result<Duration, String> {
    Ok(quantities::duration(text)?)
}

/// Calls [`quantities::size`].
pub fn size(text: &str) -> Result<u64, String> {
    Ok(quantities::size(text)?)
}

/// Calls [`quantities::share`].
pub fn share(text: &str) -> Result<u8, String> {
    Ok(quantities::share(text)?)
}

/// Calls [`quantities::percent`].
pub fn percent(text: &str) -> Result<u64, String> {
    Ok(quantities::percent(text)?)
}

/// Calls [`quantities::octal`].
pub fn octal(text: &str) -> Result<u32, String> {
    Ok(quantities::octal(text)?)
}

/// Calls [`quantities::signal`].
pub fn signal(text: &str) -> Result<i32, String> {
    Ok(quantities::signal(text)?)
}

/// Calls [`quantities::rlimit`].
pub fn rlimit(text: &str) -> Result<(u64, u64), String> {
    Ok(quantities::rlimit(text)?)
}

/// Formats a duration approximately: `0.7s`, `30s`, `6m30s`.
pub fn show_about(duration: Duration) -> String {
    if duration < Duration::from_secs(10) && duration.subsec_millis() >= 50 {
        return format!("{:.1}s", duration.as_secs_f64());
    }
    show(Duration::from_secs(duration.as_secs_f64().round() as u64))
}
