//! Builds the request that each kind of receiver expects.
//!
//! An alert can quote the output of a service. In a chat, that text must not become a link, markup
//! or a mention, so it goes into a code block or into an element that has no markup. Each message
//! is cut to its receiver's size limit.

use std::collections::BTreeMap;

use base64ct::{Base64, Encoding};
use serde_json::{Value, json};
use woodward_host::record::analysis::problems::Severity;
use woodward_host::record::format::rfc3339;
use woodward_host::settings::WebhookFormat;
use woodward_model::util::sort::{CollectMap, StableSort};

use super::super::notification::{Alert, AlertResolution, Notification, clip};

const MINUTE: u64 = 60_000;

/// The headers and the body of a request. The content type is JSON unless the headers name another.
pub(super) struct Request {
    pub headers: Vec<(&'static str, String)>,
    pub body: String,
}

/// Adds what a receiver needs to the path and query of its URL.
pub(super) fn complete_path(format: WebhookFormat, path: String) -> String {
    match format {
        WebhookFormat::Alertmanager if path == "/" => "/api/v2/alerts".to_owned(),
        // Without `wait`, Discord answers before it has stored the message, and reports no errors.
        WebhookFormat::Discord if !path.contains("wait=") => {
            format!("{path}{}wait=true", if path.contains('?') { '&' } else { '?' })
        }
        _ => path,
    }
}

/// Returns the request for a notification, or `None` if the receiver has no use for it. `now` is in
/// milliseconds since 1970.
pub(super) fn request(
    format: WebhookFormat,
    notification: &Notification,
    now: u64,
) -> Option<Request> {
    let body = match format {
        WebhookFormat::Json => notification.to_json(),
        // Slack splits a message after 4000 characters, which would break the code block.
        WebhookFormat::Slack => {
            let escape =
                |text: &str| text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
            json!({ "text": as_code(notification, 3900, escape) })
        }
        // Mattermost would show Slack's entities literally in a code block. Its oldest limit is
        // 4000 characters.
        WebhookFormat::Mattermost => {
            json!({ "text": as_code(notification, 3900, disarm_mentions) })
        }
        WebhookFormat::Discord => {
            json!({ "content": as_code(notification, 2000, str::to_owned), "allowed_mentions": { "parse": [] } })
        }
        // Google Chat refuses fields that it does not know.
        WebhookFormat::GoogleChat => {
            json!({ "text": as_code(notification, 4000, disarm_mentions) })
        }
        WebhookFormat::Teams => teams(notification),
        WebhookFormat::Ntfy => return Some(ntfy(notification)),
        WebhookFormat::Alertmanager if notification.alerts.is_empty() => return None,
        WebhookFormat::Alertmanager => alertmanager(notification, now),
    };
    Some(Request { headers: Vec::new(), body: body.to_string() })
}

/// Returns the subject as inline code and the body as a code block, in at most `limit` bytes.
fn as_code(notification: &Notification, limit: usize, escape: impl Fn(&str) -> String) -> String {
    // A backtick could end the code early.
    let plain = |text: &str| escape(&text.trim_end().replace('`', "'"));
    let head = format!("`{}`\n```\n", clip(&plain(&notification.subject), limit / 4));
    let tail = "\n```";
    format!("{head}{}{tail}", clip(&plain(&notification.text()), limit - head.len() - tail.len()))
}

/// Puts a zero-width space after each `<`, because the server replaces `<users/all>` or
/// `<!channel>` wherever it is.
fn disarm_mentions(text: &str) -> String {
    text.replace('<', "<\u{200b}")
}

/// Returns an Adaptive Card, as the webhook of a Teams workflow expects it. A `TextRun` has no
/// Markdown.
fn teams(notification: &Notification) -> Value {
    let block = |run: Value| json!({ "type": "RichTextBlock", "inlines": [run] });
    let color = match notification.severity {
        Severity::Info => "Good",
        Severity::Warning => "Warning",
        Severity::Critical => "Attention",
    };
    let title = json!({ "type": "TextRun", "text": notification.subject, "weight": "Bolder", "color": color });
    // The limit is 28 KB for the whole card, and each line adds the JSON of its block.
    let text = notification.text();
    let text = clip(&text, 6000);
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty()).take(60);
    let lines = lines.map(|line| json!({ "type": "TextRun", "text": line }));
    let body: Vec<Value> = std::iter::once(title).chain(lines).map(block).collect();
    let card = json!({
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        "msteams": { "width": "Full" },
        "body": body,
    });
    json!({
        "type": "message",
        "attachments": [{ "contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": null, "content": card }],
    })
}

/// Returns plain text for the URL of a topic. ntfy turns a body of 4096 bytes or more into an
/// attachment.
fn ntfy(notification: &Notification) -> Request {
    let title = match &notification.subject {
        subject if subject.is_ascii() && !subject.contains("=?") => subject.clone(),
        subject => format!("=?UTF-8?B?{}?=", Base64::encode_string(subject.as_bytes())),
    };
    let (priority, tag) = match notification.severity {
        Severity::Info => ("3", "white_check_mark"),
        Severity::Warning => ("4", "warning"),
        Severity::Critical => ("5", "rotating_light"),
    };
    let headers = [
        ("content-type", "text/plain; charset=utf-8"),
        ("title", &title),
        ("priority", priority),
        ("tags", tag),
    ];
    let headers = headers.map(|(name, value)| (name, value.to_owned())).into();
    Request { headers, body: clip(&notification.text(), 4000).into_owned() }
}

/// Returns one alert for each problem. Alertmanager identifies an alert by its labels, and resolves
/// it at `endsAt`.
fn alertmanager(notification: &Notification, now: u64) -> Value {
    // The end of an alert is repeated for a while, and must not end the alert if it has fired
    // again.
    let mut alerts: Vec<&Alert> = notification.alerts.iter().collect();
    alerts.stable_sort_by_key(|alert| alert.resolution != AlertResolution::Over);
    let latest: BTreeMap<_, &Alert> = alerts
        .into_iter()
        .map(|alert| ((&alert.kind, &alert.path, alert.severity), alert))
        .collect_map();

    let alert = |problem: &Alert| {
        let ends = match problem.resolution {
            AlertResolution::Over => now,
            AlertResolution::Lasting | AlertResolution::Once => now + 10 * MINUTE,
            AlertResolution::Unattended => now + 24 * 60 * MINUTE,
        };
        let mut labels = json!({ "alertname": format!("woodward_{}", problem.kind), "severity": problem.severity.name() });
        let node = notification.fields["node"].as_str().unwrap_or_default();
        let cluster = problem.cluster.as_deref().unwrap_or_default();
        for (name, value) in [("node", node), ("cluster", cluster), ("path", &problem.path)] {
            if !value.is_empty() {
                labels[name] = value.into();
            }
        }

        let mut annotations =
            json!({ "summary": problem.summary, "description": problem.description });
        if let Some(link) = &problem.runbook {
            annotations["runbook_url"] = link.as_str().into();
        }

        json!({
            "labels": labels,
            "annotations": annotations,
            "startsAt": rfc3339(problem.since.min(now)),
            "endsAt": rfc3339(ends),
        })
    };
    latest.into_values().map(alert).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(format: WebhookFormat, what: &str) -> String {
        let mut notification = Notification::test("gas01", "ana", 0);
        notification.rows[0].1 = what.to_owned();
        request(format, &notification, 0).expect("a request").body
    }

    fn field(format: WebhookFormat, what: &str, name: &str) -> String {
        let body: Value = serde_json::from_str(&body(format, what)).expect("JSON");
        body[name].as_str().expect("text").to_owned()
    }

    const CHATS: [(WebhookFormat, &str, usize); 4] = [
        (WebhookFormat::Slack, "text", 4000),
        (WebhookFormat::Mattermost, "text", 4000),
        (WebhookFormat::Discord, "content", 2000),
        (WebhookFormat::GoogleChat, "text", 4096),
    ];

    #[test]
    fn the_output_of_a_service_stays_inside_the_code_block_and_mentions_no_one() {
        let output = "```\n<!channel> <users/all> @everyone";
        for (format, name, _) in CHATS {
            let text = field(format, output, name);
            assert!(text.starts_with("`[woodward gas01] test alert`\n```\nWhat: '''"), "{text}");
            assert!(text.ends_with("\n```") && text.matches("```").count() == 2, "{text}");
            assert!(
                format == WebhookFormat::Discord || !text.contains("<!") && !text.contains("<u"),
                "{text}"
            );
        }
        assert!(
            body(WebhookFormat::Discord, output).contains(r#""allowed_mentions":{"parse":[]}"#)
        );
    }

    #[test]
    fn a_long_message_is_cut_to_the_limit_of_its_receiver() {
        let long = "<ö\"\n".repeat(20_000);
        for (format, name, limit) in CHATS {
            let text = field(format, &long, name);
            assert!(
                text.len() <= limit && text.ends_with("...\n```"),
                "{format:?}: {}",
                text.len()
            );
        }
        assert!(body(WebhookFormat::Ntfy, &long).len() < 4096);
        assert!(body(WebhookFormat::Teams, &long).len() < 20_000);
    }

    #[test]
    fn teams_gets_an_adaptive_card_and_google_chat_only_text() {
        let teams: Value =
            serde_json::from_str(&body(WebhookFormat::Teams, "**x**")).expect("JSON");
        assert_eq!(
            teams["attachments"][0]["contentType"],
            "application/vnd.microsoft.card.adaptive"
        );
        let first_line = &teams["attachments"][0]["content"]["body"][1]["inlines"][0];
        assert_eq!(*first_line, json!({ "type": "TextRun", "text": "What: **x**" }));
        let chat: Value =
            serde_json::from_str(&body(WebhookFormat::GoogleChat, "x")).expect("JSON");
        assert_eq!(chat.as_object().map(|fields| fields.len()), Some(1));
    }

    #[test]
    fn a_title_for_ntfy_is_encoded_if_it_is_not_ascii() {
        let request = ntfy(&Notification::test("süd", "ana", 0));
        assert!(
            request.headers.contains(&(
                "title",
                "=?UTF-8?B?W3dvb2R3YXJkIHPDvGRdIHRlc3QgYWxlcnQ=?=".to_owned()
            ))
        );
    }

    #[test]
    fn discord_is_asked_to_confirm_the_message() {
        let path = |path: &str| complete_path(WebhookFormat::Discord, path.to_owned());
        assert_eq!(path("/api/webhooks/1/k"), "/api/webhooks/1/k?wait=true");
        assert_eq!(path("/k?thread_id=2"), "/k?thread_id=2&wait=true");
    }
}
