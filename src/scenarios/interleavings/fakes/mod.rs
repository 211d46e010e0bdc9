//! Small stateful upstreams. Each is a value, so a clone shows what a rejected write would have done.
pub(super) mod git;
pub(super) mod github;
pub(super) mod kubernetes;
pub(super) mod s3;
pub(super) mod tickets;

use crate::scenarios::message::Message;
use rand::{RngExt, rngs::StdRng};
use serde_json::Value;
use std::collections::BTreeMap;

pub(super) trait Fake: Clone + Default + Send + 'static {
    const PRESET: &'static str;

    fn serve(&mut self, request: &Message) -> Message;

    fn write_outside(&mut self, random: &mut StdRng);

    /// Counts the accepted writes, including those that altered nothing.
    fn writes(&self) -> u64;

    fn describe(&self) -> String;

    fn pass_time(&mut self, _: &mut StdRng) {}

    /// Returns the state and the response that a direct call would produce.
    fn preview(&self, request: &Message) -> (Self, Message) {
        let mut after = self.clone();
        let response = after.serve(request);
        (after, response)
    }
}

/// The content of an object. A missing object has no fields.
pub(super) type Fields = BTreeMap<&'static str, String>;

#[derive(Clone, Default)]
pub(super) struct Object {
    pub(super) fields: Fields,
    pub(super) writes: u64,
    pub(super) modified_second: u64,
}

impl Object {
    fn new(fields: &[(&'static str, &str)]) -> Self {
        Self {
            fields: fields.iter().map(|(name, value)| (*name, (*value).to_owned())).collect(),
            ..Self::default()
        }
    }

    fn describe(&self) -> String {
        format!("{:?}", self.fields).replace('"', "")
    }
}

pub(super) fn pick<T: Copy>(choices: &[T], random: &mut StdRng) -> T {
    choices[random.random_range(0..choices.len())]
}

/// Returns a value that is unlikely to occur twice in a seed.
pub(super) fn fresh(random: &mut StdRng) -> String {
    random.random_range(100_000..1_000_000_u32).to_string()
}

/// Returns the method, the path and the query.
pub(super) fn parts(request: &Message) -> (&str, &str, &str) {
    let (method, target) = request.start.split_once(' ').unwrap();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    (method, path, query)
}

fn response(status: u16, content_type: &str, body: impl Into<Vec<u8>>) -> Message {
    let headers = vec![("Content-Type".to_owned(), content_type.into())];
    Message { start: status.to_string(), headers, body: body.into(), is_truncated: false }
}

fn json_response(status: u16, body: &Value) -> Message {
    response(status, "application/json", body.to_string())
}
