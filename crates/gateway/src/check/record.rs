//! The interface through which a protocol records the earlier states of objects, and writes them back.
use super::{
    Reader, Review,
    preview::Content,
    relations::{DryRun, Relations},
};
use crate::{
    request::{Call, view::shortened},
    response::Buffered,
    syntax::headers::is_listed,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Method};
use ringfence_protocol::{
    Problem, ResourceId,
    gateway::{RecordedChange, Reversal, Validators},
};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const MAX_COPY_BYTES: usize = 96 << 10;
const MAX_DIFF_BYTES: usize = 8 << 10;
const MAX_LINE_BYTES: usize = 500;

/// Header values by name.
pub(crate) type Headers = BTreeMap<String, String>;

/// The address of an object at its upstream.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Locator {
    pub(crate) resource: ResourceId,
    /// The path and query of a GET that shows the object.
    pub(crate) target: String,
    pub(crate) headers: Headers,
    /// A name that has only one spelling.
    pub(crate) name: String,
}

/// One state of an object. The default is a missing object.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Snapshot {
    pub(crate) validators: Validators,
    #[serde(serialize_with = "encode_content", deserialize_with = "decode_content")]
    pub(crate) content: Option<Bytes>,
    /// The headers that the upstream stores with the content.
    pub(crate) headers: Headers,
    /// The ID under which the upstream itself keeps this state, so that it needs no copy.
    pub(crate) version: Option<String>,
    /// The value to which a write can be bound.
    pub(crate) pin: Option<String>,
    /// The time of the last change, on the upstream's clock.
    pub(crate) modified_s: Option<u64>,
    /// Whether the object has, or may have, parts that one read does not show.
    pub(crate) has_other_parts: bool,
    /// Whether the write that made this state has set such parts or permissions, or may have.
    pub(crate) sets_other_parts: bool,
    /// A digest that distinguishes states with equal validators.
    pub(crate) revision: Option<u64>,
    /// The object from which the write that made this state has copied it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) source: Option<Box<CopySource>>,
    /// The writers to which the upstream attributes the fields.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) managers: Vec<serde_json::Value>,
    /// A part that the write which replaces this state removes, and that no undo restores.
    #[serde(skip)]
    pub(crate) lost: Option<&'static str>,
    /// The reason that the content is not stored.
    #[serde(skip)]
    pub(crate) no_copy: Option<&'static str>,
    /// The whole document, if the content leaves out what the server maintains.
    #[serde(skip)]
    pub(crate) document: serde_json::Value,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct CopySource {
    /// The path and query of a GET that shows it.
    pub(crate) target: String,
    /// Its state just after the copy. Missing if that could not be read.
    pub(crate) validators: Validators,
}

fn encode_content<S: Serializer>(content: &Option<Bytes>, serializer: S) -> Result<S::Ok, S::Error> {
    content.as_ref().map(|bytes| BASE64_STANDARD.encode(bytes)).serialize(serializer)
}

fn decode_content<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Bytes>, D::Error> {
    let text = Option::<String>::deserialize(deserializer)?;
    text.map(|text| BASE64_STANDARD.decode(text).map(Bytes::from).map_err(de::Error::custom)).transpose()
}

impl Snapshot {
    pub(crate) fn identified_by(text: &str) -> Self {
        Self { validators: Validators(vec![super::digest(text)]), ..Self::default() }
    }

    pub(crate) const fn is_missing(&self) -> bool {
        self.validators.is_missing()
    }

    /// Whether this state can be restored after a write has replaced it.
    pub(crate) fn is_recoverable(&self) -> bool {
        let has_copy =
            self.no_copy.is_none() && self.content.as_ref().is_some_and(|it| it.len() <= MAX_COPY_BYTES);
        self.is_missing() || self.version.is_some() || has_copy
    }

    /// Returns a digest that differs between two reads if they show any change.
    pub(crate) fn digest(&self) -> u64 {
        let Self { validators, headers, version, modified_s, has_other_parts, .. } = self;
        super::digest(&format!("{:?}", (validators, headers, version, modified_s, has_other_parts)))
    }

    fn to_content(&self) -> Content {
        match &self.content {
            _ if self.is_missing() => Content::Missing,
            Some(bytes) if self.no_copy.is_none() => Content::Bytes(bytes.clone()),
            Some(_) | None => Content::Unknown,
        }
    }

    /// Returns the start of the diff from this state to another, without secrets.
    pub(crate) fn diff(&self, reader: Reader<'_>, to: &Self) -> Vec<String> {
        let mut lines = Vec::from_iter(to.version.as_ref().map(|version| format!("@@ back to {version}")));
        if !self.headers.is_empty() && !to.is_missing() && !reader.call().restricts_view() {
            for (sign, own, other) in [('-', self, to), ('+', to, self)] {
                let differing =
                    own.headers.iter().filter(|(name, value)| other.headers.get(*name) != Some(value));
                lines.extend(differing.map(|(name, value)| format!("{sign}header {name}: {value}")));
            }
        }
        lines.extend(Review::of_content(reader, &self.to_content(), &to.to_content()).diff);

        let (mask, mut bytes) = (reader.context.secrets.mask(), 0);
        let short = lines.iter().map(|line| shortened(&mask.text(line), MAX_LINE_BYTES));
        let mut kept = Vec::from_iter(short.take_while(|line| {
            bytes += line.len() + 1;
            bytes <= MAX_DIFF_BYTES
        }));
        if kept.len() < lines.len() {
            kept.push(format!("@@ and {} more lines", lines.len() - kept.len()));
        }
        kept
    }
}

/// The `data` of a [`RecordedChange`]. This is a stored format.
#[derive(Serialize, Deserialize)]
pub(crate) struct ChangeData {
    pub(crate) upstream: String,
    pub(crate) url: String,
    pub(crate) object: Locator,
    pub(crate) before: Snapshot,
    pub(crate) after: Option<Snapshot>,
}

/// The states from which the undo of one object is planned.
pub(crate) struct States {
    pub(crate) object: Locator,
    /// The state before the run's first write.
    pub(crate) before: Snapshot,
    /// The state after its last.
    pub(crate) after: Option<Snapshot>,
    /// The same, or the result of a later undo.
    pub(crate) expected: Option<Snapshot>,
    pub(crate) current: Snapshot,
}

impl States {
    pub(crate) fn is_as_expected(&self) -> bool {
        self.expected.as_ref().is_some_and(|expected| expected.validators.matches(&self.current.validators))
    }

    /// Whether the whole object is as before the run.
    pub(crate) fn is_as_before(&self) -> bool {
        let Self { before, current, .. } = self;
        let is_same = match before.content.as_ref().zip(current.content.as_ref()) {
            Some((before, current)) => before == current,
            None => before.validators.matches(&current.validators),
        };
        let has_unseen_change = self.after.as_ref().is_some_and(|after| {
            after.sets_other_parts
                && after.version == current.version
                && after.validators.matches(&current.validators)
        });
        is_same
            && before.headers == current.headers
            && before.has_other_parts == current.has_other_parts
            && !has_unseen_change
    }
}

/// The write that an undo makes.
#[derive(Clone)]
pub(crate) struct Reverting {
    pub(crate) method: Method,
    pub(crate) target: String,
    pub(crate) headers: Headers,
    pub(crate) body: Bytes,
    /// The pin that the gateway adds, if the request has no condition of its own.
    pub(crate) pin: Option<String>,
}

impl Reverting {
    /// Returns a PUT of a whole state, or a DELETE if that is missing.
    pub(crate) fn whole(states: &States, goal: &Snapshot) -> Self {
        Self {
            method: if goal.is_missing() { Method::DELETE } else { Method::PUT },
            target: states.object.target.clone(),
            headers: states.object.headers.clone().into_iter().chain(goal.headers.clone()).collect(),
            body: goal.content.clone().unwrap_or_default(),
            pin: if states.current.is_missing() { Some(String::new()) } else { states.current.pin.clone() },
        }
    }
}

/// A protocol whose writes can be undone. An error from any method means that a read failed for a passing reason.
pub(crate) trait Undoable: Sync {
    /// Whether recording takes a read and stores data, so that the upstream must opt in.
    fn is_optional(&self) -> bool {
        true
    }

    /// Whether only the altered fields are restored. That takes a copy of the state after a write too.
    fn merges(&self) -> bool {
        false
    }

    /// Returns the objects of a write, or none if it cannot be undone.
    fn objects(&self, call: &Call<'_>) -> Option<Vec<Locator>>;

    /// Whether the write leaves its objects missing. Its result is then known without a response.
    fn deletes(&self, call: &Call<'_>) -> bool {
        call.method == Method::DELETE
    }

    /// Returns the current state, or `None` if the upstream does not show it.
    fn read<'a>(
        &'a self,
        reader: Reader<'a>,
        object: &'a Locator,
    ) -> BoxFuture<'a, Result<Option<Snapshot>, Problem>>;

    /// Returns the state that the reader's write is about to replace.
    fn read_before<'a>(
        &'a self,
        reader: Reader<'a>,
        object: &'a Locator,
    ) -> BoxFuture<'a, Result<Option<Snapshot>, Problem>> {
        self.read(reader, object)
    }

    /// Returns the state in which the successful write has left the object.
    fn state_after<'a>(
        &'a self,
        reader: Reader<'a>,
        data: &'a mut ChangeData,
        response: &'a Buffered,
    ) -> BoxFuture<'a, Option<Snapshot>>;

    /// States the ways back, and whatever else the cluster should know.
    fn describe(&self, call: &Call<'_>, data: &ChangeData, change: &mut RecordedChange);

    /// Returns the state that an undo gives the object, or `None` if that would erase a later change.
    fn goal(&self, states: &States) -> Option<Snapshot> {
        states.is_as_expected().then(|| states.before.clone())
    }

    /// Returns a command with which a person can revert the change. Unlike the recorded one, it may rest on a read.
    fn command<'a>(&'a self, _reader: Reader<'a>, _states: &'a States) -> BoxFuture<'a, Option<String>> {
        Box::pin(async { None })
    }

    /// Whether the objects are files, any of which can hold the content of any other.
    fn stores_files(&self) -> bool {
        false
    }

    /// Takes note of a successful request that is not a write, but can contribute to one.
    fn note_part(&self, _call: &Call<'_>) {}

    /// Describes an object that can refer to others. `goal` is the state that the undo would give it.
    fn relations(&self, _states: &States, _goal: Option<&Snapshot>) -> Option<Relations> {
        None
    }

    /// Finds out what would keep the write from succeeding now.
    fn dry_run<'a>(
        &'a self,
        _reader: Reader<'a>,
        _states: &'a States,
        _write: &'a Reverting,
    ) -> BoxFuture<'a, Result<DryRun, Problem>> {
        Box::pin(async { Ok(DryRun::default()) })
    }

    /// Returns, for each of `deleted`, an object that depends on it. Those with the UIDs in `own` do not count.
    fn dependents<'a>(
        &'a self,
        _reader: Reader<'a>,
        _deleted: &'a [&'a Relations],
        _own: &'a BTreeSet<&'a str>,
    ) -> BoxFuture<'a, Result<Vec<Option<String>>, Problem>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Returns a second write that a restored object needs, if the protocol `merges`.
    fn follow_up(&self, _states: &States) -> Option<Reverting> {
        None
    }

    /// Returns the write that reaches `goal`, or the reason that there is none.
    fn revert<'a>(
        &'a self,
        reader: Reader<'a>,
        states: &'a States,
        goal: &'a mut Snapshot,
    ) -> BoxFuture<'a, Result<Result<Reverting, String>, Problem>>;
}

pub(crate) fn by_action(action: &str) -> Reversal {
    Reversal::Action(action.parse().expect("an action of the preset"))
}

pub(crate) fn header_map(headers: &Headers) -> HeaderMap {
    headers.iter().filter_map(|(name, value)| Some((name.parse().ok()?, value.parse().ok()?))).collect()
}

/// Returns the headers whose names are in a list.
pub(crate) fn listed_headers(list: &str, headers: &HeaderMap) -> Headers {
    let joined = |name| {
        Vec::from_iter(headers.get_all(name).iter().map(|it| String::from_utf8_lossy(it.as_bytes())))
            .join(",")
    };
    headers
        .keys()
        .filter(|name| is_listed(list, name.as_str()))
        .map(|name| (name.to_string(), joined(name)))
        .collect()
}
