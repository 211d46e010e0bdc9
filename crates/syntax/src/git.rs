//! Git's smart HTTP protocol: the refs that a push changes, and the report in its response.
//!
//! The formats are those of gitprotocol-pack(5).
use std::io::Read;

use ringfence_protocol::Problem;

pub const ENDPOINTS: [&str; 3] = ["/info/refs", "/git-upload-pack", "/git-receive-pack"];
pub const PUSH_RESULT: &str = "application/x-git-receive-pack-result";
const FLUSH: &[u8] = b"0000";
/// The most data in a packet of the smaller side band.
const BAND_BYTES: usize = 995;
const MAX_COMMAND_BYTES: u64 = 1 << 20;
const SUMMARY_REFS: usize = 4;

#[derive(Debug, Clone)]
pub struct Update {
    pub name: String,
    pub old: String,
    pub new: String,
}

#[derive(Debug, Clone, Default)]
pub struct Push {
    pub updates: Vec<Update>,
    /// The offset of the pack in the body.
    pub pack_start: u64,
    capabilities: Vec<String>,
    pub options: Vec<String>,
}

/// Whether a path belongs to the protocol, which lets a git upstream share its host with an API.
pub fn serves(path: &str) -> bool {
    ENDPOINTS.iter().any(|endpoint| path.ends_with(endpoint)) || split_lfs(path).is_some()
}

/// Splits a path of Git LFS into the repository and the endpoint. A transfer at any other path gets one of these in the batch response.
pub fn split_lfs(path: &str) -> Option<(&str, &str)> {
    let (repository, endpoint) = path.split_once("/info/lfs/").or_else(|| path.split_once("/gitlab-lfs/"))?;
    let is_known = match endpoint.split('/').collect::<Vec<_>>()[..] {
        ["objects", "batch" | "verify"] | ["locks", "verify"] | ["locks" | "verify"] => true,
        ["objects", id] | ["objects", id, _] => is_object_id(id),
        _ => false,
    };
    // The server's REST API could take the end of such a path for the name of a file.
    let is_api = ["/api/v1/", "/api/v3/", "/api/v4/", "/rest/api/", "/_apis/"]
        .iter()
        .any(|it| repository.to_lowercase().contains(it));
    (is_known && !is_api).then_some((repository, endpoint))
}

/// Returns the name of the repository at a path, and its other name if it has two.
pub fn repository_names(path: &str) -> (String, Option<String>) {
    // Servers find one repository with or without these endings, and most ignore case.
    let path = path.to_lowercase();
    let name = path.trim_end_matches(".git").trim_matches('/').trim_end_matches(".git");

    // Azure DevOps lets a URL leave out a project that is named like its repository.
    match name.split('/').collect::<Vec<_>>()[..] {
        [owner, "_git", last] => (format!("{owner}/{last}/_git/{last}"), Some(name.to_owned())),
        [owner, project, "_git", last] if project == last => {
            (name.to_owned(), Some(format!("{owner}/_git/{last}")))
        }
        _ => (name.to_owned(), None),
    }
}

/// Whether a path is that of a release's file or of an archive on GitHub's web site.
pub fn is_download(path: &str) -> bool {
    matches!(path.split('/').collect::<Vec<_>>()[..], ["", owner, _, "releases" | "archive", _, ..] if !matches!(owner, "api" | "repos" | "repositories" | "orgs" | "users"))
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
pub fn lines(input: &mut &[u8]) -> Vec<String> {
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

pub fn is_object_id(text: &str) -> bool {
    matches!(text.len(), 40 | 64) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

pub fn packet(data: &[u8]) -> Vec<u8> {
    [format!("{:04x}", data.len() + 4).as_bytes(), data].concat()
}

fn line(packet: &[u8]) -> String {
    String::from_utf8_lossy(packet.strip_suffix(b"\n").unwrap_or(packet)).into_owned()
}

/// Returns the lines that begin a push, without the header and the signature of a certificate.
fn commands(packets: Vec<&[u8]>) -> Option<Vec<String>> {
    let Some(start) = packets.iter().position(|packet| packet.starts_with(b"push-cert\0")) else {
        return Some(packets.into_iter().map(line).collect());
    };
    let (last, certificate) = packets[start + 1..].split_last()?;
    let text = String::from_utf8(certificate.concat())
        .ok()
        .filter(|text| line(last) == "push-cert-end" && !text.contains('\0'))?;
    // The server takes the last such line for the start of the signature.
    let (signed, _) = text.split_once("\n\n")?.1.rsplit_once("\n-----BEGIN ")?;
    Some(packets[..=start].iter().copied().map(line).chain(signed.split('\n').map(str::to_owned)).collect())
}

impl Push {
    /// Reads the beginning of a request's body, which the proxy has as it was sent.
    pub fn of_start(start: &[u8]) -> Option<Self> {
        let mut inflated = Vec::new();
        // The rest is missing, or the body is not compressed.
        flate2::read::GzDecoder::new(start).take(MAX_COMMAND_BYTES).read_to_end(&mut inflated).ok();
        Self::parse(if inflated.is_empty() { start } else { &inflated })
            .ok()
            .filter(|push| push.has("report-status"))
    }

    /// Returns the report that accepts every ref, or that rejects each for a reason.
    pub fn report(&self, reason: Option<&str>) -> Vec<u8> {
        let status = |Update { name, .. }: &Update| {
            reason.map_or_else(|| format!("ok {name}\n"), |reason| format!("ng {name} {reason}\n"))
        };
        let lines = self.updates.iter().flat_map(|update| packet(status(update).as_bytes()));
        let report = [packet(b"unpack ok\n"), lines.collect(), FLUSH.into()].concat();
        if self.has("side-band") { [in_band(1, &report), FLUSH.into()].concat() } else { report }
    }

    /// Returns the packets that show the user a line before the report, if the client takes any.
    pub fn message(&self, text: &str) -> Option<Vec<u8>> {
        self.has("side-band").then(|| in_band(2, format!("{text}\n").as_bytes()))
    }

    pub fn parse(mut body: &[u8]) -> Result<Self, Problem> {
        let invalid = || {
            Problem::invalid_field("body", "the push is malformed or names too many refs; push fewer at once")
        };
        let (mut push, length) = (Self::default(), body.len());
        for text in commands(section(&mut body).ok_or_else(invalid)?).ok_or_else(invalid)? {
            let (command, capabilities) = text.split_once('\0').unwrap_or((&text, ""));
            push.capabilities.extend(capabilities.split_whitespace().map(str::to_owned));
            match command.split(' ').collect::<Vec<_>>()[..] {
                ["shallow", id] if is_object_id(id) => {}
                ["push-cert"] => {}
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

    /// `forced` has the positions of the updates that drop commits, which are listed first.
    pub fn summary(&self, repository: &str, forced: &[usize]) -> String {
        let order = forced
            .iter()
            .copied()
            .chain((0..self.updates.len()).filter(|position| !forced.contains(position)));
        let listed = order.take(SUMMARY_REFS).map(|position| {
            let (update, kind) =
                (&self.updates[position], if forced.contains(&position) { "FORCED " } else { "" });
            format!("{:?} {kind}{}", update.name, update.describe(10))
        });
        let more = self.updates.len().checked_sub(SUMMARY_REFS).filter(|more| *more > 0);
        let listed: Vec<_> = listed.chain(more.map(|more| format!("and {more} more refs"))).collect();
        format!("{repository:?}, {}", listed.join(", "))
    }

    pub fn has(&self, capability: &str) -> bool {
        self.capabilities.iter().any(|own| own.starts_with(capability))
    }
}

impl Update {
    pub fn describe(&self, digits: usize) -> String {
        let [old, new] = [&self.old, &self.new]
            .map(|id| id.bytes().any(|digit| digit != b'0').then(|| &id[..digits.min(id.len())]));
        match (old, new) {
            (old, None) => format!("DELETE (was {})", old.unwrap_or("absent")),
            (None, Some(new)) => format!("create at {new}"),
            (Some(old), Some(new)) => format!("update from {old} to {new}"),
        }
    }
}

/// Returns the lines of the report in the response to a push.
pub fn report(mut body: &[u8]) -> Option<Vec<String>> {
    let packets = section(&mut body)?;
    if packets.first()?.starts_with(b"unpack ") {
        return Some(packets.into_iter().map(line).collect::<Vec<_>>());
    }
    let data: Vec<_> = packets.iter().filter_map(|packet| packet.strip_prefix(b"\x01")).collect();
    Some(section(&mut data.concat().as_slice())?.into_iter().map(line).collect())
}

/// Returns a report that rejects every ref of a push. Git prints no other kind of error from this request.
pub fn rejection(request: &[u8], reason: &str) -> Option<Vec<u8>> {
    Some(Push::of_start(request)?.report(Some(reason)))
}

fn in_band(band: u8, bytes: &[u8]) -> Vec<u8> {
    bytes.chunks(BAND_BYTES).flat_map(|data| packet(&[&[band], data].concat())).collect()
}
