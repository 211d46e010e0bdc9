//! The facts of a git request.
use crate::preset::{Facts, Request, declare_facts, segments};
use crate::request::Call;
use crate::syntax::git::{ENDPOINTS, Push, repository_names, split_lfs};
use ringfence_protocol::Problem;

declare_facts! {
    routes {
        // This and the next: the request is part of a Git LFS transfer, or lists locks.
        LfsDownload = "lfs_download",
        LfsUpload = "lfs_upload",
        // The push has no refs.
        Probe = "probe",
        // Each ref of a push.
        Ref = "ref",
        // The client asked for the result of each ref.
        Report = "report",
        // The repository's path.
        Repository = "repository",
    }
    internal {
        LfsBatch,
        OtherName,
    }
}

pub(super) fn read(request: Request<'_>) -> Result<Facts, Problem> {
    let mut facts = Facts::default();
    let path = format!("/{}", segments(request.path).join("/"));
    let of_git = ENDPOINTS.iter().find_map(|endpoint| path.strip_suffix(endpoint));
    let (of_lfs, lfs_endpoint) = split_lfs(&path).filter(|_| of_git.is_none()).unzip();
    let Some(repository) = of_git.or(of_lfs) else { return Ok(facts) };

    let (repository, other_name) = repository_names(repository);
    facts.add(Fact::Repository, &repository);
    facts.add(Fact::OtherName, other_name.unwrap_or_default());
    // A lock would belong to the gateway's account, so only its own user can create one.
    if let Some(endpoint) = lfs_endpoint.filter(|endpoint| *endpoint != "locks" || request.method.is_safe()) {
        let is_batch = endpoint == "objects/batch";
        let downloads = request.method.is_safe() || (is_batch && request.json()?["operation"] == "download");
        facts.flag(if downloads { Fact::LfsDownload } else { Fact::LfsUpload }, true);
        facts.flag(Fact::LfsBatch, is_batch);
    }
    if !path.ends_with("/git-receive-pack") {
        return Ok(facts);
    }

    let push = Push::parse(request.plain_start()?)?;
    // Git sends a request without refs before a large push.
    facts.flag(Fact::Probe, push.updates.is_empty());
    facts.flag(Fact::Report, push.has("report-status"));
    facts.summary = Some(push.summary(&repository, &[]));
    facts.set_parsed(push.clone());

    for update in push.updates {
        facts.shown.push((update.name.clone(), update.describe(usize::MAX)));
        facts.add(Fact::Ref, update.name);
    }
    facts.shown.extend(push.options.into_iter().map(|option| ("push-option".to_owned(), option)));
    Ok(facts)
}

/// Exchanges the two names of a call's repository.
pub(super) fn under_other_name<'a>(call: &Call<'a>) -> Result<Call<'a>, Problem> {
    let mut facts = call.facts.clone();
    facts.replace(Fact::Repository, call.facts.get(Fact::OtherName));
    facts.replace(Fact::OtherName, call.facts.get(Fact::Repository));
    call.with_facts(facts)
}
