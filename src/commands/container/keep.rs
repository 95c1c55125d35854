//! Keeps the files of a container from one start to the next (`container.keep`).
//!
//! * docker starts the same container again.
//! * podman fixes the cgroup of a container when it creates it, and the service's cgroup changes.
//!   It also cannot always restart a container whose monitor was killed. So the files are committed
//!   to a local image, from which the next container is created.
//!
//! A label stores a checksum of the configuration. If that changes, the service starts from its
//! image again, as under Compose. With docker, a change of only the stop signal does not count.
//! Neither does a new ID of the image, if its layers and its configuration are the same.

use std::time::Duration;

use woodward_host::os::sidecar::Process;
use woodward_model::plan::container::{
    CONTENTS_LABEL, Engine, IMAGE_CONTENTS, IMAGE_LABEL, STOP_SIGNAL_OPTION, contents_digest,
};
use woodward_model::util::report::print_stderr;

use super::cleanup::is_unknown_container;
use super::volumes::{RunArguments, announcing_pull, is_unknown_image};
use super::{Container, label, owner_id, owner_ids, with_retries};

/// The label that holds the checksum of the configuration.
pub(super) const KEEP_LABEL: &str = "woodward.keep";
/// The number of layers at which podman's image is squashed. Each commit adds a layer.
const MAX_LAYERS: usize = 50;
/// The pause after a failed query about the container whose network is shared.
const WATCH_RETRY: Duration = Duration::from_secs(1);
/// The advice for a network that is gone, as it is after `docker system prune`.
const CREATE_NETWORK: &str = "if the network is gone, create it again; in a tree imported from Compose, run `woodward start networks`";

/// The image that a container is created from.
#[derive(Clone)]
pub(super) struct Image {
    pub id: String,
    /// The digest of its layers and its configuration. It is empty for a container without the
    /// label.
    pub contents: String,
}

/// What a container is created from, apart from its arguments.
#[derive(Clone)]
struct Sources {
    image: Image,
    /// The other inputs of the checksum, which precede and follow the ID of the image.
    before: Vec<String>,
    after: Vec<String>,
}

impl Sources {
    /// Returns a checksum of everything that a container is created from. Its inputs must never
    /// change between releases, because an upgrade would then discard users' files.
    fn checksum(&self, own: &[String], arguments: &[String]) -> String {
        let image = std::slice::from_ref(&self.image.id);
        let parts = [own, arguments, &self.before, image, &self.after].concat();
        format!("{:08x}", crc32fast::hash(parts.join("\0").as_bytes()))
    }

    /// Returns the options that label a new container.
    fn labels(&self, own: &[String], run: &RunArguments) -> Vec<String> {
        vec![
            format!("--label={KEEP_LABEL}={}", self.checksum(own, &run.arguments())),
            format!("--label={CONTENTS_LABEL}={}", self.image.contents),
        ]
    }

    /// Returns whether a container with this `checksum` and `stop_signal` differs at most in
    /// `stop.signal`. That key is among the arguments, as a number, so the checksum is also
    /// tried without it and with the container's own.
    fn is_unchanged(
        &self,
        own: &[String],
        run: &RunArguments,
        checksum: &str,
        stop_signal: &str,
    ) -> bool {
        let matches = |arguments: &[String]| self.checksum(own, arguments) == checksum;
        let is_number = |text: &str| text.parse::<u8>().is_ok();
        let mut arguments = run.arguments();
        if matches(&arguments) {
            return true;
        }

        if let Some(signal) = run.values("--stop-signal").next().filter(|signal| is_number(signal))
            && let Some(at) =
                arguments.iter().position(|it| it.strip_prefix(STOP_SIGNAL_OPTION) == Some(signal))
        {
            arguments.remove(at);
        }
        let former = [format!("{STOP_SIGNAL_OPTION}{stop_signal}")];
        let matches_with_former =
            |at: usize| matches(&[&arguments[..at], &former, &arguments[at..]].concat());
        matches(&arguments)
            || (is_number(stop_signal) && (0..arguments.len()).any(matches_with_former))
    }
}

impl Container {
    /// Returns whether the same container is started again and again.
    pub(super) fn is_reused(&self) -> bool {
        self.keep.is_some() && self.engine == Engine::Docker
    }

    /// Prepares a start under podman with the files of the previous one, and returns the arguments
    /// of `run`. A failed query is an error, so that it never discards the files.
    pub(super) async fn resume(
        &self,
        own: &[String],
        arguments: &[String],
        group: Option<&str>,
    ) -> Result<Vec<String>, String> {
        let mut run = RunArguments::parse(arguments);
        self.require_network_owner(&run).await?;
        let sources = self.sources(&run).await?;
        let mut labels = sources.labels(own, &run);
        labels.push(format!("--label={IMAGE_LABEL}={}", sources.image.id));

        if self.is_removable(&owner_ids(group)).await? == Some(true) {
            // The last cleanup did not finish. Like a pull, a large commit must not count toward
            // the start timeout.
            announcing_pull(&self.saved_image(), self.put_away()).await?;
        }
        let saved = [KEEP_LABEL, IMAGE_LABEL, CONTENTS_LABEL].map(label).join(" \"|\" ");
        if let Some(saved) = self.inspect_saved_image(&format!("print {saved}")).await? {
            let mut fields = saved.split('|').map(str::to_owned);
            let [checksum, id, contents] = [(); 3].map(|()| fields.next().unwrap_or_default());
            let earlier = self.before_rebuild(&sources, &Image { id, contents }).await?;

            if earlier.checksum(own, &run.arguments()) == checksum {
                run.use_local_image(self.saved_image());
            } else {
                self.report_change();
                self.query(&["rmi", &self.saved_image()]).await?;
            }
        }
        Ok(labels.into_iter().chain(run.arguments()).collect())
    }

    /// Like [`Container::resume`] under docker, and also returns whether the existing container is
    /// to be started instead. `old` is the checksum, the stop signal and the image of that
    /// container, which is stopped.
    pub(super) async fn reuse(
        &self,
        own: &[String],
        arguments: &[String],
        old: Option<(&str, &str, &Image)>,
    ) -> Result<(Vec<String>, bool), String> {
        let run = RunArguments::parse(arguments);
        self.require_network_owner(&run).await?;
        let sources = self.sources(&run).await?;

        let is_resumed = match old {
            Some((checksum, signal, image)) => self
                .before_rebuild(&sources, image)
                .await?
                .is_unchanged(own, &run, checksum, signal),
            None => false,
        };
        if old.is_some() && !is_resumed {
            self.report_change();
            self.remove().await.map_err(|failure| failure.to_string())?;
        }

        let mut added = sources.labels(own, &run);
        // woodward collects the output, and docker's copy would grow for as long as the container
        // exists.
        if run.values("--log-driver").chain(run.values("--log-opt")).next().is_none() {
            added.push("--log-driver=none".to_owned());
        }
        added.extend(run.arguments());
        Ok((added, is_resumed))
    }

    /// Returns `sources` with the `old` image of a container, if the present image differs from it
    /// only in its ID.
    async fn before_rebuild(&self, sources: &Sources, old: &Image) -> Result<Sources, String> {
        let mut earlier = sources.clone();
        let Image { id, contents } = &sources.image;
        if old.id.is_empty() || old.id == *id {
            return Ok(earlier);
        }

        // The label may be missing, or come from a runtime that printed the configuration otherwise.
        let is_same = old.contents == *contents
            || match self.contents_of(&old.id).await {
                Err(why) if is_unknown_image(&why) => false,
                found => found? == *contents,
            };
        if is_same {
            earlier.image = old.clone();
        }
        Ok(earlier)
    }

    async fn contents_of(&self, image: &str) -> Result<String, String> {
        let format = format!("--format={IMAGE_CONTENTS}");
        Ok(contents_digest(&self.query(&["image", "inspect", &format, image]).await?))
    }

    /// Fails if the container whose network this one shares is not running. podman would start it
    /// as part of this service.
    async fn require_network_owner(&self, run: &RunArguments) -> Result<(), String> {
        let Some(other) = network_owner(run) else { return Ok(()) };
        let query = ["container", "inspect", "--format={{.State.Running}}", other];
        match self.query(&query).await?.trim() {
            "true" => Ok(()),
            _ => Err(format!("it shares the network of {other}, which is not running")),
        }
    }

    fn report_change(&self) {
        print_stderr(format_args!(
            "discarding the files of the container {}, because its image or configuration has changed",
            self.name
        ));
    }

    /// Returns the checksum of the existing container, or `None` if it was not created with `keep`.
    pub(super) async fn kept_checksum(&self) -> Result<Option<String>, String> {
        let format = format!("--format={{{{{}}}}}", label(KEEP_LABEL));
        let output = self.query(&["container", "inspect", &format, &self.name]).await?;
        Ok(Some(output.trim().to_owned()).filter(|checksum| !checksum.is_empty()))
    }

    /// Removes podman's container and keeps its files. Returns `false`, and does nothing, if it was
    /// not created with `keep`.
    pub(super) async fn put_away(&self) -> Result<bool, String> {
        if with_retries(|| self.kept_checksum()).await?.is_none() {
            return Ok(false);
        }
        let previous = self.inspect_saved_image("print (len .RootFS.Layers) \" \" .ID").await?;
        let layers_and_id = previous.as_deref().and_then(|text| text.split_once(' '));
        let too_deep = layers_and_id
            .filter(|(layers, _)| layers.parse::<usize>().is_ok_and(|n| n >= MAX_LAYERS));
        let squash = format!("--squash={}", too_deep.is_some());
        // podman 6 would pause a container whose monitor was killed, and fail because it has exited.
        self.query(&[
            "commit",
            "--quiet",
            "--pause=false",
            &squash,
            &self.name,
            &self.saved_image(),
        ])
        .await?;
        self.remove().await.map_err(|failure| failure.to_string())?;
        if let Some((_, id)) = too_deep {
            // An image that remains only takes space.
            let _ = self.query(&["rmi", id]).await;
        }
        Ok(true)
    }

    /// Returns the name of the image that holds the files under podman. A tag has at most 128
    /// characters.
    fn saved_image(&self) -> String {
        let readable: String = self.name.chars().take(100).collect();
        format!("localhost/woodward-kept:{readable}-{:08x}", crc32fast::hash(self.name.as_bytes()))
    }

    /// Returns the value of a Go template expression for the saved image, or `None` if there is no
    /// such image.
    async fn inspect_saved_image(&self, expression: &str) -> Result<Option<String>, String> {
        let format = format!("--format={{{{{expression}}}}}");
        match self.query(&["image", "inspect", &format, &self.saved_image()]).await {
            Err(why) if is_unknown_image(&why) => Ok(None),
            output => output.map(|output| Some(output.trim().to_owned())),
        }
    }

    async fn sources(&self, run: &RunArguments) -> Result<Sources, String> {
        let id_of = async |kind: &str, name: &str| {
            self.query(&[kind, "inspect", "--format={{.Id}}", name])
                .await
                .map(|id| id.trim().to_owned())
        };
        let id = id_of("image", run.image()).await?;
        let image = Image { contents: self.contents_of(&id).await?, id };

        let mut before = Vec::from_iter(self.keep.clone());
        before.push(owner_id(None));
        before.extend(run.values("--env").filter_map(|name| std::env::var(name).ok()));

        let mut after = Vec::new();
        if self.is_reused() {
            // docker refers to these objects by ID, so the container cannot start once one of them
            // has been replaced.
            let shared =
                run.values("--network").chain(run.values("--pid")).chain(run.values("--ipc"));
            for name in shared.filter_map(|mode| mode.strip_prefix("container:")) {
                after.push(id_of("container", name).await?);
            }

            let networks = run.values("--network").filter_map(|network| {
                let named = network.split(',').find_map(|field| field.strip_prefix("name="));
                named.or(Some(network).filter(|name| !name.contains([':', '='])))
            });
            let created =
                networks.filter(|name| !["bridge", "default", "host", "none"].contains(name));
            for name in created {
                after.push(
                    id_of("network", name)
                        .await
                        .map_err(|why| format!("{why}; {CREATE_NETWORK}"))?,
                );
            }
        }
        Ok(Sources { image, before, after })
    }

    pub(super) fn report_lost_network(&self, other: &str) {
        print_stderr(format_args!(
            "stopping the container {}, because it shares the network of {other}, which has exited",
            self.name
        ));
    }

    /// Resolves when the container whose network this one shares has exited, and returns its name.
    /// Its next run has a new network.
    pub(super) async fn network_lost(&self, run: &RunArguments) -> String {
        let other = match network_owner(run) {
            Some(other) if self.keep.is_some() => other,
            _ => return std::future::pending().await,
        };
        // podman cannot restart the other container until this one has stopped, so a failed query
        // must not end the watch.
        while self.wait_for_exit_of(other).await.is_err_and(|why| !is_unknown_container(&why)) {
            tokio::time::sleep(WATCH_RETRY).await;
        }
        other.to_owned()
    }

    async fn wait_for_exit_of(&self, other: &str) -> Result<(), String> {
        if self.engine == Engine::Docker {
            return self.query(&["wait", other]).await.map(drop);
        }
        let pid = self.query(&["container", "inspect", "--format={{.State.Pid}}", other]).await?;
        let pid = pid.trim().parse::<i32>().map_err(|error| error.to_string())?;
        if pid > 0 {
            match Process::open(pid) {
                Ok(process) => process.ended().await,
                // The container has exited since podman looked at it.
                Err(error) if error.raw_os_error() == Some(libc::ESRCH) => {}
                Err(error) => return Err(error.to_string()),
            }
        }
        Ok(())
    }
}

/// Returns the name of the container whose network is shared.
fn network_owner(run: &RunArguments) -> Option<&str> {
    run.values("--network").find_map(|mode| mode.strip_prefix("container:"))
}
