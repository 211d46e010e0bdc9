//! Connection limits, timeouts and eviction.
//!
//! A connection is blocked on its client during the handshake, while idle, while receiving headers or a body,
//! and while the client is not reading a response. Each state has a timeout that closes the connection. At
//! the connection limit, the connection that has been blocked longest is evicted, so idle clients cannot lock
//! out new ones.
//!
//! An HTTP/2 connection counts as blocked if it has no request in progress or the client leaves a response
//! unread. A slow body delays only its own request, which has its own deadline.
//!
//! *Invariant:* a connection that is processing a request or delivering a response is never closed unless its
//! client stalls.
use crate::config::limits::Limits;
use std::{
    collections::{BTreeMap, BTreeSet},
    pin::Pin,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore},
    time::{Instant, Sleep, sleep, timeout},
};

/// Time a response may remain unread before the connection counts as blocked.
const STALL_THRESHOLD: Duration = Duration::from_secs(1);

/// The client action on which a connection is blocked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientWait {
    /// Completing the handshake or the request headers.
    Head,
    /// Sending the next request.
    Request,
    /// Completing the request body.
    Body,
    /// Reading the response.
    Reader,
}

impl ClientWait {
    /// Returns the metric label.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Head => "head",
            Self::Request => "idle",
            Self::Body => "body",
            Self::Reader => "reader",
        }
    }
}

/// The activity state of one connection, updated by the code that serves it.
#[derive(Debug)]
pub(crate) struct ConnectionState(Mutex<Activity>);

#[derive(Debug)]
struct Activity {
    /// The awaited client action and the start of the wait. `None` while a request is being processed.
    for_client: Option<(ClientWait, Instant)>,
    /// Number of requests whose responses have not been fully sent.
    working: usize,
    /// Whether the connection is multiplexed, so that incoming bytes may be control frames instead of
    /// requests.
    is_shared: bool,
    /// Time at which writes to the client stalled.
    stalled: Option<Instant>,
    /// Unread responses on a multiplexed connection, ordered by the time they became ready.
    ready: BTreeSet<(Instant, u64)>,
    /// Total number of requests received.
    requests: u64,
}

impl ConnectionState {
    /// Creates the state for a new connection.
    pub(crate) fn new() -> Self {
        Self(Mutex::new(Activity {
            for_client: Some((ClientWait::Head, Instant::now())),
            working: 0,
            is_shared: false,
            stalled: None,
            ready: BTreeSet::new(),
            requests: 0,
        }))
    }

    fn change<T>(&self, change: impl FnOnce(&mut Activity) -> T) -> T {
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Records the connection as blocked on a client action.
    pub(crate) fn set_blocked(&self, what: ClientWait, since: Instant) {
        self.change(|waits| waits.for_client = Some((what, since)));
    }

    /// Records the connection as processing a request.
    pub(crate) fn set_busy(&self) {
        self.change(|waits| waits.for_client = None);
    }

    /// Registers a request, which is in progress until [`ActiveRequest`] is dropped. `is_shared` indicates a
    /// multiplexed connection.
    pub(crate) fn begin(self: &Arc<Self>, is_shared: bool) -> ActiveRequest {
        let number = self.change(|waits| {
            waits.working += 1;
            waits.requests += 1;
            waits.for_client = None;
            waits.is_shared = is_shared;
            waits.requests
        });
        ActiveRequest { line: Arc::clone(self), number, is_shared, ready: None }
    }

    /// Records that data arrived from the client.
    pub(crate) fn record_read(&self) {
        self.change(|waits| {
            if let Some((ClientWait::Request, _)) = waits.for_client
                && !waits.is_shared
            {
                waits.for_client = Some((ClientWait::Head, Instant::now()));
            }
        });
    }

    /// Records whether a write to the client made progress.
    pub(crate) fn record_write(&self, taken: bool) {
        self.change(|waits| {
            waits.stalled = if taken { None } else { waits.stalled.or_else(|| Some(Instant::now())) };
        });
    }

    /// Returns the awaited client action and the start of the wait.
    pub(crate) fn blocked_on(&self) -> Option<(ClientWait, Instant)> {
        self.change(|waits| {
            let lying = waits
                .ready
                .first()
                .map(|(since, _)| *since)
                .filter(|since| since.elapsed() > STALL_THRESHOLD);
            waits.stalled.or(lying).map(|since| (ClientWait::Reader, since)).or(waits.for_client)
        })
    }
}

/// Tracks a request until its response is sent or abandoned.
#[derive(Debug)]
pub(crate) struct ActiveRequest {
    line: Arc<ConnectionState>,
    number: u64,
    is_shared: bool,
    /// Time since which response data has been ready to send.
    ready: Option<Instant>,
}

impl ActiveRequest {
    /// Records whether response data is waiting for the client. Applies only to multiplexed connections, on
    /// which one response can stall while others progress.
    pub(crate) fn set_response_pending(&mut self, lies: bool) {
        if !self.is_shared {
            return;
        }
        let old = self.ready.take();
        self.ready = lies.then(Instant::now);
        self.line.change(|waits| {
            if let Some(old) = old {
                waits.ready.remove(&(old, self.number));
            }
            waits.ready.extend(self.ready.map(|since| (since, self.number)));
        });
    }
}

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        self.set_response_pending(false);
        self.line.change(|waits| {
            waits.working -= 1;
            if waits.working == 0 {
                waits.for_client = Some((ClientWait::Request, Instant::now()));
            }
        });
    }
}

/// Enforces a listener's connection limit.
#[derive(Debug)]
pub(crate) struct ConnectionLimiter {
    limits: Limits,
    places: Arc<Semaphore>,
    opened: AtomicU64,
    /// Blocked connections and their eviction signals, longest blocked first.
    waiting: Mutex<BTreeMap<EvictionKey, Arc<Notify>>>,
    /// Notified when a connection becomes blocked.
    more: Notify,
}

/// The time at which a connection became blocked, and its sequence number.
type EvictionKey = (Instant, u64);

impl ConnectionLimiter {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            limits,
            places: Arc::new(Semaphore::new(limits.connections)),
            opened: AtomicU64::new(0),
            waiting: Mutex::default(),
            more: Notify::new(),
        }
    }

    /// Acquires a permit for a new connection. At the limit, evicts the longest-blocked connection, or waits
    /// if all are busy.
    pub(crate) async fn acquire_permit(&self) -> OwnedSemaphorePermit {
        loop {
            let place = Arc::clone(&self.places).acquire_owned();
            tokio::select! {
                biased;
                // Cancel safe: only the queue position is lost, and there are no other waiters.
                place = place => return place.expect("the semaphore is never closed"),
                () = self.evict_one() => {}
            }
        }
    }

    /// Evicts one connection and stays pending. If none is blocked, returns once one becomes blocked.
    async fn evict_one(&self) {
        let longest = self.waiting.lock().unwrap_or_else(PoisonError::into_inner).pop_first();
        match longest {
            Some((_, go)) => {
                go.notify_one();
                // The evicted connection releases its permit when it is next polled.
                std::future::pending::<()>().await;
            }
            None => self.more.notified().await,
        }
    }

    /// Waits up to `limit` for all connections to close. Returns whether they did.
    pub(crate) async fn all_closed(&self, limit: Duration) -> bool {
        let all = u32::try_from(self.limits.connections).unwrap_or(u32::MAX);
        timeout(limit, self.places.acquire_many(all)).await.is_ok()
    }

    /// Starts monitoring a new connection.
    pub(crate) fn watch(self: &Arc<Self>, line: Arc<ConnectionState>) -> ConnectionMonitor {
        ConnectionMonitor {
            lines: Arc::clone(self),
            line,
            number: self.opened.fetch_add(1, Ordering::Relaxed),
            known: None,
            go: Arc::default(),
            timer: Box::pin(sleep(self.limits.head_timeout)),
        }
    }

    const fn limit(&self, what: ClientWait) -> Duration {
        match what {
            ClientWait::Head => self.limits.head_timeout,
            ClientWait::Request => self.limits.idle_timeout,
            ClientWait::Body => self.limits.body_timeout,
            ClientWait::Reader => self.limits.stall_timeout,
        }
    }

    fn requeue(&self, old: Option<EvictionKey>, new: Option<EvictionKey>, go: &Arc<Notify>) {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(old) = old {
            waiting.remove(&old);
        }
        if let Some(new) = new {
            waiting.insert(new, Arc::clone(go));
            self.more.notify_one();
        }
    }
}

/// Tracks one connection's timeout and its position in the eviction order.
#[derive(Debug)]
pub(crate) struct ConnectionMonitor {
    lines: Arc<ConnectionLimiter>,
    line: Arc<ConnectionState>,
    number: u64,
    known: Option<(ClientWait, Instant)>,
    go: Arc<Notify>,
    timer: Pin<Box<Sleep>>,
}

impl ConnectionMonitor {
    /// Completes when the connection is selected for eviction.
    pub(crate) fn evicted(&self) -> impl Future<Output = ()> + 'static {
        let go = Arc::clone(&self.go);
        async move { go.notified().await }
    }

    /// Polls for a client timeout. Must be called after each poll of the connection, which is when its state
    /// can change.
    pub(crate) fn poll_timeout(&mut self, cx: &mut Context<'_>) -> Poll<ClientWait> {
        self.update();
        loop {
            ready!(self.timer.as_mut().poll(cx));
            let now = Instant::now();
            let next = match self.known {
                Some((what, since)) if since + self.lines.limit(what) <= now => return Poll::Ready(what),
                Some((what, since)) => since + self.lines.limit(what),
                // No timeout applies. The next state change resets the timer.
                None => now + self.lines.limits.idle_timeout,
            };
            self.timer.as_mut().reset(next);
        }
    }

    fn update(&mut self) {
        let awaited = self.line.blocked_on();
        if awaited == self.known {
            return;
        }
        self.lines.requeue(self.eviction_key(self.known), self.eviction_key(awaited), &self.go);
        self.known = awaited;
        if let Some((what, since)) = awaited {
            let until = since + self.lines.limit(what);
            if until < self.timer.deadline() {
                self.timer.as_mut().reset(until);
            }
        }
    }

    fn eviction_key(&self, awaited: Option<(ClientWait, Instant)>) -> Option<EvictionKey> {
        awaited.map(|(_, since)| (since, self.number))
    }
}

impl Drop for ConnectionMonitor {
    fn drop(&mut self) {
        self.lines.requeue(self.eviction_key(self.known), None, &self.go);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;

    fn lines(connections: usize) -> Arc<ConnectionLimiter> {
        Arc::new(ConnectionLimiter::new(Limits { connections, ..Limits::default() }))
    }

    struct Open {
        line: Arc<ConnectionState>,
        watch: ConnectionMonitor,
        _place: OwnedSemaphorePermit,
    }

    async fn open(lines: &Arc<ConnectionLimiter>) -> Open {
        let place = lines.acquire_permit().await;
        let line = Arc::new(ConnectionState::new());
        let watch = lines.watch(Arc::clone(&line));
        let mut open = Open { line, watch, _place: place };
        open.watch.update();
        open
    }

    /// Waits for a timeout and returns its reason and the elapsed seconds.
    async fn wait_for_timeout(open: &mut Open) -> (ClientWait, u64) {
        let started = Instant::now();
        let what = poll_fn(|cx| open.watch.poll_timeout(cx)).await;
        (what, started.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn each_blocked_state_has_its_own_timeout() {
        let lines = lines(16);
        let mut silent = open(&lines).await;
        assert_eq!(wait_for_timeout(&mut silent).await, (ClientWait::Head, 10));
        let mut idle = open(&lines).await;
        idle.line.set_blocked(ClientWait::Request, Instant::now());
        assert_eq!(wait_for_timeout(&mut idle).await, (ClientWait::Request, 75));
        let mut begun = open(&lines).await;
        begun.line.set_blocked(ClientWait::Request, Instant::now());
        begun.watch.update();
        begun.line.record_read();
        assert_eq!(wait_for_timeout(&mut begun).await, (ClientWait::Head, 10));
        let mut stalled = open(&lines).await;
        stalled.line.set_busy();
        stalled.line.record_write(false);
        assert_eq!(wait_for_timeout(&mut stalled).await, (ClientWait::Reader, 30));
    }

    #[tokio::test(start_paused = true)]
    async fn trickling_bytes_does_not_extend_the_timeout() {
        let lines = lines(16);
        let mut dribbling = open(&lines).await;
        let since = Instant::now();
        for _ in 0..9 {
            dribbling.line.set_busy();
            dribbling.watch.update();
            dribbling.line.set_blocked(ClientWait::Body, since);
            let late = poll_fn(|cx| dribbling.watch.poll_timeout(cx));
            assert!(timeout(Duration::from_secs(1), late).await.is_err());
            dribbling.line.record_read();
        }
        assert_eq!(wait_for_timeout(&mut dribbling).await, (ClientWait::Body, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn busy_connection_does_not_time_out() {
        let lines = lines(16);
        let mut busy = open(&lines).await;
        busy.line.set_busy();
        assert!(timeout(Duration::from_secs(3600), wait_for_timeout(&mut busy)).await.is_err());
        busy.line.set_blocked(ClientWait::Request, Instant::now());
        assert_eq!(wait_for_timeout(&mut busy).await, (ClientWait::Request, 75));
    }

    #[tokio::test(start_paused = true)]
    async fn multiplexed_connection_is_idle_after_its_last_request() {
        let lines = lines(16);
        let mut shared = open(&lines).await;
        let (first, second) = (shared.line.begin(true), shared.line.begin(true));
        drop(first);
        assert!(timeout(Duration::from_secs(3600), wait_for_timeout(&mut shared)).await.is_err());
        drop(second);
        shared.watch.update();
        // A ping acknowledgement does not start a request.
        shared.line.record_read();
        assert_eq!(wait_for_timeout(&mut shared).await, (ClientWait::Request, 75));
    }

    #[tokio::test(start_paused = true)]
    async fn unread_response_times_out_while_other_requests_are_in_progress() {
        let lines = lines(16);
        let mut shared = open(&lines).await;
        let (_worked_on, mut taken, mut lying) =
            (shared.line.begin(true), shared.line.begin(true), shared.line.begin(true));
        lying.set_response_pending(true);
        let started = Instant::now();
        for _ in 0..5 {
            taken.set_response_pending(true);
            tokio::time::advance(Duration::from_secs(5)).await;
            taken.set_response_pending(false);
        }
        assert_eq!(wait_for_timeout(&mut shared).await.0, ClientWait::Reader);
        assert_eq!(started.elapsed().as_secs(), 30);
        lying.set_response_pending(false);
        assert_eq!(shared.line.blocked_on(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn longest_blocked_connection_is_evicted_and_busy_ones_are_kept() {
        let lines = lines(3);
        let working = open(&lines).await;
        working.line.set_busy();
        let mut opened = vec![working];
        for _ in 0..2 {
            tokio::time::advance(Duration::from_secs(1)).await;
            opened.push(open(&lines).await);
        }
        opened[0].watch.update();
        let newcomer = lines.acquire_permit();
        tokio::pin!(newcomer);
        assert!(timeout(Duration::ZERO, &mut newcomer).await.is_err());
        let is_evicted = async |open: &Open| timeout(Duration::ZERO, open.watch.evicted()).await.is_ok();
        assert!(
            !is_evicted(&opened[0]).await && !is_evicted(&opened[2]).await && is_evicted(&opened[1]).await
        );
        drop(opened.remove(1));
        drop(newcomer.await);
    }

    #[tokio::test(start_paused = true)]
    async fn new_connection_waits_while_all_connections_are_busy() {
        let lines = lines(1);
        let mut only = open(&lines).await;
        only.line.set_busy();
        only.watch.update();
        let newcomer = lines.acquire_permit();
        tokio::pin!(newcomer);
        assert!(timeout(Duration::from_secs(60), &mut newcomer).await.is_err());
        only.line.set_blocked(ClientWait::Request, Instant::now());
        only.watch.update();
        assert!(timeout(Duration::ZERO, &mut newcomer).await.is_err());
        assert!(timeout(Duration::ZERO, only.watch.evicted()).await.is_ok());
        drop(only);
        drop(newcomer.await);
    }
}
