//! Test scenarios, covering version preconditions, retries, authorization and service crashes.
mod authority;
mod crash;
mod faults;
mod retries;
mod revocation;
mod versions;

use crate::{
    context::{Abort, ScenarioContext},
    routes::{Expect, Routes, Write},
};
use serde::{Serialize, Serializer};
use std::{fmt, str::FromStr};

macro_rules! scenarios {
    ($($(#[$doc:meta])* $scenario:ident = $name:literal, $title:literal, $run:path;)*) => {
        /// A test scenario for one kind of conflicting or invalid write.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum Scenario {
            $($(#[$doc])* $scenario,)*
        }

        impl Scenario {
            /// All scenarios, in execution order.
            pub const ALL: &'static [Self] = &[$(Self::$scenario),*];

            /// Returns the name used on the command line and in JSON and JUnit output.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$scenario => $name),* }
            }

            /// Returns a one-line description.
            #[must_use]
            pub const fn title(self) -> &'static str {
                match self { $(Self::$scenario => $title),* }
            }

            pub(crate) async fn run(self, context: &mut ScenarioContext<'_>) -> Result<(), Abort> {
                match self { $(Self::$scenario => $run(context).await),* }
            }
        }
    };
}

scenarios! {
    /// A valid write. Rejections in other scenarios are meaningful only if this passes.
    Proper = "proper", "a valid write", versions::proper;
    /// Two conflicting writes from one version. Accepting both loses an update.
    FirstTest = "first-test", "two runs make conflicting edits to the same version", versions::first_test;
    /// A lost update caused by a pause between read and write.
    Paused = "paused", "one run pauses between read and write while another writes", versions::paused;
    /// Concurrent writers, which expose a non-atomic check and write.
    Race = "race", "concurrent writers start from the same version", versions::race;
    /// A blind write, which must be rejected.
    Unconditional = "unconditional", "a write without a version precondition", versions::unconditional;
    /// A retry that could overwrite another run's change.
    LostAnswer = "lost-answer", "a write is retried after a lost response and a competing write", retries::lost_response;
    /// Retries that overlap the original request.
    Copies = "copies", "concurrent duplicates with the same idempotency key", retries::copies;
    /// An agent that restarts as a new run.
    Restart = "restart", "the agent crashes after sending and a new run retries the write", retries::restart;
    /// An idempotency key reused for a different command.
    Altered = "altered", "an idempotency key is reused with a different payload", retries::altered;
    /// A write without an idempotency key, which cannot be retried safely.
    NoKey = "no-key", "a write without an Idempotency-Key", retries::no_key;
    /// A former lease holder that writes with a stale fencing token.
    StaleFence = "stale-fence", "a former holder writes with a stale fence and the current version", authority::stale_fence;
    /// A valid grant for a different resource.
    OtherScope = "other-scope", "a grant for another resource", authority::other_scope;
    /// A write without a grant, which exposes advisory-only locking.
    NoGrant = "no-grant", "a write without a grant", authority::no_grant;
    /// An approval for a different operation.
    OtherApproval = "other-approval", "an approval for another operation", authority::other_approval;
    /// A service crash between claiming an operation and responding.
    WorkerKilled = "worker-killed", "the worker is killed after accepting the write", crash::worker_killed;
    /// A dry run, which must not write.
    Preview = "preview", "a write with Ringfence-Preview: true", authority::preview;
    /// Concurrent writers that create one resource.
    CreateRace = "create-race", "concurrent writers create the same resource", versions::create_race;
    /// An idempotency key reused with another query, header or member.
    Variant = "variant", "an idempotency key is reused with another query, header or member", retries::variants;
    /// A handler that fails after the guard has admitted its write.
    Fault = "fault", "the handler fails after the write was admitted", faults::faults;
    /// A revoked lease without a successor, which only the fences stream reveals to the service.
    Revoked = "revoked", "a holder writes after its lease was revoked, with no successor", revocation::revoked;
    /// A lost update of a person or a task, whose edit may leave the version as it was.
    OutsideEdit = "outside-edit", "a writer without a grant edits between a run's read and its write", versions::outside_edit;
}

impl Scenario {
    /// The minimal check: a valid write, then two conflicting writes.
    pub const GATE: &'static [Self] = &[Self::Proper, Self::FirstTest];

    /// Returns the reason this scenario does not apply to `write`, if any.
    pub(crate) fn skip_reason(self, write: &Write, routes: &Routes) -> Option<&'static str> {
        if self == Self::Variant && write.variants.is_empty() {
            return Some("list the other inputs that change this write's effect in `variants`");
        }
        if self == Self::Fault && write.faults.is_empty() {
            return Some("list the requests that make this write's handler fail in `faults`");
        }
        if self == Self::OutsideEdit && routes.outside_edit.is_none() {
            return Some("name a command that edits the resource without a grant in `outside_edit`");
        }
        if self == Self::Revoked && routes.follows_revocations == Some(false) {
            return Some("the service does not follow the fences stream (`follows_revocations: false`)");
        }
        if self == Self::CreateRace && !(routes.has_own_resources() && routes.is_created_by(write)) {
            return Some("this write does not create a new resource");
        }
        let of_versions = matches!(
            self,
            Self::FirstTest
                | Self::Paused
                | Self::Race
                | Self::CreateRace
                | Self::Unconditional
                | Self::OutsideEdit
        );
        if of_versions && write.expect == Expect::None {
            return Some("this write takes no version (`expect: none`)");
        }
        let of_values = matches!(self, Self::FirstTest | Self::Race | Self::CreateRace | Self::Altered);
        (of_values && !write.varies())
            .then_some("the body has no placeholder that distinguishes one write from another")
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Scenario {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.iter().copied().find(|scenario| scenario.as_str() == text);
        found.ok_or_else(|| {
            let known: Vec<&str> = Self::ALL.iter().map(|scenario| scenario.as_str()).collect();
            format!("unknown scenario; expected one of: {}", known.join(", "))
        })
    }
}

impl Serialize for Scenario {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}
