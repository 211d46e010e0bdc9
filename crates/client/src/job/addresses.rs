//! The old and new addresses of the services that have moved.
use super::step_call::StepCall;
use crate::{
    Error,
    job_error::{JobError, invalid},
    reads::Location,
    route::is_unwritten,
};
use http::Uri;
use ringfence_protocol::{
    ErrorCode, Reason,
    api::{HistoryEntry, HistoryEvent, HistoryUpdate, JobDetails, SendWrite},
};
use serde_json::{Map, Value};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
};

/// Returns the origin as all SDKs spell it, if the text is nothing else.
fn parse_origin(text: &str) -> Option<String> {
    let uri: Uri = text.parse().ok()?;
    let (host, authority) = (uri.host()?, uri.authority()?.as_str());
    let is_plain = matches!(uri.scheme_str(), Some("http" | "https"))
        && uri.path() == "/"
        && !text.contains(['?', '#', '@'])
        && !host.is_empty()
        && (authority == host || uri.port_u16().is_some());
    Some(Location::of_uri(&uri).filter(|_| is_plain)?.origin().to_owned())
}

/// An origin, a URL, or a method with a URL.
struct Address<'a> {
    /// Includes its space.
    method: &'a str,
    origin: String,
    path: &'a str,
}

impl<'a> Address<'a> {
    pub(crate) fn parse(text: &'a str) -> Option<Self> {
        let method = text.split_once(' ').filter(|(it, _)| it.bytes().all(|byte| byte.is_ascii_uppercase()));
        let (method, url) = text.split_at(method.map_or(0, |(it, _)| it.len() + 1));
        let (origin, path) = url.split_at(url.match_indices('/').nth(2).map_or(url.len(), |(at, _)| at));
        Some(Self { method, origin: parse_origin(origin)?, path })
    }
}

pub(super) fn origin_of(entry: &HistoryEntry) -> Option<String> {
    Some(Address::parse(entry.target.as_deref()?)?.origin)
}

/// Returns the advice for a service that does not respond.
pub(super) fn declaration_for(origin: &str) -> String {
    format!(r#"If the service has moved, call `.moved("{origin}", "https://new.example")` after `work_on`"#)
}

/// Replaces an origin, except if it is only the start of a longer one.
fn replace_origin(text: &str, from: &str, to: &str) -> String {
    let mut pieces = text.split(from);
    let mut replaced = pieces.next().unwrap_or_default().to_owned();
    for rest in pieces {
        let continues = rest.starts_with(|it: char| it.is_alphanumeric() || "_.:@-".contains(it));
        replaced.extend([if continues { from } else { to }, rest]);
    }
    replaced
}

#[derive(Debug, Default)]
pub(super) struct Moves {
    /// The current origin of each service, by its former ones.
    pub(super) origins: BTreeMap<String, String>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The targets that the cluster has for the writes that may have taken effect at an old address, by key.
    old_targets: BTreeMap<String, String>,
    /// The steps of those writes.
    written_steps: BTreeSet<Reason>,
    /// An origin that has not responded to the latest lookups.
    unreachable: Option<String>,
}

impl Moves {
    pub(super) fn new(declared: &[(&str, &str)]) -> Result<Self, JobError> {
        let mut next = BTreeMap::new();
        for (old, new) in declared {
            // The text can contain a password, so the error does not quote it.
            let (old, new) = parse_origin(old).zip(parse_origin(new)).ok_or_else(|| {
                invalid(
                    "`moved` takes two origins without a path or a user, such as `https://new.example:8443`",
                )
            })?;
            if next.insert(old.clone(), new.clone()).is_some_and(|other| other != new) {
                return Err(invalid(format!("`moved` has two new addresses for {old}; keep one")));
            }
        }

        // A service can have moved several times.
        let mut origins = BTreeMap::new();
        for old in next.keys() {
            let mut addresses = std::iter::successors(Some(old), |&it| next.get(it)).take(next.len() + 1);
            let current = addresses.find(|&it| !next.contains_key(it)).ok_or_else(|| {
                invalid(format!(
                    "`moved` leads from {old} into a cycle; leave out the address that is in use"
                ))
            })?;
            origins.insert(old.clone(), current.clone());
        }
        Ok(Self { origins, state: Mutex::default() })
    }

    /// Fails for a request to an old address, which may have another owner by now.
    pub(super) fn check_origin(&self, origin: &str) -> Result<(), JobError> {
        let Some(new) = self.origins.get(origin) else { return Ok(()) };
        Err(invalid(format!(
            "a request to {origin} was not sent, because that service has moved; send it to {new}, also if its URL is \
             from the result of an earlier step"
        )))
    }

    /// Returns `None` unless the text is an address of a service that has moved.
    fn translate(&self, text: &str) -> Option<String> {
        if self.origins.is_empty() {
            return None;
        }
        let Address { method, origin, path } = Address::parse(text)?;
        Some(format!("{method}{}{path}", self.origins.get(&origin)?))
    }

    pub(super) fn translate_entry(&self, entry: &mut HistoryEntry) {
        let mut state = self.state();
        state.old_targets.remove(&entry.key);

        let Some(old) = entry.target.as_deref().filter(|_| entry.operation.is_none()) else { return };
        let Some(new) = self.translate(old) else { return };
        if !is_unwritten(entry) {
            state.old_targets.insert(entry.key.clone(), old.to_owned());
            state.written_steps.extend(entry.name.clone());
        }
        entry.target = Some(new);
    }

    pub(super) fn translate_job(&self, mut job: JobDetails) -> JobDetails {
        job.history.iter_mut().for_each(|entry| self.translate_entry(entry));
        job
    }

    pub(super) fn translate_update(&self, mut update: HistoryUpdate) -> HistoryUpdate {
        if self.origins.is_empty() {
            return update;
        }
        if let Some(entry) = &mut update.entry {
            self.translate_entry(entry);
        }
        if let Some(stored) = update.read_positions.as_deref().and_then(|it| serde_json::from_str(it).ok()) {
            update.read_positions = Some(self.translate_value(stored).to_string());
        }
        update
    }

    fn translate_value(&self, value: Value) -> Value {
        match value {
            Value::String(text) => self.translate(&text).unwrap_or(text).into(),
            Value::Array(items) => items.into_iter().map(|item| self.translate_value(item)).collect(),
            Value::Object(members) => {
                let mut translated = Map::new();
                for (name, member) in members {
                    let name = self.translate(&name).unwrap_or(name);
                    // A step that has read at both addresses keeps the positions of both.
                    let member = match translated.get(&name).and_then(Value::as_str).zip(member.as_str()) {
                        Some((first, second)) => format!("{first},{second}").into(),
                        None => self.translate_value(member),
                    };
                    translated.insert(name, member);
                }
                translated.into()
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => value,
        }
    }

    /// Returns the event that records a write. The cluster accepts no other target for one that may have taken effect.
    pub(super) fn send_event(&self, announcement: &SendWrite, entry: &HistoryEntry) -> HistoryEvent {
        let mut send = announcement.clone();
        let old = self.state().old_targets.get(send.key.as_ref().unwrap_or(&entry.key)).cloned();
        if let Some(old) = old.filter(|old| self.translate(old) == send.target) {
            send.target = Some(old);
        }
        HistoryEvent::Send(send)
    }

    /// Returns the forms that the JSON of a step's arguments can have had, the likeliest first.
    pub(super) fn forms_of(&self, call: &StepCall) -> Vec<String> {
        let mut forms = vec![call.arguments.as_str().to_owned()];
        for (old, new) in &self.origins {
            let replaced = forms.iter().map(|text| replace_origin(text, new, old));
            let former: Vec<_> = replaced.filter(|text| !forms.contains(text)).collect();
            forms.extend(former);
        }
        if self.state().written_steps.contains(&call.begin.step) {
            forms.rotate_left(1);
        }
        forms
    }

    pub(super) fn set_unreachable(&self, origin: Option<String>) {
        self.state().unreachable = origin;
    }

    /// Adds the declaration to the error for an unknown write, if a service has not responded to the lookups.
    pub(super) fn with_advice(&self, mut error: Error) -> Error {
        let unreachable = self.state().unreachable.clone();
        if let (Error::Refused { problem, .. }, Some(origin)) = (&mut error, unreachable)
            && problem.error == ErrorCode::OutcomeUnknown
        {
            problem.detail = format!("{}. {}", problem.detail, declaration_for(&origin));
        }
        error
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn read_positions_follow_each_move_of_a_service() {
        let declared = [("http://A.test:80/", "http://b.test"), ("http://b.test", "https://c.test:8443")];
        let stored = json!({
            "reads": {"http://a.test": "1", "http://b.test": "2", "http://a.test:81": "3"},
            "read_urls": ["http://a.test/orders/7", "http://a.test.example/orders/7"],
        });
        let expected = json!({
            "reads": {"https://c.test:8443": "1,2", "http://a.test:81": "3"},
            "read_urls": ["https://c.test:8443/orders/7", "http://a.test.example/orders/7"],
        });
        assert_eq!(Moves::new(&declared).unwrap().translate_value(stored), expected);
    }

    #[test]
    fn a_longer_origin_in_the_arguments_stays() {
        let text = r#"["http://b.test/1","http://b.test:81/1","http://b.test"]"#;
        let former = r#"["http://a.test/1","http://b.test:81/1","http://a.test"]"#;
        assert_eq!(replace_origin(text, "http://b.test", "http://a.test"), former);
    }
}
