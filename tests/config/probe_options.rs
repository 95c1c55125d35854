//! Tests how `check` refuses invalid headers and TLS settings of probes.

use crate::support::bed::Bed;

#[test]
fn invalid_probe_options_are_refused_without_showing_a_header() {
    let bed = Bed::new();
    let https = |keys: &str| format!("health = {{ http = \"https://127.0.0.1:1/\", {keys} }}");
    for (keys, expected) in [
        (https(r#"headers.Cookie = "hunter2\r\nX: y""#), "Cookie: its value contains a line break"),
        (https(r#"headers = { "Cookie: hunter2" = "" }"#), "a header name can contain only"),
        (https(r#"headers = ["Cookie: hunter2"]"#), "`headers` expects a table"),
        (https(r#"headers = { cookie = "hunter2", Cookie = "b" }"#), "is set twice"),
        (https(r#"headers = { Content-Length = "1" }"#), "a probe has no body"),
        (https(r#"headers.Host = "https://a/""#), "must be a host name"),
        (https(r#"headers.Cookie = "hunter2", mises = 1"#), "unknown key `mises`"),
        (https(r#"ca_file = "/x", insecure_skip_verify = true"#), "`ca_file` has no effect with"),
        (https(r#"retry_every = "0ms""#), "`retry_every` cannot be"),
        (
            "ready.http = \"http://a/\"\n[child.ready.headers]\nCookie = \"hunter2".to_owned(),
            "error",
        ),
        (r#"ready = { http = "http://a/", ca_file = "/x" }"#.to_owned(), "without an https:// URL"),
        (
            r#"ready = { tcp = "a:1", headers.Cookie = "hunter2" }"#.to_owned(),
            "no effect without `http`",
        ),
        (
            r#"health = { watchdog = "1s", retry_every = "1s" }"#.to_owned(),
            "no effect with `watchdog`",
        ),
    ] {
        let file = bed.write(
            "t.toml",
            &format!("id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"true\"\n{keys}\n"),
        );
        let output = bed.client(&["check", &file.display().to_string()]);
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(
            !output.status.success() && text.contains(expected) && !text.contains("hunter2"),
            "{keys}: {text}"
        );
    }
}
