//! Keeps the destructors of the program's values off the supervision thread.
//!
//! A task's function may own a guard that closes a device, and its `Drop` may be slow or panic.
//! Each function is therefore wrapped in a value that hands it to a new thread when it is dropped.

use std::any::Any;
use std::io;
use std::sync::{Arc, Weak};

use tokio::runtime::Handle;
use tokio::sync::watch;
use woodward_host::os::own_process::library_thread::{ThreadSpawner, spawn_or_drop};
use woodward_host::record::format::is_within;
use woodward_model::util::sync::Locked;

use super::{Body, CHECK_PREFIX, CheckFn, Tasks, describe_panic};

const THREAD_NAME: &str = "woodward-drop";

/// The path of the child of each value that is being dropped.
#[derive(Clone, Default)]
pub(super) struct Disposals(watch::Sender<Vec<Arc<str>>>);

/// An entry in [`Disposals`], which is removed on drop.
struct Pending(Disposals, Arc<str>);

impl Drop for Pending {
    fn drop(&mut self) {
        let Pending(disposals, path) = self;
        disposals.0.send_modify(|paths| {
            if let Some(at) = paths.iter().position(|other| other == path) {
                paths.swap_remove(at);
            }
        });
    }
}

/// A value of the program that is dropped on a thread of its own.
struct Isolated {
    value: Option<Box<dyn Any + Send + Sync>>,
    disposer: Disposer,
}

struct Disposer {
    path: Arc<str>,
    disposals: Disposals,
    runtime: Option<Handle>,
    spawner: Weak<ThreadSpawner>,
}

impl Drop for Isolated {
    fn drop(&mut self) {
        if let Some(value) = self.value.take() {
            self.disposer.dispose(value);
        }
    }
}

impl Isolated {
    fn get<T: 'static>(&self) -> &T {
        self.value
            .as_deref()
            .and_then(|value| value.downcast_ref())
            .expect("it was created with this type")
    }
}

impl Disposer {
    fn dispose(&self, value: Box<dyn Any + Send>) {
        self.disposals.0.send_modify(|paths| paths.push(self.path.clone()));
        let pending = Pending(self.disposals.clone(), self.path.clone());
        let runtime = self.runtime.clone();

        let dispose = move || {
            let _pending = pending;
            // A destructor may spawn a task.
            let _runtime = runtime.as_ref().map(Handle::enter);
            drop(value);
        };

        match self.spawner.upgrade() {
            Some(spawner) => spawner.spawn(dispose),
            // The supervision thread has exited, so the caller is a thread of the program.
            None => spawn_or_drop(THREAD_NAME, dispose),
        }
    }
}

impl Tasks {
    /// Gives destructors the caller's signal mask, working directory and umask, until the result is
    /// dropped.
    pub fn start_spawner(&self) -> io::Result<Arc<ThreadSpawner>> {
        let spawner = Arc::new(ThreadSpawner::start(THREAD_NAME)?);
        let _ = self.0.spawner.set(Arc::downgrade(&spawner));
        Ok(spawner)
    }

    fn disposer(&self, path: &str) -> Disposer {
        let runtime = self.0.runtime.get().cloned();
        let spawner = self.0.spawner.get().cloned().unwrap_or_default();
        Disposer { path: path.into(), disposals: self.0.disposals.clone(), runtime, spawner }
    }

    pub(crate) fn isolate_body(&self, path: &str, body: &mut Body) {
        let isolated =
            Isolated { value: Some(Box::new(body.clone())), disposer: self.disposer(path) };
        *body = Arc::new(move |context| isolated.get::<Body>()(context));
    }

    pub(crate) fn isolate_check(&self, name: &str, check: &mut CheckFn) {
        let path = name.rsplit_once(CHECK_PREFIX).map_or(name, |(path, _)| path);
        let isolated =
            Isolated { value: Some(Box::new(check.clone())), disposer: self.disposer(path) };
        *check = Arc::new(move || isolated.get::<CheckFn>()());
    }

    /// Makes the registered functions safe to drop on the supervision thread.
    pub fn isolate_functions(&self) {
        for (path, body) in self.0.bodies.locked().iter_mut() {
            self.isolate_body(path, body);
        }
        for (name, check) in self.0.checks.locked().iter_mut() {
            self.isolate_check(name, check);
        }
    }

    /// Drops the registered functions and the host, either of which may refer to this registry.
    pub fn release_functions(&self) {
        self.0.bodies.locked().clear();
        self.0.checks.locked().clear();
        self.0.host.locked().take();
    }

    /// Describes a panic of the child at `path`. Its payload can be any value of the program.
    pub(super) fn dispose_of_panic(&self, path: &str, panic: Box<dyn Any + Send>) -> String {
        let cause = describe_panic(&*panic);
        self.disposer(path).dispose(panic);
        cause
    }

    /// Waits until no value of a child at or below `top` is being dropped. `None` stands for all
    /// values.
    pub async fn disposed(&self, top: Option<&str>) {
        let is_awaited = |path: &Arc<str>| top.is_none_or(|top| is_within(path, top));
        // This cannot fail, because the registry is a sender.
        let _ =
            self.0.disposals.0.subscribe().wait_for(|paths| !paths.iter().any(is_awaited)).await;
    }
}
