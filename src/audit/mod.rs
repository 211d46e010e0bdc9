//! The audit journal of a node: what was asked for and what came of it, in a chain that can't be edited unnoticed.
//!
//! In reading order: `record` (what an entry of the log is worth recording), `journal` and `writer` (the thread that
//! writes), `open` (what it writes to), `point` (where a restart goes on), `view` and `search` (who reads), `heads` (what the leader
//! signs), `export`, `archive` (operations that are over: a journal of its own, written and fetched in the same way). Chain, seals and the offline verification are
//! `ringfence-audit`'s.
//!
//! It is written from the log: every node applies the same entries and writes the same bytes. So it needs no fsync of its
//! own before anybody is answered; it is durable before the log that made it is cut.
//!
//! **Must not** be read by `apply`, hold a secret or a whole body, or be waited for by a request, unless so much is waiting
//! to be written that memory runs out.
mod archive;
mod error;
mod export;
mod heads;
mod journal;
mod open;
mod point;
mod record;
mod search;
#[cfg(test)]
mod tests;
mod view;
mod writer;

pub(crate) use archive::{Archive, Ended, Wanted};
pub(crate) use error::FindError;
pub use error::OpenError;
pub(crate) use export::Export;
pub(crate) use heads::sign_heads;
pub(crate) use journal::{Journal, Part};
pub use journal::{JournalConfig, Keep};
pub(crate) use point::Point;
pub(crate) use record::{Applied, Came};
pub(crate) use search::{About, Question, Search};
pub(crate) use view::View;
pub(crate) use writer::Start;
