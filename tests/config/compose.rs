//! Tests that the Compose import drops nothing silently. JSON is valid YAML, so a sample can be
//! edited at every position.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use woodward::internal::import::{Asked, Imported};

use crate::support::bed::Bed;

/// A project with every key that the import converts.
const SAMPLE: &str = r#"{
"name": "shop",
"include": [{"path": "more/compose.yaml", "project_directory": "more", "env_file": ["more/own.env"]}],
"services": {
  "web": {
    "extends": {"file": "base.yaml", "service": "base"},
    "image": "web", "container_name": "www", "entrypoint": ["tini", "--"], "command": "serve --all", "restart": "on-failure:3",
    "environment": {"A": "1"}, "env_file": ["a.env", {"path": "b.env", "required": false, "format": "raw"}],
    "labels": ["a=1"], "annotations": {"a": "1"}, "sysctls": {"net.core.somaxconn": 9}, "storage_opt": {"size": "1g"},
    "label_file": "labels", "extra_hosts": {"h": "192.0.2.1"}, "links": ["db:sql"], "volumes_from": ["db:ro"],
    "cgroup": "host", "cgroup_parent": "p", "cpu_period": 9000, "cpu_quota": 8000, "cpu_shares": 5, "cpus": 1, "cpuset": "0",
    "domainname": "d", "hostname": "h", "mac_address": "02:00:00:00:00:01", "mem_limit": "1g", "mem_reservation": "1m",
    "mem_swappiness": 1, "memswap_limit": "2g", "oom_score_adj": 5, "pids_limit": 9, "platform": "linux", "runtime": "runc",
    "shm_size": "1m", "user": "u", "userns_mode": "host", "uts": "host", "working_dir": "/w", "pid": "service:db", "ipc": "host",
    "cap_add": ["KILL"], "cap_drop": ["ALL"], "device_cgroup_rules": ["c 1:3 r"], "dns": "192.0.2.2", "dns_opt": ["o"],
    "dns_search": ["s"], "expose": [81], "group_add": ["g"], "tmpfs": "/t", "security_opt": ["seccomp:filter.json"],
    "init": true, "oom_kill_disable": true, "privileged": true, "read_only": true, "tty": true, "stdin_open": true,
    "devices": ["/dev/a", {"source": "/dev/b", "target": "/dev/c", "permissions": "r"}], "pull_policy": "if_not_present",
    "ulimits": {"core": 0, "nofile": {"soft": 1, "hard": 2}}, "stop_signal": "SIGINT", "stop_grace_period": "3s",
    "ports": ["80:80", {"target": 82, "published": "83", "host_ip": "::1", "protocol": "udp"}],
    "networks": {"back": {"aliases": ["b"], "ipv4_address": "192.0.2.3"}, "front": {"ipv6_address": "2001:db8::1"}},
    "volumes": [
      "./a:/a:ro", "/anonymous", "old:/old",
      {"type": "bind", "source": "b", "target": "/b", "read_only": true, "bind": {"propagation": "rshared", "create_host_path": true}},
      {"type": "bind", "source": "c", "target": "/c", "bind": {"selinux": "z"}},
      {"type": "volume", "source": "data", "target": "/d", "volume": {"nocopy": true}},
      {"type": "volume", "source": "data", "target": "/e", "volume": {"subpath": "s"}},
      {"type": "tmpfs", "target": "/f", "tmpfs": {"size": 1000, "mode": 511}}
    ],
    "secrets": ["key", {"source": "key", "target": "other"}], "configs": [{"source": "site", "target": "/site"}],
    "depends_on": {"db": {"condition": "service_healthy", "required": true, "restart": false},
                   "job": {"condition": "service_completed_successfully"}}
  },
  "db": {
    "image": "db",
    "healthcheck": {"test": ["CMD", "ping"], "interval": "1s", "timeout": "2s", "retries": 4, "start_period": "5s", "disable": false},
    "deploy": {"replicas": 2, "restart_policy": {"condition": "on-failure", "max_attempts": 2},
               "resources": {"limits": {"cpus": "1", "memory": "1g", "pids": 5}, "reservations": {"memory": "1m"}}}
  },
  "side": {"image": "side", "network_mode": "service:web"},
  "job": {"command": ["migrate"], "working_dir": "w", "user": "u:g", "scale": 2, "profiles": ["p"]}
},
"networks": {
  "back": {"name": "b", "driver": "bridge", "driver_opts": {"o": "1"}, "labels": {"l": "1"}, "internal": true, "enable_ipv6": true,
           "ipam": {"driver": "own", "config": [{"subnet": "192.0.2.0/24", "gateway": "192.0.2.1", "ip_range": "192.0.2.0/25"}]}},
  "front": {"external": true}
},
"volumes": {"data": {"name": "d", "driver": "local", "driver_opts": {"type": "nfs"}, "labels": {"l": "1"}}, "old": {"external": {"name": "o"}}},
"secrets": {"key": {"file": "key"}},
"configs": {"site": {"file": "site"}}
}"#;

fn project() -> Bed {
    let bed = Bed::new();
    std::fs::create_dir(bed.path().join("more")).expect("a directory can be made");
    bed.write("more/compose.yaml", "services:\n  extra: {image: $IMAGE, volumes: [./x:/x]}\n");
    bed.write("more/own.env", "IMAGE=extra\n");
    bed.write("base.yaml", "services:\n  base: {environment: [BASE=1]}\n");
    for name in ["a.env", "b.env"] {
        bed.write(name, "FROM_FILE=1\n");
    }
    bed
}

fn import(bed: &Bed, text: &str, runtime: &str) -> Result<Imported, Vec<String>> {
    let (file, tree) = (bed.write("compose.yaml", text), Some(bed.path().to_owned()));
    let request =
        Asked { file, id: None, tree, environment: BTreeMap::new(), host: "here".to_owned() };
    woodward::internal::import::compose::import(&request, runtime)
}

/// Returns the JSON pointers of a value and everything in it.
fn pointers(value: &Value, pointer: String) -> Vec<String> {
    let children: Vec<(String, &Value)> = match value {
        Value::Object(pairs) => pairs.iter().map(|(key, value)| (key.clone(), value)).collect(),
        Value::Array(items) => {
            items.iter().enumerate().map(|(at, value)| (at.to_string(), value)).collect()
        }
        _ => Vec::new(),
    };
    let below =
        children.into_iter().flat_map(|(key, value)| pointers(value, format!("{pointer}/{key}")));
    below.chain([pointer.clone()]).collect()
}

/// Edits the sample at each position where `edit` returns true, and fails unless `is_noticed`
/// accepts the result of the import.
fn edit_everywhere(
    runtime: &str,
    edit: impl Fn(&mut Value) -> bool,
    is_noticed: impl Fn(&Imported, &Imported) -> bool,
) -> usize {
    let (bed, sample) = (project(), serde_json::from_str::<Value>(SAMPLE).expect("it is JSON"));
    let (mut count, mut silent) = (0, Vec::new());
    let before = import(&bed, &sample.to_string(), runtime).expect("the sample is valid");
    assert_eq!(before.left, [], "the sample is imported completely");
    for pointer in pointers(&sample, String::new()) {
        let mut edited = sample.clone();
        if edit(edited.pointer_mut(&pointer).expect("it was found")) {
            count += 1;
            if import(&bed, &edited.to_string(), runtime)
                .is_ok_and(|after| !is_noticed(&before, &after))
            {
                silent.push(pointer);
            }
        }
    }
    assert_eq!(silent, [] as [String; 0]);
    count
}

#[test]
fn an_unknown_key_is_reported_at_every_position() {
    let add = |value: &mut Value| match value {
        Value::Object(pairs) => pairs.insert("zzz".to_owned(), json!({ "zzz": ["zzz"] })).is_none(),
        Value::Array(items) => {
            items.push(json!({ "zzz": "zzz" }));
            true
        }
        scalar => !std::mem::replace(scalar, json!({ "zzz": "zzz" })).is_object(),
    };
    let is_reported = |before: &Imported, after: &Imported| {
        !after.left.is_empty() || after.notes.len() > before.notes.len()
    };
    assert!(edit_everywhere("podman", add, is_reported) > 200);
}

#[test]
fn every_value_has_an_effect_on_the_tree_or_the_report() {
    let change = |value: &mut Value| {
        *value = match &*value {
            Value::Bool(on) => json!(!on),
            Value::Number(number) => json!(number.as_u64().unwrap_or(0) + 1),
            Value::String(text) if text.starts_with(|c: char| c.is_ascii_digit()) => {
                json!(format!("1{text}"))
            }
            Value::String(text) => json!(format!("{text}z")),
            _ => return false,
        };
        true
    };
    assert!(edit_everywhere("docker", change, |before, after| before != after) > 150);
}

#[test]
fn a_remark_names_the_file_that_contains_the_key() {
    let bed = project();
    bed.write("base.yaml", "services:\n  base:\n    image: a\n\n    in_base: 1\n");
    bed.write("compose.override.yml", "services:\n  web:\n    in_override: {a: 1}\n");
    bed.write("more/compose.yaml", "\n\n\nservices:\n  extra: {image: a, deploy: {included: 1}}\n");
    let main = "include: [more/compose.yaml]\nservices:\n  web:\n    extends: {file: base.yaml, service: base}\n";
    let left = import(&bed, main, "docker").expect("it is valid").left;
    let directory = format!("{}/", bed.path().display());
    let left: Vec<String> = left
        .iter()
        .map(|item| format!("{} {}", item.place.replace(&directory, ""), item.what))
        .collect();
    let expected = [
        "base.yaml:5 services.web.in_base",
        "compose.override.yml:3 services.web.in_override",
        "more/compose.yaml:5 services.extra.deploy.included",
    ];
    assert_eq!(left, expected);
}

#[test]
fn an_included_service_can_be_adjusted_and_a_file_cannot_include_itself() {
    let bed = project();
    let error = |text: &str| import(&bed, text, "docker").expect_err("it is refused").join("\n");
    let main = "include: [more/compose.yaml]\nservices: {extra: {image: other, shm_size: 1m}}\n";
    let tree = import(&bed, main, "docker").expect("it is valid").text;
    assert!(
        ["image = \"other\"", "--shm-size", "/more/x:/x"].iter().all(|part| tree.contains(part)),
        "{tree}"
    );
    let cycle = error("include: [compose.yaml, compose.yaml]\n");
    assert!(cycle.contains("does the file include itself?"), "{cycle}");
}

#[test]
fn neither_a_failed_health_check_nor_a_slow_start_stops_a_service() {
    for restart in ["always", "no"] {
        let text = format!(
            "services:\n  a: {{image: a, restart: {restart}, healthcheck: {{test: ping}}}}\n  \
             b: {{image: b, depends_on: {{a: {{condition: service_healthy}}}}}}\n"
        );
        let tree = import(&project(), &text, "docker").expect("it is valid").text;
        assert!(
            tree.contains("action = \"report\"") && tree.contains("within = \"infinity\""),
            "{tree}"
        );
    }
}

#[test]
fn a_note_warns_that_an_anonymous_volume_starts_empty() {
    let text = "services:\n  a: {image: a, volumes: [/short, 'data:/named', {type: volume, target: /long}]}\nvolumes: {data: }\n";
    let notes = import(&project(), text, "docker").expect("it is valid").notes;
    let warned = notes.iter().filter(|note| note.why.contains("starts without the data"));
    let paths: Vec<&str> = warned.map(|note| note.what.as_str()).collect();
    assert_eq!(paths, ["services.a.volumes[0]", "services.a.volumes[2]"]);
}

#[test]
fn a_dependency_that_is_not_required_only_orders_unless_it_is_a_one_shot() {
    let text = "services:
  web:
    command: a
    depends_on:
      cache: {condition: service_started, required: false}
      db: {condition: service_started}
      job: {condition: service_completed_successfully, required: false}
  cache: {command: b, scale: 2}
  db: {command: c}
  job: {command: d}";
    let tree = import(&Bed::new(), text, "docker").expect("the file is valid").text;

    assert!(
        tree.contains("\nafter = [\"db\", \"job\"]\noptional_after = [\"cache-1\", \"cache-2\"]\n"),
        "{tree}"
    );
}

#[test]
fn a_service_with_the_name_of_its_project_gets_a_note() {
    let bed = Bed::new();
    bed.write("compose.yaml", "name: wiki\nservices:\n  wiki: {image: wiki}\n  db: {image: db}\n");
    let output =
        bed.client(&["import", "compose", "compose.yaml", "--engine", "docker", "-o", "t.toml"]);
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(text.contains("wiki/wiki"), "{text}");
}

#[test]
fn a_container_needs_the_owner_of_its_network_and_volumes_even_if_that_is_not_required() {
    let text = "services:
  web:
    image: a
    network_mode: service:vpn
    volumes_from: [data]
    depends_on:
      vpn: {condition: service_started, required: false}
      data: {condition: service_started, required: false}
  vpn: {image: b}
  data: {image: c}";
    let tree = import(&Bed::new(), text, "docker").expect("the file is valid").text;

    assert!(tree.contains("\nafter = [\"vpn\", \"data\"]\n"), "{tree}");
    assert!(!tree.contains("optional_after"), "{tree}");
}
