//! The GitHub CLI.
use super::{Exchange, objects::Store, substitute, swap};
use crate::scenarios::{
    arguments::text,
    interleavings::{
        fakes::{
            Object, fresh,
            github::{FIELDS, Issue, selected},
            parts,
        },
        oracle::{
            Limit,
            held_reads::{Effect, Sight, Source},
        },
        recording::Command,
    },
    message::Message,
};
use rand::{RngExt, rngs::StdRng};
use std::slice;

const READ: &str = "gh api repos/Acme/Widgets/issues/1";
const CLOSE: &str = "gh issue close 1";
const REOPEN: &str = "gh issue reopen 1";

impl Store for Issue {
    const READS: &'static [&'static str] = &[READ, "gh issue view 1", "gh issue view 1 --json body"];
    const WRITES: &'static [&'static str] = &[
        CLOSE,
        REOPEN,
        "gh issue edit 1 --body new",
        "gh issue edit 1 --title new",
        "gh issue edit 1 --add-label docs",
        "gh issue edit 1 --remove-label bug",
        "gh issue comment 1 --body new",
        "gh api -X PATCH repos/Acme/Widgets/issues/1 -f body=newer",
        "gh api -X PUT repos/Acme/Widgets/issues/1/labels -f 'labels[]=docs'",
    ];
    const FIELDS: &'static [&'static str] = &FIELDS;

    fn objects(&self) -> &[Object] {
        slice::from_ref(&self.0)
    }

    fn fill(command: &Command, request: &mut Message, random: &mut StdRng) -> bool {
        if command.is_swapped {
            swap(request, ["bug", "docs"]);
        }
        if random.random_ratio(4, 5) {
            substitute(request, ":\"new", &format!(":\"{}", fresh(random)));
        }
        let state = text(&command.last_response.select("/data/repository/issue/state").unwrap_or_default());
        !matches!((command.line, state.as_str()), (CLOSE, "CLOSED") | (REOPEN, "OPEN"))
    }

    fn sight(exchange: &Exchange<'_, Self>, _: usize) -> Option<Sight> {
        if parts(&exchange.request).0 == "GET" {
            return Some(Sight { effect: Effect::Read, source: Source::Object, fields: FIELDS.to_vec() });
        }
        let is_shown = Self::READS.contains(&exchange.command.line);
        let effect = if is_shown { Effect::Uncounted(Limit::SeenInQuery) } else { Effect::Ambiguous };
        Some(Sight { effect, source: Source::Object, fields: selected(&text(&exchange.request.body))? })
    }

    fn read_command(named: &str) -> Option<(&'static str, usize)> {
        named.eq_ignore_ascii_case(READ).then_some((READ, 0))
    }

    fn pinned(_: &Message) -> &'static [&'static str] {
        &[]
    }
}
