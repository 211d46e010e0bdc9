//! The task registry. Each task has a name and a policy for when it exits.
use futures_util::{FutureExt, future::BoxFuture};
use std::{
    future::Future,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::runtime::{Builder, Runtime};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// The action to take when a task exits on its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExitPolicy {
    /// Do nothing: the task is expected to finish.
    Fine,
    /// Stop the node, which cannot run without the task.
    StopsNode,
}

/// Applies a task's exit policy on drop, including after a panic.
struct ExitGuard {
    name: &'static str,
    at_end: ExitPolicy,
    stop: CancellationToken,
    ending: Arc<AtomicBool>,
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        let is_meant = self.stop.is_cancelled() || self.ending.load(Ordering::Relaxed);
        if self.at_end == ExitPolicy::StopsNode && !is_meant {
            tracing::error!(task = self.name, "a critical task exited; stopping the node");
            self.stop.cancel();
        }
    }
}

/// Spawns tasks, stops them, and waits for them.
#[derive(Debug, Clone, Default)]
pub struct Tasks {
    tracker: TaskTracker,
    stop: CancellationToken,
    /// Set during shutdown, when task exits are expected.
    ending: Arc<AtomicBool>,
}

impl Tasks {
    /// Creates a registry whose tasks end when `stop` is cancelled.
    #[must_use]
    pub fn new(stop: CancellationToken) -> Self {
        Self { tracker: TaskTracker::new(), stop, ending: Arc::default() }
    }

    /// Returns the shutdown token, which is also cancelled when a critical task exits.
    #[must_use]
    pub const fn stop(&self) -> &CancellationToken {
        &self.stop
    }

    /// Spawns a task that is dropped at its next await point when the node stops.
    pub fn spawn(
        &self,
        name: &'static str,
        at_end: ExitPolicy,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn_boxed(name, at_end, task.boxed());
    }

    /// Not generic, because tokio's task code is compiled again for each type of future.
    fn spawn_boxed(&self, name: &'static str, at_end: ExitPolicy, task: BoxFuture<'static, ()>) {
        let needed = ExitGuard { name, at_end, stop: self.stop.clone(), ending: Arc::clone(&self.ending) };
        self.tracker.spawn(async move {
            tokio::select! {
                biased;
                // Cancel safe: the task is never polled again.
                () = needed.stop.cancelled() => {}
                () = task => {}
            }
        });
    }

    /// Stops treating task exits as failures.
    pub fn expect_exits(&self) {
        self.ending.store(true, Ordering::Relaxed);
    }

    /// Spawns a task that handles shutdown itself.
    pub fn spawn_draining(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tracker.spawn(task.boxed());
    }

    /// Waits until all tasks have ended.
    pub async fn join(&self) {
        self.tracker.close();
        self.tracker.wait().await;
    }
}

/// An optional dedicated runtime, shut down on drop. With zero threads, tasks run on the current runtime.
#[derive(Debug)]
pub(crate) struct DedicatedRuntime(Option<Runtime>);

impl DedicatedRuntime {
    pub(crate) fn start(name: &str, count: usize) -> io::Result<Self> {
        let start =
            || Builder::new_multi_thread().worker_threads(count).thread_name(name).enable_all().build();
        (count > 0).then(start).transpose().map(Self)
    }

    /// Calls `spawn` in this runtime's context, so that its tasks and their children run there.
    pub(crate) fn enter<T>(&self, spawn: impl FnOnce() -> T) -> T {
        let _entered = self.0.as_ref().map(Runtime::enter);
        spawn()
    }
}

impl Drop for DedicatedRuntime {
    fn drop(&mut self) {
        // This is dropped from an async task, which must not block.
        self.0.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn panic_in_a_critical_task_stops_the_node() {
        let tasks = Tasks::default();
        tasks.spawn("fine", ExitPolicy::Fine, async { panic!("nobody needs it") });
        tasks.spawn("needed", ExitPolicy::StopsNode, async { panic!("it is needed") });
        tasks.stop().cancelled().await;
    }
}
