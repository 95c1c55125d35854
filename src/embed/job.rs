//! Work that runs once under a supervisor and returns a value.

use std::any::Any;
use std::fmt;
use std::sync::{Arc, Mutex};

use tokio::sync::oneshot;
use woodward_model::util::sync::Locked;

use super::stops::Role;
use super::work::note_error;
use super::{ChildError, Context, Control, Refused, Restart, Task, error_chain};

type JobOutcome<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// A [`Task`] that runs once and returns a value. Run it with [`Control::run_job`].
///
/// Its function is called only once, so it can take ownership of what it uses. Its outcome goes to
/// its caller, so a job that fails or is killed during a stop does not make
/// [`Running::finish`](super::Running::finish) fail.
///
/// Its shutdown timeout is 5 s unless you set another one with [`Job::with`].
pub struct Job<T> {
    task: Task,
    /// The value of the function, or the text of its error.
    returned: oneshot::Receiver<Result<T, String>>,
    /// [`JobValue::new`], whose bounds `run_job` does not have.
    wrap: fn(T) -> JobValue,
}

/// The error of [`Control::run_job`]. If the job has returned a value nevertheless,
/// [`JobError::into_value`] recovers it.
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

impl JobError {
    /// Returns the value that the job returned while it was being stopped. `T` is the job's type of
    /// value.
    ///
    /// # Errors
    /// Returns the error itself if it has no value of this type, or if a clone of it has taken the
    /// value.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::details::JobError;
    /// use woodward::embed::{Builder, Job, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let running = Builder::new(Supervisor::new("site")).start().await?;
    /// let readout = Job::new("readout", |task| async move {
    ///     task.control().shut_down();
    ///     task.stopped().await;
    ///     Ok(17)
    /// });
    /// let frame: u32 = running.run_job("site", readout).await.or_else(JobError::into_value)?;
    /// assert_eq!(frame, 17);
    /// # running.finish().await?;
    /// # Ok(()) }
    /// ```
    pub fn into_value<T: 'static>(mut self) -> Result<T, JobError> {
        let JobError::Child(error) = &mut self else { return Err(self) };
        value_of(error).take().ok_or(self)
    }
}

/// The value in the error of a job. The error's type has no parameter, and its clones share the
/// value.
#[derive(Clone, Debug, Default)]
pub struct JobValue(Option<Arc<Mutex<Option<AnyValue>>>>);

type AnyValue = Box<dyn Any + Send>;

impl JobValue {
    fn new<T: Send + 'static>(value: T) -> JobValue {
        JobValue(Some(Arc::new(Mutex::new(Some(Box::new(value))))))
    }

    fn take<T: 'static>(&self) -> Option<T> {
        let value = self.0.as_ref()?.locked().take_if(|value| value.is::<T>())?;
        value.downcast().ok().map(|value| *value)
    }
}

impl PartialEq for JobValue {
    fn eq(&self, other: &JobValue) -> bool {
        self.0.as_ref().map(Arc::as_ptr) == other.0.as_ref().map(Arc::as_ptr)
    }
}

impl Eq for JobValue {}

fn value_of(error: &mut ChildError) -> &mut JobValue {
    let (ChildError::Failed { value, .. }
    | ChildError::Stopped { value, .. }
    | ChildError::Lost { value, .. }) = error;
    value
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
        let (sender, returned) = oneshot::channel();
        let once = Mutex::new(Some((body, sender)));

        let task = Task::new(id, move |task| {
            let once = once.locked().take();
            async move {
                let (body, sender) = once.ok_or("the job has already run")?;
                let (result, outcome) = match body(task).await {
                    Ok(value) => (Ok(value), Ok(())),
                    Err(error) => (Err(error_chain(&*error)), Err(error)),
                };

                // The caller may have stopped waiting.
                let _ = sender.send(result);
                outcome
            }
        });
        Job { task, returned, wrap: JobValue::new }
    }

    /// Sets options of the job's task, such as its shutdown timeout. Its restart type is always
    /// temporary.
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
        Job { task: options(self.task), ..self }
    }
}

impl<T> fmt::Debug for Job<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Job").field("task", &self.task).finish_non_exhaustive()
    }
}

impl Control {
    /// Runs a job as a temporary child of `supervisor`, and returns its value. Its ID is free again
    /// by then.
    ///
    /// Dropping the future does not stop the job. Use [`Control::remove_child`] for that.
    ///
    /// # Errors
    /// Fails in the cases of [`Control::spawn_child`], and if the job returns an error, panics or
    /// is stopped. If a stopped job returns a value, get it from the error with
    /// [`JobError::into_value`].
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
        let result = self.await_job(supervisor, job).await;
        if !matches!(result, Err(JobError::Refused(_))) {
            self.note_job_result();
        }
        result.inspect_err(note_error)
    }

    async fn await_job<T>(&self, supervisor: &str, job: Job<T>) -> Result<T, JobError> {
        let Job { task, mut returned, wrap } = job;
        let call = self.stops.job_calls.subscribe();

        let child = match self
            .spawn_as(supervisor, task.restart(Restart::Temporary).into(), Role::Job)
            .await
        {
            Ok(child) => child,
            Err(refused) => {
                // A stop can overtake the start of a job that is already at work.
                let is_ending = *self.stops.is_ending().borrow();
                let stopped = |why, value| ChildError::Stopped {
                    path: refused.path.clone(),
                    why: Some(why),
                    value,
                };
                match returned.try_recv() {
                    Ok(Ok(value)) => return Err(stopped(refused.why.clone(), wrap(value)).into()),
                    Ok(Err(why)) if is_ending => {
                        return Err(stopped(why, JobValue::default()).into());
                    }
                    _ => {}
                }

                // A tree that has ended refuses at once, and a loop around this call must not block
                // its thread.
                drop(call);
                tokio::task::yield_now().await;
                return Err(refused.into());
            }
        };

        let error = match (child.wait().await, returned.try_recv()) {
            (Ok(()), Ok(Ok(value))) => return Ok(value),
            // There is no value only if `Job::with` has returned another task.
            (Ok(()), _) => {
                ChildError::Lost { path: child.path().to_owned(), value: JobValue::default() }
            }
            (Err(mut error), Ok(Ok(value))) => {
                *value_of(&mut error) = wrap(value);
                error
            }
            (Err(ChildError::Stopped { path, value, .. }), Ok(Err(why))) => {
                ChildError::Stopped { path, why: Some(why), value }
            }
            (Err(error), _) => error,
        };
        Err(error.into())
    }
}
