//! Suggests the table that a user meant when they wrote a single value, as in
//! `output = "/var/log/web.log"` or `ready = "http://..."`.

use crate::tree::expansion::variables::quoted;
use crate::tree::service::addresses;
use crate::tree::syntax::value::{Data, Value};
use crate::util::values::quantities::{duration, signal, signal_name};

/// Returns the inline table, in TOML syntax, that `value` probably stands for under `key`.
pub(crate) fn suggest_table(key: &str, value: &Value) -> Option<String> {
    let text = value.text();
    let number = match value.data {
        Data::Integer(number) => Some(number),
        _ => None,
    };
    let yes = matches!(value.data, Data::Boolean(true));
    let table = |key: &str, value: String| Some(format!("{{ {key} = {value} }}"));

    match key {
        "ready" if yes || text == Some("notify") => table("notify", "true".to_owned()),
        "ready" | "health" => {
            let written =
                text.map(str::to_owned).or_else(|| number.map(|number| number.to_string()))?;
            suggest_probe(key, &written)
        }
        "output" | "stderr" => {
            text.and_then(log_file_path).and_then(|file| table("file", quoted(file)))
        }
        "stop" | "reload" => {
            let written =
                text.map(str::to_owned).or_else(|| number.map(|number| number.to_string()))?;
            match signal(&written) {
                Ok(number) => table("signal", quoted(&signal_name(number))),
                Err(_) => table("command", quoted(&written)),
            }
        }
        "backoff" => {
            text.filter(|text| duration(text).is_ok()).and_then(|text| table("first", quoted(text)))
        }
        "limit" => number.and_then(|number| table("intensity", number.to_string())),
        "limits" => number.and_then(|number| table("nofile", number.to_string())),
        "log_rate_limit" => number.and_then(|number| table("lines", number.to_string())),
        "listen" => {
            let elements = value.list().unwrap_or(std::slice::from_ref(value));
            let sockets: Option<Vec<String>> = elements.iter().map(suggest_socket).collect();
            sockets
                .filter(|sockets| !sockets.is_empty())
                .map(|sockets| format!("[{}]", sockets.join(", ")))
        }
        "environment" => {
            let elements = value.list().unwrap_or(std::slice::from_ref(value));
            let pair = |element: &Value| {
                let (name, value) = element.text()?.split_once('=')?;
                let plain = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_' || c == '-');
                let name = if plain && !name.is_empty() { name.to_owned() } else { quoted(name) };
                Some(format!("{name} = {}", quoted(value)))
            };
            let pairs: Option<Vec<String>> = elements.iter().map(pair).collect();
            pairs
                .filter(|pairs| !pairs.is_empty())
                .map(|pairs| format!("{{ {} }}", pairs.join(", ")))
        }
        _ => None,
    }
}

/// Returns the log file that `text` names, if it looks like one. The prefixes `file:` and `append:`
/// of systemd are accepted.
fn log_file_path(text: &str) -> Option<&str> {
    let file = text.strip_prefix("file:").or_else(|| text.strip_prefix("append:")).unwrap_or(text);
    let is_path = file.contains('/') && !file.starts_with("/dev/");
    (is_path || file.ends_with(".log")).then_some(file)
}

fn suggest_probe(key: &str, written: &str) -> Option<String> {
    let probe = |key: &str, value: &str| Some(format!("{{ {key} = {} }}", quoted(value)));
    if written.contains(' ') {
        return probe("exec", written);
    }
    if written.starts_with('/') {
        let file = if written.ends_with(".sock") || key == "health" { "unix" } else { "file" };
        return probe(file, written);
    }
    if let Ok(address) = addresses::tcp(written) {
        return probe("tcp", &address);
    }
    match addresses::http(written) {
        Ok(url) => probe("http", &url),
        Err(why) => probe(why.under?, &why.instead?),
    }
}

fn suggest_socket(element: &Value) -> Option<String> {
    let address = match &element.data {
        Data::Integer(port @ 1..=65_535) => format!("*:{port}"),
        Data::Text(path) if path.starts_with('/') => {
            return Some(format!("{{ unix = {}, mode = \"0660\" }}", quoted(path)));
        }
        Data::Text(text) if text.parse::<u16>().is_ok() => format!("*:{text}"),
        Data::Text(text) if text.starts_with(':') => format!("*{text}"),
        Data::Text(text) if text.contains(':') => text.clone(),
        _ => return None,
    };
    Some(format!("{{ stream = {} }}", quoted(&address)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::diagnostic::source::{FileId, Span};

    #[test]
    fn a_single_value_gets_the_equivalent_table_as_a_suggestion() {
        let value = |data| Value { span: Span { file: FileId(0), start: 0, end: 0 }, data };
        let text = |text: &str| value(Data::Text(text.to_owned()));
        let pairs = value(Data::List(vec![text("A=1"), text("b.c=x y")]));
        for (key, written, expected) in [
            ("output", text("/var/log/web.log"), "{ file = \"/var/log/web.log\" }"),
            ("output", text("append:/srv/x"), "{ file = \"/srv/x\" }"),
            ("ready", text("http://127.0.0.1:80/"), "{ http = \"http://127.0.0.1:80/\" }"),
            ("ready", value(Data::Integer(80)), "{ tcp = \"127.0.0.1:80\" }"),
            ("ready", value(Data::Boolean(true)), "{ notify = true }"),
            ("health", text("curl -f http://x/"), "{ exec = \"curl -f http://x/\" }"),
            ("health", text("localhost:80/up"), "{ http = \"http://localhost:80/up\" }"),
            ("reload", text("HUP"), "{ signal = \"SIGHUP\" }"),
            ("stop", text("nginx -s quit"), "{ command = \"nginx -s quit\" }"),
            ("listen", value(Data::Integer(80)), "[{ stream = \"*:80\" }]"),
            ("environment", pairs, "{ A = \"1\", \"b.c\" = \"x y\" }"),
            ("limits", value(Data::Integer(1024)), "{ nofile = 1024 }"),
        ] {
            assert_eq!(suggest_table(key, &written).as_deref(), Some(expected), "{key}");
        }
        assert_eq!(suggest_table("output", &text("journl")), None);
    }
}
