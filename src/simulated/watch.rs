//! A deterministic wrapper for tokio's watch channel. Wakes receivers in FIFO order, whereas tokio's order is
//! random.
use std::{ops::Deref, sync::Arc};
use tokio::sync::{
    Notify,
    watch::{self, Ref, error::RecvError},
};

/// A notifier that also fires on drop, so that receivers see the channel close.
#[derive(Debug, Clone, Default)]
struct NotifyOnDrop(Arc<Notify>);

impl Drop for NotifyOnDrop {
    fn drop(&mut self) {
        self.0.notify_waiters();
    }
}

#[derive(Debug)]
pub(crate) struct Sender<T> {
    // Field order matters: the sender must be dropped before receivers are notified.
    inner: watch::Sender<T>,
    bell: NotifyOnDrop,
}

#[derive(Debug)]
pub(crate) struct Receiver<T> {
    inner: watch::Receiver<T>,
    bell: Arc<Notify>,
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone(), bell: self.bell.clone() }
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone(), bell: Arc::clone(&self.bell) }
    }
}

impl<T: Default> Default for Sender<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T> Sender<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { inner: watch::Sender::new(value), bell: NotifyOnDrop::default() }
    }

    pub(crate) fn send_replace(&self, value: T) -> T {
        let old = self.inner.send_replace(value);
        self.bell.0.notify_waiters();
        old
    }

    pub(crate) fn send_if_modified(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        let modified = self.inner.send_if_modified(modify);
        if modified {
            self.bell.0.notify_waiters();
        }
        modified
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.inner.is_closed()
    }

    pub(crate) fn borrow(&self) -> Ref<'_, T> {
        self.inner.borrow()
    }

    pub(crate) fn subscribe(&self) -> Receiver<T> {
        Receiver { inner: self.inner.subscribe(), bell: Arc::clone(&self.bell.0) }
    }
}

impl<T> Deref for Receiver<T> {
    type Target = watch::Receiver<T>;

    fn deref(&self) -> &watch::Receiver<T> {
        &self.inner
    }
}

impl<T> Receiver<T> {
    pub(crate) fn borrow_and_update(&mut self) -> Ref<'_, T> {
        self.inner.borrow_and_update()
    }

    pub(crate) fn mark_unchanged(&mut self) {
        self.inner.mark_unchanged();
    }

    pub(crate) async fn changed(&mut self) -> Result<(), RecvError> {
        let bell = Arc::clone(&self.bell);
        loop {
            let mut rings = std::pin::pin!(bell.notified());
            rings.as_mut().enable();
            if self.inner.has_changed()? {
                self.inner.mark_unchanged();
                return Ok(());
            }
            rings.await;
        }
    }

    pub(crate) async fn wait_for(
        &mut self,
        mut is_it: impl FnMut(&T) -> bool,
    ) -> Result<Ref<'_, T>, RecvError> {
        while !is_it(&self.inner.borrow_and_update()) {
            self.changed().await?;
        }
        Ok(self.inner.borrow())
    }
}
