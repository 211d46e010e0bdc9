//! The agents' side of each preset: the commands, the values in their requests, and what their responses show.
pub(super) mod git;
mod github;
mod kubernetes;
pub(super) mod objects;
mod s3;

use super::{fakes::Fake, oracle::Verdict, recording::Command};
use crate::scenarios::{arguments::text, message::Message};
use rand::rngs::StdRng;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Landed,
    Rejected,
    /// The gateway rejected a write that the upstream would have refused too.
    Refused,
    Replayed,
    /// The request wrote nothing, and got the status of a direct call.
    Forwarded,
    Unexpected,
}

pub(super) struct Exchange<'a, F> {
    pub(super) run: usize,
    pub(super) command: &'a Command,
    pub(super) request: Message,
    pub(super) response: Message,
    pub(super) before: F,
    /// The state that the request left, or would have left without the gateway.
    pub(super) after: F,
    pub(super) outcome: Outcome,
}

pub(super) trait Workload: Default {
    type Fake: Fake;
    const READS: &'static [&'static str];
    const WRITES: &'static [&'static str];

    /// Puts current values into a recorded request. Returns false if the client would end the command instead.
    fn fill(&mut self, run: usize, command: &Command, request: &mut Message, random: &mut StdRng) -> bool;

    fn check(&mut self, exchange: &Exchange<'_, Self::Fake>) -> Vec<Verdict>;

    /// Returns the recorded form of the command that a rejection names, and whether it is swapped.
    fn read_again(&mut self, run: usize, named: &str) -> Option<(&'static str, bool)>;

    fn changed_outside(&mut self, _: &Self::Fake, _is_race: bool) {}
}

/// Replaces a text in the target, the headers and the body.
fn substitute(request: &mut Message, from: &str, to: &str) {
    request.start = request.start.replace(from, to);
    for bytes in request.headers.iter_mut().map(|(_, value)| value).chain([&mut request.body]) {
        *bytes = text(bytes).replace(from, to).into();
    }
}

fn swap(request: &mut Message, [first, second]: [&str; 2]) {
    for (from, to) in [(first, "\0"), (second, first), ("\0", second)] {
        substitute(request, from, to);
    }
}
