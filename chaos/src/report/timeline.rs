//! SVG timeline with one lane per node, faults in the background and histograms of request outcomes below.
use super::{Escaped, Seconds};
use crate::{
    check::{HistoryIndex, Verdict},
    history::{FaultPhase, Outcome, ProcessState},
};
use std::fmt::{self, Write};

const LEFT: f64 = 110.0;
const WIDTH: f64 = 1100.0;
/// Top margin. Fault labels alternate between two rows, so that those of short faults do not overlap.
const TOP: f64 = 44.0;
const LANE: f64 = 30.0;
const CHART: f64 = 56.0;
/// Number of bars per histogram.
const BARS: usize = 220;

struct Timeline<'f, 'a> {
    facts: &'f HistoryIndex<'a>,
    svg: String,
    y: f64,
}

/// Renders the `<svg>` element and its legend.
pub(super) fn svg(facts: &HistoryIndex<'_>, verdicts: &[Verdict]) -> Result<String, fmt::Error> {
    let mut picture = Timeline { facts, svg: String::new(), y: TOP };
    let charts = TOP + LANE * facts.processes.len() as f64 + 16.0;
    let bottom = charts + 4.0 * (CHART + 12.0);
    picture.faults(bottom)?;
    picture.axis(bottom)?;
    for node in facts.processes.keys() {
        picture.node(*node)?;
    }
    picture.y = charts;
    picture.charts()?;
    for violation in verdicts.iter().flat_map(|verdict| &verdict.violations) {
        let x = picture.x(violation.at_us);
        let what = Escaped(&violation.what);
        write!(
            picture.svg,
            "<line class=\"violation\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"{TOP}\" y2=\"{bottom:.0}\"><title>{what}</title></line>"
        )?;
    }
    let (width, height) = (LEFT + WIDTH + 10.0, bottom + 24.0);
    let label = "Nodes, leaders, faults, grants and rejections over time";
    Ok(format!(
        "<svg viewBox=\"0 0 {width:.0} {height:.0}\" role=\"img\" aria-label=\"{label}\">{}</svg>{LEGEND}",
        picture.svg
    ))
}

const LEGEND: &str = "<p class=\"faint\">Nodes: running (pale blue), leader (dark blue), paused (yellow), down (grey). \
     Background: active faults. Red lines: violations.</p>";

impl Timeline<'_, '_> {
    fn x(&self, at_us: u64) -> f64 {
        LEFT + WIDTH * at_us.min(self.facts.end_us) as f64 / self.facts.end_us.max(1) as f64
    }

    fn bar(
        &mut self,
        class: &str,
        (from_us, to_us): (u64, u64),
        (y, height): (f64, f64),
        title: &str,
    ) -> fmt::Result {
        let (x, end) = (self.x(from_us), self.x(to_us));
        let (width, title) = ((end - x).max(0.6), Escaped(title));
        write!(
            self.svg,
            "<rect class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{height:.1}\"><title>{title}</title></rect>"
        )
    }

    fn text(&mut self, class: &str, x: f64, y: f64, text: &str) -> fmt::Result {
        write!(self.svg, "<text class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\">{}</text>", Escaped(text))
    }

    fn faults(&mut self, bottom: f64) -> fmt::Result {
        let facts = self.facts;
        let installed = facts.faults.iter().filter(|fault| fault.phase == FaultPhase::Installed);
        for (place, fault) in installed.enumerate() {
            let undone = facts
                .faults
                .iter()
                .find(|other| other.number == fault.number && other.phase == FaultPhase::Undone);
            let until = undone.map_or(facts.end_us, |undone| undone.at_us);
            let title = format!(
                "{}: {}, {} s to {} s",
                fault.name,
                fault.detail,
                Seconds(fault.at_us),
                Seconds(until)
            );
            self.bar("fault", (fault.at_us, until), (TOP - 6.0, bottom - TOP + 6.0), &title)?;
            let line = if place % 2 == 0 { 14.0 } else { 30.0 };
            self.text("fault-name", self.x(fault.at_us), line, fault.name)?;
        }
        Ok(())
    }

    fn axis(&mut self, bottom: f64) -> fmt::Result {
        let seconds = self.facts.end_us / 1_000_000;
        let step =
            [1, 2, 5, 10, 30, 60, 300, 600].into_iter().find(|step| seconds / step <= 16).unwrap_or(3600);
        for second in (0..=seconds).filter(|second| second % step == 0) {
            let x = self.x(second * 1_000_000);
            write!(
                self.svg,
                "<line class=\"grid\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"{TOP}\" y2=\"{bottom:.0}\"/>"
            )?;
            self.text("faint", x - 6.0, bottom + 16.0, &format!("{second} s"))?;
        }
        Ok(())
    }

    fn node(&mut self, node: u64) -> fmt::Result {
        let facts = self.facts;
        let (y, height) = (self.y, LANE - 10.0);
        self.text("", 0.0, y + 15.0, &format!("node {node}"))?;
        let changes = &facts.processes[&node];
        for (at, (from, state)) in changes.iter().enumerate() {
            let until = changes.get(at + 1).map_or(facts.end_us, |(at, _)| *at);
            let (class, title) = match state {
                ProcessState::Up => ("up", "runs"),
                ProcessState::Paused => ("paused", "is paused"),
                ProcessState::Down => ("down", "is down"),
                ProcessState::Ended => ("stale", "exited unexpectedly"),
            };
            self.bar(class, (*from, until), (y, height), &format!("node {node} {title}"))?;
        }
        for (at, (from, leader)) in
            facts.leaders.iter().enumerate().filter(|(_, (_, leader))| *leader == node)
        {
            let next = facts.leaders.get(at + 1).map_or(facts.end_us, |(at, _)| *at);
            let stopped = changes.iter().find(|(at, state)| at > from && *state != ProcessState::Up);
            let until = stopped.map_or(next, |(at, _)| next.min(*at));
            self.bar(
                "leads",
                (*from, until),
                (y + 5.0, height - 10.0),
                &format!("node {leader} is the leader"),
            )?;
        }
        self.y += LANE;
        Ok(())
    }

    /// Draws a histogram over time for each kind of outcome.
    fn charts(&mut self) -> fmt::Result {
        let completed = |wanted: fn(&Outcome) -> bool| -> Vec<u64> {
            let operations = self.facts.operations.iter();
            let wanted = operations.filter(|operation| operation.outcome.is_some_and(wanted));
            wanted.map(|operation| operation.completed_us).collect()
        };
        let stale = |outcome: &Outcome| matches!(outcome, Outcome::Refused { code, .. } if code.as_str() == "stale_fence");
        let charts = [
            ("granted", "granted", completed(|outcome| matches!(outcome, Outcome::Held { .. }))),
            ("refused", "refused", completed(|outcome| matches!(outcome, Outcome::Refused { .. }))),
            ("stale", "stale writes", completed(stale)),
            (
                "unknown",
                "unknown, failed",
                completed(|outcome| matches!(outcome, Outcome::Unknown { .. } | Outcome::Failed { .. })),
            ),
        ];
        for (class, name, times) in charts {
            self.chart(class, name, &times)?;
        }
        Ok(())
    }

    fn chart(&mut self, class: &str, name: &str, times: &[u64]) -> fmt::Result {
        let piece = self.facts.end_us / BARS as u64 + 1;
        let mut bars = [0_usize; BARS];
        for at in times {
            let bar = usize::try_from(at / piece).unwrap_or(BARS).min(BARS - 1);
            bars[bar] += 1;
        }
        let most = bars.iter().copied().max().unwrap_or(0).max(1);
        self.text("", 0.0, self.y + CHART / 2.0, name)?;
        self.text("faint", 0.0, self.y + CHART / 2.0 + 15.0, &times.len().to_string())?;
        for (at, count) in bars.into_iter().enumerate().filter(|(_, count)| *count > 0) {
            let from = at as u64 * piece;
            let height = CHART * count as f64 / most as f64;
            let title = format!("{count} {name} in the interval starting at {} s", Seconds(from));
            self.bar(class, (from, from + piece), (self.y + CHART - height, height), &title)?;
        }
        self.y += CHART + 12.0;
        Ok(())
    }
}
