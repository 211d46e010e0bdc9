//! The processes that a signal to `exec` is meant for: those that it would reach without `exec`.
use super::witness::Witness;
use crate::signals::{ReceivedSignal, Signals};
use rustix::process::Signal;
use std::time::{Duration, Instant};

/// The signals that ask a process to end.
pub(super) const INTERRUPTS: [Signal; 4] = [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT];
/// The time within which copies of a signal count as one. `timeout` signals its child, and then its group.
const MERGE_TIME: Duration = Duration::from_millis(40);
/// The time within which this process alone can get a late copy of a signal to many, such as from the supervisor.
const ECHO_TIME: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Audience {
    Process,
    Group,
    /// Processes of other groups have received it too, as when systemd stops a service.
    Everyone,
}

pub(super) struct Witnesses {
    inside: Option<Witness>,
    outside: Option<Witness>,
    last_broadcast: Option<(Signal, Instant)>,
}

/// A witness that has missed its turn would give its next reply too early.
async fn ask(witness: &mut Option<Witness>) -> Vec<Signal> {
    let signals = match witness {
        Some(witness) => witness.take().await,
        None => None,
    };
    witness.take_if(|_| signals.is_none());
    signals.unwrap_or_default()
}

impl Witnesses {
    pub(super) async fn start(shares_group: bool) -> Self {
        let outside = async { if shares_group { None } else { Witness::start(false).await } };
        let (inside, outside) = tokio::join!(Witness::start(true), outside);
        Self { inside, outside, last_broadcast: None }
    }

    pub(super) fn ids(&self) -> Vec<i32> {
        self.inside.iter().chain(&self.outside).filter_map(Witness::id).collect()
    }

    /// Returns a signal and those that follow it at once, each with its audience.
    pub(super) async fn classify(
        &mut self,
        first: ReceivedSignal,
        signals: &mut Signals,
    ) -> Vec<(Signal, Audience)> {
        tokio::time::sleep(MERGE_TIME).await;
        let received: Vec<_> =
            std::iter::once(first).chain(std::iter::from_fn(|| signals.pending())).collect();
        let (inside, outside) = tokio::join!(ask(&mut self.inside), ask(&mut self.outside));
        let unread = inside.iter().map(|&signal| ReceivedSignal { signal, was_typed: false });
        let mut classified: Vec<(Signal, Audience)> = Vec::new();
        for ReceivedSignal { signal, was_typed } in received.into_iter().chain(unread) {
            // The terminal signals its whole foreground group. A hangup, however, goes only to the session leader.
            let is_typed = self.inside.is_none() && was_typed && signal != Signal::HUP;
            let audience = match (inside.contains(&signal) || is_typed, outside.contains(&signal)) {
                _ if classified.iter().any(|(own, _)| *own == signal) => continue,
                (false, _)
                    if self
                        .last_broadcast
                        .is_some_and(|(last, at)| last == signal && at.elapsed() < ECHO_TIME) =>
                {
                    continue;
                }
                (false, _) => Audience::Process,
                (true, false) => Audience::Group,
                (true, true) => Audience::Everyone,
            };
            if audience != Audience::Process {
                self.last_broadcast = Some((signal, Instant::now()));
            }
            classified.push((signal, audience));
        }
        classified
    }
}
