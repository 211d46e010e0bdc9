//! The history of a push: the commits in its pack, continued by those of the server.
use super::{object_id, pack::Commits, read_pack, server::Server, updates};
use crate::{check::Reader, syntax::git::Update};
use gix_hash::ObjectId;
use ringfence_protocol::Problem;
use std::{mem::take, sync::Arc};
use tokio::sync::{Semaphore, SemaphorePermit};
use tracing::debug;

/// Bounds the memory of the traces in progress.
static TRACES: Semaphore = Semaphore::const_new(4);
const MAX_THIN_ROUNDS: usize = 8;

/// Returns the old and the new commit of a ref that is neither created nor deleted.
pub(super) fn as_move(update: &Update) -> Option<(ObjectId, ObjectId)> {
    object_id(&update.old).zip(object_id(&update.new))
}

pub(super) fn is_tag(update: &Update) -> bool {
    update.name.starts_with("refs/tags/")
}

pub(super) struct Trace<'a> {
    pub(super) server: Server<'a>,
    pub(super) pushed: Commits,
    permit: Arc<SemaphorePermit<'static>>,
}

impl<'a> Trace<'a> {
    pub(super) async fn of(reader: Reader<'a>) -> Result<Self, Problem> {
        let permit = Arc::new(TRACES.acquire().await.expect("the semaphore is never closed"));
        let mut trace = Self { server: Server::new(reader), pushed: Commits::default(), permit };
        trace.read_commits(updates(reader.call()).iter().filter_map(as_move).collect()).await?;
        Ok(trace)
    }

    /// Reads beyond the first file only if one of the moves does not reach its old commit by then.
    pub(super) async fn read_commits(&mut self, moves: Vec<(ObjectId, ObjectId)>) -> Result<(), Problem> {
        // The read shares the permit, because it continues even if this request is cancelled.
        let (mut commits, permit) = (take(&mut self.pushed), Arc::clone(&self.permit));
        self.pushed = read_pack(self.server.reader.call(), move |pack| {
            pack.read_commits(&mut commits, |found| {
                !moves.is_empty() && moves.iter().all(|(old, new)| found.walk(&[*new]).reaches(*old))
            })?;
            drop(permit);
            Ok(commits)
        })
        .await?;
        Ok(())
    }

    /// Decodes the commits that a thin pack has only as deltas against commits of the server.
    pub(super) async fn resolve_deltas(&mut self) -> Result<(), Problem> {
        let all = updates(self.server.reader.call());
        let tips: Vec<_> = all.iter().filter(|it| !is_tag(it)).filter_map(|it| object_id(&it.new)).collect();

        for _ in 0..MAX_THIN_ROUNDS {
            // Most thin packs have only deltas of files. The walk then ends at commits that the server has.
            let bases = take(&mut self.pushed.missing_bases);
            if bases.iter().all(Vec::is_empty) {
                break;
            }
            let mut boundary = self.pushed.walk(&tips).boundary;
            boundary.retain(|id| all.iter().all(|update| object_id(&update.old) != Some(*id)));
            if self.server.lacking(boundary).await?.is_empty() {
                break;
            }

            let mut fetched = 0;
            for candidates in bases {
                for id in candidates {
                    fetched += usize::from(self.pushed.add_base(id, self.server.delta_base(id).await?));
                }
                if fetched > 0 {
                    break;
                }
            }
            debug!(fetched, "fetched the base commits of a thin pack");
            if fetched == 0 {
                break;
            }
            self.read_commits(Vec::new()).await?;
        }
        Ok(())
    }

    /// Whether a ref certainly keeps all its commits as it moves.
    pub(super) async fn is_fast_forward(&mut self, update: &Update) -> Result<bool, Problem> {
        let Some((old, new)) = as_move(update) else { return Ok(false) };
        if self.pushed.walk(&[new]).reaches(old) {
            return Ok(true);
        }

        // The pack leaves out the commits that the server has, which may still lead to the old one.
        self.resolve_deltas().await?;
        let walk = self.pushed.walk(&[new]);
        Ok(walk.reaches(old) || self.server.is_in_history(&[old], &walk.boundary).await?)
    }
}
