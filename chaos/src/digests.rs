//! Collects state digests and audit journal hashes for comparison across nodes.
//!
//! Every second, each node logs a digest of its state at the same log position.
use crate::{faults::Scenario, history::Event};
use anyhow::Result;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    hash::{DefaultHasher, Hasher},
    io,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

/// The server log message that precedes the digest fields.
const DIGEST_MESSAGE: &str = "the state's digest";

/// Waits until all members have logged a digest at a common index above `after`, or until the timeout, then
/// records all digests.
pub(crate) async fn record_states(scenario: &Scenario, after: u64, max_wait: Duration) -> Result<()> {
    let started = Instant::now();
    let mut said = read(scenario)?;
    while !all_after(&said, after, scenario.members.len()) && started.elapsed() < max_wait {
        tokio::time::sleep(Duration::from_millis(200)).await;
        said = read(scenario)?;
    }
    for ((index, node), digest) in said {
        scenario.stage.recorder.record(Event::Digest { node, index, digest });
    }
    Ok(())
}

fn all_after(said: &BTreeMap<(u64, u64), String>, after: u64, members: usize) -> bool {
    let late = said.keys().filter(|(index, _)| *index > after);
    let mut by_index = BTreeMap::<u64, usize>::new();
    for (index, _) in late {
        *by_index.entry(*index).or_default() += 1;
    }
    by_index.values().any(|nodes| *nodes >= members)
}

/// Reads digests by log index and node. Only current members are included, because indexes are not comparable
/// across incarnations.
fn read(scenario: &Scenario) -> Result<BTreeMap<(u64, u64), String>> {
    let mut said = BTreeMap::new();
    for node in scenario.members.iter().copied() {
        let log = fs::read_to_string(scenario.testbed.node(node)?.log()).unwrap_or_default();
        for (index, digest) in log.lines().filter_map(parse) {
            said.insert((index, node), digest);
        }
    }
    Ok(said)
}

/// Waits until all members have the same journal, or until the timeout, then records each journal's hash.
pub(crate) async fn record_journals(scenario: &Scenario, max_wait: Duration) -> Result<()> {
    let started = Instant::now();
    let journals = loop {
        let mut journals = BTreeMap::new();
        for node in scenario.members.iter().copied() {
            // A segment may be renamed during the read, so errors are retried.
            let digest = journal(&scenario.testbed.node(node)?.data_dir().join("audit"));
            journals.insert(
                node,
                digest.unwrap_or_else(|error| format!("failed to read the journal of node {node}: {error}")),
            );
        }
        let all_equal = journals.values().collect::<BTreeSet<_>>().len() == 1;
        if all_equal || started.elapsed() >= max_wait {
            break journals;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    };
    for (node, digest) in journals {
        scenario.stage.recorder.record(Event::Journal { node, digest });
    }
    Ok(())
}

/// Hashes the names and contents of a journal's segments.
fn journal(directory: &Path) -> io::Result<String> {
    let files = fs::read_dir(directory)?
        .map(|file| file.map(|file| file.path()))
        .collect::<io::Result<Vec<PathBuf>>>()?;
    let mut segments: Vec<_> = files
        .into_iter()
        .filter(|file| file.extension().is_some_and(|extension| extension == "wal"))
        .collect();
    if segments.is_empty() {
        return Err(io::ErrorKind::NotFound.into());
    }
    segments.sort();
    let mut hash = DefaultHasher::new();
    for segment in segments {
        hash.write(segment.file_name().unwrap_or_default().as_encoded_bytes());
        hash.write(&fs::read(segment)?);
    }
    Ok(format!("{:016x}", hash.finish()))
}

fn parse(line: &str) -> Option<(u64, String)> {
    let (_, fields) = line.split_once(DIGEST_MESSAGE)?;
    let field = |name: &str| fields.split_whitespace().find_map(|field| field.strip_prefix(name));
    Some((field("index=")?.parse().ok()?, field("digest=")?.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn parses_digest_lines_and_ignores_others() {
        let line = "2026-01-01T00:00:00Z DEBUG ringfence::raft::peer_status::digest: the state's digest index=712 digest=9f3a";
        assert_eq!(parse(line), Some((712, "9f3a".to_owned())));
        assert_eq!(parse("2026-01-01T00:00:00Z  INFO ringfence: leading index=712"), None);
    }
}
