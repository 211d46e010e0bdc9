//! The requests that real clients sent for each command.
use crate::scenarios::{directory, message::Message};
use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::Value;
use std::{collections::VecDeque, fs};

pub(super) struct Recording {
    file: Value,
    started: usize,
}

/// A command in progress.
pub(super) struct Command {
    pub(super) id: usize,
    pub(super) line: &'static str,
    /// Whether the two objects or branches of the workload trade places.
    pub(super) is_swapped: bool,
    /// The remaining requests, each with its recorded status.
    pub(super) requests: VecDeque<(Message, String)>,
    pub(super) last_response: Message,
}

fn request(recorded: &Value) -> (Message, String) {
    let field = |name: &str| recorded[name].as_str().unwrap_or_default();
    let headers = recorded["headers"].as_object().unwrap().iter();
    let request = Message {
        start: format!("{} {}", field("method"), field("target")),
        headers: headers.map(|(name, value)| (name.clone(), value.as_str().unwrap().into())).collect(),
        body: [field("body").into(), BASE64_STANDARD.decode(field("body_base64")).unwrap()].concat(),
        is_truncated: false,
    };
    (request, recorded["status"].to_string())
}

impl Recording {
    pub(super) fn read(preset: &str) -> Self {
        let file = fs::read(directory().join(format!("recorded/{preset}.json"))).unwrap();
        Self { file: serde_json::from_slice(&file).unwrap(), started: 0 }
    }

    pub(super) fn start(&mut self, line: &'static str, is_swapped: bool) -> Command {
        let recorded =
            self.file["commands"][line].as_array().unwrap_or_else(|| panic!("`{line}` is not recorded"));
        let requests = recorded.iter().map(request).collect();
        self.started += 1;
        Command { id: self.started, line, is_swapped, requests, last_response: Message::default() }
    }
}
