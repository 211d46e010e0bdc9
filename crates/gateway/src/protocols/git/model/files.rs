//! The files that a push changes, for the rules of an API upstream with the same host.
use super::{
    object_id, read_pack,
    trace::Trace,
    trees::{Files, MAX_FILES, Trees},
    updates,
};
use crate::{
    check::{Reader, reach},
    request::Call,
    syntax::git::Update,
};
use gix_hash::ObjectId;
use ringfence_protocol::{Problem, api::RuleCondition, gateway::WriteTarget};
use std::collections::BTreeSet;
use tracing::debug;

/// `UPSTREAM/OWNER/REPOSITORY/contents`. A wider rule of the API's upstream was written for its own requests.
const FILE_RULE_SEGMENTS: u8 = 4;

/// Returns the updates that give a branch a commit, each with that commit.
fn branch_tips<'a>(call: &'a Call<'_>) -> impl Iterator<Item = (&'a Update, ObjectId)> {
    let branches = updates(call).iter().filter(|update| update.name.starts_with("refs/heads/"));
    branches.filter_map(|update| Some((update, object_id(&update.new)?)))
}

/// Returns a target for each of the files, or without them, for all files of the repository.
pub(super) fn targets(call: &Call<'_>, files: Option<&Files>) -> Result<Vec<WriteTarget>, Problem> {
    let mut targets = Vec::new();
    for twin in call.upstream.twins.iter().filter(|_| branch_tips(call).next().is_some()) {
        let contents = format!("{twin}/{}/contents", call.value("repository")?);
        let all = WriteTarget {
            possible: vec![RuleCondition::Delete],
            min_rule_segments: FILE_RULE_SEGMENTS,
            ..WriteTarget::new(reach::scope(&contents, ("", true))?, reach::actions(&["update", "delete"]))
        };
        let of_file =
            |(path, is_deleted): (&String, &bool)| reach::of_file(&contents, path, *is_deleted, &all);
        match files.and_then(|files| files.iter().map(of_file).collect::<Option<Vec<_>>>()) {
            Some(exact) => targets.extend(exact),
            None => targets.push(all),
        }
    }
    Ok(targets)
}

/// Whether the files can matter. If the policy cannot be read, or gains a rule just now, all files count as changed.
async fn has_file_rule(reader: Reader<'_>) -> Result<bool, Problem> {
    let (cluster, all) = (reader.context.cluster, targets(reader.call(), None)?);
    let Some(client) = cluster.client.with_token(cluster.credential).ok().filter(|_| !all.is_empty()) else {
        return Ok(false);
    };
    let rules = client.api().policies().await.map(|policies| policies.body.rules).unwrap_or_default();
    Ok(rules.iter().any(|rule| {
        rule.holds_writes()
            && rule.scope.segments() >= FILE_RULE_SEGMENTS.into()
            && all.iter().any(|target| rule.scope.intersection(&target.scope).is_some())
    }))
}

/// A new branch changes the files in which it differs from each of the existing commits that it builds on.
fn changed_files(trees: &Trees, earlier: &[ObjectId], new: ObjectId) -> Option<Files> {
    let mut files = trees.changed_files(earlier.first().copied(), new)?;
    for other in earlier.iter().skip(1) {
        let differing = trees.changed_files(Some(*other), new)?;
        files.retain(|path, _| differing.contains_key(path));
    }
    Some(files)
}

impl Trace<'_> {
    /// Returns the files that the push changes on any branch, or `None` if they are unknown or no rule needs them.
    pub(super) async fn find_files(&mut self) -> Result<Option<Files>, Problem> {
        let call = self.server.reader.call();
        if !has_file_rule(self.server.reader).await? {
            return Ok(None);
        }
        self.read_commits(Vec::new()).await?;
        self.resolve_deltas().await?;

        // The pack leaves out the trees of the commits that it builds on, and has deltas against them.
        let (mut moves, mut known) = (Vec::new(), BTreeSet::new());
        for (update, new) in branch_tips(call) {
            let boundary = self.pushed.walk(&[new]).boundary;
            known.extend(boundary.iter().copied().chain(object_id(&update.old)));
            moves.push((object_id(&update.old).map_or(boundary, |old| vec![old]), new));
        }
        let bases = self.server.trees(&Vec::from_iter(known)).await?;

        let files = read_pack(call, move |pack| {
            // A truncated pack ends in an error, but the trees before that are still of use.
            let mut trees = Trees::default();
            if let Some(bases) = bases {
                trees.read(&bases).ok();
            }
            trees.read(pack)?;

            let mut files = Files::new();
            for (earlier, new) in moves {
                let Some(changed) = changed_files(&trees, &earlier, new) else { return Ok(None) };
                for (path, is_deleted) in changed {
                    // A file that one branch loses and another changes meets the rules of both.
                    if *files.entry(path).or_insert(is_deleted) != is_deleted {
                        return Ok(None);
                    }
                }
            }
            Ok((files.len() <= MAX_FILES).then_some(files))
        })
        .await?;
        debug!(files = files.as_ref().map(Files::len), "compared the trees of the push");
        Ok(files)
    }
}
