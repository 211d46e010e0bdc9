//! The limits of an upgrade: the feature levels that a node serves, and the old form of an audit record.
use ringfence_core::{Features, Refusal, level};
use ringfence_protocol::upgrade::sentences;

/// Whether the cluster serves clients. Below this level, a node only replays its log and takes part in Raft, so the
/// rest of the server can assume every feature up to it.
pub(crate) fn is_served(feature_level: u32) -> bool {
    feature_level >= level::MIN_SERVED
}

/// States the problem of a cluster that is [not served](is_served).
pub(crate) fn unserved_problem(feature_level: u32) -> String {
    format!(
        "the cluster is at feature level {feature_level}, and serves no clients below {}",
        level::MIN_SERVED
    )
}

/// The next step after [`unserved_problem`].
pub(crate) const UNSERVED_REMEDY: &str = "the level rises once every member supports it, so start all members with this \
    release, and remove any dead one with `ringfence cluster remove ID`";

/// Returns the sentence that the audit record of a rejected write had before records had typed causes.
pub(crate) fn rejection_sentence(refusal: &Refusal, feature_level: u32) -> Option<String> {
    (!Features::at(feature_level).stores_causes()).then(|| sentences::of_refusal(refusal))
}
