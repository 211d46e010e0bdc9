//! Whether a push removes the work of others, and which of its commits become its agent's own.
//!
//! Only the ID of a commit counts, because an amendment keeps the author, the date and the subject.
use super::{
    object_id,
    trace::{Trace, is_tag},
    updates,
};
use crate::{
    check::{Reader, digest},
    cluster::rejection,
    syntax::git::Update,
};
use gix_hash::ObjectId;
use ringfence_protocol::{
    Problem,
    gateway::{GatewayCommits, MAX_COMMITS, PushedCommits},
};
use std::collections::{BTreeMap, BTreeSet};
use tracing::debug;

const MAX_LISTED: usize = 4;
const MAX_SUBJECT: usize = 60;

#[derive(Default)]
pub(super) struct Discards {
    /// The commits of others that each update drops, by its position. An empty list means that they are unknown.
    pub(super) by_update: BTreeMap<usize, Vec<String>>,
    pub(super) commits: PushedCommits,
}

fn digests(commits: &[ObjectId]) -> Vec<u64> {
    commits.iter().take(MAX_COMMITS).map(|id| digest(&id.to_string())).collect()
}

/// Returns the digests of those commits that the agent owns, or `None` if the cluster records no owners.
async fn own_commits(reader: Reader<'_>, commits: &[ObjectId]) -> Result<Option<BTreeSet<u64>>, Problem> {
    let request = GatewayCommits { commits: digests(commits) };
    let status = reader.context.cluster.call(&request).await.map_err(|error| rejection(&error))?;
    Ok(status.own_commits.map(BTreeSet::from_iter))
}

impl Trace<'_> {
    /// Returns `None` unless a rule has the condition. `forced` has the positions of the forced updates.
    pub(super) async fn find_discards(&mut self, forced: &[usize]) -> Result<Option<Discards>, Problem> {
        let all = updates(self.server.reader.call());
        if own_commits(self.server.reader, &[]).await?.is_none() {
            return Ok(None);
        }
        self.resolve_deltas().await?;

        let is_shrinking = |(position, update): &(usize, &Update)| {
            forced.contains(position) || object_id(&update.new).is_none()
        };
        let shrinking: Vec<_> = all.iter().enumerate().filter(is_shrinking).collect();
        let default = if shrinking.is_empty() { None } else { self.default_commit(&shrinking).await? };

        let mut discards = Discards::default();
        let mut replacements = Vec::new();
        for (position, update) in shrinking {
            if let Some(commits) = self.dropped_of_others(update, default).await? {
                discards.by_update.insert(position, commits);
                replacements.extend(self.gained(update, default).await?);
            }
        }

        // A client also sends commits that the server has, if it does not know the refs that contain them.
        let tips: Vec<_> = all.iter().filter_map(|update| object_id(&update.new)).collect();
        let added = self.server.lacking(self.pushed.walk(&tips).commits).await?;
        debug!(
            discarding_refs = discards.by_update.len(),
            new_commits = added.len(),
            "examined the owners of the commits"
        );

        discards.commits = PushedCommits { added: digests(&added), replacements: digests(&replacements) };
        Ok(Some(discards))
    }

    /// Returns the commit of the default branch, unless this push takes commits from that branch too.
    async fn default_commit(&mut self, shrinking: &[(usize, &Update)]) -> Result<Option<ObjectId>, Problem> {
        let head = self.server.first_ref().await?.filter(|first| first.is_head).unwrap_or_default();
        let is_default = |update: &Update| match &head.default_branch {
            Some(name) => update.name.eq_ignore_ascii_case(name),
            None => object_id(&update.old) == head.commit,
        };
        Ok(head.commit.filter(|_| !shrinking.iter().any(|(_, update)| is_default(update))))
    }

    /// Returns `None` if the update certainly drops no commit of another owner.
    async fn dropped_of_others(
        &mut self,
        update: &Update,
        default: Option<ObjectId>,
    ) -> Result<Option<Vec<String>>, Problem> {
        // Git deletes a ref whatever its commit if the push names no old one, and a tag has no owner.
        let Some(old) = object_id(&update.old).filter(|_| !is_tag(update)) else {
            return Ok(Some(Vec::new()));
        };
        let kept = self.pushed.walk(&Vec::from_iter(default.into_iter().chain(object_id(&update.new))));
        if kept.reaches(old) {
            return Ok(None);
        }

        let history = self.server.history(&[old], &kept.boundary).await?;
        let mut dropped = history.walk(&[old]);
        let resent = BTreeSet::from_iter(&kept.commits);
        dropped.commits.retain(|id| !resent.contains(id));

        let own = own_commits(self.server.reader, &dropped.commits).await?.unwrap_or_default();
        dropped.commits.retain(|id| !own.contains(&digest(&id.to_string())));
        let is_harmless = dropped.commits.is_empty()
            && (history.is_complete || self.server.is_in_history(&dropped.boundary, &kept.boundary).await?);
        Ok((!is_harmless)
            .then(|| dropped.commits.iter().map(|id| history.describe(*id, MAX_SUBJECT)).collect()))
    }

    /// Returns the commits that a branch gains, including those that were first pushed to another.
    async fn gained(&mut self, update: &Update, default: Option<ObjectId>) -> Result<Vec<ObjectId>, Problem> {
        let Some(new) = object_id(&update.new).filter(|_| !is_tag(update)) else { return Ok(Vec::new()) };
        let walk = self.pushed.walk(&[new]);
        let known = Vec::from_iter(default.into_iter().chain(object_id(&update.old)));
        let earlier = self.server.history(&walk.boundary, &known).await?.walk(&walk.boundary);
        Ok([walk.commits, earlier.commits].concat())
    }
}

impl Discards {
    /// Lists the commits of the first ref that loses any, and says how to keep them.
    pub(super) fn advice(&self, updates: &[Update]) -> Option<String> {
        let mut known = self.by_update.iter().filter(|(_, commits)| !commits.is_empty());
        let (position, commits) = known.next()?;
        let Update { name, new, .. } = &updates[*position];

        let count = match commits.len() {
            1 => "1 commit".to_owned(),
            count => format!("{count} commits"),
        };
        let mut text = format!(
            "this push drops {count} of others from {name}: {}",
            commits[..commits.len().min(MAX_LISTED)].join("; ")
        );
        if commits.len() > MAX_LISTED {
            text += "; …";
        }
        if let further @ 1.. = known.count() {
            text += &format!(". Other refs that lose such commits: {further}");
        }

        Some(if object_id(new).is_some() {
            format!(
                "{text}. To include them, run `git pull --no-rebase origin {}` and push without force",
                shlex::try_quote(name).ok()?
            )
        } else {
            format!(
                "{text}. To keep them, merge them into the default branch first, or do not delete the branch"
            )
        })
    }
}
