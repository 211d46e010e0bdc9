//! The collision kit: a black-box conformance test for guarded HTTP services.
//!
//! The kit reproduces concurrency failures, such as a pause between read and write, a lost response, a stale
//! fencing token or a missing grant, using real grants from a running cluster. It checks both the responses
//! and the resulting state of the resource. A short YAML file describes the service's [`Routes`]. The kit
//! does not depend on the guard crate, so that it cannot share the guard's bugs.
//!
//! ```no_run
//! use ringfence_client::Client;
//! use ringfence_collide::{Kit, Routes, Scenario, Target};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let cluster = Client::new(["http://127.0.0.1:7101"], &std::env::var("RINGFENCE_TOKEN")?)?; // orchestrator role
//! let target: Target = "http://127.0.0.1:8080".parse()?;
//! let routes: Routes = std::fs::read_to_string("examples/collide/notification-policy.yaml")?.parse()?;
//!
//! let kit = Kit::new(cluster, target, routes);
//! let report = kit.run(Scenario::ALL, |_| {}).await?;
//! assert!(report.is_safe(), "{report}");
//! # Ok(())
//! # }
//! ```
//!
//! A scenario is *safe* only if the protection was observed: a rejection with the expected code, and an
//! unchanged resource. A scenario that cannot run is *skipped*, with the reason. A rejection for an
//! unexpected reason is *unclear*.
//!
//! [`Adoption`] reads a service's published metadata to list the writes that are not yet guarded.
mod adoption;
mod context;
mod draft;
mod findings;
mod junit;
mod kit;
mod report;
mod routes;
mod scenario;
mod transcript;
mod variation;
mod wire;

pub use adoption::{Adoption, AdoptionError, CoverageStatus, PublishedWrite};
pub use kit::Kit;
pub use report::{Finding, Outcome, Report, Verdict};
pub use routes::{Expect, Read, Routes, RoutesError, ServerId, VersionAt, Worker, Write};
pub use scenario::Scenario;
pub use transcript::{RecordedExchange, RecordedResponse};
pub use variation::Variation;
pub use wire::{Target, TargetError};
