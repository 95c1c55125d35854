//! Formats an alert as an email for operators and as JSON for webhooks.

use std::borrow::Cow;

use serde_json::{Value, json};
use woodward_host::record::analysis::problems::Severity;
use woodward_host::record::format::rfc3339;
use woodward_model::util::terminal::inert;

/// The longest line of an email in bytes, according to RFC 5322.
const MAX_LINE: usize = 998;

/// What is known about the end of an [`Alert`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AlertResolution {
    /// It is a single event that has no end.
    Once,
    /// It lasts, and is renewed until it is over.
    Lasting,
    /// It lasts, but may not be renewed, for example because the daemon exits.
    Unattended,
    Over,
}

/// One problem, for a receiver such as Alertmanager that keeps a state for each. Its kind, path and
/// severity identify it on its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Alert {
    pub kind: String,
    /// The service, tree or failover group. It is empty for a problem of the whole host.
    pub path: String,
    /// The name of the cluster, for a problem of the cluster.
    pub cluster: Option<String>,
    pub summary: String,
    /// What an operator should do.
    pub description: String,
    pub runbook: Option<String>,
    /// The start of the problem, in milliseconds since 1970.
    pub since: u64,
    pub severity: Severity,
    pub resolution: AlertResolution,
}

/// One alert message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Notification {
    /// The subject, on a single line.
    pub subject: String,
    /// The kind of the event that caused the alert, such as `parked`.
    pub kind: String,
    /// The body, as pairs of a label and its text.
    pub rows: Vec<(&'static str, String)>,
    /// The severity of the news that the subject names.
    pub severity: Severity,
    /// The number of earlier messages that could not be delivered.
    pub lost: u64,
    /// Additional JSON fields for the webhook.
    pub fields: Value,
    /// The problems that have ended or are open.
    pub alerts: Vec<Alert>,
}

impl Notification {
    /// Returns the message of `woodward test-alert`.
    pub(super) fn test(node: &str, operator: &str, at: u64) -> Notification {
        let kind = "test".to_owned();
        let summary = format!("{operator} is testing the alerts of {node}");
        let rows = vec![
            ("What", summary.clone()),
            ("Do", "No action is needed.".to_owned()),
            ("When", format!("{} (reported by {node})", rfc3339(at))),
        ];
        let alert = Alert {
            kind: kind.clone(),
            path: String::new(),
            cluster: None,
            summary,
            description: "No action is needed.".to_owned(),
            runbook: None,
            since: at,
            severity: Severity::Info,
            resolution: AlertResolution::Once,
        };

        Notification {
            subject: one_line(&format!("[woodward {node}] test alert")),
            kind,
            severity: alert.severity,
            rows,
            fields: json!({ "node": node, "path": "", "at": at, "events": 1 }),
            alerts: vec![alert],
            ..Notification::default()
        }
    }

    /// Returns the email with its headers, as `sendmail -t` expects it.
    pub(crate) fn to_email(&self, to: &[String], from: Option<&str>) -> String {
        let mut text = format!(
            "To: {}\n",
            to.iter().map(|to| encode_address(to)).collect::<Vec<_>>().join(", ")
        );
        if let Some(from) = from {
            text += &format!("From: {}\n", encode_address(from));
        }
        text += &format!("Subject: {}\n", encode_header(&one_line(&self.subject)));
        text += "Auto-Submitted: auto-generated\nMIME-Version: 1.0\n";
        text += "Content-Type: text/plain; charset=utf-8\n";

        // A relay need not accept other bytes than ASCII, or longer lines.
        let body = self.text();
        if body.is_ascii() && body.lines().all(|line| line.len() <= MAX_LINE) {
            text + "Content-Transfer-Encoding: 7bit\n\n" + &body
        } else {
            text + "Content-Transfer-Encoding: quoted-printable\n\n" + &encode_body(&body)
        }
    }

    /// Returns the body without the subject, and without control sequences.
    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        for (name, value) in &self.rows {
            text += &format!(
                "{:<6}{}\n",
                format!("{name}:"),
                inert(value.trim()).replace('\n', "\n      ")
            );
        }
        if self.lost > 0 {
            text += &format!("\n{} earlier messages could not be delivered.\n", self.lost);
        }
        text
    }

    /// Returns the webhook payload. Chat services display its `text` field.
    pub(crate) fn to_json(&self) -> Value {
        let mut all = self.fields.clone();
        all["kind"] = self.kind.clone().into();
        all["subject"] = self.subject.clone().into();
        all["text"] = format!("{}\n{}", self.subject, self.text()).into();
        all["severity"] = self.severity.name().into();
        all["lost"] = self.lost.into();
        for (name, value) in
            self.rows.iter().filter(|(name, _)| matches!(*name, "From" | "To" | "Why" | "Do"))
        {
            all[name.to_lowercase()] = value.clone().into();
        }
        all
    }
}

/// Makes text safe for a header: cuts it to 200 characters and replaces control characters.
pub(crate) fn one_line(text: &str) -> String {
    text.chars().take(200).map(|c| if c.is_control() { '?' } else { c }).collect()
}

/// Shortens text to at most `limit` bytes, and marks the cut with `...`.
pub(super) fn clip(text: &str, limit: usize) -> Cow<'_, str> {
    if text.len() <= limit {
        return text.into();
    }
    let end = (0..=limit.saturating_sub(3)).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0);
    format!("{}...", &text[..end]).into()
}

/// Formats an address such as `Jörg <ops@site>` for a header. Only the display name is encoded.
fn encode_address(text: &str) -> String {
    let text = one_line(text);
    match text.rsplit_once('<') {
        Some((name, rest)) if !name.is_ascii() => {
            format!("{} <{rest}", encode_header(name.trim().trim_matches('"')))
        }
        _ => text,
    }
}

/// Encodes non-ASCII text for an email header, as RFC 2047 encoded words.
fn encode_header(text: &str) -> String {
    const MARKS: (&str, &str) = ("=?UTF-8?Q?", "?=");
    // An encoded word has at most 75 bytes, and a character must not be split between two words.
    const MAX_PAYLOAD: usize = 75 - MARKS.0.len() - MARKS.1.len();
    if text.is_ascii() {
        return text.to_owned();
    }
    let mut words = vec![String::new()];
    for c in text.chars() {
        let letter = match c {
            ' ' => "_".to_owned(),
            c if c.is_ascii_alphanumeric() => c.to_string(),
            c => c.encode_utf8(&mut [0; 4]).bytes().map(|byte| format!("={byte:02X}")).collect(),
        };
        match words.last_mut() {
            Some(word) if word.len() + letter.len() <= MAX_PAYLOAD => *word += &letter,
            _ => words.push(letter),
        }
    }
    let words: Vec<String> =
        words.iter().map(|word| format!("{}{word}{}", MARKS.0, MARKS.1)).collect();
    words.join("\n ")
}

/// Encodes the body of an email as quoted-printable (RFC 2045).
fn encode_body(text: &str) -> String {
    // An encoded line has at most 76 bytes, including the `=` that continues it.
    const MAX_PAYLOAD: usize = 75;
    let mut encoded = String::new();

    for line in text.lines() {
        let mut column = 0;
        for (at, byte) in line.bytes().enumerate() {
            // A relay may remove the spaces at the end of a line.
            let is_literal =
                byte.is_ascii_graphic() && byte != b'=' || byte == b' ' && at + 1 < line.len();
            let piece =
                if is_literal { char::from(byte).to_string() } else { format!("={byte:02X}") };
            if column + piece.len() > MAX_PAYLOAD {
                encoded += "=\n";
                column = 0;
            }
            encoded += &piece;
            column += piece.len();
        }
        encoded.push('\n');
    }
    encoded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_is_encoded_only_if_a_relay_could_refuse_it() {
        let mail = |log: &str| {
            Notification { rows: vec![("Log", log.to_owned())], ..Notification::default() }
                .to_email(&[], None)
        };

        assert!(mail("t=21").ends_with("7bit\n\nLog:  t=21\n"));
        assert!(
            mail("t=21 °C \nok")
                .ends_with("quoted-printable\n\nLog:  t=3D21 =C2=B0C=20\n      ok\n")
        );

        let long = mail(&"x".repeat(1000));
        assert!(long.lines().all(|line| line.len() <= 76), "{long}");
        assert!(long.replace("=\n", "").contains(&"x".repeat(1000)), "{long}");
    }

    #[test]
    fn non_ascii_text_is_preserved_in_email_headers_and_webhooks() {
        let subject = one_line("[woodward gas01] küche/öfen gave up\nBcc: x");
        let notification = Notification { subject, ..Notification::default() };
        let to = ["ops@site.test".to_owned(), "\"Jörg\" <j@site.test>".to_owned()];
        let mail = notification.to_email(&to, Some("Wächter <w@site.test>"));
        let head = mail.split("\n\n").next().unwrap_or_default();
        let lines: Vec<&str> = head.lines().take(3).collect();
        assert_eq!(
            lines,
            [
                "To: ops@site.test, =?UTF-8?Q?J=C3=B6rg?= <j@site.test>",
                "From: =?UTF-8?Q?W=C3=A4chter?= <w@site.test>",
                "Subject: =?UTF-8?Q?=5Bwoodward_gas01=5D_k=C3=BCche=2F=C3=B6fen_gave_up=3FBcc=3A_x?=",
            ]
        );
        let long = encode_header(&"ö".repeat(40));
        assert!(long.lines().all(|word| word.len() <= 76 && word.ends_with("=C3=B6?=")), "{long}");
        assert_eq!(long.matches("=C3=B6").count(), 40);
        let json = Notification { fields: serde_json::json!({}), ..notification }.to_json();
        assert_eq!(json["subject"], "[woodward gas01] küche/öfen gave up?Bcc: x");
    }
}
