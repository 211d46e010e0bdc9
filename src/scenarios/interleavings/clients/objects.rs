//! The workload of an upstream that stores objects, with one oracle for each.
use super::{Exchange, Outcome, Workload};
use crate::scenarios::{
    interleavings::{
        fakes::{Fake, Object},
        oracle::{
            Fault, Limit, Verdict,
            held_reads::{Oracle, Sight, Writer},
        },
        recording::Command,
    },
    message::Message,
};
use rand::rngs::StdRng;
use std::{collections::BTreeSet, marker::PhantomData};

pub(crate) trait Store: Fake {
    const READS: &'static [&'static str];
    const WRITES: &'static [&'static str];
    const FIELDS: &'static [&'static str];

    fn objects(&self) -> &[Object];

    /// See [`Workload::fill`].
    fn fill(command: &Command, request: &mut Message, random: &mut StdRng) -> bool;

    fn sight(exchange: &Exchange<'_, Self>, object: usize) -> Option<Sight>;

    /// Returns the recorded form of the command that a rejection names, and the object that it reads.
    fn read_command(named: &str) -> Option<(&'static str, usize)>;

    /// Returns the fields that a condition on this write can protect.
    fn pinned(request: &Message) -> &'static [&'static str];
}

/// The second field has the bodies of each run's rejected PUTs.
pub(crate) struct Objects<S>(Vec<Oracle>, BTreeSet<(usize, Vec<u8>)>, PhantomData<S>);

impl<S: Store> Default for Objects<S> {
    fn default() -> Self {
        Self(
            S::default().objects().iter().map(|object| Oracle::new(S::FIELDS, object)).collect(),
            BTreeSet::new(),
            PhantomData,
        )
    }
}

/// Returns the object that keeps the content of one that a request deletes.
fn target_of_move<S: Store>(before: &S, after: &S) -> Option<usize> {
    let mut pairs = before.objects().iter().zip(after.objects());
    let (deleted, _) =
        pairs.find(|(old, new)| S::FIELDS.len() == 1 && !old.fields.is_empty() && new.fields.is_empty())?;
    after.objects().iter().position(|object| object.fields == deleted.fields)
}

impl<S: Store> Workload for Objects<S> {
    type Fake = S;
    const READS: &'static [&'static str] = S::READS;
    const WRITES: &'static [&'static str] = S::WRITES;

    fn fill(&mut self, _: usize, command: &Command, request: &mut Message, random: &mut StdRng) -> bool {
        S::fill(command, request, random)
    }

    fn check(&mut self, exchange: &Exchange<'_, S>) -> Vec<Verdict> {
        let Exchange { run, request, before, after, outcome, .. } = exchange;
        let mut verdicts = Vec::new();
        for (index, oracle) in self.0.iter_mut().enumerate() {
            let result = &after.objects()[index];
            if result.writes > before.objects()[index].writes {
                verdicts.extend(match outcome {
                    Outcome::Landed => Some(oracle.landed(*run, result, S::pinned(request))),
                    Outcome::Rejected => Some(oracle.rejected(*run, &result.fields)),
                    Outcome::Replayed => Some(oracle.replayed(*run, &result.fields)),
                    Outcome::Refused | Outcome::Forwarded | Outcome::Unexpected => None,
                });
            } else if let Some(sight) = S::sight(exchange, index) {
                oracle.see(*run, &sight);
            }
            oracle.end_request();
        }
        if let Some(copy) = target_of_move(before, after) {
            self.0[copy].movers.insert(*run);
            for verdict in verdicts.iter_mut().filter(|it| **it == Verdict::Fault(Fault::LostUpdate)) {
                *verdict = Verdict::ExcusedLoss(Limit::Moved);
            }
        }
        if matches!(outcome, Outcome::Rejected | Outcome::Refused)
            && request.start.starts_with("PUT ")
            && !request.body.is_empty()
            && !self.1.insert((*run, request.body.clone()))
        {
            return vec![Verdict::ExcusedRejection(Limit::SameBody)];
        }
        if *outcome == Outcome::Rejected {
            // One conflict is reason enough to reject a write of several objects.
            return vec![verdicts.into_iter().min().unwrap_or(Verdict::Fault(Fault::NeedlessRejection))];
        }
        verdicts
    }

    fn read_again(&mut self, run: usize, named: &str) -> Option<(&'static str, bool)> {
        let (line, object) = S::read_command(named)?;
        self.0[object].expect_read(run);
        Some((line, object == 1))
    }

    fn changed_outside(&mut self, store: &S, is_race: bool) {
        for (oracle, object) in self.0.iter_mut().zip(store.objects()) {
            oracle.record(if is_race { Writer::Racing } else { Writer::Outside }, object);
        }
    }
}
