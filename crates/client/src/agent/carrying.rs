//! Carrying an operation out at its target: what is sent again, and what never is.
use super::{
    Agent, AgentError,
    note::Note,
    steps::{self, Next, StepWrite},
};
use crate::backoff::Backoff;
use ringfence_protocol::{
    LeaseId, OperationState, Reason,
    body::{CompleteOperation, DoubtOperation, Ending, OperationResult},
    idempotency::IdempotencyKey,
};

/// The most tries of one write in one call; whoever has more patience calls again.
const MOST_TRIES: u32 = 5;

/// What the target makes of a write that comes twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// It takes an `Idempotency-Key`: the second gives what the first came to.
    TakesKeys,
    /// It does it twice: what may have arrived is never sent again.
    DoesItTwice,
}

/// One try at the target.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sending {
    /// The key to send: the same at every try, in every process.
    pub key: IdempotencyKey,
    /// Which try it is, from 1, those of earlier processes included. It belongs in logs, never in the key.
    pub number: u32,
    /// Of an operation with steps: what is to be written now. Else it is the operation's own command.
    pub step: Option<StepWrite>,
}

/// What a try came to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Sent {
    /// The target did it, or had done it before.
    Done(OperationResult),
    /// The target judged it and didn't do it. That it is still at an earlier try is no judgement, but
    /// [`NoAnswer`](Self::NoAnswer).
    Refused(OperationResult),
    /// Not a byte can have reached the target.
    Never(String),
    /// A time-out, a broken connection, a status that says nothing: it may have been done.
    NoAnswer(String),
}

impl Agent {
    /// Begins an operation, has `send` write at the target, and tells the cluster what came of it.
    ///
    /// Called again, by the next process even, it goes on where it was: a write that may have arrived is sent again
    /// only with its key, and only where the route takes keys. Otherwise it stays `running`, as another process may be at it, until the lease ends:
    /// then it is `unknown`, for somebody to find out. Where it is known what came of it, only the cluster is told. Where no try left this machine it is still running, and may be carried out by another call.
    ///
    /// Steps are written one after the other, each with its own key, and none before the one before it is known to be done. Once one is
    /// refused, those before it are taken back, the last first, and the operation has failed. Where that is refused too it is `unknown`, with
    /// what still stands, for a person to resolve.
    ///
    /// # Errors
    /// As [`start`](Self::start) and [`finish`](Self::finish); called again it goes on.
    pub async fn carry_out<W: Future<Output = Sent>>(
        &self,
        key: &IdempotencyKey,
        lease: Option<LeaseId>,
        route: Route,
        mut send: impl FnMut(Sending) -> W,
    ) -> Result<Note, AgentError> {
        let (mut backoff, mut tries) = (Backoff::new(1), 0);
        let mut silence = None;
        loop {
            let mut note = self.note(key).await?;
            if let Some(told) = self.conclude(&note).await? {
                return Ok(told);
            }
            // The lease may have ended since the last write: the same beginning again says how it stands.
            if tries == 0 || !note.in_doubt {
                note = self.start(key, lease).await?;
            }
            let Some(Next::Write(write_key, step)) = next(&note).filter(|_| may_send(&note)) else {
                return Ok(note);
            };
            let at = note.written.len();
            let begun = if tries < MOST_TRIES { self.sending(key, route, at).await? } else { None };
            let Some((number, was_in_doubt)) = begun else {
                // Where another call has sent it, that one may still be at it. The end of the lease says when nobody is.
                return match silence.as_deref().filter(|_| note.in_doubt) {
                    Some(why) => self.give_up(key, why).await,
                    None => Ok(note),
                };
            };
            let sent = send(Sending { key: write_key, number, step }).await;
            silence = self.came_to(key, at, was_in_doubt, sent).await?;
            tries = if silence.is_some() { tries + 1 } else { 0 };
            if silence.is_some() {
                tokio::time::sleep(backoff.after_failure(false)).await;
            }
        }
    }

    /// Tells the cluster what came of it, where there is nothing more to write.
    async fn conclude(&self, note: &Note) -> Result<Option<Note>, AgentError> {
        match note.ending.clone().map(Next::End).or_else(|| next(note)).filter(|_| !note.is_over()) {
            Some(Next::End(ending)) => self.finish(&note.key, &ending).await.map(Some),
            Some(Next::Stuck(why)) => self.give_up(&note.key, &why).await.map(Some),
            Some(Next::Write(..)) | None => Ok(None),
        }
    }

    async fn give_up(&self, key: &IdempotencyKey, why: &str) -> Result<Note, AgentError> {
        self.doubt(key, &DoubtOperation { detail: Some(line(why)), reference: None }).await
    }

    /// Writes down that somebody who sends the write by themselves was given what it takes. Says whether that was the first time: if not,
    /// it may have been made.
    ///
    /// # Errors
    /// [`AgentError::Notebook`]: then nothing may be sent.
    pub async fn hand_out(&self, key: &IdempotencyKey) -> Result<bool, AgentError> {
        Ok(self.sending(key, Route::TakesKeys, 0).await?.is_some_and(|(_, was_in_doubt)| !was_in_doubt))
    }

    /// Writes down that a write may be on its way, and gives its number and whether an earlier one was in doubt. `None`:
    /// one may have arrived at a route that would do it twice, whichever process sent it; or another process has gone beyond the write `at`.
    async fn sending(
        &self,
        key: &IdempotencyKey,
        route: Route,
        at: usize,
    ) -> Result<Option<(u32, bool)>, AgentError> {
        let begin = move |note: &mut Note| {
            if (note.in_doubt && route == Route::DoesItTwice) || at != note.written.len() {
                return None;
            }
            note.sendings = note.sendings.saturating_add(1);
            Some((note.sendings, std::mem::replace(&mut note.in_doubt, true)))
        };
        Ok(self.change(key, begin).await?.1)
    }

    /// Writes down what a try of the write `at` came to. Gives back why there was no answer, if there was none.
    async fn came_to(
        &self,
        key: &IdempotencyKey,
        at: usize,
        was_in_doubt: bool,
        sent: Sent,
    ) -> Result<Option<String>, AgentError> {
        let answer = |state, result| Some(CompleteOperation { state, result: Some(result) });
        let (answer, in_doubt, silence) = match sent {
            Sent::Done(result) => (answer(Ending::Succeeded, result), false, None),
            Sent::Refused(result) => (answer(Ending::Failed, result), false, None),
            Sent::Never(why) => (None, was_in_doubt, Some(why)),
            Sent::NoAnswer(why) => return Ok(Some(why)),
        };
        let note_down = move |note: &mut Note| {
            // Another process may have had its answer first, and be at the next write.
            if note.written.len() == at {
                note.written.extend(answer);
                note.in_doubt = in_doubt;
            }
        };
        self.change(key, note_down).await.map(|_| silence)
    }
}

fn next(note: &Note) -> Option<Next> {
    note.operation().map(|operation| steps::next(&note.key, operation, &note.written))
}

/// Whether the write may go out. Of what is `unknown` the lease may be over, and somebody else at it: then only what may have arrived is
/// sent again, to find out what came of it.
fn may_send(note: &Note) -> bool {
    note.operation().is_some_and(|operation| {
        let is_asked_after = operation.state == OperationState::Unknown && note.in_doubt;
        operation.state == OperationState::Running || is_asked_after
    })
}

/// As much of a text as fits on the line that people are shown.
fn line(text: &str) -> Reason {
    let mut line = String::new();
    for character in text.chars().filter(|character| !character.is_control()) {
        if line.len() + character.len_utf8() > 256 {
            break;
        }
        line.push(character);
    }
    line.parse().expect("a line of at most 256 bytes")
}
