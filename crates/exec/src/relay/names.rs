//! The names under which the tools of several upstreams appear in one list.
use ringfence_syntax::{encoding::sha256, mcp::Directory};
use std::collections::BTreeMap;

/// The APIs of models reject longer names.
const MAX_NAME_BYTES: usize = 64;
const HASH_BYTES: usize = 8;

/// The upstream and its own name for each offered tool.
pub(super) type Names = BTreeMap<String, (String, String)>;

/// A tool keeps its name unless another has it. The result depends only on the configuration, not on which servers run.
pub(super) fn assign(directory: &Directory) -> Names {
    let tools = || {
        directory
            .upstreams
            .iter()
            .flat_map(|(upstream, tools)| tools.iter().map(move |tool| (upstream, tool)))
    };
    let mut uses = BTreeMap::<&String, usize>::new();
    tools().for_each(|(_, name)| *uses.entry(name).or_default() += 1);
    let mut names = Names::new();
    for (upstream, tool) in tools() {
        let mut name =
            if uses[tool] == 1 { tool.clone() } else { format!("{}__{tool}", upstream.replace('.', "_")) };
        if name.len() > MAX_NAME_BYTES
            || (name != *tool && (uses.contains_key(&name) || names.contains_key(&name)))
        {
            let hash = sha256(format!("{upstream}/{tool}").as_bytes());
            let start: String = name.chars().take(MAX_NAME_BYTES - HASH_BYTES - 1).collect();
            name = format!("{start}_{}", &hash[..HASH_BYTES]);
        }
        names.insert(name, (upstream.clone(), tool.clone()));
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_tool_gets_its_own_name_of_at_most_64_characters() {
        let long = "x".repeat(100);
        let list = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let upstreams =
            [("a".into(), list(&["read", "own", "b__read", &long])), ("b".into(), list(&["read", &long]))];
        let names = assign(&Directory { upstreams: upstreams.into() });
        assert_eq!(names.len(), 6);
        assert!(names.keys().all(|name| name.len() <= MAX_NAME_BYTES));
        for (name, tool) in [("own", "own"), ("a__read", "read"), ("b__read", "b__read")] {
            assert_eq!(names[name], ("a".to_owned(), tool.to_owned()));
        }
    }
}
