//! Keeps the data of a container across restarts.
//!
//! Each start creates a new container, and the runtime would give it new, empty anonymous volumes:
//! one for each `VOLUME` of the image and for each `--volume=/path`. This module replaces them with
//! named volumes. The name depends only on the name of the container and the mount point, so the
//! next container finds the data. Runtimes never remove a named volume with its container.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use woodward_host::os::sidecar::{self, Manager};
use woodward_model::plan::container::{Engine, PULL_NOTICE_INTERVAL, PULLING};
use woodward_model::util::report::print_stderr;

use super::{Container, with_retries};

/// The long options of `podman run` and `docker run` that take no value.
const SWITCHES: &[&str] = &[
    "--detach",
    "--disable-content-trust",
    "--env-host",
    "--help",
    "--http-proxy",
    "--init",
    "--interactive",
    "--no-healthcheck",
    "--no-hostname",
    "--no-hosts",
    "--oom-kill-disable",
    "--passwd",
    "--privileged",
    "--publish-all",
    "--quiet",
    "--read-only",
    "--read-only-tmpfs",
    "--replace",
    "--rm",
    "--rmi",
    "--rootfs",
    "--sig-proxy",
    "--tls-verify",
    "--tty",
    "--unsetenv-all",
    "--use-api-socket",
];
/// The short options that take no value.
const SHORT_SWITCHES: [char; 5] = ['d', 'i', 'P', 'q', 't'];
/// The options of `run` that `pull` needs too.
const PULL_OPTIONS: &[&str] = &[
    "--arch",
    "--authfile",
    "--cert-dir",
    "--creds",
    "--decryption-key",
    "--disable-content-trust",
    "--os",
    "--platform",
    "--retry",
    "--retry-delay",
    "--tls-verify",
    "--variant",
];
/// The maximum number of characters of the mount point that appear in a volume name.
const READABLE_LENGTH: usize = 64;

impl Container {
    /// Returns the arguments of `run` with a named volume in place of each anonymous one. Pulls the
    /// image if it is missing.
    pub(crate) async fn with_named_volumes(
        &self,
        arguments: &[String],
    ) -> Result<Vec<String>, String> {
        let mut run = RunArguments::parse(arguments);
        let mut mounted = run.name_anonymous_volumes(&self.name);
        let mut declared = match run.rest.first() {
            Some(image) if run.last("--rootfs").is_none() => {
                self.image_volumes(image, &run).await?
            }
            _ => BTreeSet::new(),
        };
        if run.last("--image-volume").is_some_and(|mode| matches!(mode, "ignore" | "tmpfs")) {
            declared.clear();
        }
        if !declared.is_empty() {
            for other in run.values("--volumes-from") {
                let other = other.split(':').next().unwrap_or(other);
                let format = "--format={{range .Mounts}}{{println .Destination}}{{end}}";
                let mounts = self.query(&["container", "inspect", format, other]).await?;
                mounted.extend(mounts.lines().map(normalize));
            }
        }
        let added = declared.difference(&mounted).map(|path| named_mount(&self.name, path));
        run.options.extend(added);
        Ok(run.arguments())
    }

    /// Returns the mount points that an image declares with `VOLUME`.
    async fn image_volumes(
        &self,
        image: &str,
        run: &RunArguments,
    ) -> Result<BTreeSet<String>, String> {
        let policy = run.last("--pull").unwrap_or("missing");
        let inspect = async |image: &str| {
            self.query(&["image", "inspect", "--format={{json .Config.Volumes}}", image]).await
        };
        let local = with_retries(async || match inspect(image).await {
            Err(why) if is_unknown_image(&why) => Ok(Err(why)),
            answer => answer.map(Ok),
        });

        let answer = match local.await.and_then(|answer| answer) {
            Ok(answer) if !matches!(policy, "always" | "newer") => answer,
            local if policy == "never" => local?,
            local => {
                print_stderr(format_args!("{PULLING}{image}"));
                match announcing_pull(image, self.pull(image, run)).await {
                    // podman prints the ID, which is the only way to refer to an image that came
                    // from an archive.
                    Ok(id) if self.engine == Engine::Podman => {
                        inspect(id.lines().last().unwrap_or(image)).await?
                    }
                    Ok(_) => inspect(image).await?,
                    // With a local image, `run` decides whether a failed pull is fatal.
                    Err(why) => local.map_err(|_| why)?,
                }
            }
        };

        if answer.trim().is_empty() {
            return Ok(BTreeSet::new());
        }
        let volumes: Option<BTreeMap<String, serde_json::Value>> = serde_json::from_str(&answer)
            .map_err(|error| format!("cannot read the volumes of the image {image}: {error}"))?;
        Ok(volumes.unwrap_or_default().keys().map(|path| normalize(path)).collect())
    }

    /// Pulls an image with the options of `run` that concern a pull, and returns the runtime's
    /// output.
    pub(super) async fn pull(&self, image: &str, run: &RunArguments) -> Result<String, String> {
        let options = run.options.iter().filter(|option| PULL_OPTIONS.contains(&&*option.name));
        let options: Vec<String> = options.map(RunOption::argument).collect();
        let pull = ["pull", "--quiet"].into_iter().chain(options.iter().map(String::as_str));
        self.query(&pull.chain([image]).collect::<Vec<_>>()).await
    }

    /// Reports the anonymous volumes of a leftover container, which another tool or an older
    /// release has created.
    pub(crate) async fn report_anonymous_volumes(&self) {
        let format = "--format={{range .Mounts}}{{println .Name .Destination}}{{end}}";
        let mounts =
            self.query(&["container", "inspect", format, &self.name]).await.unwrap_or_default();
        for (volume, path) in mounts.lines().filter_map(|line| line.split_once(' ')) {
            if volume.len() == 64 && volume.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                print_stderr(format_args!(
                    "the old container has data in an anonymous volume; to use it, add \"{volume}:{path}\" to `mounts`"
                ));
            }
        }
    }

    pub(super) async fn query(&self, arguments: &[&str]) -> Result<String, String> {
        let arguments = arguments.iter().map(|argument| (*argument).to_owned());
        sidecar::asked(&self.runtime_program().into_iter().chain(arguments).collect::<Vec<_>>())
            .await
    }
}

/// Waits for a pull, and keeps the service manager from counting it toward the start timeout.
pub(super) async fn announcing_pull<T>(image: &str, pull: impl Future<Output = T>) -> T {
    announcing(&format!("{PULLING}{image}"), pull).await
}

/// Like [`announcing_pull`], for any `work` that precedes a start and that `status` describes.
pub(super) async fn announcing<T>(status: &str, work: impl Future<Output = T>) -> T {
    /// The time that systemd is to allow after each message. woodward allows the service's
    /// `ready.within` instead.
    const EXTENSION: Duration = Duration::from_secs(60);
    let Some(manager) = Manager::find() else { return work.await };
    let notice = format!("STATUS={status}\nEXTEND_TIMEOUT_USEC={}", EXTENSION.as_micros());
    tokio::pin!(work);
    // Errors are ignored, because a lost message can only shorten the time for the start.
    loop {
        let _ = manager.tell(&notice);
        if let Ok(result) = tokio::time::timeout(PULL_NOTICE_INTERVAL, &mut work).await {
            let _ = manager.tell(&format!("{notice}\nSTATUS="));
            return result;
        }
    }
}

pub(super) fn is_unknown_image(error: &str) -> bool {
    let error = error.to_lowercase();
    ["no such image", "image not known", "failed to find image", "unsupported transport"]
        .iter()
        .any(|phrase| error.contains(phrase))
}

/// The arguments of `podman run` or `docker run`.
pub(super) struct RunArguments {
    options: Vec<RunOption>,
    /// The image and the command.
    rest: Vec<String>,
}

struct RunOption {
    name: String,
    value: Option<String>,
    /// Whether the value was given as a separate argument. It is passed on the same way.
    is_separate: bool,
}

impl RunOption {
    fn new(name: &str, value: Option<&str>) -> RunOption {
        let name = if name == "-v" { "--volume" } else { name };
        RunOption { name: name.to_owned(), value: value.map(str::to_owned), is_separate: false }
    }

    fn separate(name: &str, value: Option<&str>) -> RunOption {
        RunOption { is_separate: true, ..RunOption::new(name, value) }
    }

    fn argument(&self) -> String {
        match &self.value {
            Some(value) => format!("{}={value}", self.name),
            None => self.name.clone(),
        }
    }
}

impl RunArguments {
    pub(super) fn parse(arguments: &[String]) -> RunArguments {
        let mut options = Vec::new();
        let mut arguments = arguments.iter().map(String::as_str).peekable();
        while let Some(argument) = arguments.next_if(|argument| argument.starts_with('-')) {
            if argument == "--" {
                break;
            } else if argument.starts_with("--") {
                options.push(match argument.split_once('=') {
                    Some((name, value)) => RunOption::new(name, Some(value)),
                    None if SWITCHES.contains(&argument) => RunOption::new(argument, None),
                    None => RunOption::separate(argument, arguments.next()),
                });
                continue;
            }

            // Short options can be combined, as in `-itv /data` or `-v/data`.
            let mut letters = argument[1..].chars();
            while let Some(letter) = letters.next() {
                let name = format!("-{letter}");
                let attached = letters.as_str();
                if SHORT_SWITCHES.contains(&letter) && !attached.starts_with('=') {
                    options.push(RunOption::new(&name, None));
                    continue;
                }
                options.push(match attached {
                    "" => RunOption::separate(&name, arguments.next()),
                    _ => {
                        RunOption::new(&name, Some(attached.strip_prefix('=').unwrap_or(attached)))
                    }
                });
                break;
            }
        }

        RunArguments { options, rest: arguments.map(str::to_owned).collect() }
    }

    pub(super) fn arguments(&self) -> Vec<String> {
        let options = self.options.iter().flat_map(|option| match &option.value {
            Some(value) if option.is_separate => vec![option.name.clone(), value.clone()],
            _ => vec![option.argument()],
        });
        options.chain(self.rest.iter().cloned()).collect()
    }

    pub(super) fn values(&self, name: &'static str) -> impl Iterator<Item = &str> {
        let named = self.options.iter().filter(move |option| option.name == name);
        named.map(|option| option.value.as_deref().unwrap_or_default())
    }

    pub(super) fn image(&self) -> &str {
        self.rest.first().map_or("", String::as_str)
    }

    /// Replaces the image with one that is never pulled.
    pub(super) fn use_local_image(&mut self, image: String) {
        self.options.push(RunOption::new("--pull", Some("never")));
        if let Some(first) = self.rest.first_mut() {
            *first = image;
        }
    }

    pub(super) fn last(&self, name: &'static str) -> Option<&str> {
        self.values(name).last()
    }

    /// Returns whether a switch is on, given its long and its short name.
    pub(super) fn is_on(&self, long: &str, short: &str) -> bool {
        let last = self.options.iter().rfind(|option| option.name == long || option.name == short);
        last.is_some_and(|option| !matches!(option.value.as_deref(), Some("false" | "0")))
    }

    /// Removes the options with one of these names except the first, and returns their values.
    pub(super) fn remove_all_but_first(&mut self, names: &[&str]) -> Vec<String> {
        let mut is_first = true;
        let later = self.options.extract_if(.., |option| {
            names.contains(&&*option.name) && !std::mem::take(&mut is_first)
        });
        later.filter_map(|option| option.value).collect()
    }

    /// Names the anonymous volumes among the options, and returns the mount points of all options.
    fn name_anonymous_volumes(&mut self, container: &str) -> BTreeSet<String> {
        let mut mounted = BTreeSet::new();
        for RunOption { name, value, .. } in &mut self.options {
            let Some(value) = value else { continue };
            match name.as_str() {
                "--tmpfs" => {
                    mounted.insert(normalize(value.split(':').next().unwrap_or_default()));
                }
                "--volume" => {
                    let mut parts = value.split(':');
                    let first = parts.next().unwrap_or_default();
                    // docker also accepts `/path:ro` for an anonymous volume.
                    let inside = parts.next().filter(|part| part.starts_with('/'));
                    let path = normalize(inside.unwrap_or(first));
                    if inside.is_none() && first.starts_with('/') {
                        *value = format!("{}:{value}", volume_name(container, &path));
                    }
                    mounted.insert(path);
                }
                "--mount" => {
                    let field = |keys: &[&str]| {
                        let mut fields = value.split(',').filter_map(|field| field.split_once('='));
                        fields.find(|(key, _)| keys.contains(key)).map(|(_, value)| value)
                    };
                    let Some(path) =
                        field(&["target", "destination", "dest", "dst"]).map(normalize)
                    else {
                        continue;
                    };

                    let is_volume = field(&["type"]).is_none_or(|kind| kind == "volume");
                    if is_volume && field(&["source", "src"]).is_none() {
                        *value = format!("{value},source={}", volume_name(container, &path));
                    }
                    mounted.insert(path);
                }
                _ => {}
            }
        }

        mounted
    }
}

fn named_mount(container: &str, path: &str) -> RunOption {
    let volume = volume_name(container, path);
    if path.contains(':') {
        RunOption::new("--mount", Some(&format!("type=volume,source={volume},target={path}")))
    } else {
        RunOption::new("--volume", Some(&format!("{volume}:{path}")))
    }
}

/// Returns a mount point as an absolute path without redundant slashes and dots.
fn normalize(path: &str) -> String {
    let parts: Vec<&str> = path.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    format!("/{}", parts.join("/"))
}

/// Returns the name of the volume at a mount point. It must never change, because it is how users'
/// data is found.
fn volume_name(container: &str, path: &str) -> String {
    let readable = path.chars().skip(1).take(READABLE_LENGTH);
    let readable: String =
        readable.map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
    // The checksum distinguishes `/a/b` from `/a-b`.
    let checksum = crc32fast::hash(format!("{container}:{path}").as_bytes());
    format!("woodward_{container}_{readable}_{checksum:08x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_volume_is_stable_and_unambiguous() {
        assert_eq!(
            volume_name("shop.db", "/var/lib/data"),
            "woodward_shop.db_var-lib-data_227a8f4b"
        );
        assert_ne!(volume_name("db", "/a/b"), volume_name("db", "/a-b"));
    }

    #[test]
    fn only_anonymous_volumes_before_the_image_argument_are_named() {
        let arguments = "--init -e A=1 -itv /a/ --volume=/host:/b:ro --tmpfs /c:size=1m --mount type=volume,dst=/d \
                         --mount=type=bind,src=/host,dst=/e image tool -v /f";
        let mut run =
            RunArguments::parse(&arguments.split(' ').map(str::to_owned).collect::<Vec<_>>());
        assert_eq!(
            Vec::from_iter(run.name_anonymous_volumes("db")),
            ["/a", "/b", "/c", "/d", "/e"]
        );
        let [a, d] = ["/a", "/d"].map(|path| volume_name("db", path));
        let expected = format!(
            "--init -e A=1 -i -t --volume {a}:/a/ --volume=/host:/b:ro --tmpfs /c:size=1m \
             --mount type=volume,dst=/d,source={d} --mount=type=bind,src=/host,dst=/e image tool -v /f"
        );
        assert_eq!(run.arguments().join(" "), expected);
    }
}
