//! Git's smart HTTP protocol: the refs that a push changes, and the report in its response.
//!
//! The formats are those of gitprotocol-pack(5).
use super::{Facts, Request, segments, unsupported};
use ringfence_protocol::{Problem, gateway::AttemptOutcome};

pub(super) const FACTS: &[&str] = &["probe", "ref", "report", "repository"];
const ENDPOINTS: [&str; 3] = ["/info/refs", "/git-upload-pack", "/git-receive-pack"];
const FLUSH: &[u8] = b"0000";
/// The most data in a packet of the smaller side band.
const BAND_BYTES: usize = 995;
const SUMMARY_REFS: usize = 4;

#[derive(Debug, Clone)]
pub(crate) struct Update {
    pub(crate) name: String,
    pub(crate) old: String,
    pub(crate) new: String,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Push {
    pub(crate) updates: Vec<Update>,
    /// The offset of the pack in the body.
    pub(crate) pack_start: u64,
    capabilities: Vec<String>,
    options: Vec<String>,
}

/// Whether a path belongs to the protocol, which lets a git upstream share its host with an API.
pub(crate) fn serves(path: &str) -> bool {
    ENDPOINTS.iter().any(|endpoint| path.ends_with(endpoint))
}

/// Takes the packets up to a flush packet. Returns `None` if there is none, or if one is malformed.
fn section<'a>(input: &mut &'a [u8]) -> Option<Vec<&'a [u8]>> {
    let mut packets = Vec::new();
    loop {
        let length = packet_length(input)?;
        if length == 0 {
            *input = &input[4..];
            return Some(packets);
        }
        packets.push(input.get(4..length)?);
        *input = &input[length..];
    }
}

/// Takes every whole packet as text, and skips those that separate sections.
pub(crate) fn lines(input: &mut &[u8]) -> Vec<String> {
    let mut lines = Vec::new();
    while let Some(packet) = packet_length(input).and_then(|length| input.split_off(..length.max(4))) {
        lines.extend((packet.len() > 4).then(|| line(&packet[4..])));
    }
    lines
}

fn packet_length(input: &[u8]) -> Option<usize> {
    let digits = input.get(..4).filter(|digits| digits.iter().all(u8::is_ascii_hexdigit))?;
    usize::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
}

pub(crate) fn is_object_id(text: &str) -> bool {
    matches!(text.len(), 40 | 64) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

pub(crate) fn packet(data: &[u8]) -> Vec<u8> {
    [format!("{:04x}", data.len() + 4).as_bytes(), data].concat()
}

fn line(packet: &[u8]) -> String {
    String::from_utf8_lossy(packet.strip_suffix(b"\n").unwrap_or(packet)).into_owned()
}

impl Push {
    fn parse(mut body: &[u8]) -> Result<Self, Problem> {
        let invalid = || {
            Problem::invalid_field("body", "the push is malformed or names too many refs; push fewer at once")
        };
        let (mut push, length) = (Self::default(), body.len());
        for text in section(&mut body).ok_or_else(invalid)?.into_iter().map(line) {
            let (command, capabilities) = text.split_once('\0').unwrap_or((&text, ""));
            push.capabilities.extend(capabilities.split_whitespace().map(str::to_owned));
            match command.split(' ').collect::<Vec<_>>()[..] {
                ["shallow", id] if is_object_id(id) => {}
                ["push-cert"] => return Err(unsupported("signed pushes", "push without `--signed`")),
                [old, new, name] if is_object_id(old) && is_object_id(new) && name.starts_with("refs/") => {
                    push.updates.push(Update { name: name.into(), old: old.into(), new: new.into() });
                }
                _ => return Err(invalid()),
            }
        }
        if push.has("push-options") {
            push.options = section(&mut body).ok_or_else(invalid)?.into_iter().map(line).collect();
        }
        push.pack_start = (length - body.len()) as u64;
        Ok(push)
    }

    fn has(&self, capability: &str) -> bool {
        self.capabilities.iter().any(|own| own.starts_with(capability))
    }
}

impl Update {
    fn describe(&self, digits: usize) -> String {
        let [old, new] = [&self.old, &self.new]
            .map(|id| id.bytes().any(|digit| digit != b'0').then(|| &id[..digits.min(id.len())]));
        match (old, new) {
            (old, None) => format!("DELETE (was {})", old.unwrap_or("absent")),
            (None, Some(new)) => format!("create at {new}"),
            (Some(old), Some(new)) => format!("update from {old} to {new}"),
        }
    }
}

pub(super) fn inspect(request: Request<'_>) -> Result<Facts, Problem> {
    let mut facts = Facts::default();
    let path = format!("/{}", segments(request.path).join("/"));
    let Some(repository) = ENDPOINTS.iter().find_map(|endpoint| path.strip_suffix(endpoint)) else {
        return Ok(facts);
    };
    // Servers find one repository with or without these endings, and most ignore case.
    let repository = repository.to_lowercase();
    let repository = repository.trim_end_matches(".git").trim_end_matches('/').trim_end_matches(".git");
    facts.add("repository", repository.trim_start_matches('/'));
    if !path.ends_with("/git-receive-pack") {
        return Ok(facts);
    }
    let push = Push::parse(request.plain_start()?)?;
    facts.flag("probe", push.updates.is_empty());
    facts.flag("report", push.has("report-status"));
    let listed =
        push.updates.iter().take(SUMMARY_REFS).map(|it| format!("{:?} {}", it.name, it.describe(10)));
    let more = push.updates.len().checked_sub(SUMMARY_REFS).filter(|more| *more > 0);
    let listed: Vec<_> = listed.chain(more.map(|more| format!("and {more} more refs"))).collect();
    facts.summary = Some(format!("{:?}, {}", repository.trim_start_matches('/'), listed.join(", ")));
    facts.push = Some(push.clone());
    for update in push.updates {
        facts.shown.push((update.name.clone(), update.describe(usize::MAX)));
        facts.add("ref", update.name);
    }
    facts.shown.extend(push.options.into_iter().map(|option| ("push-option".to_owned(), option)));
    Ok(facts)
}

/// Returns the lines of the report in the response to a push.
pub(crate) fn report(mut body: &[u8]) -> Option<Vec<String>> {
    let packets = section(&mut body)?;
    if packets.first()?.starts_with(b"unpack ") {
        return Some(packets.into_iter().map(line).collect::<Vec<_>>());
    }
    let data: Vec<_> = packets.iter().filter_map(|packet| packet.strip_prefix(b"\x01")).collect();
    Some(section(&mut data.concat().as_slice())?.into_iter().map(line).collect())
}

/// Reads the report of a push, which has the status 200 even if the server rejected every ref.
pub(super) fn outcome(body: &[u8]) -> AttemptOutcome {
    let lines = report(body);
    let has = |status| lines.iter().flatten().any(|line| line.starts_with(status));
    match (has("ok "), has("ng ")) {
        (true, _) => AttemptOutcome::Succeeded,
        (false, true) => AttemptOutcome::Failed,
        (false, false) => AttemptOutcome::Unknown,
    }
}

/// Returns a report that rejects every ref of a push. Git prints no other kind of error from this request.
pub(crate) fn rejection(request: &[u8], reason: &str) -> Option<Vec<u8>> {
    let push = Push::parse(request).ok().filter(|push| push.has("report-status"))?;
    let lines = push.updates.iter().map(|update| packet(format!("ng {} {reason}\n", update.name).as_bytes()));
    let report = [packet(b"unpack ok\n"), lines.flatten().collect(), FLUSH.into()].concat();
    if !push.has("side-band") {
        return Some(report);
    }
    let packets = report.chunks(BAND_BYTES).flat_map(|data| packet(&[b"\x01", data].concat()));
    Some(packets.chain(FLUSH.iter().copied()).collect())
}
