//! The undelivered messages of one webhook, and their retry schedule.
use super::{destination::DeliveryError, message::Message};
use http::StatusCode;
use ringfence_protocol::{Timestamp, api::WebhookHealth};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// Age of an event at which its message is dropped.
pub(super) const MAX_AGE: Duration = Duration::from_hours(24);
/// Maximum number of messages in memory. Later events wait in the journal.
const CAPACITY: usize = 1000;
/// Maximum number of concurrent requests.
const MAX_IN_FLIGHT: usize = 8;
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_mins(5);
/// The longest pause that a receiver can ask for, and the pause after it has reported that it is gone.
const MAX_PAUSE: Duration = Duration::from_hours(1);

#[derive(Debug)]
struct Pending {
    message: Message,
    due: Instant,
    delay: Duration,
    /// Whether the last try got no response.
    was_unreachable: bool,
    has_failed: bool,
}

/// Each message is retried on its own, so that one that the receiver rejects does not block the others.
#[derive(Debug)]
pub(super) struct Queue {
    /// Messages by the sequence number of their audit record.
    pending: BTreeMap<u64, Pending>,
    scanned: u64,
    last_event: u64,
    /// The least time between two requests, if the receiver is known to limit their rate.
    interval: Option<Duration>,
    /// Set once the receiver has asked for fewer requests, until nothing is pending.
    is_throttled: bool,
    paused_until: Option<Instant>,
    last_error: Option<String>,
}

impl Queue {
    pub(super) const fn new(cursor: u64, interval: Option<Duration>) -> Self {
        Self {
            pending: BTreeMap::new(),
            scanned: cursor,
            last_event: 0,
            interval,
            is_throttled: false,
            paused_until: None,
            last_error: None,
        }
    }

    pub(super) fn health(&self, name: &str) -> WebhookHealth {
        let failing = self.pending.values().filter(|pending| pending.has_failed).count() as u64;
        let error = self.last_error.clone().filter(|_| failing > 0);
        WebhookHealth { name: name.to_owned(), pending: self.pending.len() as u64, failing, error }
    }

    pub(super) fn room(&self) -> usize {
        CAPACITY - self.pending.len()
    }

    /// Returns the last record that was read.
    pub(super) const fn scanned(&self) -> u64 {
        self.scanned
    }

    /// Returns the last record read that stands for an event.
    pub(super) const fn last_event(&self) -> u64 {
        self.last_event
    }

    /// Returns the record up to which nothing is left to deliver.
    pub(super) fn cursor(&self) -> u64 {
        self.pending.keys().next().map_or(self.scanned, |first| first - 1)
    }

    /// Adds an event's record, with its message unless the webhook does not want it.
    pub(super) fn add(&mut self, seq: u64, message: Option<Message>, now: Instant) {
        let pending = |message| Pending {
            message,
            due: now,
            delay: FIRST_RETRY_DELAY,
            was_unreachable: false,
            has_failed: false,
        };
        self.pending.extend(message.map(|message| (seq, pending(message))));
        (self.scanned, self.last_event) = (seq, seq);
    }

    pub(super) fn skip_to(&mut self, seq: u64) {
        self.scanned = self.scanned.max(seq);
    }

    pub(super) fn remove_expired(&mut self, now: Timestamp) -> Vec<Message> {
        let age =
            |message: &Message| Duration::from_millis(now.unix_ms().saturating_sub(message.at.unix_ms()));
        let expired = self.pending.extract_if(.., |_, pending| age(&pending.message) > MAX_AGE);
        expired.map(|(_, pending)| pending.message).collect()
    }

    /// Returns the messages to send now, longest due first.
    pub(super) fn due(&self, now: Instant) -> Vec<(u64, Message)> {
        let limit = match self.paused_until {
            Some(end) if now < end => 0,
            _ if self.is_throttled || self.interval.is_some() => 1,
            _ => MAX_IN_FLIGHT,
        };
        let mut due: Vec<_> = self.pending.iter().filter(|(_, pending)| pending.due <= now).collect();
        due.sort_by_key(|(_, pending)| pending.due);
        due.into_iter().take(limit).map(|(seq, pending)| (*seq, pending.message.clone())).collect()
    }

    /// Records the result of a try.
    pub(super) fn record(&mut self, seq: u64, result: &Result<(), DeliveryError>, now: Instant) {
        self.paused_until = self.paused_until.max(self.interval.map(|interval| now + interval));
        let Err(error) = result else {
            self.pending.remove(&seq);
            self.is_throttled &= !self.pending.is_empty();
            // The receiver is back, so the messages that could not reach it need not wait.
            for pending in self.pending.values_mut().filter(|pending| pending.was_unreachable) {
                (pending.due, pending.was_unreachable) = (pending.due.min(now), false);
            }
            return;
        };
        self.last_error = Some(error.to_string());
        let Some(pending) = self.pending.get_mut(&seq) else { return };
        // These responses concern the receiver, rather than one message.
        let pause = match *error {
            DeliveryError::Status(StatusCode::GONE, _) => Some(MAX_PAUSE),
            DeliveryError::Status(StatusCode::TOO_MANY_REQUESTS, None) => Some(pending.delay),
            DeliveryError::Status(_, asked) => asked.map(|asked| asked.clamp(FIRST_RETRY_DELAY, MAX_PAUSE)),
            DeliveryError::Timeout | DeliveryError::Connection(_) => None,
        };
        self.paused_until = self.paused_until.max(pause.map(|pause| now + pause));
        self.is_throttled |= pause.is_some();
        pending.due = now + pending.delay;
        pending.delay = (pending.delay * 2).min(MAX_RETRY_DELAY);
        (pending.was_unreachable, pending.has_failed) = (!matches!(error, DeliveryError::Status(..)), true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;

    const REJECTED: Result<(), DeliveryError> = Err(DeliveryError::Status(StatusCode::BAD_REQUEST, None));

    fn queue(seqs: &[u64], now: Instant) -> Queue {
        let mut queue = Queue::new(0, None);
        for seq in seqs {
            let at = Timestamp::from_unix_ms(*seq);
            queue.add(*seq, Some(Message { id: seq.to_string(), at, body: bytes::Bytes::new() }), now);
        }
        queue
    }

    fn due(queue: &Queue, now: Instant) -> Vec<u64> {
        queue.due(now).into_iter().map(|(seq, _)| seq).collect()
    }

    #[test]
    fn cursor_never_passes_an_undelivered_message() {
        let now = clock::monotonic();
        let mut queue = queue(&[5, 9], now);
        queue.skip_to(20);
        queue.record(5, &REJECTED, now);
        queue.record(9, &Ok(()), now);
        assert_eq!(queue.cursor(), 4);
        queue.record(5, &Ok(()), now);
        assert_eq!(queue.cursor(), 20);
    }

    #[test]
    fn retry_delay_doubles_up_to_its_limit() {
        let now = clock::monotonic();
        let mut queue = queue(&[1], now);
        for seconds in [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300] {
            queue.record(1, &REJECTED, now);
            let at = now + Duration::from_secs(seconds);
            assert_eq!((due(&queue, at - Duration::from_millis(1)), due(&queue, at)), (vec![], vec![1]));
        }
    }

    #[test]
    fn a_success_retries_unreachable_but_not_rejected_messages_at_once() {
        let now = clock::monotonic();
        let mut queue = queue(&[1, 2, 3], now);
        queue.record(1, &REJECTED, now);
        queue.record(2, &Err(DeliveryError::Timeout), now);
        queue.record(3, &Ok(()), now);
        assert_eq!(due(&queue, now), [2]);
    }

    #[test]
    fn a_receiver_can_pause_all_messages_for_up_to_an_hour() {
        for (status, asked_s, pause_s) in
            [(429, None, 1), (503, Some(30), 30), (429, Some(u64::MAX), 3600), (410, None, 3600)]
        {
            let now = clock::monotonic();
            let (mut queue, end) = (queue(&[1, 2, 3], now), now + Duration::from_secs(pause_s));
            let error = DeliveryError::Status(
                StatusCode::from_u16(status).unwrap(),
                asked_s.map(Duration::from_secs),
            );
            queue.record(1, &Err(error), now);
            assert_eq!((due(&queue, end - Duration::from_millis(1)), due(&queue, end)), (vec![], vec![2]));
        }
    }

    #[test]
    fn messages_expire_after_a_day() {
        let mut queue = queue(&[1, 5], clock::monotonic());
        let expired = queue.remove_expired(Timestamp::from_unix_ms(86_400_003));
        assert_eq!((expired.len(), queue.cursor()), (1, 4));
    }
}
