//! The async runtime for openraft: tokio. During a simulation, its random numbers come from the simulation's
//! seed.
#[cfg(not(test))]
pub(crate) use openraft_rt_tokio::TokioRuntime as Runtime;
#[cfg(test)]
pub(crate) use simulated::Runtime;

#[cfg(test)]
mod simulated {
    use crate::simulated::{draw, watch};
    use openraft::async_runtime::{
        AsyncRuntime, RecvError,
        watch::{SendError, Watch, WatchReceiver, WatchSender},
    };
    use openraft_rt_tokio::{TokioInstant, TokioMpsc, TokioMutex, TokioOneshot, TokioRuntime};
    use rand::{SeedableRng, rngs::StdRng};
    use std::{future::Future, time::Duration};

    /// The tokio runtime with seeded randomness and a deterministic wake order for watch channels.
    #[derive(Debug)]
    pub(crate) struct Runtime(TokioRuntime);

    impl AsyncRuntime for Runtime {
        type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
        type JoinHandle<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
        type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
        type Instant = TokioInstant;
        type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
        type Timeout<R, T: Future<Output = R> + Send> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
        type ThreadLocalRng = StdRng;
        type Mpsc = TokioMpsc;
        type Watch = OrderedWatch;
        type Oneshot = TokioOneshot;
        type Mutex<T: Send + 'static> = TokioMutex<T>;

        fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
        where
            T: Future + Send + 'static,
            T::Output: Send + 'static,
        {
            TokioRuntime::spawn(future)
        }

        fn sleep(duration: Duration) -> Self::Sleep {
            TokioRuntime::sleep(duration)
        }

        fn sleep_until(deadline: TokioInstant) -> Self::Sleep {
            TokioRuntime::sleep_until(deadline)
        }

        fn timeout<R, F: Future<Output = R> + Send>(duration: Duration, future: F) -> Self::Timeout<R, F> {
            TokioRuntime::timeout(duration, future)
        }

        fn timeout_at<R, F: Future<Output = R> + Send>(
            deadline: TokioInstant,
            future: F,
        ) -> Self::Timeout<R, F> {
            TokioRuntime::timeout_at(deadline, future)
        }

        fn is_panic(join_error: &Self::JoinError) -> bool {
            TokioRuntime::is_panic(join_error)
        }

        fn thread_rng() -> StdRng {
            StdRng::seed_from_u64(draw().unwrap_or_else(rand::random))
        }

        fn new(threads: usize) -> Self {
            Self(TokioRuntime::new(threads))
        }

        fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
            self.0.block_on(future)
        }
    }

    pub(crate) struct OrderedWatch;

    impl Watch for OrderedWatch {
        type Sender<T: Send + Sync> = watch::Sender<T>;
        type Receiver<T: Send + Sync> = watch::Receiver<T>;
        type Ref<'a, T: Send + 'a> = tokio::sync::watch::Ref<'a, T>;

        fn channel<T: Send + Sync>(value: T) -> (watch::Sender<T>, watch::Receiver<T>) {
            let sender = watch::Sender::new(value);
            let receiver = sender.subscribe();
            (sender, receiver)
        }
    }

    impl<T: Send + Sync> WatchSender<OrderedWatch, T> for watch::Sender<T> {
        fn send(&self, value: T) -> Result<(), SendError<T>> {
            if self.is_closed() {
                return Err(SendError(value));
            }
            self.send_replace(value);
            Ok(())
        }

        fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
            Self::send_if_modified(self, modify)
        }

        fn borrow_watched(&self) -> tokio::sync::watch::Ref<'_, T> {
            self.borrow()
        }

        fn subscribe(&self) -> watch::Receiver<T> {
            Self::subscribe(self)
        }
    }

    impl<T: Send + Sync> WatchReceiver<OrderedWatch, T> for watch::Receiver<T> {
        async fn changed(&mut self) -> Result<(), RecvError> {
            Self::changed(self).await.map_err(|_| RecvError(()))
        }

        fn borrow_watched(&self) -> tokio::sync::watch::Ref<'_, T> {
            self.borrow()
        }

        fn borrow_and_update(&mut self) -> tokio::sync::watch::Ref<'_, T> {
            Self::borrow_and_update(self)
        }
    }
}
