//! Builds the bundle that an OCI runtime starts: a directory with a `config.json`. The file is the
//! runtime's default spec, adjusted according to options in the syntax of `podman run`.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};
use woodward_model::plan::container::Engine;
use woodward_model::util::mounts;

/// The default capabilities of a container's first process. The list is podman's.
const DEFAULT_CAPABILITIES: &[&str] = &[
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_NET_BIND_SERVICE",
    "CAP_SETFCAP",
    "CAP_SETGID",
    "CAP_SETPCAP",
    "CAP_SETUID",
    "CAP_SYS_CHROOT",
];

/// The file in the bundle to which the runtime writes the PID of the container's first process.
const PID_FILE: &str = "pid";

/// Returns the directory of a container's bundle.
pub(crate) fn directory(name: &str) -> PathBuf {
    let runtime = match std::env::var_os("XDG_RUNTIME_DIR") {
        Some(own) if !nix::unistd::geteuid().is_root() => PathBuf::from(own),
        _ => PathBuf::from("/run"),
    };
    runtime.join("woodward-containers").join(name)
}

/// Returns the PID of the first process from the container's most recent start.
pub(crate) fn first_process(name: &str) -> Option<i32> {
    fs::read_to_string(directory(name).join(PID_FILE)).ok()?.trim().parse().ok()
}

/// Writes the bundle and returns the command that starts it.
pub(crate) fn create(
    engine: Engine,
    name: &str,
    group: Option<&str>,
    words: impl Iterator<Item = String>,
) -> Result<Vec<String>, String> {
    let directory = directory(name);
    let cannot = |error: std::io::Error| format!("{}: {error}", directory.display());
    let config = directory.join("config.json");
    fs::create_dir_all(&directory).map_err(cannot)?;
    let pid = directory.join(PID_FILE);
    for old in [&config, &pid] {
        let _ = fs::remove_file(old);
    }

    let bundle = format!("--bundle={}", directory.display());
    let example =
        Command::new(engine.name()).args(["spec", &bundle]).output().map_err(|e| e.to_string())?;
    if !example.status.success() {
        return Err(String::from_utf8_lossy(&example.stderr).trim().to_owned());
    }

    let mut spec = fs::read_to_string(&config)
        .map_err(cannot)
        .and_then(|text| serde_json::from_str(&text).map_err(|error| error.to_string()))?;
    configure(&mut spec, words, |name| std::env::var(name).ok())?;
    spec["hostname"] = json!(name);
    if let Some(group) = group {
        spec["linux"]["cgroupsPath"] = json!(format!("{}/{name}", group.trim_end_matches('/')));
    }
    fs::write(&config, spec.to_string()).map_err(cannot)?;

    let pid = format!("--pid-file={}", pid.display());
    let mut command = [engine.name(), "run", "--detach", &bundle, &pid].map(str::to_owned).to_vec();
    if is_ramdisk() {
        command.push("--no-pivot".to_owned());
    }
    command.push(name.to_owned());
    Ok(command)
}

/// Returns whether the root file system is the kernel's initial `rootfs`, on which `pivot_root`
/// does not work.
fn is_ramdisk() -> bool {
    let root = mounts::read()
        .unwrap_or_default()
        .into_iter()
        .rfind(|mount| mount.point.as_os_str() == "/");
    root.is_some_and(|mount| mount.file_system == "rootfs")
}

/// Applies `podman run` options to an OCI spec. `variable` looks up environment variables.
fn configure(
    spec: &mut Value,
    mut words: impl Iterator<Item = String>,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<(), String> {
    let mut capabilities: Vec<String> =
        DEFAULT_CAPABILITIES.iter().map(|name| (*name).to_owned()).collect();
    spec["process"]["terminal"] = json!(false);
    spec["process"]["noNewPrivileges"] = json!(false);
    spec["root"]["readonly"] = json!(false);
    // Inherit the resource limits from the runtime's process, which has those of the service.
    remove(&mut spec["process"], "rlimits");

    while let Some(word) = words.next() {
        let (flag, value) = word.split_once('=').unwrap_or((&word, ""));
        let number =
            || value.parse::<i64>().map_err(|_| format!("{word}: the value is not a number"));
        match flag {
            "--network" if value == "host" => {
                if let Some(namespaces) = spec["linux"]["namespaces"].as_array_mut() {
                    namespaces.retain(|namespace| namespace["type"] != "network");
                }
            }
            "--network" | "--interactive" => {}
            "--label" => {
                let (name, value) = value.split_once('=').unwrap_or((value, ""));
                spec["annotations"][name] = json!(value);
            }
            "--volume" => push(&mut spec["mounts"], bind_mount(value)),
            "--tmpfs" => {
                let options = ["nosuid", "nodev", "mode=1777"];
                let mount = json!({ "source": "tmpfs", "destination": value, "type": "tmpfs", "options": options });
                push(&mut spec["mounts"], mount);
            }
            "--env" => {
                let pair = if value.contains('=') {
                    value.to_owned()
                } else {
                    format!("{value}={}", variable(value).unwrap_or_default())
                };
                push(&mut spec["process"]["env"], json!(pair));
            }
            "--user" => {
                let (user, group) = value.split_once(':').unwrap_or((value, "0"));
                let number = |text: &str| {
                    text.parse::<u32>()
                        .map_err(|_| format!("{text} is not a numeric user or group ID"))
                };
                spec["process"]["user"]["uid"] = json!(number(user)?);
                spec["process"]["user"]["gid"] = json!(number(group)?);
            }
            "--group-add" => push(&mut spec["process"]["user"]["additionalGids"], json!(number()?)),
            "--umask" => {
                let mask = u32::from_str_radix(value, 8)
                    .map_err(|_| format!("{word}: the value is not a valid mask"))?;
                spec["process"]["user"]["umask"] = json!(mask);
            }
            "--oom-score-adj" => spec["process"]["oomScoreAdj"] = json!(number()?),
            "--workdir" => spec["process"]["cwd"] = json!(value),
            "--security-opt" => spec["process"]["noNewPrivileges"] = json!(true),
            "--cap-drop" if value.eq_ignore_ascii_case("all") => capabilities.clear(),
            "--cap-drop" => capabilities.retain(|name| *name != capability(value)),
            "--cap-add" => capabilities.push(capability(value)),
            "--read-only" => spec["root"]["readonly"] = json!(true),
            "--memory" => spec["linux"]["resources"]["memory"]["limit"] = json!(number()?),
            "--memory-reservation" => {
                spec["linux"]["resources"]["memory"]["reservation"] = json!(number()?)
            }
            "--cpu-shares" => spec["linux"]["resources"]["cpu"]["shares"] = json!(number()?),
            "--cpu-quota" => {
                spec["linux"]["resources"]["cpu"]["quota"] = json!(number()?);
                spec["linux"]["resources"]["cpu"]["period"] = json!(100_000);
            }
            "--pids-limit" => spec["linux"]["resources"]["pids"]["limit"] = json!(number()?),
            "--rootfs" => {
                let root = words.next().unwrap_or_default();
                let root =
                    fs::canonicalize(&root).map_err(|error| format!("rootfs {root}: {error}"))?;
                spec["root"]["path"] = json!(root);
                break;
            }
            _ => return Err(format!("{word} is not supported with an OCI runtime")),
        }
    }

    for set in ["bounding", "effective", "permitted"] {
        spec["process"]["capabilities"][set] = json!(capabilities);
    }
    remove(&mut spec["process"]["capabilities"], "ambient");
    remove(&mut spec["process"]["capabilities"], "inheritable");
    spec["process"]["args"] = words.collect();
    Ok(())
}

/// Returns the mount for a value of `--volume`, which is `SOURCE:DESTINATION[:OPTIONS]`.
fn bind_mount(volume: &str) -> Value {
    let mut parts = volume.splitn(3, ':');
    let source = parts.next();
    let destination = parts.next();
    let mut options = vec!["rbind"];
    if let Some(given) = parts.next() {
        options.extend(given.split(','));
    }
    json!({ "source": source, "destination": destination, "type": "bind", "options": options })
}

/// Returns the name of a capability as an OCI spec writes it.
fn capability(name: &str) -> String {
    format!("CAP_{}", name.to_ascii_uppercase().trim_start_matches("CAP_"))
}

fn push(list: &mut Value, value: Value) {
    match list.as_array_mut() {
        Some(list) => list.push(value),
        None => *list = json!([value]),
    }
}

fn remove(table: &mut Value, key: &str) {
    if let Some(table) = table.as_object_mut() {
        table.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn podman_options_are_translated_into_the_oci_spec() {
        let check = |words: &str, at: &str, value: Value| {
            let mut spec = json!({
                "process": { "env": ["A=1"], "rlimits": [{}], "user": {} }, "mounts": [], "root": {},
                "linux": { "namespaces": [{ "type": "pid" }, { "type": "network" }] },
            });
            let words = format!("{words} --rootfs /proc/.. /bin/a b");
            configure(&mut spec, words.split_whitespace().map(str::to_owned), |_| {
                Some("2".to_owned())
            })
            .expect(&words);
            assert_eq!(spec.pointer(at), Some(&value), "{words}: {spec}");
        };

        check("", "/process/args", json!(["/bin/a", "b"]));
        check("", "/root", json!({ "path": "/", "readonly": false }));
        check("", "/linux/namespaces/1/type", json!("network"));
        check("--network=host", "/linux/namespaces", json!([{ "type": "pid" }]));
        check("--env=B --env=C=3", "/process/env", json!(["A=1", "B=2", "C=3"]));
        check(
            "--user=7:8 --group-add=9",
            "/process/user",
            json!({ "uid": 7, "gid": 8, "additionalGids": [9] }),
        );
        check("--volume=/a:/b:ro", "/mounts/0/options", json!(["rbind", "ro"]));
        check(
            "--cap-drop=all --cap-add=CAP_KILL",
            "/process/capabilities/bounding",
            json!(["CAP_KILL"]),
        );
        check(
            "--cap-drop=chown",
            "/process/capabilities/bounding",
            json!(DEFAULT_CAPABILITIES[1..]),
        );
        check("--umask=0022", "/process/user/umask", json!(18));
        check(
            "--cpu-quota=5000",
            "/linux/resources/cpu",
            json!({ "quota": 5000, "period": 100_000 }),
        );

        let refused =
            configure(&mut json!({}), ["--device=/dev/fuse".to_owned()].into_iter(), |_| None);
        assert_eq!(
            refused,
            Err("--device=/dev/fuse is not supported with an OCI runtime".to_owned())
        );
    }
}
