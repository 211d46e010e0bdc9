//! The scenes: each is one way in which agents write over each other, or over themselves.
//!
//! In reading order: `versions` (who read what when), `repeats` (one write sent more than once), `authority` (who may
//! write at all), `crash` (the service's own death).
mod authority;
mod crash;
mod repeats;
mod versions;

use crate::{
    play::{Play, Stop},
    routes::{Expect, Write},
};
use serde::{Serialize, Serializer};
use std::{fmt, str::FromStr};

macro_rules! scenes {
    ($($(#[$doc:meta])* $scene:ident = $name:literal, $title:literal, $play:path;)*) => {
        /// One way in which writes collide.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum Scene {
            $($(#[$doc])* $scene,)*
        }

        impl Scene {
            /// All, in the order in which they are played.
            pub const ALL: &'static [Self] = &[$(Self::$scene),*];

            /// Its name on the command line, in JSON and in JUnit.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$scene => $name),* }
            }

            /// What happens in it.
            #[must_use]
            pub const fn title(self) -> &'static str {
                match self { $(Self::$scene => $title),* }
            }

            pub(crate) async fn play(self, play: &mut Play<'_>) -> Result<(), Stop> {
                match self { $(Self::$scene => $play(play).await),* }
            }
        }
    };
}

scenes! {
    /// Nothing is wrong: were this refused, no refusal would mean anything.
    Proper = "proper", "a write with which everything is right", versions::proper;
    /// The first test of a service: both accepted means that one is lost.
    FirstTest = "first-test", "two runs, one version, incompatible edits", versions::first_test;
    /// The lost update.
    Paused = "paused", "paused between read and write, while another writes", versions::paused;
    /// Check and write in two steps show under load only.
    Race = "race", "many writers at once, all from one version", versions::race;
    /// Nobody may write over what they have not read.
    Unconditional = "unconditional", "a write that says no version", versions::unconditional;
    /// The retry that writes over somebody else.
    LostAnswer = "lost-answer", "the answer is lost, another writes, the write is repeated", repeats::lost_answer;
    /// The retry that doesn't wait.
    Copies = "copies", "copies of one write at once, under one key", repeats::copies;
    /// An agent that comes back as another run.
    Restart = "restart", "the agent dies after sending, and a new run repeats the write", repeats::restart;
    /// A key that is used for something else.
    Altered = "altered", "another payload under a used key", repeats::altered;
    /// A write that could never be repeated safely.
    NoKey = "no-key", "a write without an Idempotency-Key", repeats::no_key;
    /// The holder that wakes up late.
    StaleFence = "stale-fence", "a holder that was overtaken writes with the current version", authority::stale_fence;
    /// A good grant for something else.
    OtherScope = "other-scope", "a grant for another resource", authority::other_scope;
    /// Locking that is advice only.
    NoGrant = "no-grant", "a write without any grant", authority::no_grant;
    /// A yes to something else.
    OtherApproval = "other-approval", "the approval of another operation", authority::other_approval;
    /// The service's own death between claim and answer.
    WorkerKilled = "worker-killed", "the worker is killed after it has taken the write on", crash::worker_killed;
    /// A dry run that writes.
    Preview = "preview", "a write with Ringfence-Preview: true", authority::preview;
}

impl Scene {
    /// The first test, and the proof that it could have gone well.
    pub const GATE: &'static [Self] = &[Self::Proper, Self::FirstTest];

    /// Why it can't be played with a write of this kind.
    pub(crate) fn skipped_for(self, write: &Write) -> Option<&'static str> {
        let of_versions = matches!(self, Self::FirstTest | Self::Paused | Self::Race | Self::Unconditional);
        if of_versions && write.expect == Expect::None {
            return Some("the description says that this write has no use for a version");
        }
        let of_values = matches!(self, Self::FirstTest | Self::Race | Self::Altered);
        (of_values && !write.varies()).then_some("two of these writes can't be told apart")
    }
}

impl fmt::Display for Scene {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Scene {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.iter().copied().find(|scene| scene.as_str() == text);
        found.ok_or_else(|| {
            let known: Vec<&str> = Self::ALL.iter().map(|scene| scene.as_str()).collect();
            format!("there is no such scene; there are {}", known.join(", "))
        })
    }
}

impl Serialize for Scene {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}
