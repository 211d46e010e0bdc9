//! The objects outside a run on which its undo depends: the sources of its copies, and the users of its objects.
use super::{
    CONCURRENCY, Undo,
    object::{Object, Recorded},
};
use crate::check::{
    model_of,
    record::{CopySource, Headers, Locator},
};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::Method;
use percent_encoding::percent_decode_str;
use ringfence_protocol::Problem;
use std::collections::{BTreeMap, BTreeSet};

/// The longest chain of copies that is followed.
const MAX_COPIES: usize = 32;

/// The place in which the content of a copy must still exist for the copy to go.
pub(super) enum Original {
    /// The earlier state of another of the run's objects.
    Own,
    Outside(CopySource),
}

/// Returns the original of each object that is a copy of content from before the run.
pub(super) fn originals(objects: &[Object]) -> BTreeMap<usize, Original> {
    let address = |upstream: &str, target: &str| {
        format!("{upstream} {}", percent_decode_str(target).decode_utf8_lossy())
    };
    let files = || {
        objects
            .iter()
            .enumerate()
            .filter_map(|(position, it)| Some((position, it.recorded.as_ref().filter(|it| it.is_file)?)))
    };
    let by_address: BTreeMap<_, _> = files().map(|(_, it)| (address(&it.upstream, &it.target), it)).collect();

    let original_of = |copy: &Recorded| {
        let mut source = copy.source.as_ref()?;
        for _ in 0..MAX_COPIES {
            match by_address.get(&address(&copy.upstream, &source.target)) {
                None => break,
                Some(own) if !own.before.is_missing() && own.before == source.validators => {
                    return Some(Original::Own);
                }
                // The run had written the source, with its own content unless that was a copy too.
                Some(own) => source = own.source.as_ref()?,
            }
        }
        Some(Original::Outside((**source).clone()))
    };
    files().filter_map(|(position, copy)| Some((position, original_of(copy)?))).collect()
}

impl Undo<'_> {
    /// Returns the reason to keep a copy, unless its source still has the copied content.
    pub(super) async fn lost_source(&self, copy: &Object, source: &CopySource) -> Option<String> {
        let Recorded { upstream, url, target, .. } = copy.recorded.as_ref()?;
        let read = async {
            let call =
                self.call((upstream, url), (Method::GET, target), &Headers::new(), Bytes::new()).ok()?;
            let object = Locator {
                resource: copy.item.resource.clone(),
                target: source.target.clone(),
                headers: Headers::new(),
                name: String::new(),
            };
            model_of(&call).undoable()?.read(self.reader(&call).ok()?, &object).await.ok()?
        };

        let fate = match read.await {
            Some(found) if found.is_missing() => "is gone",
            Some(found) if found.validators == source.validators => return None,
            Some(_) => "has changed",
            None => "cannot be read",
        };
        Some(format!("it may be the only copy of {}, which {fate}", source.target.trim_start_matches('/')))
    }

    pub(super) async fn hold_last_copies(
        &self,
        objects: &mut [Object],
        originals: &BTreeMap<usize, Original>,
    ) {
        for (position, original) in originals {
            objects[*position]
                .write
                .iter_mut()
                .for_each(|write| write.replaces_moved = matches!(original, Original::Own));
        }

        let mut checks = Vec::new();
        for (position, original) in originals {
            let copy = &objects[*position];
            if let (Some(_), Original::Outside(source)) = (&copy.write, original) {
                checks.push(async move { (*position, self.lost_source(copy, source).await) });
            }
        }

        let reasons: Vec<_> = stream::iter(checks).buffered(CONCURRENCY).collect().await;
        for (position, reason) in reasons {
            reason.into_iter().for_each(|reason| objects[position].hold(reason));
        }
    }

    /// Holds back the deletion of each object that an object of another writer refers to.
    pub(super) async fn hold_objects_in_use(&self, objects: &mut [Object]) {
        let mut by_upstream = BTreeMap::<_, Vec<_>>::new();
        for (position, object) in objects.iter().enumerate() {
            if let Some(recorded) =
                object.recorded.as_ref().filter(|_| object.is_deleted() && object.relations.is_some())
            {
                by_upstream.entry(recorded.upstream.clone()).or_default().push(position);
            }
        }

        for deleted in by_upstream.into_values() {
            let reasons = match self.dependents(objects, &deleted).await {
                Ok(found) => found.into_iter().map(|name| Some(format!("{} depends on it", name?))).collect(),
                Err(problem) => {
                    vec![Some(format!("other objects may depend on it: {}", problem.detail)); deleted.len()]
                }
            };
            for (position, reason) in deleted.into_iter().zip(reasons) {
                reason.into_iter().for_each(|reason| objects[position].hold(reason));
            }
        }
    }

    async fn dependents(
        &self,
        objects: &[Object],
        deleted: &[usize],
    ) -> Result<Vec<Option<String>>, Problem> {
        let Some(Recorded { upstream, url, target, .. }) = &objects[deleted[0]].recorded else {
            return Ok(Vec::new());
        };
        let call = self.call((upstream, url), (Method::GET, target), &Headers::new(), Bytes::new())?;
        let Some(protocol) = model_of(&call).undoable() else { return Ok(Vec::new()) };

        let own: BTreeSet<_> =
            objects.iter().filter_map(|object| object.relations.as_ref()?.uid.as_deref()).collect();
        let deleted: Vec<_> =
            deleted.iter().filter_map(|position| objects[*position].relations.as_deref()).collect();
        protocol.dependents(self.reader(&call)?, &deleted, &own).await
    }
}
