//! The registry of tasks: every one has a name and a rule for what its end means.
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

/// What it means when a task ends by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AtEnd {
    /// Nothing: it had a piece of work, and has done it.
    Fine,
    /// The node can't go on without it: stop the node.
    StopsNode,
}

/// Says what the end of a task means, also where it panics.
struct Needed {
    name: &'static str,
    at_end: AtEnd,
    stop: CancellationToken,
    ending: Arc<AtomicBool>,
}

impl Drop for Needed {
    fn drop(&mut self) {
        let is_meant = self.stop.is_cancelled() || self.ending.load(Ordering::Relaxed);
        if self.at_end == AtEnd::StopsNode && !is_meant {
            tracing::error!(task = self.name, "a task that the node needs has ended: stopping");
            self.stop.cancel();
        }
    }
}

/// Spawns tasks, stops them, and waits for them.
#[derive(Debug, Clone, Default)]
pub struct Tasks {
    tracker: TaskTracker,
    stop: CancellationToken,
    /// The node is stopping by itself: what ends now was meant to.
    ending: Arc<AtomicBool>,
}

impl Tasks {
    /// A registry whose tasks end when `stop` is cancelled.
    #[must_use]
    pub fn new(stop: CancellationToken) -> Self {
        Self { tracker: TaskTracker::new(), stop, ending: Arc::default() }
    }

    /// The signal to stop; cancelled too when a task that the node needs has ended.
    #[must_use]
    pub const fn stop(&self) -> &CancellationToken {
        &self.stop
    }

    /// Spawns a task that is dropped at its next wait once the node stops.
    pub fn spawn(&self, name: &'static str, at_end: AtEnd, task: impl Future<Output = ()> + Send + 'static) {
        let needed = Needed { name, at_end, stop: self.stop.clone(), ending: Arc::clone(&self.ending) };
        self.tracker.spawn(async move {
            tokio::select! {
                biased;
                // Cancel safe: the task is never polled again.
                () = needed.stop.cancelled() => {}
                () = task => {}
            }
        });
    }

    /// From now on it is no failure when a task ends.
    pub fn expect_ends(&self) {
        self.ending.store(true, Ordering::Relaxed);
    }

    /// Spawns a task that sees to its own end when the node stops.
    pub fn spawn_draining(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tracker.spawn(task);
    }

    /// Waits until all tasks have ended.
    pub async fn join(&self) {
        self.tracker.close();
        self.tracker.wait().await;
    }
}

/// Threads for some of the tasks, or none: then these run where all others do. They end when this is dropped.
#[derive(Debug)]
pub(crate) struct Threads(Option<Runtime>);

impl Threads {
    pub(crate) fn start(name: &str, count: usize) -> io::Result<Self> {
        let start =
            || Builder::new_multi_thread().worker_threads(count).thread_name(name).enable_all().build();
        (count > 0).then(start).transpose().map(Self)
    }

    /// What `spawn` spawns runs on them, and so does all that this spawns in turn.
    pub(crate) fn enter<T>(&self, spawn: impl FnOnce() -> T) -> T {
        let _entered = self.0.as_ref().map(Runtime::enter);
        spawn()
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // Whoever drops it is a task, and must not block.
        self.0.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_task_that_the_node_needs_stops_it_also_where_it_panics() {
        let tasks = Tasks::default();
        tasks.spawn("fine", AtEnd::Fine, async { panic!("nobody needs it") });
        tasks.spawn("needed", AtEnd::StopsNode, async { panic!("it is needed") });
        tasks.stop().cancelled().await;
    }
}
