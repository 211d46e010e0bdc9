//! `ringfence gateway remove`
use super::text::print;
use crate::shared::{
    failure::Failure,
    gateway_store::{self, Store},
    global::Global,
    output,
};
use std::{fs, path::Path};
use toml_edit::{DocumentMut, Item};

pub(super) fn run(name: &str, path: &Path, is_global: bool) -> Result<(), Failure> {
    let hint = if is_global { "" } else { "; for an upstream of all your directories, add --global" };
    let unusable =
        |error: &dyn std::fmt::Display| Failure::Usage(format!("{}: {error}{hint}", path.display()));
    let old = gateway_store::read(path).map_err(|error| unusable(&error))?;
    let mut document: DocumentMut = old.parse().map_err(|error| unusable(&error))?;

    let upstreams = document
        .get_mut("upstreams")
        .and_then(Item::as_table_like_mut)
        .ok_or_else(|| unusable(&"it has no upstreams"))?;
    if upstreams.remove(name).is_none() {
        let names: Vec<_> = upstreams.iter().map(|(own, _)| own).collect();
        return Err(unusable(&format!("there is no upstream `{name}` among {names:?}")));
    }
    let was_last = upstreams.is_empty();
    if was_last {
        // A running gateway would reject a file without this table, and keep serving the upstream.
        document["upstreams"] = toml_edit::table();
    }

    let failed = |error| Failure::local(&format!("failed to remove `{name}` from {}", path.display()), error);
    let had_secret =
        Store::of(path).and_then(|store| store.rewrite(&old, &document.to_string())).map_err(failed)?;
    print(&format!(
        "Removed `{name}` from {}{}.",
        path.display(),
        if had_secret { ", and deleted its secret" } else { "" }
    ))?;

    if is_global && was_last {
        let global = Global::paths()?;
        fs::remove_file(path).and_then(|()| global.stop()).map_err(failed)?;
        output::note(&format!(
            "That was the last upstream, so the cluster has stopped. To erase its policy and audit journal, delete {}.",
            global.dir.display()
        ));
    } else {
        output::note(
            "Its host is no longer protected. Its rules stay in the policy; see `ringfence policy show`.",
        );
    }
    Ok(())
}
