//! The undo of pushes. A push names the old commit of each ref, so recording takes no read.
use super::{
    Git, object_id, repository_path,
    server::{EMPTY_PACK, Server},
    updates,
};
use crate::{
    check::{
        Reader,
        record::{ChangeData, Headers, Locator, Reverting, Snapshot, States, Undoable},
        relations::{References, Relations},
    },
    request::Call,
    response::Buffered,
    syntax::git::{Update, lines, packet, report},
};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use gix_hash::{Kind, ObjectId};
use http::{HeaderMap, Method};
use ringfence_protocol::{
    Problem,
    gateway::{RecordedChange, Reversal},
};
use std::ops::ControlFlow;

/// The longest packet of the protocol. A longer remainder is not a listing of refs.
const MAX_PACKET_BYTES: usize = 65_520;

/// Returns the halves of a command that reverts one commit with the whole difference. Reverting the pushed commits
/// one by one would leave whatever a merge has overwritten.
fn revert_command(old: ObjectId, new: ObjectId) -> (String, String) {
    (
        format!("git revert --no-edit $(git commit-tree -m 'Changes of a run' -p {old} "),
        format!("'{new}^{{tree}}')"),
    )
}

fn at_commit(hex: &str) -> Snapshot {
    let id = object_id(hex).map(|id| id.to_string());
    id.map(|id| Snapshot { version: Some(id.clone()), ..Snapshot::identified_by(&id) }).unwrap_or_default()
}

fn commit_of(state: &Snapshot) -> Option<ObjectId> {
    object_id(state.version.as_ref()?)
}

fn update_of<'a>(call: &'a Call<'_>, object: &Locator) -> Option<&'a Update> {
    updates(call).iter().find(|update| update.name == object.name)
}

/// Returns the body of a push that moves a ref to a commit which the server has.
fn push_body(name: &str, from: Option<ObjectId>, to: Option<ObjectId>) -> Option<Vec<u8>> {
    let hash = from.or(to)?.kind();
    let format = if hash == Kind::Sha256 { " object-format=sha256" } else { "" };
    let [old, new] = [from, to].map(|id| id.unwrap_or_else(|| hash.null()));
    let mut body = packet(format!("{old} {new} {name}\0 report-status{format}").as_bytes());
    body.extend(b"0000");
    if to.is_some() {
        let mut checksum = gix_hash::hasher(hash);
        checksum.update(EMPTY_PACK);
        body.extend([EMPTY_PACK, checksum.try_finalize().ok()?.as_bytes()].concat());
    }
    Some(body)
}

impl Undoable for Git {
    fn is_optional(&self) -> bool {
        false
    }

    fn objects(&self, call: &Call<'_>) -> Option<Vec<Locator>> {
        let locate = |update: &Update| {
            Some(Locator {
                resource: call.resource_with("ref", &update.name).ok()?,
                target: format!("{}/info/refs?service=git-receive-pack", repository_path(call)),
                headers: Headers::new(),
                name: update.name.clone(),
            })
        };
        updates(call).iter().map(locate).collect()
    }

    fn read<'a>(
        &'a self,
        reader: Reader<'a>,
        object: &'a Locator,
    ) -> BoxFuture<'a, Result<Option<Snapshot>, Problem>> {
        Box::pin(async move {
            let (mut unread, mut is_listing, mut found) = (Vec::new(), false, None);
            let search = |chunk: &[u8]| {
                unread.extend(chunk);
                let mut rest = unread.as_slice();
                for line in lines(&mut rest) {
                    // Even an empty repository has a line with capabilities.
                    is_listing |= line.contains('\0');
                    let mut words = line.split([' ', '\0']);
                    found = words
                        .next()
                        .filter(|_| words.next() == Some(&object.name))
                        .map(at_commit)
                        .or(found.take());
                }
                unread = rest.to_vec();
                if found.is_some() || unread.len() > MAX_PACKET_BYTES {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            };
            let response =
                reader.stream((Method::GET, &object.target), HeaderMap::new(), Bytes::new(), search).await?;
            let is_conclusive =
                response.status.is_success() && is_listing && (found.is_some() || unread.is_empty());
            Ok(is_conclusive.then(|| found.unwrap_or_default()))
        })
    }

    /// A deletion that names no old commit removes the ref whatever it is. A server turns a push to `refs/for` into a review.
    fn read_before<'a>(
        &'a self,
        reader: Reader<'a>,
        object: &'a Locator,
    ) -> BoxFuture<'a, Result<Option<Snapshot>, Problem>> {
        Box::pin(async move {
            let update = update_of(reader.call(), object)
                .filter(|it| object_id(&it.old).or(object_id(&it.new)).is_some());
            Ok(update.filter(|it| !it.name.starts_with("refs/for/")).map(|update| at_commit(&update.old)))
        })
    }

    fn state_after<'a>(
        &'a self,
        reader: Reader<'a>,
        data: &'a mut ChangeData,
        response: &'a Buffered,
    ) -> BoxFuture<'a, Option<Snapshot>> {
        Box::pin(async move {
            let update = update_of(reader.call(), &data.object)?;
            let report = report(&response.decompressed()?)?;
            let is_refused = report.iter().any(|line| line.split(' ').take(2).eq(["ng", &update.name]));
            Some(at_commit(if is_refused { &update.old } else { &update.new }))
        })
    }

    fn describe(&self, call: &Call<'_>, data: &ChangeData, change: &mut RecordedChange) {
        change.if_missing = Reversal::Action(call.action().clone());
        change.if_present = change.if_missing.clone();
        let moved = commit_of(&data.before)
            .zip(data.after.as_ref().and_then(commit_of))
            .filter(|(old, new)| old != new);
        change.is_forced = moved.is_some();
        let of_branch = moved.filter(|_| data.object.name.starts_with("refs/heads/"));
        change.command = of_branch.map(|(old, new)| revert_command(old, new));
    }

    /// After a forced push, a clone may lack the old commit.
    fn command<'a>(&'a self, reader: Reader<'a>, states: &'a States) -> BoxFuture<'a, Option<String>> {
        Box::pin(async move {
            let after = states.after.as_ref().filter(|_| states.object.name.starts_with("refs/heads/"))?;
            let (old, new) = commit_of(&states.before).zip(commit_of(after))?;
            let is_forced = !Server::new(reader).is_in_history(&[old], &[new]).await.ok()?;

            let (start, end) = revert_command(old, new);
            Some(if is_forced { format!("git fetch origin {old} && {start}{end}") } else { start + &end })
        })
    }

    /// A new ref can be a deleted one under another name, and a ref excludes all below its name.
    fn relations(&self, states: &States, _goal: Option<&Snapshot>) -> Option<Relations> {
        let States { object, before, after, current, .. } = states;
        let claims = |state: &Snapshot| {
            let claim = (!state.is_missing()).then(|| format!("{} {}/", object.target, object.name));
            References { claims: claim.into_iter().collect(), ..References::default() }
        };

        let mut earlier = claims(before);
        if after.as_ref().is_some_and(Snapshot::is_missing) {
            earlier.names.extend(before.version.clone());
        }
        Some(Relations {
            name: current.version.clone().filter(|_| before.is_missing()).unwrap_or_default(),
            namespace: Some(object.target.clone()),
            earlier,
            present: claims(current),
            ..Relations::default()
        })
    }

    fn revert<'a>(
        &'a self,
        reader: Reader<'a>,
        states: &'a States,
        goal: &'a mut Snapshot,
    ) -> BoxFuture<'a, Result<Result<Reverting, String>, Problem>> {
        Box::pin(async move {
            if let Some(lost) = Server::new(reader).lacking(Vec::from_iter(commit_of(goal))).await?.first() {
                return Ok(Err(format!(
                    "the server no longer has the commit {lost}; push it from a clone that does"
                )));
            }
            let write =
                push_body(&states.object.name, commit_of(&states.current), commit_of(goal)).map(|body| {
                    Reverting {
                        method: Method::POST,
                        target: format!("{}/git-receive-pack", repository_path(reader.call())),
                        headers: [("content-type".into(), "application/x-git-receive-pack-request".into())]
                            .into(),
                        body: body.into(),
                        pin: None,
                    }
                });
            Ok(write.ok_or_else(|| "its record names no commit".to_owned()))
        })
    }
}
