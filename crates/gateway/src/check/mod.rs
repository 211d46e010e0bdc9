//! The gateway's part of the check for lost updates: the facts about objects from which the cluster decides.
//!
//! Each preset has a [`Model`] that states what a response shows, reads an object before its write, and binds the write
//! to that state. The default methods describe an API of which only the routes are known.
pub(crate) mod content;
mod creation;
mod documents;
pub(crate) mod etag;
pub(crate) mod fields;
mod members;
pub(crate) mod preview;
pub(crate) mod reach;
pub(crate) mod reader;
pub(crate) mod record;
pub(crate) mod relations;
pub(crate) mod routes;
pub(crate) mod tool_result;

pub(crate) use preview::Review;
pub(crate) use reach::Reach;
pub(crate) use reader::Reader;
use ringfence_protocol::gateway::ReviewDepth;

use crate::{preset::Preset, request::Call, response::Buffered};
use fields::Fields;
use futures_util::future::BoxFuture;
use ringfence_protocol::{
    Problem, ResourceId,
    gateway::{
        CheckRules, EditFacts, InspectedObject, Inspection, InspectionRequest, ObjectState, Observation,
        ReadKind, WriteKind, WrittenObjects,
    },
};
use sha2::{Digest, Sha256};
use std::{
    fmt,
    hash::{BuildHasher, RandomState},
    sync::LazyLock,
    time::Duration,
};

/// An object as the gateway found it before a write.
#[derive(Clone, Default)]
pub(crate) struct Found {
    pub(crate) object: InspectedObject,
    /// The validator to which the write can be bound. It is empty if the object is missing.
    pub(crate) pin: Option<String>,
    pub(crate) fields: Option<Fields>,
    /// The JSON members to which the write's body gives another value, if that is known.
    pub(crate) changed_members: Option<Vec<String>>,
    /// The reason that the effect of the write is unknown, for a requester who is rejected.
    pub(crate) doubt: Option<String>,
}

/// Describes a state for the log, without its content. Equal versions have equal descriptions in one process.
pub(crate) struct Summary<'a>(pub(crate) &'a ObjectState);

impl fmt::Display for Summary<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            ObjectState::Unknown => formatter.write_str("unknown"),
            ObjectState::Missing => formatter.write_str("missing"),
            ObjectState::Version(version) => {
                // An `ETag` is often a hash of the content. Without the key, the log could confirm a guess of that.
                static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
                write!(formatter, "version:{:08x}", KEY.hash_one(version) >> 32)
            }
            ObjectState::Fields(object) => write!(formatter, "fields:{}", object.fields.len()),
            ObjectState::Commits(commits) => write!(formatter, "commits:{}", commits.len()),
            ObjectState::AsOf(unix_s) => write!(formatter, "as_of:{unix_s}"),
        }
    }
}

/// The facts about a write whose response was lost.
pub(crate) struct FirstSend {
    pub(crate) pin: Option<String>,
    /// The state in which the last gateway write before it left the object.
    pub(crate) previous: Option<ObjectState>,
    /// The time since it was sent, if this request sent it.
    pub(crate) age: Option<Duration>,
    /// The object before it, if this request inspected that.
    pub(crate) before: Option<Found>,
}

/// The state of an object after a lost response.
pub(crate) enum Landing {
    /// The object has the write's result, and did not before. This stands in for the response.
    Landed(Buffered),
    /// The same, but only another send can get a response.
    Arrived,
    /// Nothing speaks against another send.
    Open,
    /// The object is in some other state, which another send could overwrite.
    Superseded,
}

impl Landing {
    pub(crate) fn with_body(status: http::StatusCode, content_type: &str, body: Vec<u8>) -> Self {
        let mut headers = http::HeaderMap::new();
        crate::syntax::headers::set(&mut headers, "content-type", content_type);
        Self::Landed(Buffered::new(status, headers, Some(body)))
    }
}

/// The knowledge of one protocol. An error from any method means that a read failed for a passing reason.
pub(crate) trait Model: Sync {
    /// Whether a write is checked.
    fn is_checked(&self, call: &Call<'_>) -> bool {
        call.route.checks_stale_reads()
    }

    /// Whether [`Self::observe`] needs the body of the response.
    fn needs_body(&self, _call: &Call<'_>) -> bool {
        false
    }

    /// Whether the upstream can respond to a read with 403 merely because the object is missing.
    fn hides_missing(&self, _call: &Call<'_>) -> bool {
        false
    }

    /// Returns what a successful read will show, if its response cannot state that. It runs before the read, so that
    /// it includes no change that the client does not get.
    fn observe_before<'a>(&'a self, _reader: Reader<'a>) -> BoxFuture<'a, Result<Vec<Observation>, Problem>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Returns what the response to a read shows its run.
    fn observe<'a>(
        &'a self,
        reader: Reader<'a>,
        response: &'a Buffered,
    ) -> BoxFuture<'a, Result<Vec<Observation>, Problem>> {
        Box::pin(routes::observe(reader, response))
    }

    fn rules(&self, call: &Call<'_>) -> Result<CheckRules, Problem> {
        Ok(routes::rules(call))
    }

    /// Returns the relation between a checked write and a read of its object.
    fn edit_facts(&self, call: &Call<'_>) -> EditFacts {
        routes::edit_facts(call)
    }

    /// Tells a create and a patch from the other writes of the kind that [`Self::rules`] has returned.
    fn finer_kind(&self, call: &Call<'_>, kind: WriteKind) -> WriteKind {
        if kind == WriteKind::Conditional && etag::chosen(call) == Some("") {
            WriteKind::Create
        } else {
            kind
        }
    }

    /// Returns what else a write can change, as far as its request shows.
    fn reach(&self, call: &Call<'_>) -> Result<Reach, Problem> {
        Ok(Reach { targets: reach::of_request(call)?, needs_lookup: false })
    }

    /// Looks up what a rule or an approver needs to know about a write.
    fn review<'a>(
        &'a self,
        reader: Reader<'a>,
        _depth: ReviewDepth,
    ) -> BoxFuture<'a, Result<Review, Problem>> {
        Box::pin(routes::preview(reader))
    }

    /// Validates a checked write, and returns what the request itself states about its objects.
    fn prepare<'a>(&'a self, _call: &'a Call<'a>) -> BoxFuture<'a, Result<Option<Inspection>, Problem>> {
        Box::pin(async { Ok(None) })
    }

    /// Reads the objects of a write. One that cannot be read has an unknown state.
    fn inspect<'a>(
        &'a self,
        reader: Reader<'a>,
        _request: &'a InspectionRequest,
    ) -> BoxFuture<'a, Result<Vec<Found>, Problem>> {
        Box::pin(routes::inspect(reader))
    }

    /// Returns the request with a condition on the state that was found, if the upstream takes one.
    fn pinned<'a>(&self, call: &Call<'a>, pin: &str) -> Option<Call<'a>> {
        routes::pinned(call, pin)
    }

    /// Returns another spelling of a pin, for an upstream that rejects it although the object has not changed.
    fn respell_pin<'p>(&self, _pin: &'p str) -> Option<&'p str> {
        None
    }

    /// Whether a response rules out sending the same request again, even with another pin.
    fn is_spent(&self, _call: &Call<'_>, _response: &Buffered) -> bool {
        false
    }

    /// Whether a resend is harmless, as far as the route permits one. `inspection` is that of the first.
    fn permits_resend(&self, _call: &Call<'_>, _inspection: Option<&Inspection>) -> bool {
        true
    }

    /// Whether the upstream rejects or ignores a send that arrives after another has had its effect.
    fn excludes_late_sends(&self, _call: &Call<'_>) -> bool {
        false
    }

    /// Returns the result of a write that succeeded. `before` is its first object, if that was inspected.
    fn written<'a>(
        &'a self,
        reader: Reader<'a>,
        before: Option<&'a Found>,
        response: &'a Buffered,
    ) -> BoxFuture<'a, WrittenObjects> {
        Box::pin(async move {
            let written = if content::compares_write(reader.call()) {
                content::written(reader, before, response).await
            } else {
                routes::written(reader, response).await
            };
            WrittenObjects {
                probes: Vec::from_iter(Box::pin(creation::probe(reader, response)).await),
                ..written
            }
        })
    }

    /// Reads the object of a write whose response was lost.
    fn landing<'a>(
        &'a self,
        reader: Reader<'a>,
        first: &'a FirstSend,
    ) -> BoxFuture<'a, Result<Landing, Problem>> {
        Box::pin(routes::landing(reader, first))
    }

    /// Returns the means to undo writes, if the protocol has any.
    fn undoable(&self) -> Option<&'static dyn record::Undoable> {
        None
    }

    /// Whether a write deletes a list of objects, which its client cannot be expected to read one by one.
    fn deletes_many(&self, _call: &Call<'_>) -> bool {
        false
    }

    /// Returns the words of a command that reads one object of a write again.
    fn read_command(&self, call: &Call<'_>, resource: &ResourceId) -> Option<Vec<String>> {
        routes::read_command(call, resource)
    }
}

pub(crate) fn model_of(call: &Call<'_>) -> &'static dyn Model {
    call.upstream.preset.map_or(&routes::Routes, Preset::model)
}

/// Returns a hash that JSON represents exactly.
pub(crate) fn digest(text: &str) -> u64 {
    let hash = Sha256::digest(text);
    u64::from_be_bytes(std::array::from_fn(|index| hash[index])) >> (u64::BITS - f64::MANTISSA_DIGITS)
}

pub(crate) fn words<const N: usize>(words: [&str; N]) -> Vec<String> {
    words.map(str::to_owned).into()
}

/// Reports the object that a create has made, without setting a basis for it.
pub(crate) fn created(resource: Option<ResourceId>) -> WrittenObjects {
    let observe = |resource| Observation::new(resource, ReadKind::Unchecked, ObjectState::Unknown);
    WrittenObjects { probes: resource.map(observe).into_iter().collect(), ..WrittenObjects::default() }
}
