//! The contract of repeating, for agents: no action is lost, and none is done twice, though processes, answers and
//! memories get lost.
//!
//! ```no_run
//! use ringfence_client::{Client, agent::{Agent, Notebook, Outcome}};
//!
//! # async fn example(client: Client, wish: ringfence_protocol::body::CreateOperation) -> Result<(), Box<dyn std::error::Error>> {
//! let agent = Agent::new(client, Notebook::open("/var/lib/my-task/notebook")?);
//! // A step that may run again from the top: the second time it gives what came of the first.
//! let note = agent.once("step-2/deploy".parse()?, wish).await?;
//! if note.outcome() == Outcome::Unknown {
//!     let note = agent.retry(&note.key).await?; // the same key, in this process or the next one
//!     println!("{}", note.rule().then);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! [`Agent`] owns the order of things: first the note is on the disk, then something is sent. It guarantees that
//!
//! - every attempt at an action has its key, also that of a process that knows nothing but the [`Notebook`];
//! - what may have been sent is asked after before it is sent again;
//! - what is known to be over, done or refused, is never sent again;
//! - there is no new operation beside one that isn't over.
//!
//! It must not decide that something which nobody answered has failed.
mod cancellation;
mod carrying;
mod note;
mod notebook;
mod rules;
mod steps;

pub use carrying::{Route, Sending, Sent};
pub use note::{Heard, Intent, Note, Seen, Slot, SlotError, Standing};
pub use notebook::{Notebook, NotebookError};
pub use rules::{Outcome, RULES, Rule};
pub use steps::StepWrite;

use crate::{answer::Answer, client::Client, error::Error, operations::OperationFilter};
use notebook::Entry;
use ringfence_protocol::{
    ErrorCode, LeaseId, OperationId, OperationState,
    body::{AcquireLease, CompleteOperation, CreateOperation, DoubtOperation, Lease, Operation},
    idempotency::IdempotencyKey,
};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout_at};

/// Why an agent's call gave no note, or left the note as it was.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AgentError {
    /// The notebook: nothing was sent.
    #[error(transparent)]
    Notebook(#[from] NotebookError),
    /// The cluster refused, or gave no answer.
    #[error(transparent)]
    Call(#[from] Error),
    /// The note is about something else: a lease, or an operation that was never claimed.
    #[error("there is no operation under this key yet: ask after it first")]
    NoOperation,
}

/// A client that keeps to the rules of repeating.
#[derive(Debug, Clone)]
pub struct Agent {
    client: Client,
    notebook: Notebook,
}

/// How often it is asked what was decided, where nothing is heard.
const LOOK_AGAIN: Duration = Duration::from_secs(5);
/// What a beginning is refused with that may never be made: then the operation itself says more.
const NOT_TO_BEGIN: [ErrorCode; 3] =
    [ErrorCode::InvalidTransition, ErrorCode::ApprovalDenied, ErrorCode::ApprovalExpired];

impl Agent {
    /// An agent that writes down what it does in this notebook. One that comes back uses the same one.
    #[must_use]
    pub const fn new(client: Client, notebook: Notebook) -> Self {
        Self { client, notebook }
    }

    /// The client.
    #[must_use]
    pub const fn client(&self) -> &Client {
        &self.client
    }

    /// All notes, the oldest first.
    ///
    /// # Errors
    /// [`AgentError::Notebook`].
    pub async fn notes(&self) -> Result<Vec<Note>, AgentError> {
        self.write(|notebook| notebook.notes()).await
    }

    /// A new operation, with a new key: the very same thing done once more, on purpose.
    ///
    /// # Errors
    /// [`NotebookError::NotOver`] while an earlier one in this slot, or one that means the same, isn't over.
    pub async fn new_operation(&self, slot: Slot, wish: CreateOperation) -> Result<Note, AgentError> {
        let note = self.write(|notebook| notebook.new_operation(slot, Intent::Operation(wish))).await?;
        self.claim(note).await
    }

    /// The same though an earlier one isn't over: for somebody who has found out that it never will be. Both may have an effect; what the
    /// cluster's policies and a guard refuse stays refused.
    ///
    /// # Errors
    /// [`AgentError::Notebook`].
    pub async fn force_new_operation(&self, slot: Slot, wish: CreateOperation) -> Result<Note, AgentError> {
        let note = self.write(|notebook| notebook.forced_operation(slot, Intent::Operation(wish))).await?;
        self.claim(note).await
    }

    /// The one operation of a slot: new the first time, afterwards what became of it.
    ///
    /// With another command it is [`Outcome::Changed`], and nothing is sent, unless the first came to nothing.
    ///
    /// # Errors
    /// [`NotebookError::NotOver`] where the same is under way in another slot.
    pub async fn once(&self, slot: Slot, wish: CreateOperation) -> Result<Note, AgentError> {
        match self.write(|notebook| notebook.once(slot, Intent::Operation(wish))).await? {
            Entry::New(note) => self.claim(note).await,
            Entry::Known(note) => self.go_on(note).await,
            Entry::Other(mut note) => {
                let unheard = || Heard::Silence("the slot has another operation".to_owned());
                let heard = note.standing.take().map_or_else(unheard, |standing| standing.heard);
                note.standing = Some(Standing { outcome: Outcome::Changed, heard });
                Ok(note)
            }
        }
    }

    /// Finds out what became of an intent, and sends it again where it never arrived: always under its first key.
    ///
    /// # Errors
    /// [`AgentError::Notebook`]; what the cluster says is in the note.
    pub async fn retry(&self, key: &IdempotencyKey) -> Result<Note, AgentError> {
        self.go_on(self.note(key).await?).await
    }

    /// Reads the current state of a claimed operation and stores it. Sends nothing else.
    ///
    /// # Errors
    /// [`AgentError::Call`] if the cluster cannot be read.
    pub async fn refresh(&self, key: &IdempotencyKey) -> Result<Note, AgentError> {
        let note = self.note(key).await?;
        let Some(known) = note.operation().filter(|_| !note.is_over()) else { return Ok(note) };
        let current = self.client.operation(known.id).await?.body;
        if current.state == known.state {
            return Ok(note);
        }
        self.heard(key, Standing::of_operation(current)).await
    }

    async fn go_on(&self, note: Note) -> Result<Note, AgentError> {
        if note.is_over() {
            return Ok(note);
        }
        match note.intent {
            Intent::Operation(_) if note.attempts == 0 => self.claim(note).await,
            Intent::Operation(_) => self.ask_after(note).await,
            Intent::Lease(_) => self.take(note).await,
        }
    }

    /// Asks what became of an operation that may have been claimed; claims it where it wasn't.
    async fn ask_after(&self, note: Note) -> Result<Note, AgentError> {
        let filter = OperationFilter { key: Some(note.key.clone()), ..OperationFilter::default() };
        match self.client.operations(&filter).await {
            Ok(found) => match found.body.items.into_iter().next() {
                Some(operation) => {
                    let is_ours = note.intent.is_claimed_as(&operation);
                    let mut standing = Standing::of_operation(operation);
                    if !is_ours {
                        standing.outcome = Outcome::Changed;
                    }
                    self.heard(&note.key, standing).await
                }
                None => self.claim(note).await,
            },
            // Only the question was refused or lost: what it was about is as unknown as before.
            Err(error) => {
                let known = note.standing.map(|standing| standing.heard);
                let known = known.filter(|heard| matches!(heard, Heard::Operation(_)));
                let heard = known.unwrap_or_else(|| Standing::of_error(&error).heard);
                self.heard(&note.key, Standing { outcome: Outcome::Unknown, heard }).await
            }
        }
    }

    /// Sends a claim; what it may have had an effect on is on the disk before.
    async fn claim(&self, note: Note) -> Result<Note, AgentError> {
        let Intent::Operation(wish) = &note.intent else { return Err(AgentError::NoOperation) };
        self.begun(&note.key).await?;
        let standing = match self.client.create_operation(wish, note.key.clone()).await {
            Ok(answer) => Standing::of_operation(answer.body),
            Err(error) => Standing::of_error(&error),
        };
        self.heard(&note.key, standing).await
    }

    /// Asks anew for the approval of an operation that waits for one, where it was given for another version. The claim is sent again
    /// with its key and the versions that are seen now. An operation that nobody approved in time is canceled: that takes a new one.
    ///
    /// # Errors
    /// [`AgentError::Call`] where that was refused: the operation stands as before.
    pub async fn ask_approval(
        &self,
        key: &IdempotencyKey,
        seen: impl Into<Seen> + Send,
    ) -> Result<Note, AgentError> {
        self.claimed(key).await?;
        let seen = seen.into();
        let see = |note: &mut Note| match &mut note.intent {
            Intent::Operation(wish) => {
                seen.tell(wish);
                Some(wish.clone())
            }
            Intent::Lease(_) => None,
        };
        let (_, wish) = self.change(key, see).await?;
        let wish = wish.ok_or(AgentError::NoOperation)?;
        self.said(key, self.client.create_operation(&wish, key.clone()).await).await
    }

    /// Waits until somebody has decided on an operation that waits for an approval, at most so long. The note says how it stands then.
    ///
    /// # Errors
    /// [`AgentError::Call`] where the cluster does not tell.
    pub async fn await_decision(&self, key: &IdempotencyKey, within: Duration) -> Result<Note, AgentError> {
        let (operation, until) = (self.claimed(key).await?, Instant::now() + within);
        let mut events = None;
        loop {
            let known = self.client.operation(operation).await;
            let undecided = known.as_ref().ok().map(|known| &known.body);
            let undecided = undecided.filter(|known| known.state == OperationState::AwaitingApproval);
            let Some(undecided) = undecided.filter(|_| Instant::now() < until) else {
                return self.said(key, known).await;
            };
            let scope = undecided.resource.scope();
            let events = events.get_or_insert_with(|| self.client.watch(Some(&scope), None));
            // What came before the stream had begun is in none of its messages.
            let look_again = until.min(Instant::now() + LOOK_AGAIN);
            if matches!(timeout_at(look_again, events.next()).await, Ok(Err(_))) {
                sleep_until(look_again).await;
            }
        }
    }

    /// Begins an operation: from here on it may have an effect. Repeated after a lost answer, it is the first beginning. Where it can't
    /// begin as it is over, the note says how it ended.
    ///
    /// # Errors
    /// [`AgentError::Call`] where it may not begin, or nobody answered.
    pub async fn start(&self, key: &IdempotencyKey, lease: Option<LeaseId>) -> Result<Note, AgentError> {
        let operation = self.claimed(key).await?;
        // Derived, so that it needs no place of its own on the disk. Under another lease it is another beginning.
        let lease_part = lease.map(|lease| format!(".{lease}")).unwrap_or_default();
        let start_key = IdempotencyKey::from_text(&format!("{}.start{lease_part}", key.as_str()));
        let start_key = start_key.map_err(|error| Error::Invalid(error.to_string()))?;
        match self.client.start_operation(operation, lease, Some(start_key)).await {
            Err(error) if error.code().is_some_and(|code| NOT_TO_BEGIN.contains(&code)) => {
                let known = self.client.operation(operation).await?;
                // How it ended says more than that it can't begin.
                let ended = if known.body.state.is_terminal() { Ok(known) } else { Err(error) };
                self.said(key, ended).await
            }
            begun => self.said(key, begun).await,
        }
    }

    /// Says what came of an operation that was begun. That is written down first: what is known isn't lost, though the cluster may
    /// not answer for long.
    ///
    /// # Errors
    /// [`AgentError::Call`]; repeat it until it is heard.
    pub async fn finish(&self, key: &IdempotencyKey, ending: &CompleteOperation) -> Result<Note, AgentError> {
        let known = ending.clone();
        self.change(key, move |note| note.ending = Some(known)).await?;
        let operation = self.claimed(key).await?;
        self.said(key, self.client.complete_operation(operation, ending).await).await
    }

    /// Says that nobody knows what came of an operation that was begun.
    ///
    /// # Errors
    /// As [`finish`](Self::finish).
    pub async fn doubt(&self, key: &IdempotencyKey, doubt: &DoubtOperation) -> Result<Note, AgentError> {
        let operation = self.claimed(key).await?;
        self.said(key, self.client.doubt_operation(operation, doubt).await).await
    }

    /// Calls an operation off before it begins.
    ///
    /// # Errors
    /// [`AgentError::Call`] where it has begun.
    pub async fn cancel(&self, key: &IdempotencyKey) -> Result<Note, AgentError> {
        let operation = self.claimed(key).await?;
        self.said(key, self.client.cancel_operation(operation).await).await
    }

    /// Acquires a lease and waits for it as long as the wish says. The wait outlives this process: whoever asks for the
    /// same again, or [retries](Self::retry) the key within the cluster's grace, has the same place in the queue.
    ///
    /// # Errors
    /// [`AgentError::Notebook`]; what the cluster says is in the note.
    pub async fn acquire(&self, wish: AcquireLease) -> Result<Note, AgentError> {
        self.acquire_until(wish, &tokio_util::sync::CancellationToken::new()).await
    }

    async fn take(&self, note: Note) -> Result<Note, AgentError> {
        let Intent::Lease(wish) = &note.intent else { return Err(AgentError::NoOperation) };
        let begin = |note: &mut Note| {
            note.attempts = note.attempts.saturating_add(1);
            // What was heard before says nothing of an attempt that is cut short.
            note.standing = None;
        };
        self.change(&note.key, begin).await?;
        let standing = match self.client.acquire(wish, Some(note.key.clone())).await {
            Ok(Answer { body, replayed, .. }) => {
                let outcome = if replayed { Outcome::Replayed } else { Outcome::Created };
                Standing { outcome, heard: Heard::Lease(Box::new(body)) }
            }
            Err(error) => Standing::of_error(&error),
        };
        self.heard(&note.key, standing).await
    }

    /// Gives a lease back, whether its key was written down here or not.
    ///
    /// # Errors
    /// [`AgentError::Call`]; repeating it never touches a successor.
    pub async fn release(&self, lease: LeaseId) -> Result<Lease, AgentError> {
        let ended = self.client.release(lease).await?.body;
        let of_lease = |note: &Note| {
            let heard = note.standing.as_ref().map(|standing| &standing.heard);
            matches!(heard, Some(Heard::Lease(held)) if held.id == lease)
        };
        if let Some(note) = self.notes().await?.into_iter().find(of_lease) {
            let heard = Heard::Lease(Box::new(ended.clone()));
            self.heard(&note.key, Standing { outcome: Outcome::Replayed, heard }).await?;
        }
        Ok(ended)
    }

    /// Writes down that an attempt begins. Nothing is sent where that fails.
    async fn begun(&self, key: &IdempotencyKey) -> Result<(), AgentError> {
        self.change(key, |note| note.attempts = note.attempts.saturating_add(1)).await.map(drop)
    }

    /// Writes down what was heard.
    async fn heard(&self, key: &IdempotencyKey, standing: Standing) -> Result<Note, AgentError> {
        Ok(self.change(key, |note| note.standing = Some(standing)).await?.0)
    }

    async fn change<T: Send + 'static>(
        &self,
        key: &IdempotencyKey,
        change: impl FnOnce(&mut Note) -> T + Send + 'static,
    ) -> Result<(Note, T), AgentError> {
        let key = key.clone();
        self.write(move |notebook| notebook.change(&key, change)).await
    }

    async fn said(
        &self,
        key: &IdempotencyKey,
        answer: Result<Answer<Operation>, Error>,
    ) -> Result<Note, AgentError> {
        self.heard(key, Standing::of_operation(answer?.body)).await
    }

    /// The operation that was claimed with a key.
    async fn claimed(&self, key: &IdempotencyKey) -> Result<OperationId, AgentError> {
        let mut note = self.note(key).await?;
        if note.operation().is_none() && !note.is_over() {
            note = self.go_on(note).await?;
        }
        note.operation().map(|operation| operation.id).ok_or(AgentError::NoOperation)
    }

    async fn note(&self, key: &IdempotencyKey) -> Result<Note, AgentError> {
        let key = key.clone();
        self.write(move |notebook| notebook.note(&key)).await
    }

    /// Reads or writes the notebook, where it may wait for the disk.
    async fn write<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Notebook) -> Result<T, NotebookError> + Send + 'static,
    ) -> Result<T, AgentError> {
        let notebook = self.notebook.clone();
        let done = tokio::task::spawn_blocking(move || work(&notebook)).await;
        // Only a runtime that is going down gives up blocking work.
        Ok(done.map_err(|error| Error::Invalid(format!("the notebook was not written: {error}")))??)
    }
}
