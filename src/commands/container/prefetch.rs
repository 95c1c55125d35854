//! Finds out whether a container's start would get its image, so that an apply can do that before
//! it stops the running container (`runtime/apply/missing_images.rs`). The result is the exit code
//! of `contain --image`.

use std::process::ExitCode;

use woodward_model::plan::container::{IMAGE_NEEDS_PULL, IMAGE_UNAVAILABLE, own_words};
use woodward_model::util::report::{Code, Failure, print_stderr};

use super::volumes::{RunArguments, is_unknown_image};
use super::{Container, with_retries};

/// How far `contain --image` goes.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Mode {
    /// Only look for the image
    Find,
    /// Pull the image if the start would
    Pull,
}

impl Container {
    /// Looks for the image that `words` name. If the start would fail, it prints the reason.
    pub(super) fn fetch_image(&self, words: &[String], mode: Mode) -> ExitCode {
        let run = RunArguments::parse(&words[own_words(words)..]);
        let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => {
                return Failure::new(Code::Failed, format!("cannot run: {error}")).report();
            }
        };

        match runtime.block_on(self.has_usable_image(&run, mode)) {
            Ok(true) => ExitCode::SUCCESS,
            Ok(false) => ExitCode::from(IMAGE_NEEDS_PULL),
            Err(why) => {
                print_stderr(why);
                ExitCode::from(IMAGE_UNAVAILABLE)
            }
        }
    }

    /// Returns `false` if that depends on a pull which `mode` does not allow.
    async fn has_usable_image(&self, run: &RunArguments, mode: Mode) -> Result<bool, String> {
        let image = run.image();
        let find = async || match self.query(&["image", "inspect", "--format={{.Id}}", image]).await
        {
            Err(why) if is_unknown_image(&why) => Ok(Err(why)),
            answer => answer.map(Ok),
        };
        let local = with_retries(find).await?;

        let policy = run.last("--pull").unwrap_or("missing");
        if policy == "never" || local.is_ok() && !matches!(policy, "always" | "newer") {
            return local.map(|_| true);
        }
        if mode == Mode::Find {
            return Ok(false);
        }

        // `newer` falls back on the local image, and a container that is kept may start without
        // `run`.
        let has_fallback = local.is_ok() && (policy == "newer" || self.keep.is_some());
        match self.pull(image, run).await {
            Err(why) if !has_fallback => Err(why),
            _ => Ok(true),
        }
    }
}
