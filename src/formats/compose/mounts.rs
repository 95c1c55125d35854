//! Converts the volumes, secrets and configs of a service.

use woodward_model::tree::syntax::write::{Node, list};

use super::container::Run;
use super::service::Service;
use super::yaml::Node as Yaml;
use super::{Project, VOLUMES, add_assignments, add_flag, merge, shell_word};

/// A script that creates each of its arguments as a directory, unless something exists there.
const CREATE_MISSING: &str = "for path; do [ -e \"$path\" ] || mkdir -p \"$path\"; done";
/// The note for an anonymous volume. Its name is random, so only Compose's container can identify
/// it.
const STARTS_EMPTY: &str = "an anonymous volume starts without the data that Compose has stored in it; to keep that data, \
    look up the volume's name with `docker inspect` or `podman inspect`, and add it to `mounts`";

impl<'a> Project<'a> {
    pub(super) fn convert_mounts(&mut self, service: &Service<'a>, run: &mut Run, node: &mut Node) {
        let yaml = service.yaml;
        let mut created = Vec::new();
        for (index, volume) in yaml.get("volumes").into_iter().flat_map(Yaml::items).enumerate() {
            let path = format!("{}.volumes[{index}]", service.path);
            match volume.text().map(|text| (text, text.split_once(':'))) {
                None => {
                    if let Some(source) = self.long_volume(volume, &path, run, node) {
                        created.push(source);
                    }
                }
                Some((text, Some(("", _)))) => {
                    self.report.error(volume.place, format!("{path}: {text}: the source is empty"))
                }
                Some((_, Some((source, rest)))) if rest.starts_with('/') => {
                    let is_path = source.starts_with(['.', '/', '~']);
                    let source = if is_path {
                        self.host_path(source)
                    } else {
                        self.named_volume(source, node)
                    };
                    run.mounts.push(format!("{source}:{rest}"));
                    if is_path {
                        created.push(source);
                    }
                }
                Some((text, Some((_, mode)))) if !matches!(mode, "ro" | "rw") => {
                    self.report.error(
                        volume.place,
                        format!("{path}: {text}: the mount point must be an absolute path"),
                    );
                }
                // A volume without a source is an anonymous volume of the container runtime.
                Some((text, _)) => {
                    self.report.note(volume.place, &path, STARTS_EMPTY);
                    run.options.push(format!("--volume={text}"));
                }
            }
        }

        // docker creates a missing source itself.
        if self.is_podman() && !created.is_empty() {
            let command =
                ["sh", "-ec", CREATE_MISSING, "sh"].map(str::to_owned).into_iter().chain(created);
            node.set("before_start", format!("[{}]", list(command)));
        }

        for from in yaml.texts_of("volumes_from") {
            let container =
                from.strip_prefix("container:").map(str::to_owned).unwrap_or_else(|| {
                    let from = from.trim_start_matches("service:");
                    let (name, mode) = from.split_at(from.find(':').unwrap_or(from.len()));
                    self.container_of(name) + mode
                });
            add_flag(&mut run.options, "--volumes-from", &container);
        }

        self.convert_files(service, "secrets", "/run/secrets/", run);
        self.convert_files(service, "configs", "/", run);
    }

    /// Converts a volume in the long syntax. Returns its path on the host if that is to be created
    /// when it is missing.
    fn long_volume(
        &mut self,
        volume: &'a Yaml,
        path: &str,
        run: &mut Run,
        node: &mut Node,
    ) -> Option<String> {
        let kind = volume
            .parse_of("type", |kind| matches!(kind, "bind" | "volume" | "tmpfs").then_some(kind))?;
        let target = volume.text_of("target")?;
        let details = volume.get(kind);
        let detail = |key: &str| details?.text_of(key);
        let is_set = |key: &str| details.and_then(|details| details.boolean_of(key)) == Some(true);
        let is_read_only = volume.boolean_of("read_only") == Some(true);
        self.report.ignore_unused(volume, path, "consistency", "this key has no effect on Linux");

        let mut modes = if is_read_only { vec!["ro".to_owned()] } else { Vec::new() };
        let short = |start: String, modes: &[String]| match modes {
            [] => start,
            _ => format!("{start}:{}", modes.join(",")),
        };
        if kind == "tmpfs" {
            if let Some(size) = detail("size") {
                modes.push(format!("size={}", size.trim_end_matches(['b', 'B'])));
            }
            let mode = details
                .and_then(|details| details.parse_of("mode", |text| text.parse::<u32>().ok()));
            if let Some(mode) = mode {
                modes.push(format!("mode={mode:o}"));
            }
            add_flag(&mut run.options, "--tmpfs", &short(target.to_owned(), &modes));
            return None;
        }

        let mut fields = vec![format!("type={kind}"), format!("target={target}")];
        if is_read_only {
            fields.push("readonly".to_owned());
        }
        if kind == "bind" {
            let Some(source) = volume.text_of("source").map(|source| self.host_path(source)) else {
                self.report.error(volume.place, format!("{path}: a bind mount needs a `source`"));
                return None;
            };
            let label = detail("selinux");
            let is_created = is_set("create_host_path");
            // Only `--volume` can create the source or set an SELinux label.
            if is_created || label.is_some() {
                modes.extend(label.into_iter().chain(detail("propagation")).map(str::to_owned));
                run.mounts.push(short(format!("{source}:{target}"), &modes));
                return is_created.then_some(source);
            }
            fields.push(format!("source={source}"));
            if let Some(mode) = detail("propagation") {
                fields.push(format!("bind-propagation={mode}"));
            }
        } else {
            let source = volume.text_of("source").map(|source| self.named_volume(source, node));
            if source.is_none() {
                self.report.note(volume.place, path, STARTS_EMPTY);
            }
            let subpath = detail("subpath");
            if let (Some(source), None) = (&source, subpath) {
                if is_set("nocopy") {
                    modes.push("nocopy".to_owned());
                }
                run.mounts.push(short(format!("{source}:{target}"), &modes));
                return None;
            }
            if let Some(source) = source {
                fields.push(format!("source={source}"));
            }
            if let Some(subpath) = subpath {
                fields.push(format!(
                    "{}subpath={subpath}",
                    if self.is_podman() { "" } else { "volume-" }
                ));
                let why = "the service does not start under a version of the runtime that cannot mount a subpath";
                self.report.note(volume.place, &format!("{path}.volume.subpath"), why);
            }
            if !self.is_podman() && is_set("nocopy") {
                fields.push("volume-nocopy".to_owned());
            }
        }

        // The option is one CSV record.
        let quote = |field: &String| {
            if field.contains([',', '"']) {
                format!("\"{}\"", field.replace('"', "\"\""))
            } else {
                field.clone()
            }
        };
        add_flag(
            &mut run.options,
            "--mount",
            &fields.iter().map(quote).collect::<Vec<_>>().join(","),
        );
        None
    }

    /// Returns the runtime's name for a volume. A runtime would silently create a missing one as an
    /// empty local volume, so one that is external or has options is prepared before `node`
    /// starts.
    fn named_volume(&mut self, name: &'a str, node: &mut Node) -> String {
        let definition = self.refer_to("volumes", name);
        let (real, is_external) = self.runtime_name(name, definition);
        let Some(definition) = definition else { return real };

        if is_external {
            let check = format!("{} volume inspect {} >/dev/null", self.runtime, shell_word(&real));
            self.setup.insert((VOLUMES, real.clone()), check);
        } else {
            let mut options = Vec::new();
            add_flag(&mut options, "--driver", definition.text_of("driver").unwrap_or_default());
            for (option, value) in definition.assignments_of("driver_opts") {
                let mut value = value.unwrap_or_default().to_owned();
                if option == "device" && merge::is_bound_volume(definition) {
                    value = woodward_model::import::normalize(&self.host_file(&value))
                        .display()
                        .to_string();
                }
                add_flag(&mut options, "--opt", &format!("{option}={value}"));
            }
            add_assignments(&mut options, "--label", definition, "labels");
            if options.is_empty() {
                return real;
            }
            self.create_unless_exists(VOLUMES, &real, &options);
        }

        if node.after.iter().all(|id| id != VOLUMES) {
            node.after.push(VOLUMES.to_owned());
        }
        real
    }

    /// Mounts the `secrets` or `configs` of a service, by default in `directory`.
    fn convert_files(
        &mut self,
        service: &Service<'a>,
        section: &'a str,
        directory: &str,
        run: &mut Run,
    ) {
        for (index, entry) in
            service.yaml.get(section).into_iter().flat_map(Yaml::items).enumerate()
        {
            let path = format!("{}.{section}[{index}]", service.path);
            let name = entry.text().or_else(|| entry.text_of("source")).unwrap_or_default();
            let Some(definition) = self.refer_to(section, name) else {
                self.report
                    .error(entry.place, format!("{path}: `{section}` does not define {name}"));
                continue;
            };
            let Some(file) = definition.text_of("file") else {
                entry.consume();
                definition.consume();
                let why = format!("{name} is not defined with `file:`, so it cannot be mounted");
                self.report.leave(entry.place, &path, &why);
                continue;
            };
            let why = "this key is ignored, as in Compose, because the file is mounted as it is";
            for key in &["uid", "gid", "mode"] {
                self.report.ignore(entry, &path, key, why);
            }
            self.report.ignore(definition, &format!("{section}.{name}"), "name", why);
            let target = entry.text_of("target").unwrap_or(name);
            let directory = if target.starts_with('/') { "" } else { directory };
            run.mounts.push(format!("{}:{directory}{target}:ro", self.host_path(file)));
            let source = woodward_model::import::normalize(&self.host_file(file));
            self.report.out.mounted_files.push(source);
        }
    }
}
