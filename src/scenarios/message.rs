//! HTTP/1.1 messages as bytes. An HTTP library would correct or reject the malformed ones that scenarios send.
use super::{
    arguments::{Arguments, text},
    json_rpc,
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, BufReader},
    net::TcpStream,
};

pub(super) type Connection = BufReader<TcpStream>;

/// A longer body is summarized by its length.
const MAX_SUMMARY_BYTES: usize = 120;

#[derive(Debug, Clone, Default)]
pub(super) struct Message {
    /// The method and target of a request, or the status of a response.
    pub(super) start: String,
    pub(super) headers: Vec<(String, Vec<u8>)>,
    pub(super) body: Vec<u8>,
    pub(super) is_truncated: bool,
}

/// Escapes control characters and invalid UTF-8.
pub(super) fn printable(bytes: &[u8]) -> String {
    let escape = |it: char| if it.is_control() { it.escape_default().to_string() } else { it.to_string() };
    let chunks = bytes.utf8_chunks();
    chunks
        .flat_map(|it| it.valid().chars().map(escape).chain([it.invalid().escape_ascii().to_string()]))
        .collect()
}

fn shortened(bytes: &[u8]) -> Option<String> {
    match bytes.len() {
        0 => None,
        1..=MAX_SUMMARY_BYTES => Some(printable(bytes)),
        length => Some(format!("({length} bytes)")),
    }
}

fn joined(first: String, others: impl IntoIterator<Item = Option<String>>) -> String {
    others.into_iter().flatten().fold(first, |line, part| format!("{line} {part}"))
}

fn parse_header(line: &[u8]) -> (String, Vec<u8>) {
    let colon = line.iter().position(|byte| *byte == b':').expect("a header has a colon");
    (text(&line[..colon]), line[colon + 1..].trim_ascii().to_vec())
}

async fn read_line(connection: &mut Connection) -> Option<Vec<u8>> {
    let mut line = Vec::new();
    connection.read_until(b'\n', &mut line).await.ok()?;
    line.strip_suffix(b"\r\n").map(Vec::from)
}

/// Follows a JSON pointer in which `*` stands for all items of an array.
fn follow(value: &Value, pointer: &str) -> Option<Value> {
    let Some((array, rest)) = pointer.split_once("/*") else { return value.pointer(pointer).cloned() };
    Some(value.pointer(array)?.as_array()?.iter().map(|item| follow(item, rest)).collect())
}

impl Message {
    /// Takes the headers and the body from a command.
    pub(super) fn from_arguments(start: String, arguments: &mut Arguments) -> Self {
        let headers = arguments.options("-H").iter().map(|line| parse_header(line)).collect();
        let is_raw = arguments.flag("--raw");
        let body = arguments.optional().unwrap_or_default();
        let mut message = Self { start, headers, body, is_truncated: false };
        if !is_raw && message.body.starts_with(b"{") {
            message.default_header("Content-Type", "application/json");
        }
        let is_plain_read = message.start.starts_with("GET ") && message.body.is_empty();
        if !is_raw && !is_plain_read {
            message.default_header("Content-Length", &message.body.len().to_string());
        }
        message
    }

    pub(super) fn default_header(&mut self, name: &str, value: &str) {
        if self.header(name).is_none() {
            self.headers.push((name.to_owned(), value.into()));
        }
    }

    pub(super) fn header(&self, name: &str) -> Option<String> {
        let found = self.headers.iter().filter(|(own, _)| own.eq_ignore_ascii_case(name));
        found.map(|(_, value)| printable(value)).reduce(|first, second| format!("{first} | {second}"))
    }

    pub(super) fn encode(&self, start_line: &str) -> Vec<u8> {
        let mut bytes = format!("{start_line}\r\n").into_bytes();
        for (name, value) in &self.headers {
            bytes.extend([name.as_bytes(), b": ", value, b"\r\n"].concat());
        }
        [&bytes, &b"\r\n"[..], &self.body].concat()
    }

    /// Returns `None` if the connection closes before the end of the headers.
    pub(super) async fn read(connection: &mut Connection, has_body: bool) -> Option<Self> {
        let line = text(&read_line(connection).await?);
        let start = line.strip_suffix(" HTTP/1.1").or_else(|| line.split(' ').nth(1))?.to_owned();
        let mut message = Self { start, ..Self::default() };
        while let line @ [_, ..] = read_line(connection).await?.as_slice() {
            message.headers.push(parse_header(line));
        }
        message.is_truncated =
            has_body && message.start != "304" && message.read_body(connection).await.is_none();
        Some(message)
    }

    async fn read_body(&mut self, connection: &mut Connection) -> Option<()> {
        if self.header("transfer-encoding").is_none() {
            let length = self.header("content-length").map_or(0, |length| length.parse().unwrap());
            return self.read_part(connection, length).await;
        }
        loop {
            let length = u64::from_str_radix(&text(&read_line(connection).await?), 16).unwrap();
            self.read_part(connection, length).await?;
            if read_line(connection).await?.is_empty() && length == 0 {
                return Some(());
            }
        }
    }

    async fn read_part(&mut self, connection: &mut Connection, length: u64) -> Option<()> {
        let count = connection.take(length).read_to_end(&mut self.body).await.ok()?;
        (count as u64 == length).then_some(())
    }

    /// Returns the part that a selector names.
    pub(super) fn select(&self, selector: &str) -> Option<Vec<u8>> {
        match selector {
            "status" => Some(self.start.clone().into()),
            "body" => Some(self.body.clone()),
            "all" => Some(self.encode(&self.start)),
            "headers" => {
                let mut names: Vec<_> = self.headers.iter().map(|(name, _)| name.to_lowercase()).collect();
                names.sort();
                Some(names.join(" ").into())
            }
            pointer if pointer.starts_with('/') || pointer.starts_with("events") => {
                let documents = json_rpc::documents(&self.body);
                let value = match pointer.strip_prefix("events") {
                    Some(pointer) => follow(&documents.into(), pointer)?,
                    None => follow(documents.last()?, pointer)?,
                };
                Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned).into())
            }
            // A pointer into the claims of the token in a header.
            claim if claim.contains('/') => {
                let start = claim.find('/')?;
                let payload =
                    URL_SAFE_NO_PAD.decode(self.header(&claim[..start])?.split('.').nth(1)?).ok()?;
                Some(follow(&serde_json::from_slice(&payload).ok()?, &claim[start..])?.to_string().into())
            }
            name => self.header(name).map(Vec::from),
        }
    }

    /// Describes the message in one line. An error of the gateway appears as its code, without its wording.
    pub(super) fn summary(&self) -> String {
        let body = match json_rpc::summary(&self.body) {
            Some((label, details)) => Some(joined(label, [shortened(details.as_bytes())])),
            None => shortened(&self.body),
        };
        let is_replay = self.header("idempotency-replayed").is_some_and(|value| value == "true");
        let notes = [
            self.header("ringfence-operation"),
            self.header("ringfence-state"),
            is_replay.then(|| "replayed".to_owned()),
            self.is_truncated.then(|| "truncated".to_owned()),
        ];
        let notes = notes.into_iter().flatten().reduce(|first, second| format!("{first} {second}"));
        let parts = [self.header("ringfence-error").or(body), notes.map(|notes| format!("[{notes}]"))];
        joined(self.start.clone(), parts)
    }

    /// Describes the message without its content.
    pub(super) fn brief_summary(&self) -> String {
        let label = || json_rpc::summary(&self.body).map(|(label, _)| label);
        joined(self.start.clone(), [self.header("ringfence-error").or_else(label)])
    }
}
