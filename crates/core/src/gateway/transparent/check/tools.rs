//! The check of an MCP write tool for outside changes. Only a read tool can show an object's state, so the gateway
//! repeats the run's own calls of those tools.
use super::verdict::Candidate;
use crate::gateway::state::{bases::Basis, tool_calls::ToolCall};
use alloc::{collections::BTreeMap, string::String, vec::Vec};
use ringfence_protocol::gateway::{MAX_REPEATED_CALLS, MAX_TOOL_RESULTS, ToolResult};

impl Candidate<'_> {
    /// Returns the bases whose calls are repeated.
    ///
    /// A tool's own resource often stands for a whole server, and its further objects for the files that it names. If
    /// the run has read those, its reads of other files do not matter. Otherwise any read may have shown them under
    /// another name.
    pub(super) fn bases_with_calls(&self) -> impl Iterator<Item = &(u16, Basis)> {
        let has_calls = |position| self.bases_at(position).any(|basis| !basis.tool_calls.is_empty());
        let mut further = (0..).take(self.objects.len()).skip(1);
        let first = u16::from(self.objects.len() > 1 && further.all(has_calls));

        let bases = self.bases.iter().filter(|_| self.rules.repeats_reads);
        bases.filter(move |(position, basis)| *position >= first && !basis.tool_calls.is_empty())
    }

    /// Returns the latest calls in the order in which the run made them, because one may have set up the next.
    pub(super) fn calls_to_repeat(&self) -> Vec<String> {
        let mut serials = BTreeMap::<&str, u64>::new();
        for call in self.bases_with_calls().flat_map(|(_, basis)| basis.tool_calls.iter()) {
            let serial = serials.entry(&call.text).or_default();
            *serial = call.serial.max(*serial);
        }
        let mut calls: Vec<_> = serials.into_iter().collect();
        calls.sort_by_key(|(_, serial)| *serial);

        let limit = (MAX_REPEATED_CALLS * self.objects.len().saturating_sub(1).max(1)).min(MAX_TOOL_RESULTS);
        calls[calls.len().saturating_sub(limit)..].iter().map(|(text, _)| (*text).into()).collect()
    }

    pub(super) fn tool_results(&self) -> &[ToolResult] {
        self.inspection.map_or(&[], |inspection| &inspection.tool_results)
    }

    /// Returns the calls of a basis whose result has changed, other than by a write of its run.
    pub(super) fn changed_calls<'b>(&self, basis: &'b Basis) -> impl Iterator<Item = &'b ToolCall> {
        let results = self.tool_results();

        // One call can show several files, and a write advances only the bases of those that it names.
        let is_as_written = move |call: &ToolCall| {
            let written =
                self.bases.iter().map(|(_, it)| it).filter(|it| it.is_written && it.version > basis.version);
            written
                .flat_map(|it| it.tool_calls.iter())
                .any(|it| it.text == call.text && !it.differs_from(results))
        };
        basis.tool_calls.iter().filter(move |call| call.differs_from(results) && !is_as_written(call))
    }
}
