//! Keeps the files of a container from one start to the next (`container.keep`).
//!
//! * docker starts the same container again.
//! * podman fixes the cgroup of a container when it creates it, and the service's cgroup changes. It also
//!   cannot always restart a container whose monitor was killed. So the files are committed to a local image,
//!   from which the next container is created.
//!
//! A label stores a checksum of the configuration. If that changes, the service starts from its image again,
//! as under Compose.

use std::time::Duration;

use super::cleanup::is_unknown_container;
use super::volumes::{RunArguments, announcing_pull, is_unknown_image};
use super::{Container, label, owner_id, owner_ids, with_retries};
use crate::os::sidecar::Process;
use crate::plan::container::Engine;
use crate::util::report::print_stderr;

/// The label that holds the checksum of the configuration.
const KEEP_LABEL: &str = "woodward.keep";
/// The number of layers at which podman's image is squashed. Each commit adds a layer.
const MAX_LAYERS: usize = 50;
/// The pause after a failed query about the container whose network is shared.
const WATCH_RETRY: Duration = Duration::from_secs(1);

impl Container {
    /// Returns whether the same container is started again and again.
    pub(super) fn is_reused(&self) -> bool {
        self.keep.is_some() && self.engine == Engine::Docker
    }

    /// Prepares a start with the files of the previous one. Returns the arguments of `run`, and whether the
    /// existing container is to be started instead. A failed query is an error, so that it never discards the
    /// files.
    pub(super) async fn resume(
        &self,
        own: &[String],
        arguments: &[String],
        group: Option<&str>,
    ) -> Result<(Vec<String>, bool), String> {
        let mut run = RunArguments::parse(arguments);
        // podman would start a stopped container as part of this service.
        if let Some(other) = network_owner(&run)
            && self.query(&["container", "inspect", "--format={{.State.Running}}", other]).await?.trim()
                != "true"
        {
            return Err(format!("it shares the network of {other}, which is not running"));
        }

        let checksum = self.checksum(own, &run).await?;
        let is_ours = self.is_removable(&owner_ids(group)).await? == Some(true);

        let mut added = vec![format!("--label={KEEP_LABEL}={checksum}")];
        let mut is_resumed = false;
        if self.is_reused() {
            // woodward collects the output, and docker's copy would grow for as long as the container exists.
            if run.values("--log-driver").chain(run.values("--log-opt")).next().is_none() {
                added.push("--log-driver=none".to_owned());
            }
            if is_ours && let Some(old) = self.kept_checksum().await? {
                self.put_away().await?;
                is_resumed = old == checksum;
                if !is_resumed {
                    self.report_change();
                    self.remove().await.map_err(|failure| failure.to_string())?;
                }
            }
        } else {
            if is_ours {
                // The last cleanup did not finish. Like a pull, a large commit must not count toward the
                // start timeout.
                announcing_pull(&self.saved_image(), self.put_away()).await?;
            }
            match self.inspect_saved_image(&label(KEEP_LABEL)).await? {
                Some(old) if old == checksum => run.use_local_image(self.saved_image()),
                Some(_) => {
                    self.report_change();
                    self.query(&["rmi", &self.saved_image()]).await?;
                }
                None => {}
            }
        }

        added.extend(run.arguments());
        Ok((added, is_resumed))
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

    /// Stops the existing container and keeps its files. Returns `false`, and does nothing, if it was not
    /// created with `keep`.
    pub(super) async fn put_away(&self) -> Result<bool, String> {
        if with_retries(|| self.kept_checksum()).await?.is_none() {
            return Ok(false);
        }
        if self.is_reused() {
            let stop = ["stop", "-t", "0", self.name.as_str()];
            return with_retries(|| self.query(&stop)).await.map(|_| true);
        }
        let previous = self.inspect_saved_image("print (len .RootFS.Layers) \" \" .ID").await?;
        let too_deep = previous.as_deref().and_then(|text| text.split_once(' '));
        let too_deep = too_deep.filter(|(layers, _)| layers.parse::<usize>().is_ok_and(|n| n >= MAX_LAYERS));
        let squash = format!("--squash={}", too_deep.is_some());
        self.query(&["commit", "--quiet", &squash, &self.name, &self.saved_image()]).await?;
        self.remove().await.map_err(|failure| failure.to_string())?;
        if let Some((_, id)) = too_deep {
            // An image that remains only takes space.
            let _ = self.query(&["rmi", id]).await;
        }
        Ok(true)
    }

    /// Returns the name of the image that holds the files under podman. A tag has at most 128 characters.
    fn saved_image(&self) -> String {
        let readable: String = self.name.chars().take(100).collect();
        format!("localhost/woodward-kept:{readable}-{:08x}", crc32fast::hash(self.name.as_bytes()))
    }

    /// Returns the value of a Go template expression for the saved image, or `None` if there is no such
    /// image.
    async fn inspect_saved_image(&self, expression: &str) -> Result<Option<String>, String> {
        let format = format!("--format={{{{{expression}}}}}");
        match self.query(&["image", "inspect", &format, &self.saved_image()]).await {
            Err(why) if is_unknown_image(&why) => Ok(None),
            output => output.map(|output| Some(output.trim().to_owned())),
        }
    }

    /// Returns a checksum of everything that a container is created from. Its inputs must never change
    /// between releases, because an upgrade would then discard users' files.
    async fn checksum(&self, own: &[String], run: &RunArguments) -> Result<String, String> {
        let mut parts = [own.to_vec(), run.arguments()].concat();
        parts.extend(self.keep.clone());
        parts.push(owner_id(None));
        parts.extend(run.values("--env").filter_map(|name| std::env::var(name).ok()));
        let mut objects = vec![("image", run.image())];
        if self.is_reused() {
            // docker refers to these objects by ID, so the container cannot start once one of them has been
            // replaced.
            let shared = run.values("--network").chain(run.values("--pid")).chain(run.values("--ipc"));
            objects.extend(shared.filter_map(|mode| Some(("container", mode.strip_prefix("container:")?))));
            let networks = run.values("--network").filter_map(|network| {
                let named = network.split(',').find_map(|field| field.strip_prefix("name="));
                named.or(Some(network).filter(|name| !name.contains([':', '='])))
            });
            let created = networks.filter(|name| !["bridge", "default", "host", "none"].contains(name));
            objects.extend(created.map(|name| ("network", name)));
        }
        for (kind, name) in objects {
            parts.push(self.query(&[kind, "inspect", "--format={{.Id}}", name]).await?.trim().to_owned());
        }
        Ok(format!("{:08x}", crc32fast::hash(parts.join("\0").as_bytes())))
    }

    /// Resolves when the container whose network this one shares has exited, and returns its name. Its next
    /// run has a new network.
    pub(super) async fn network_lost(&self, run: &RunArguments) -> String {
        let Some(other) = network_owner(run).filter(|_| self.keep.is_some()) else {
            return std::future::pending().await;
        };
        // podman cannot restart the other container until this one has stopped, so a failed query must not
        // end the watch.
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
