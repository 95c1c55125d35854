//! A dispatcher with real processes, for the tests of this and other modules. The keeper runs as a
//! thread.

use std::time::Duration;

use tokio::sync::oneshot;
use woodward_host::os::{self, Os};
use woodward_host::record::view::{Row, State};
use woodward_host::record::{Places, Record};
use woodward_model::tree::{self, Options};

use super::embedding::task::Tasks;
use super::faults::Faults;
use super::hosts::groups::Groups;
use super::recovery::applied::Applied;
use super::{Ends, Handle, KernelConfig, Who};

pub struct TestRuntime {
    pub handle: Handle,
    pub ended: oneshot::Receiver<Ends>,
    pub _dir: tempfile::TempDir,
}

impl TestRuntime {
    pub async fn start(text: &str) -> TestRuntime {
        TestRuntime::without_groups(text, false).await
    }

    /// Starts a tree with a state log.
    pub async fn with_state_log(text: &str) -> TestRuntime {
        TestRuntime::without_groups(text, true).await
    }

    pub async fn with_groups(text: &str, groups: Groups) -> TestRuntime {
        TestRuntime::build(text, false, groups).await
    }

    async fn without_groups(text: &str, kept: bool) -> TestRuntime {
        TestRuntime::build(text, kept, Groups::default()).await
    }

    async fn build(text: &str, kept: bool, groups: Groups) -> TestRuntime {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("t.toml");
        std::fs::write(&file, text).unwrap();
        let (mut plan, _) = tree::load(&file, &Options::of_this_process()).unwrap();
        // A keeper thread does not enforce leases.
        plan.workers.iter_mut().for_each(|worker| worker.bound = Default::default());
        let os = Os::connect(os::library().unwrap(), dir.path()).await.unwrap();
        let record =
            Record::open(Places::new(dir.path().to_owned(), None), Some(os.clone())).unwrap();
        let kernel_config = KernelConfig {
            faults: Faults::new(false, os.clone(), record.clone(), None),
            os,
            notify: None,
            record,
            run: kept.then(|| dir.path().to_owned()),
            applied: Applied::default(),
            groups,
            tasks: Tasks::default(),
            evict_within: Duration::from_secs(10),
        };
        let (handle, ended) = super::start(kernel_config, vec![plan]).await;
        TestRuntime { handle, ended, _dir: dir }
    }

    pub async fn wait(&self, what: &str, condition: impl Fn(&Handle) -> bool) {
        for _ in 0..6000 {
            if condition(&self.handle) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("waited in vain for {what}: {:?}", self.handle.view());
    }

    pub fn row(&self, path: &str) -> Row {
        self.handle.view().row(path).unwrap().clone()
    }

    pub async fn stop(self) -> Ends {
        self.handle.shut_down(Who::default());
        self.ended.await.unwrap()
    }
}

pub fn is_up(handle: &Handle) -> bool {
    handle.view().rows().count() > 0 && handle.view().rows().all(|row| row.state == State::Up)
}

pub fn kill(pid: i32) {
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::Signal::SIGKILL)
        .unwrap();
}
