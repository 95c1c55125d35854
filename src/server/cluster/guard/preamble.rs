//! The handshake at the start of a connection through the guard proxy.
//!
//! ```text
//! client  WOODWARD/1 acs 812\n           the group and its epoch (FENCING_TOKEN)
//! proxy   WOODWARD/1 ok\n                from here on, all data is forwarded in both directions
//!    or   WOODWARD/1 refused: WHY\n      and the connection is closed
//! ```
//!
//! Both lines are ASCII and at most [`MAX_LINE`] bytes long. The client may send data without
//! waiting for the response.

/// The maximum length of a line in bytes, including the newline.
pub(super) const MAX_LINE: usize = 256;
/// The name and version of the protocol.
const PROTOCOL: &str = "WOODWARD/1";

/// The client's first line, which names its group and fencing token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Preamble {
    pub group: String,
    pub epoch: u64,
}

impl Preamble {
    /// Formats the preamble as a line, including the newline.
    pub fn line(&self) -> String {
        format!("{PROTOCOL} {} {}\n", self.group, self.epoch)
    }

    /// Parses a line without its newline.
    pub fn parse(line: &[u8]) -> Option<Preamble> {
        let line = std::str::from_utf8(line).ok()?;
        let mut fields = line.strip_suffix('\r').unwrap_or(line).split(' ');
        let (mark, group, epoch) = (fields.next()?, fields.next()?, fields.next()?);
        // Only plain digits are accepted, not forms such as `+5`.
        let digits = epoch.bytes().all(|b| b.is_ascii_digit());
        let is_valid = mark == PROTOCOL && is_name(group) && digits && fields.next().is_none();
        if !is_valid {
            return None;
        }
        Some(Preamble { group: group.to_owned(), epoch: epoch.parse().ok()? })
    }
}

/// Formats the proxy's response. `refused` is the reason for a refusal.
pub(super) fn format_response(refused: Option<&str>) -> String {
    match refused {
        None => format!("{PROTOCOL} ok\n"),
        Some(why) => {
            let why: String = why.chars().filter(|c| !c.is_control()).take(MAX_LINE / 2).collect();
            format!("{PROTOCOL} refused: {why}\n")
        }
    }
}

/// Parses the proxy's response without its newline. The error is the reason for the refusal.
pub(super) fn parse_response(line: &str) -> Result<(), String> {
    match line.strip_prefix(PROTOCOL).map(str::trim) {
        Some("ok") => Ok(()),
        Some(text) => Err(text.strip_prefix("refused: ").unwrap_or(text).to_owned()),
        None => Err(format!("it is not a `woodward guard proxy`: it sent {line:?}")),
    }
}

/// Returns whether `group` is a valid name in the protocol.
pub(super) fn is_name(group: &str) -> bool {
    !group.is_empty() && group.len() <= 128 && group.bytes().all(|b| b.is_ascii_graphic())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preamble_and_response_round_trip() {
        let one = Preamble { group: "acs-1.main".into(), epoch: u64::MAX };
        assert_eq!(Preamble::parse(one.line().trim_end().as_bytes()), Some(one));
        assert_eq!(parse_response(format_response(None).trim_end()), Ok(()));
        assert_eq!(
            parse_response(format_response(Some("too\nold")).trim_end()),
            Err("tooold".to_owned())
        );
        assert!(parse_response("220 mail.example ESMTP").is_err());
    }

    #[test]
    fn malformed_preambles_are_rejected() {
        for line in [
            "",
            "WOODWARD/1",
            "WOODWARD/1 acs",
            "WOODWARD/1 acs x",
            "WOODWARD/1 acs -1",
            "WOODWARD/1 acs +1",
        ] {
            assert_eq!(Preamble::parse(line.as_bytes()), None, "{line}");
        }
        for line in [
            "WOODWARD/2 acs 1",
            "WOODWARD/1  1",
            "WOODWARD/1 acs 1 2",
            "WOODWARD/1 acs 99999999999999999999",
        ] {
            assert_eq!(Preamble::parse(line.as_bytes()), None, "{line}");
        }
        assert_eq!(Preamble::parse(b"\xff\xfe"), None);
    }
}
