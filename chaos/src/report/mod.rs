//! Renders a run as a single HTML file with a timeline and no scripts.
mod timeline;

use crate::{
    check::{Counts, HistoryIndex, Verdict},
    history::FaultPhase,
};
use std::fmt::{self, Display, Write};

const STYLE: &str = include_str!("style.css");
/// Maximum number of violations listed per checker.
const MAX_LISTED_VIOLATIONS: usize = 20;

/// Text escaped for HTML content and attributes.
struct Escaped<T>(T);

impl<T: Display> Display for Escaped<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for character in self.0.to_string().chars() {
            match character {
                '<' => f.write_str("&lt;")?,
                '>' => f.write_str("&gt;")?,
                '&' => f.write_str("&amp;")?,
                '"' => f.write_str("&quot;")?,
                other => f.write_char(other)?,
            }
        }
        Ok(())
    }
}

/// A timestamp in microseconds, displayed in seconds.
struct Seconds(u64);

impl Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:03}", self.0 / 1_000_000, self.0 / 1000 % 1000)
    }
}

/// Renders the report.
///
/// # Errors
/// Never fails, because writing to a string is infallible.
pub(crate) fn html(facts: &HistoryIndex<'_>, verdicts: &[Verdict]) -> Result<String, fmt::Error> {
    let mut page = String::new();
    let holds = verdicts.iter().all(Verdict::holds);
    let (class, word) = if holds { ("good", "All checks passed") } else { ("bad", "A check failed") };
    write!(
        page,
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><title>ringfence chaos: {word}</title>\
         <meta name=\"viewport\" content=\"width=device-width\"><style>{STYLE}</style><h1 class=\"{class}\">{word}</h1>"
    )?;
    head(&mut page, facts)?;
    page.push_str(&timeline::svg(facts, verdicts)?);
    verdict_table(&mut page, verdicts)?;
    fault_table(&mut page, facts)?;
    Ok(page)
}

fn head(page: &mut String, facts: &HistoryIndex<'_>) -> fmt::Result {
    if let Some(header) = facts.header {
        write!(page, "<p>{} nodes, {}. Seed <b>{}</b>. ", header.nodes, Escaped(&header.bed), header.seed)?;
        if let Some(planted) = &header.planted {
            write!(page, "Injected bug: <b>{}</b>. ", Escaped(planted))?;
        }
        if let Some(percent) = facts.waited_percent {
            write!(page, "CPU pressure: {percent} %. ")?;
        }
        write!(page, "To rerun: <code>{}</code></p>", Escaped(&header.command))?;
    }
    let counts = Counts::of(facts);
    page.push_str("<ul class=\"counts\">");
    for (number, name) in [
        (counts.operations, "operations"),
        (counts.grants, "grants"),
        (counts.refusals, "refusals"),
        (counts.stale_fences, "stale writes rejected"),
        (counts.unknown, "unknown outcomes"),
        (counts.faults, "faults"),
        (counts.leader_changes, "leader changes"),
    ] {
        write!(page, "<li><b>{number}</b> {name}")?;
    }
    page.push_str("</ul>");
    Ok(())
}

fn verdict_table(page: &mut String, verdicts: &[Verdict]) -> fmt::Result {
    page.push_str("<h2>Verdicts</h2><table><tr><th>Checker<th>Guarantee<th>Cases checked<th>Verdict");
    for verdict in verdicts {
        let (class, word) = match (verdict.holds(), verdict.violations.len()) {
            (true, _) => ("good", "holds".to_owned()),
            (false, 0) => ("bad", "not exercised".to_owned()),
            (false, broken) => ("bad", format!("{broken} violations")),
        };
        let Verdict { checker, promise, looked_at, .. } = verdict;
        write!(
            page,
            "<tr><td>{checker}<td>{promise}<td class=\"number\">{looked_at}<td class=\"{class}\">{word}"
        )?;
        for violation in verdict.violations.iter().take(MAX_LISTED_VIOLATIONS) {
            let (at, what) = (Seconds(violation.at_us), Escaped(&violation.what));
            write!(page, "<tr class=\"violation\"><td class=\"number\">{at} s<td colspan=\"3\">{what}")?;
        }
    }
    page.push_str("</table>");
    Ok(())
}

fn fault_table(page: &mut String, facts: &HistoryIndex<'_>) -> fmt::Result {
    page.push_str("<h2>Faults</h2><table><tr><th>Time<th>Fault<th>Phase<th>Details");
    for fault in &facts.faults {
        let phase = match fault.phase {
            FaultPhase::Installed => "installed",
            FaultPhase::Skipped => "skipped",
            FaultPhase::Indeterminate => "indeterminate",
            FaultPhase::Undone => "undone",
        };
        let (at, detail) = (Seconds(fault.at_us), Escaped(fault.detail));
        write!(page, "<tr><td class=\"number\">{at} s<td>{}<td>{phase}<td>{detail}", fault.name)?;
    }
    page.push_str("</table>");
    Ok(())
}
