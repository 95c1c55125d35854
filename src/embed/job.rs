//! Work that runs once under a supervisor and returns a value.

use std::fmt;
use std::sync::{Arc, Mutex};

use super::{ChildError, Context, Control, Refused, Restart, Task};
use crate::util::sync::Locked;

type JobOutcome<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// A [`Task`] that runs once and returns a value. Run it with [`Control::run_job`].
///
/// Its function is called only once, so it can take ownership of what it uses.
pub struct Job<T> {
    task: Task,
    value: Arc<Mutex<Option<T>>>,
}

/// The error of [`Control::run_job`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JobError {
    /// The job could not be added or started.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The job has failed or was stopped.
    #[error(transparent)]
    Child(#[from] ChildError),
}

impl<T: Send + 'static> Job<T> {
    /// Creates a job from an async function.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Job;
    ///
    /// let target = String::from("M31");
    /// let exposure = Job::new("exposure", |_| async move { Ok(format!("{target}.fits")) });
    /// ```
    pub fn new<F>(id: impl Into<String>, body: impl FnOnce(Context) -> F + Send + 'static) -> Job<T>
    where
        F: Future<Output = JobOutcome<T>> + Send + 'static,
    {
        let value = Arc::new(Mutex::new(None));
        let once = Mutex::new(Some((body, value.clone())));

        let task = Task::new(id, move |task| {
            let once = once.locked().take();
            async move {
                let (body, value) = once.ok_or("the job has already run")?;
                let result = body(task).await?;
                *value.locked() = Some(result);
                Ok(())
            }
        });
        Job { task, value }
    }

    /// Sets options of the job's task, such as its shutdown timeout. Its restart type is always temporary.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::{Job, Shutdown};
    ///
    /// let readout = Shutdown::Time(Duration::from_secs(30));
    /// let exposure = Job::new("exposure", |_| async { Ok(17) }).with(|task| task.shutdown(readout));
    /// ```
    pub fn with(self, options: impl FnOnce(Task) -> Task) -> Job<T> {
        Job { task: options(self.task), value: self.value }
    }
}

impl<T> fmt::Debug for Job<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Job").field("task", &self.task).finish_non_exhaustive()
    }
}

impl Control {
    /// Runs a job as a temporary child of `supervisor`, and returns its value. Its ID is free again by then.
    ///
    /// Dropping the future does not stop the job. Use [`Control::remove_child`] for that.
    ///
    /// # Errors
    /// Fails in the cases of [`Control::start_child`], and if the job returns an error, panics or is stopped.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Builder, Job, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let running = Builder::new(Supervisor::new("site")).start().await?;
    /// let frames = running.run_job("site", Job::new("exposure", |_| async { Ok(17) })).await?;
    /// assert_eq!(frames, 17);
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub async fn run_job<T>(&self, supervisor: &str, job: Job<T>) -> Result<T, JobError> {
        let Job { task, value } = job;
        let child = self.spawn_child(supervisor, task.restart(Restart::Temporary)).await?;
        child.wait().await?;

        // There is no value only if `Job::with` has returned another task.
        let value = value.locked().take();
        value.ok_or_else(|| ChildError::Lost { path: child.path().to_owned() }.into())
    }
}
