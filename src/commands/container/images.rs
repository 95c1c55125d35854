//! Looks at the images on this host, for `check` and `import compose`.

use std::cell::Cell;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use woodward_formats::compose::ImageCheck;
use woodward_host::os::sidecar::{self, Process};
use woodward_model::plan::Plan;
use woodward_model::plan::container::{Engine, Root};

use super::RUNTIME_TIMEOUT;
use super::volumes::is_unknown_image;

/// Returns a warning for each image in `plan` that is not on this host. Used by `check`.
pub(crate) fn missing_images(plan: &Plan) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut unresponsive = Vec::new();
    for worker in &plan.workers {
        let Some(container) = &worker.container else { continue };
        let Root::Image(image) = &container.root else { continue };
        let (name, words) = match container.engine {
            Engine::Docker => ("docker", ["image", "inspect"]),
            _ => ("podman", ["image", "exists"]),
        };
        if image.contains("${") || unresponsive.contains(&name) {
            continue;
        }

        // A missing runtime is reported elsewhere, and a runtime error does not mean that the image
        // is missing.
        let is_missing = |output: Output| match container.engine {
            Engine::Docker => {
                String::from_utf8_lossy(&output.stderr).to_lowercase().contains("no such image")
            }
            _ => output.status.code() == Some(1),
        };
        let Some(output) =
            run_with_timeout(Command::new(name).args(words).arg(image), RUNTIME_TIMEOUT)
        else {
            unresponsive.push(name);
            continue;
        };
        if is_missing(output) {
            let path = &worker.path;
            warnings.push(format!("{path}: {name} has no image {image} on this host; it will look for the image when the service starts"));
        }
    }

    warnings
}

/// Returns a function that reads the `HEALTHCHECK` of a local image. It returns `None` if the image
/// is not on this host or `runtime` does not answer, and an empty check if the image has none.
pub(crate) fn image_health_checks(runtime: &str) -> impl Fn(&str) -> Option<ImageCheck> {
    let is_available = Cell::new(true);
    move |image| {
        if !is_available.get() {
            return None;
        }

        let command = [runtime, "image", "inspect", "--", image].map(str::to_owned);
        let query = async { tokio::time::timeout(RUNTIME_TIMEOUT, sidecar::asked(&command)).await };
        let answer = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .ok()?
            .block_on(query);
        let Ok(Ok(output)) = answer else {
            is_available.set(matches!(&answer, Ok(Err(why)) if is_unknown_image(why)));
            return None;
        };

        let images: serde_json::Value = serde_json::from_str(&output).ok()?;
        // podman has the check beside `Config`.
        match ["/0/Config/Healthcheck", "/0/Healthcheck"].iter().find_map(|at| images.pointer(at)) {
            Some(check) if !check.is_null() => serde_json::from_value(check.clone()).ok(),
            _ => Some(ImageCheck::default()),
        }
    }
}

/// Runs a runtime command and returns its exit status and standard error. Returns `None` if it is
/// not installed or does not finish within `time`.
fn run_with_timeout(command: &mut Command, time: Duration) -> Option<Output> {
    let mut engine =
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().ok()?;
    let ended = async {
        let process = Process::open(engine.id().cast_signed()).ok()?;
        tokio::time::timeout(time, process.ended()).await.ok()
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok();
    if runtime.and_then(|runtime| runtime.block_on(ended)).is_none() {
        let _ = engine.kill();
        let _ = engine.wait();
        return None;
    }
    engine.wait_with_output().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hanging_runtime_command_times_out() {
        let ends = |words: &[&str], time| {
            let output = run_with_timeout(
                Command::new(words[0]).args(&words[1..]),
                Duration::from_millis(time),
            );
            output.map(|output| (output.status.code(), output.stderr))
        };
        assert_eq!(ends(&["sleep", "1000"], 50), None);
        assert_eq!(ends(&["no-such-engine"], 50), None);
        assert_eq!(
            ends(&["sh", "-c", "echo no >&2; exit 1"], 60_000),
            Some((Some(1), b"no\n".to_vec()))
        );
    }
}
