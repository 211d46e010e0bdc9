//! The collision kit: does a service that claims to be guarded refuse what it has to?
//!
//! It plays what agent runs do to each other and to themselves (a pause between read and write, a lost answer, an old
//! fence, no grant at all) against any HTTP service, with real grants of a running cluster, and judges by what the
//! service answers *and* by what is there afterwards. A short YAML describes the service's [`Routes`]; nothing in here
//! knows ringfence's guard, so that a bug there is not mirrored here.
//!
//! ```no_run
//! use ringfence_client::Client;
//! use ringfence_collide::{Kit, Routes, Scene, Target};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let cluster = Client::new(["http://127.0.0.1:7101"], &std::env::var("RINGFENCE_TOKEN")?)?; // an orchestrator's
//! let target: Target = "http://127.0.0.1:8080".parse()?;
//! let routes: Routes = std::fs::read_to_string("examples/collide/notification-policy.yaml")?.parse()?;
//!
//! let kit = Kit::new(cluster, target, routes);
//! let report = kit.play(Scene::ALL, |_| {}).await?;
//! assert!(report.is_safe(), "{report}");
//! # Ok(())
//! # }
//! ```
//!
//! In reading order: [`Routes`] (what to ask the service), `wire` (one connection a request), `draft` (one write, put
//! together), `play` (one scene under way: who acts, with which grants, and what travelled), `judgement` (what was found in
//! it), `scene` (the scenes),
//! `report` (what they came to, for people, programs and CI). [`Adoption`] is about what a service says of itself: which of
//! its writes are not guarded yet.
//!
//! A service is only called safe for what was seen: refusals with the right code, and an unchanged resource. What could
//! not be played is *skipped* and says why; what was refused for another reason than it should is *unclear*.
mod adoption;
mod draft;
mod judgement;
mod junit;
mod kit;
mod play;
mod report;
mod routes;
mod scene;
mod shown;
mod tls;
mod wire;

pub use adoption::{Adoption, AdoptionError, PublishedWrite, Standing};
pub use kit::Kit;
pub use report::{Finding, Outcome, Report, Verdict};
pub use routes::{Expect, Read, Routes, RoutesError, VersionAt, Worker, Write};
pub use scene::Scene;
pub use shown::{Shown, ShownAnswer};
pub use wire::{Target, TargetError};
