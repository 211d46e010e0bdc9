//! Decides whether a write would erase a change that its agent has not seen.
//!
//! The oracle sees the upstream's true history and what each command showed its agent. It never asks the gateway.
pub(super) mod commits;
pub(super) mod held_reads;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    SafeWrite,
    LossPrevented,
    /// A rejected command wrote after the agent had run the named read command.
    RejectionCleared,
    /// A repeated write was answered from its first send, and its agent knew of nothing that it would alter.
    HarmlessReplay,
    ExcusedLoss(Limit),
    ExcusedRejection(Limit),
    ExcusedReplay(Limit),
    Fault(Fault),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    LostUpdate,
    NeedlessRejection,
    /// A write that built on the current state was answered as a replay, and not sent.
    DroppedWrite,
    /// The response is neither a stale rejection nor that of a direct call.
    UnexpectedResponse,
}

/// The limits of the design, which are the only excuses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Limit {
    /// The run has never requested the object, and the last writer had not read it either.
    NoBasis,
    /// The run has neither received nor written this field.
    FieldNeverSeen,
    /// Only runs overwrote each other, and none had read or listed the object.
    Heartbeat,
    /// The only unseen change came from outside after the check, and the upstream enforces no condition for this write.
    WithinRoundTrip,
    /// Such a change of another field survived an earlier write of the run, and counts as part of that write.
    RaceTakenAsOwn,
    /// The run has only an S3 listing, and the object was deleted from outside.
    DeletedAfterListing,
    /// The run has only an S3 listing, and the object was written from outside in the same second.
    SameSecondAsListing,
    /// A Kubernetes list or table has no fields: it misses outside changes, and any change by a run conflicts with it.
    ListWithoutFields,
    /// The agent saw the change only in a later listing.
    SeenInListing,
    /// The agent saw the deletion only in a HEAD.
    SeenInHead,
    /// The agent saw the new content only in a later range.
    SeenInRange,
    /// The agent saw the change only in a later GraphQL query.
    SeenInQuery,
    /// The agent saw the change only in a later read, which could have been a tool's own.
    SeenInLaterRead,
    /// The run has read the object twice and has written it since, so the write could come from the other read result.
    TwoReads,
    /// The PUT has the body of a rejected one.
    SameBody,
    /// The run has not read the object, which a run has edited after reading it.
    UnreadEdit,
    /// Another task of the run has read the object since its last change, which looks like a retry of this one.
    ReadByOtherTask,
    /// Another run wrote the S3 object, but it has the content that the agent knows. An ETag can survive a change.
    SameEtag,
    /// The S3 object has an unseen change, and the write happens to have the same content.
    SameResult,
    /// The deleted content remains under another key, where it counts as unseen.
    Moved,
    /// The dropped commits were pushed from outside before the run's first request.
    BeforeFirstRequest,
    /// The clone has the dropped commits from another branch, and has not seen this branch move to them.
    SeenOnOtherBranch,
}
