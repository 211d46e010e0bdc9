//! The record from which a write can be undone: its objects are read once its start is committed, when no other
//! gateway write can come between, and reported with its outcome.
use crate::{
    check::{
        Reader, digest, model_of,
        record::{ChangeData, Locator, MAX_COPY_BYTES, Snapshot, Undoable},
    },
    request::Call,
    response::Buffered,
    upstream::Sent,
};
use futures_util::{StreamExt, TryStreamExt, stream};
use ringfence_protocol::{
    Problem,
    gateway::{AttemptOutcome, RecordedChange, Reversal, StoredChange},
};
use std::sync::{Mutex, PoisonError};
use tracing::debug;

/// Limits on all objects of one write.
const MAX_COPIES_BYTES: usize = 1 << 20;
const MAX_DIFFS_BYTES: usize = 128 << 10;
const MAX_CONCURRENT_READS: usize = 32;

pub(super) struct Recording {
    protocol: &'static dyn Undoable,
    objects: Vec<Locator>,
    is_stored: bool,
    /// The digest of the state on which an undo has planned its write.
    expected: Option<u64>,
    /// The states before the first send, if this request sent it.
    before: Mutex<Vec<Option<Snapshot>>>,
}

/// Drops content that must not be stored, or need not be.
fn limit_copy(reader: Reader<'_>, state: &mut Snapshot, room: &mut usize) {
    let Some(content) = state.content.take().filter(|it| it.len() <= MAX_COPY_BYTES) else { return };
    if state.no_copy.is_some() || state.version.is_some() {
        return;
    }
    if reader.context.secrets.mask().finds(&content) {
        state.no_copy = Some("it contains a credential of the gateway");
    } else if content.len() > *room {
        state.no_copy = Some("the copies of its write exceed 1 MiB");
    } else {
        *room -= content.len();
        state.content = Some(content);
    }
}

impl Recording {
    /// Returns `None` if the write needs neither a record nor the check of an undo.
    pub(super) fn of(call: &Call<'_>, expected: Option<u64>) -> Option<Self> {
        let protocol =
            model_of(call).undoable().filter(|_| call.route.is_faithful && !call.route.is_read())?;
        let is_stored = call.upstream.record_earlier_states || !protocol.is_optional();
        let objects = (is_stored || expected.is_some()).then(|| protocol.objects(call))??;
        Some(Self { protocol, objects, is_stored, expected, before: Mutex::default() })
    }

    /// Reads the objects, and returns whether the write may be sent.
    pub(super) async fn read_before(&self, reader: Reader<'_>) -> Result<bool, Problem> {
        let reads =
            Vec::from_iter(self.objects.iter().map(|object| self.protocol.read_before(reader, object)));
        let mut reads = stream::iter(reads).buffered(MAX_CONCURRENT_READS);
        let (mut states, mut room) = (Vec::new(), MAX_COPIES_BYTES);
        while let Some(mut state) = reads.try_next().await? {
            if let Some(state) = &mut state {
                limit_copy(reader, state, &mut room);
                if state.content.is_none() {
                    state.managers.clear();
                }
            }
            states.push(state);
        }

        let is_as_planned = self
            .expected
            .as_ref()
            .is_none_or(|it| matches!(&states[..], [Some(only)] if only.digest() == *it));
        if !is_as_planned {
            debug!("the write is not sent: the object has changed since its undo was planned");
        }
        *self.before.lock().unwrap_or_else(PoisonError::into_inner) = states;
        Ok(is_as_planned)
    }

    /// Returns the records of a write that has taken effect, or may have.
    pub(super) async fn changes(&self, reader: Reader<'_>, sent: &Sent) -> Vec<StoredChange> {
        if !self.is_stored || !matches!(sent.outcome, AttemptOutcome::Succeeded | AttemptOutcome::Unknown) {
            return Vec::new();
        }
        // A route can count an error as a success, which says nothing about the object.
        let response = sent.response.as_ref().filter(|it| {
            sent.outcome == AttemptOutcome::Succeeded && (it.status.is_success() || it.is_guarded_redirect())
        });
        let before = self.before.lock().unwrap_or_else(PoisonError::into_inner).clone();

        let (mut changes, mut diff_bytes) = (Vec::new(), 0);
        for (object, before) in self.objects.iter().zip(before) {
            let (mut change, data) = self.change(reader, object, before, response).await;
            diff_bytes += change.diff.iter().map(String::len).sum::<usize>();
            if diff_bytes > MAX_DIFFS_BYTES {
                change.diff = vec!["@@ not shown: the diffs of its write exceed 128 KiB".into()];
            }
            change.data = serde_json::to_string(&data).unwrap_or_default();
            changes.push(StoredChange {
                resource: data.object.resource,
                content: serde_json::to_string(&change).unwrap_or_default(),
            });
        }
        changes
    }

    async fn change(
        &self,
        reader: Reader<'_>,
        object: &Locator,
        before: Option<Snapshot>,
        response: Option<&Buffered>,
    ) -> (RecordedChange, ChangeData) {
        let (call, validators) = (reader.call(), before.as_ref().map(|state| state.validators.clone()));
        let mut data = ChangeData {
            upstream: call.name.to_owned(),
            url: call.upstream.url.clone(),
            object: object.clone(),
            before: before.unwrap_or_default(),
            after: None,
        };
        if let Some(response) = response.filter(|_| validators.is_some()) {
            data.after = self.protocol.state_after(reader, &mut data, response).await;
        } else if self.protocol.deletes(call) {
            data.after = Some(Snapshot::default());
        }

        let before = &data.before;
        let no_copy = Reversal::Impossible(format!(
            "there is no copy, because {}",
            before.no_copy.unwrap_or("it was larger than 96 KiB")
        ));
        let mut change = RecordedChange {
            address: digest(&format!("{} {}", data.url, data.object.name)),
            before: validators,
            after: data.after.as_ref().map(|state| state.validators.clone()),
            revision_before: before.revision,
            revision_after: data.after.as_ref().and_then(|state| state.revision),
            is_inexact: false,
            altered: None,
            if_present: no_copy.clone(),
            if_missing: no_copy.clone(),
            is_forced: false,
            lost: before.lost.map(Into::into),
            command: None,
            diff: data.after.as_ref().map(|after| after.diff(reader, before)).unwrap_or_default(),
            data: String::new(),
        };
        self.protocol.describe(call, &data, &mut change);
        if !before.is_missing() && before.content.is_none() && before.version.is_none() {
            (change.if_present, change.if_missing) = (no_copy.clone(), no_copy);
        }

        let mut room = if self.protocol.merges() { MAX_COPY_BYTES } else { 0 };
        data.after.iter_mut().for_each(|after| limit_copy(reader, after, &mut room));
        (change, data)
    }
}
