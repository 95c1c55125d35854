//! Parses and formats signal names. It accepts the spellings of shells, systemd, Docker and
//! woodward's own output.

use std::str::FromStr;

use nix::sys::signal::Signal;

use super::nearest;
use super::quantities::Misread;

/// Alternative signal names, each with its standard name.
const ALIASES: &[(&str, &str)] =
    &[("CLD", "CHLD"), ("IOT", "ABRT"), ("POLL", "IO"), ("UNUSED", "SYS")];

/// The number of SIGRTMIN as shells, systemd and container runtimes define it, regardless of how
/// many signals this C library reserves.
pub const SIGRTMIN: i32 = 34;

/// Parses a signal such as `"SIGTERM"`, `"term"`, `"15"`, `"SIGRTMIN+3"` or `"signal 40"`, and
/// returns its number.
pub fn signal(text: &str) -> Result<i32, Misread> {
    let upper = text.trim().to_uppercase();
    let number = upper
        .strip_prefix("SIGNAL ")
        .or_else(|| upper.strip_prefix("SIG"))
        .unwrap_or(&upper)
        .trim();
    if let Ok(number) = number.parse::<i32>() {
        let fits = (1..=nix::libc::SIGRTMAX()).contains(&number) && signal_exists(number);
        return if fits {
            Ok(number)
        } else {
            Err(Misread::new(format!("there is no signal {number}")))
        };
    }
    let name = upper.strip_prefix("SIG").unwrap_or(&upper);
    if let Some(number) = parse_real_time(name) {
        return Ok(number);
    }
    let name = ALIASES.iter().find(|(alias, _)| *alias == name).map_or(name, |(_, name)| name);
    let full = format!("SIG{name}");
    Signal::from_str(&full).map(|signal| signal as i32).map_err(|_| {
        Misread::new(format!("unknown signal \"{text}\"")).instead(nearest(&full, signal_names()))
    })
}

/// Returns `false` for the numbers between the standard and the real-time signals, which the C
/// library reserves.
fn signal_exists(number: i32) -> bool {
    Signal::try_from(number).is_ok() || number >= SIGRTMIN
}

/// Parses the name of a real-time signal, such as `RTMIN`, `RTMIN+3` or `RTMAX-1`.
fn parse_real_time(name: &str) -> Option<i32> {
    let least = SIGRTMIN;
    let most = nix::libc::SIGRTMAX();
    let steps = |rest: &str, sign: char| match rest.trim() {
        "" => Some(0),
        rest => rest.strip_prefix(sign)?.trim().parse::<u8>().ok().map(i32::from),
    };
    let number = match (name.strip_prefix("RTMIN"), name.strip_prefix("RTMAX")) {
        (Some(rest), _) => least + steps(rest, '+')?,
        (_, Some(rest)) => most - steps(rest, '-')?,
        _ => return None,
    };
    (least..=most).contains(&number).then_some(number)
}

/// Returns the name of a signal in a form that [`signal`] accepts.
pub fn signal_name(number: i32) -> String {
    match Signal::try_from(number) {
        Ok(signal) => signal.as_str().to_owned(),
        Err(_) if number == SIGRTMIN => "SIGRTMIN".to_owned(),
        Err(_) if (SIGRTMIN..=nix::libc::SIGRTMAX()).contains(&number) => {
            format!("SIGRTMIN+{}", number - SIGRTMIN)
        }
        Err(_) => format!("signal {number}"),
    }
}

/// Returns the names of all standard signals.
pub fn signal_names() -> impl Iterator<Item = &'static str> {
    Signal::iterator().map(Signal::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_a_signal_is_parsed() {
        for text in ["SIGTERM", "TERM", "term", "sigterm", "15", "SIG15", " TERM "] {
            assert_eq!(signal(text), Ok(15), "{text}");
        }
        for text in ["SIGRTMIN+3", "RTMIN+3", "rtmin + 3", "signal 37"] {
            assert_eq!(signal(text), Ok(37), "{text}");
        }
        assert_eq!(signal("SIGCLD"), signal("SIGCHLD"));
        for text in ["", "0", "-9", "65", "32", "NONE", "SIGRTMIN+99", "RTMIN+", "SIGSIGTERM"] {
            assert!(signal(text).is_err(), "{text}");
        }
        assert_eq!(signal("SIGTREM").unwrap_err().instead.as_deref(), Some("SIGTERM"));
    }

    #[test]
    fn every_printed_signal_name_can_be_parsed_again() {
        for number in (1..=nix::libc::SIGRTMAX()).filter(|number| signal_exists(*number)) {
            assert_eq!(signal(&signal_name(number)), Ok(number));
            assert_eq!(signal(&format!("signal {number}")), Ok(number));
        }
    }
}
