//! Checks the socket's API against its contract. `docs/openapi.json` must describe exactly the
//! daemon's endpoints, and real responses must match it without extra fields. The clients in
//! `examples/clients` are tested too.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::process::Command;

use serde_json::{Map, Value};

use crate::support::bed::{Bed, program, repository};
use crate::support::etcd::Etcd;

/// A tree with the names that the examples in the OpenAPI description use.
const TREE: &str = r#"
id    = "site"
order = "dependencies"

[[child]]
id        = "web"
command   = ["sh", "-c", "echo listening; exec sleep 1000"]
ready.log = "listening"
health    = { exec = "true", every = "100ms" }

[[child]]
id      = "mount"
after   = ["web"]
command = ["sleep", "1000"]
"#;

/// Returns the daemon's endpoints and methods, in the notation of the OpenAPI description.
fn routes(bed: &Bed) -> BTreeSet<(String, String)> {
    let mut routes = BTreeSet::new();
    for (address, method) in woodward::internal::control::routes() {
        let method = method.to_lowercase();
        if address == "/v1/{verb}" {
            let verbs = known_verbs(bed, "/v1/nonsense?path=web");
            routes.extend(verbs.iter().map(|verb| (format!("/v1/{verb}"), method.clone())));
        } else {
            routes.insert((address.replace("{*", "{"), method));
        }
    }
    routes
}

/// Returns the commands that the daemon lists in its hint for the unknown one in `address`.
fn known_verbs(bed: &Bed, address: &str) -> Vec<String> {
    let (_, answer) = request(bed, "POST", address);
    let answer: Value = serde_json::from_str(&answer).expect("a problem is JSON");
    answer["hint"].as_str().expect("a hint").split(", ").map(str::to_owned).collect()
}

#[test]
fn every_endpoint_is_documented_and_matches_its_schema() {
    let mut bed = Bed::new();
    let file = bed.write("site.toml", TREE);
    bed.run(&[
        file.as_os_str(),
        "--set".as_ref(),
        "chaos=on".as_ref(),
        "--set=alert_command=true".as_ref(),
    ]);
    bed.wait_until_up();
    let description = OpenApi::read();
    let operations = description.operations();
    let described: BTreeSet<_> =
        operations.iter().map(|(address, method, _)| (address.clone(), method.clone())).collect();
    assert_eq!(described, routes(&bed), "left: docs/openapi.json, right: the daemon");
    let cluster_command = &description.0["paths"]["/v1/cluster/{verb}"]["post"];
    let verbs = known_verbs(&bed, "/v1/cluster/nonsense");
    assert_eq!(cluster_command["parameters"][0]["schema"]["enum"], serde_json::json!(verbs));

    for (address, method, operation) in &operations {
        let address = description.example_url(address, operation, method == "post");
        if method == "get" {
            let may_refuse = operation["tags"][0] == "cluster";
            description.check(&bed, "get", &address, operation, may_refuse);
        } else if !["shutdown", "testAlert", "saveVariables"]
            .iter()
            .any(|id| operation["operationId"] == *id)
        {
            // Use a path that does not exist, so that nothing happens. The daemon still validates
            // every parameter first.
            let (_, answer) = request(&bed, "POST", &address);
            let answer: Value = serde_json::from_str(&answer).expect("a problem is JSON");
            let error = answer["error"].as_str().unwrap_or_default();
            let read = !error.contains(" in the query") && !error.starts_with("cannot read ");
            assert!(read, "POST {address}: {answer}");
            description.assert_fits(&description.problem(), &answer, &address);
        }
    }

    for asked in [
        "/v1/hold?path=web&text=measuring&for=1h",
        "/v1/release?path=web",
        "/v1/restart?path=web&text=new+firmware",
        "/v1/stop?path=web",
        "/v1/start?path=web",
        "/v1/start?path=web",
        "/v1/signal?path=web&signal=SIGCONT",
        "/v1/chaos?path=mount&fault=kill",
        "/v1/test-alert",
        "/v1/silence?path=web&for=1h&text=cleaning",
        "/v1/unsilence?all=true",
        "/v1/save-variables?tree=site&text=boot&by=ana",
        "/v1/apply?dry_run=true",
        "/v1/apply",
        "/v1/shutdown",
    ] {
        let address = asked.split('?').next().unwrap_or_default();
        let (_, _, operation) = operations
            .iter()
            .find(|(described, method, _)| described == address && method == "post")
            .expect("it is described");
        description.check(&bed, "post", asked, operation, false);
    }
    assert_eq!(bed.wait_for_exit().code(), Some(0), "{}", bed.output());
}

#[test]
fn cluster_responses_match_their_schemas() {
    let (etcd, mut bed) = (Etcd::with_members(1), Bed::new());
    bed.settings(&format!("node = \"gas01\"\netcd = [\"{}\"]\n", etcd.url(0)));
    // The lease is long enough not to expire on a busy machine.
    let failover = "[failover]\nnodes = [\"gas01\", \"gas02\"]\ngate = false\n\
                    timing = { beat = \"500ms\", hold = \"15s\", wait = \"18s\" }\n";
    let file = bed.write(
        "site.toml",
        &format!("id = \"site\"\n{failover}[[child]]\nid = \"web\"\ncommand = \"sleep 1000\"\n"),
    );
    bed.run(&[file]);
    bed.wait("the group to be up", |bed| {
        let sheet: Value =
            serde_json::from_slice(&bed.client(&["cluster", "status", "--json"]).stdout)
                .unwrap_or_default();
        sheet["groups"][0]["phase"] == "active"
    });
    let description = OpenApi::read();
    for (address, method, operation) in description.operations() {
        if operation["tags"][0] == "cluster" {
            let asked = match method.as_str() {
                "get" => description.example_url(&address, &operation, false),
                _ => "/v1/cluster/maintenance?on=true&text=new+switches".to_owned(),
            };
            description.check(&bed, &method, &asked, &operation, false);
        }
    }
    // Check again now that the status includes an operator's comment.
    let cluster = &description.0["paths"]["/v1/cluster"]["get"];
    description.check(&bed, "get", "/v1/cluster", cluster, false);
    bed.stop();
}

mod clients {
    use super::{Command, program, repository};

    /// Builds and installs the client libraries, and tests them against this program.
    #[test]
    fn pass_their_tests() {
        let mut run = Command::new(repository("tests/clients/run"));
        let out = run.arg(program()).output().expect("the tests of the clients can be started");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        assert!(out.status.success(), "{}\n{}{}", out.status, text(&out.stdout), text(&out.stderr));
    }
}

/// The contents of `docs/openapi.json`.
struct OpenApi(Value);

impl OpenApi {
    fn read() -> OpenApi {
        let text =
            fs::read_to_string(repository("docs/openapi.json")).expect("the description is there");
        OpenApi(serde_json::from_str(&text).expect("it is JSON"))
    }

    /// Returns the path, method and description of every operation.
    fn operations(&self) -> Vec<(String, String, Value)> {
        let paths = self.0["paths"].as_object().expect("paths");
        let of = |(address, methods): (&String, &Value)| {
            let methods = methods.as_object().cloned().unwrap_or_default();
            methods
                .into_iter()
                .map(|(method, answer)| (address.clone(), method, answer))
                .collect::<Vec<_>>()
        };
        paths.iter().flat_map(of).collect()
    }

    /// Returns a URL with the example value of each parameter. If `nobody` is set, it names a path
    /// and a file that do not exist.
    fn example_url(&self, address: &str, operation: &Value, nobody: bool) -> String {
        let (mut address, mut query) = (address.to_owned(), Vec::new());
        for parameter in operation["parameters"].as_array().into_iter().flatten() {
            let name = parameter["name"].as_str().expect("a name");
            let value = match &parameter["example"] {
                _ if nobody && matches!(name, "path" | "file") => "/nobody".to_owned(),
                Value::String(text) => text.replace(' ', "+"),
                Value::Null if parameter["in"] == "path" => "start".to_owned(),
                Value::Null => continue,
                other => other.to_string(),
            };
            if parameter["in"] == "path" {
                address = address.replace(&format!("{{{name}}}"), &value);
            } else {
                query.push(format!("{name}={value}"));
            }
        }
        if query.is_empty() { address } else { format!("{address}?{}", query.join("&")) }
    }

    fn problem(&self) -> Value {
        self.0["components"]["schemas"]["Problem"].clone()
    }

    /// Sends a request and validates the response against the operation's description.
    fn check(&self, bed: &Bed, method: &str, address: &str, operation: &Value, may_refuse: bool) {
        let (head, body) = request(bed, &method.to_uppercase(), address);
        if may_refuse && !head.contains(" 200 ") {
            let answer = serde_json::from_str(&body).expect("a problem is JSON");
            return self.assert_fits(&self.problem(), &answer, address);
        }
        assert!(head.contains(" 200 "), "{method} {address}: {head}\n{body}");
        let kind = head
            .lines()
            .find_map(|line| line.strip_prefix("content-type: "))
            .expect("a content type");
        let schema = &operation["responses"]["200"]["content"][kind]["schema"];
        assert!(schema.is_object(), "{method} {address}: {kind} is not described");
        let answers: Result<Vec<Value>, _> =
            serde_json::Deserializer::from_str(&body).into_iter().collect();
        for answer in answers.unwrap_or_else(|error| panic!("{method} {address}: {error}: {body}"))
        {
            self.assert_fits(schema, &answer, address);
        }
    }

    fn assert_fits(&self, schema: &Value, value: &Value, address: &str) {
        let faults = self.violations(schema, value, "answer");
        assert!(
            faults.is_empty(),
            "{address} does not fit docs/openapi.json:\n{}\n{value}",
            faults.join("\n")
        );
    }

    /// Returns how a value violates its schema. An undocumented field is a violation too.
    fn violations(&self, schema: &Value, value: &Value, at: &str) -> Vec<String> {
        if let Some(name) = schema["$ref"].as_str() {
            return self.violations(self.resolve_ref(name), value, at);
        }
        if let Some(parts) = schema["allOf"].as_array() {
            return self.violations(&self.merge_all_of(parts), value, at);
        }
        if let Some(any) = schema["anyOf"].as_array() {
            let each = any.iter().map(|schema| self.violations(schema, value, at));
            return each.min_by_key(Vec::len).unwrap_or_default();
        }
        let mut faults = Vec::new();
        let wanted = schema.get("const").map(std::slice::from_ref);
        let wanted = wanted.or(schema["enum"].as_array().map(Vec::as_slice));
        if wanted.is_some_and(|wanted| !wanted.contains(value)) {
            faults.push(format!("{at}: {value} is none of {wanted:?}"));
        }
        let kinds = match &schema["type"] {
            Value::Array(kinds) => kinds.clone(),
            Value::Null => Vec::new(),
            one => vec![one.clone()],
        };
        if !kinds.is_empty()
            && !kinds.iter().any(|kind| has_json_type(value, kind.as_str().unwrap_or_default()))
        {
            faults.push(format!("{at}: {value} is not {}", schema["type"]));
        }
        for (n, item) in value.as_array().into_iter().flatten().enumerate() {
            faults.extend(self.violations(&schema["items"], item, &format!("{at}[{n}]")));
        }
        if let (Some(fields), Some(described)) =
            (value.as_object(), schema["properties"].as_object())
        {
            let required =
                schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
            let missing = required.filter(|name| !fields.contains_key(*name));
            faults.extend(missing.map(|name| format!("{at}.{name} is missing")));
            for (name, field) in fields {
                match described.get(name) {
                    Some(schema) => {
                        faults.extend(self.violations(schema, field, &format!("{at}.{name}")))
                    }
                    None => faults.push(format!("{at}.{name} is not described")),
                }
            }
        }
        faults
    }

    fn resolve_ref(&self, name: &str) -> &Value {
        self.0.pointer(name.trim_start_matches('#')).expect("a reference leads somewhere")
    }

    /// Merges the schemas of an `allOf` into one object schema.
    fn merge_all_of(&self, parts: &[Value]) -> Value {
        let (mut properties, mut required) = (Map::new(), Vec::new());
        for part in parts {
            let part = part["$ref"].as_str().map_or(part, |name| self.resolve_ref(name));
            properties.extend(part["properties"].as_object().cloned().unwrap_or_default());
            required.extend(part["required"].as_array().cloned().unwrap_or_default());
        }
        serde_json::json!({ "type": "object", "properties": properties, "required": required })
    }
}

fn has_json_type(value: &Value, kind: &str) -> bool {
    match kind {
        "null" => value.is_null(),
        "boolean" => value.is_boolean(),
        "integer" => value.is_i64() || value.is_u64(),
        "number" => value.is_number(),
        "string" => value.is_string(),
        "array" => value.is_array(),
        "object" => value.is_object(),
        other => panic!("no such type: {other}"),
    }
}

/// Sends an HTTP request to the socket, and returns the response's headers and body.
fn request(bed: &Bed, method: &str, address: &str) -> (String, String) {
    let mut stream = UnixStream::connect(bed.socket()).expect("woodward listens");
    // With HTTP/1.0, the response ends when the connection closes.
    write!(stream, "{method} {address} HTTP/1.0\r\n\r\n").expect("it reads");
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("it answers in text");
    let (head, body) = text.split_once("\r\n\r\n").expect("a head and a body");
    (head.to_owned(), body.to_owned())
}
