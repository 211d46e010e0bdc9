//! The gateway's queries of a server's history. Each is a fetch of protocol version 0, of which only the start is read.
use super::{
    object_id,
    pack::{Commits, MAX_KEPT_BYTES, Pack},
    repository_path,
};
use crate::{
    check::Reader,
    spool::Payload,
    syntax::{
        git::{lines, packet},
        headers::set,
    },
};
use bytes::Bytes;
use gix_hash::{Kind, ObjectId};
use http::{HeaderMap, Method, StatusCode};
use ringfence_protocol::Problem;
use std::{collections::BTreeSet, ops::ControlFlow};
use tracing::debug;

/// The most commits that one query asks about.
pub(super) const MAX_NAMED: usize = 1024;
const MAX_NEGOTIATION_BYTES: usize = 128 << 10;
/// A pack begins with its commits.
const MAX_HISTORY_BYTES: usize = 1 << 20;
const MAX_BASE_BYTES: usize = 64 << 10;
pub(super) const EMPTY_PACK: &[u8] = b"PACK\0\0\0\x02\0\0\0\0";

/// The first ref that a server lists, which is `HEAD` if it has a default branch.
#[derive(Clone, Default)]
pub(super) struct FirstRef {
    /// `None` in an empty repository.
    pub(super) commit: Option<ObjectId>,
    pub(super) is_head: bool,
    pub(super) default_branch: Option<String>,
    /// Whether a fetch can leave out the content of files.
    has_filter: bool,
}

impl FirstRef {
    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split([' ', '\0']);
        Some(Self {
            commit: object_id(words.next()?),
            is_head: words.next()? == "HEAD",
            has_filter: words.clone().any(|word| word.trim_end() == "filter"),
            default_branch: words.find_map(|word| word.strip_prefix("symref=HEAD:")).map(str::to_owned),
        })
    }
}

/// The start of a response to a fetch. Both parts are empty if the server has refused.
#[derive(Default)]
struct Fetched {
    negotiation: Vec<String>,
    pack: Vec<u8>,
}

impl Fetched {
    async fn into_commits(self, hash: Kind) -> Commits {
        let pack = Pack { body: Payload::Memory(self.pack.into()), start: 0, hash };
        let read = move || {
            // A truncated pack ends in an error, but the commits before that are still of use.
            let mut commits = Commits::default();
            pack.read_commits(&mut commits, |_| false).ok();
            commits
        };
        tokio::task::spawn_blocking(read).await.unwrap_or_default()
    }
}

/// The objects that a fetch gets with its commits.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Depth {
    History,
    /// Their trees and files, but no parents.
    Files,
    Trees,
}

/// Returns the body of a fetch that ends its negotiation in one round.
fn fetch_request(wanted: &[ObjectId], known: &[ObjectId], depth: Depth) -> Vec<u8> {
    // Azure DevOps serves only clients with `multi_ack`.
    let mut capabilities = " multi_ack_detailed no-progress".to_owned();
    if depth != Depth::History {
        capabilities += " shallow";
    }
    if depth == Depth::Trees {
        capabilities += " filter";
    }
    if wanted.first().is_some_and(|id| id.kind() == Kind::Sha256) {
        capabilities += " object-format=sha256";
    }

    let mut request = Vec::new();
    for id in wanted {
        request.extend(packet(format!("want {id}{}\n", std::mem::take(&mut capabilities)).as_bytes()));
    }
    if depth != Depth::History {
        request.extend(packet(b"deepen 1\n"));
    }
    if depth == Depth::Trees {
        request.extend(packet(b"filter blob:none\n"));
    }
    request.extend(b"0000");

    for id in known.iter().take(MAX_NAMED + 1) {
        request.extend(packet(format!("have {id}\n").as_bytes()));
    }
    request.extend(packet(b"done\n"));
    request
}

/// The repository of a push. An error from any method means that a query failed for a passing reason.
pub(super) struct Server<'a> {
    pub(super) reader: Reader<'a>,
    first_ref: Option<FirstRef>,
    /// The status of a query that the server has refused.
    refusal: Option<StatusCode>,
}

impl<'a> Server<'a> {
    pub(super) const fn new(reader: Reader<'a>) -> Self {
        Self { reader, first_ref: None, refusal: None }
    }

    /// Explains that a refused query makes the push look worse than it may be.
    pub(super) fn doubt(&self) -> Option<String> {
        Some(format!(
            "the server refused the gateway's query of its history (status {}), so the gateway cannot tell which commits this push drops, if any. Check that its token may fetch this repository",
            self.refusal?.as_u16()
        ))
    }

    async fn fetch(&mut self, request: Vec<u8>, pack_bytes: usize) -> Result<Fetched, Problem> {
        let mut headers = HeaderMap::new();
        set(&mut headers, "content-type", "application/x-git-upload-pack-request");
        set(&mut headers, "accept", "application/x-git-upload-pack-result");

        let mut fetched = Fetched::default();
        let mut negotiation_bytes = 0;
        let consume = |chunk: &[u8]| {
            fetched.pack.extend(chunk);

            // The pack follows the lines of the negotiation.
            let mut rest = fetched.pack.as_slice();
            fetched.negotiation.extend(lines(&mut rest));
            let taken = fetched.pack.len() - rest.len();
            fetched.pack.drain(..taken);
            negotiation_bytes += taken;

            let needed = if fetched.pack.starts_with(b"PACK") {
                pack_bytes
            } else {
                MAX_NEGOTIATION_BYTES.saturating_sub(negotiation_bytes)
            };
            if fetched.pack.len() >= needed { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        let target = format!("{}/git-upload-pack", repository_path(self.reader.call()));
        let status =
            self.reader.stream((Method::POST, &target), headers, request.into(), consume).await?.status;

        if status.is_success() && fetched.pack.starts_with(b"PACK") {
            return Ok(fetched);
        }
        debug!(status = status.as_u16(), "the history is unknown: the server sent no pack");
        self.refusal = Some(status);
        Ok(Fetched::default())
    }

    /// Returns `None` if the server refuses.
    pub(super) async fn first_ref(&mut self) -> Result<Option<FirstRef>, Problem> {
        if self.first_ref.is_some() {
            return Ok(self.first_ref.clone());
        }

        let mut received = Vec::new();
        let consume = |chunk: &[u8]| {
            received.extend(chunk);
            let is_enough =
                received.len() > MAX_NEGOTIATION_BYTES || lines(&mut received.as_slice()).len() > 1;
            if is_enough { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        let target = format!("{}/info/refs?service=git-upload-pack", repository_path(self.reader.call()));
        let status =
            self.reader.stream((Method::GET, &target), HeaderMap::new(), Bytes::new(), consume).await?.status;

        // The first line names the service. Only the first ref carries capabilities.
        self.first_ref = match &lines(&mut received.as_slice())[..] {
            [service] if status.is_success() && service.starts_with('#') => Some(FirstRef::default()),
            [_, first, ..] if status.is_success() && first.contains('\0') => FirstRef::parse(first),
            _ => None,
        };
        if self.first_ref.is_none() {
            self.refusal = Some(status);
        }
        Ok(self.first_ref.clone())
    }

    /// Returns those of the first [`MAX_NAMED`] commits that the server certainly lacks.
    pub(super) async fn lacking(&mut self, mut commits: Vec<ObjectId>) -> Result<Vec<ObjectId>, Problem> {
        commits.truncate(MAX_NAMED);
        if commits.is_empty() {
            return Ok(commits);
        }
        let Some(first) = self.first_ref().await? else { return Ok(Vec::new()) };
        let Some(tip) = first.commit else { return Ok(commits) };

        // The server acknowledges each commit that it has. Its own tip comes last, and shows that it has read them all.
        let request = fetch_request(&[tip], &[&commits[..], &[tip]].concat(), Depth::History);
        let negotiation = self.fetch(request, EMPTY_PACK.len()).await?.negotiation;
        let common: BTreeSet<_> = negotiation
            .iter()
            .filter_map(|line| object_id(line.strip_prefix("ACK ")?.strip_suffix(" common")?))
            .collect();
        commits.retain(|id| common.contains(&tip) && !common.contains(id));
        Ok(commits)
    }

    /// Whether the server confirms that the history of `known` has every commit of `wanted`.
    pub(super) async fn is_in_history(
        &mut self,
        wanted: &[ObjectId],
        known: &[ObjectId],
    ) -> Result<bool, Problem> {
        if wanted.iter().all(|id| known.contains(id)) {
            return Ok(true);
        }
        if known.is_empty() {
            return Ok(false);
        }

        // The header of the pack has the number of its objects, so the rest is not needed.
        Ok(self
            .fetch(fetch_request(wanted, known, Depth::History), EMPTY_PACK.len())
            .await?
            .pack
            .starts_with(EMPTY_PACK))
    }

    /// Returns the newest of the commits that the history of `wanted` has and that of `known` lacks.
    pub(super) async fn history(
        &mut self,
        wanted: &[ObjectId],
        known: &[ObjectId],
    ) -> Result<Commits, Problem> {
        let Some(first) = wanted.first() else { return Ok(Commits::default()) };
        let request = fetch_request(&wanted[..wanted.len().min(MAX_NAMED)], known, Depth::History);
        Ok(self.fetch(request, MAX_HISTORY_BYTES).await?.into_commits(first.kind()).await)
    }

    /// Returns the start of a pack with some commits and their trees, unless the server refuses.
    pub(super) async fn trees(&mut self, commits: &[ObjectId]) -> Result<Option<Pack>, Problem> {
        let Some(first) = commits.first().filter(|_| commits.len() <= MAX_NAMED) else { return Ok(None) };
        let has_filter = self.first_ref().await?.is_some_and(|it| it.has_filter);
        let request = fetch_request(commits, &[], if has_filter { Depth::Trees } else { Depth::Files });
        let pack = Self::new(self.reader).fetch(request, MAX_KEPT_BYTES).await?.pack;
        Ok((!pack.is_empty()).then(|| Pack {
            body: Payload::Memory(pack.into()),
            start: 0,
            hash: first.kind(),
        }))
    }

    /// Fetches the base of a delta. A refusal is normal, because the object may not be a commit.
    pub(super) async fn delta_base(&self, id: ObjectId) -> Result<Commits, Problem> {
        let fetched =
            Self::new(self.reader).fetch(fetch_request(&[id], &[], Depth::Files), MAX_BASE_BYTES).await?;
        Ok(fetched.into_commits(id.kind()).await)
    }
}
