//! JUnit XML output, with one test case per scenario and write.
//!
//! Unclear results are failures, so that CI does not treat them as safe.
use crate::{Report, Verdict};
use std::fmt::Write;

pub(crate) fn write(report: &Report) -> String {
    let failures = report.count(Verdict::Unsafe) + report.count(Verdict::Unclear);
    let (tests, skipped) = (report.outcomes.len(), report.count(Verdict::Skipped));
    let mut xml = format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuite name=\"ringfence collide\" tests=\"{tests}\" \
         failures=\"{failures}\" errors=\"0\" skipped=\"{skipped}\">\n"
    );
    for outcome in &report.outcomes {
        let (class, name) = (escaped(&outcome.write), outcome.scene);
        let summary = escaped(&outcome.summary());
        let inside = match outcome.verdict {
            Verdict::Safe => String::new(),
            Verdict::Skipped => format!("<skipped message=\"{summary}\"/>"),
            Verdict::Unclear | Verdict::Unsafe => {
                let kind = outcome.verdict.as_str();
                format!(
                    "<failure type=\"{kind}\" message=\"{summary}\">{}</failure>",
                    escaped(&outcome.to_string())
                )
            }
        };
        // Writing to a `String` cannot fail.
        writeln!(xml, "  <testcase classname=\"{class}\" name=\"{name}\">{inside}</testcase>").ok();
    }
    xml.push_str("</testsuite>\n");
    xml
}

/// Escapes XML content and attribute values. Characters that XML 1.0 forbids become `?`.
fn escaped(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\n' => escaped.push_str("&#10;"),
            '\u{fffe}' | '\u{ffff}' => escaped.push('?'),
            other if other.is_control() && other != '\t' => escaped.push('?'),
            other => escaped.push(other),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_markup_and_control_characters() {
        assert_eq!(escaped("a<b & \"c\"\n]]>\u{1}\t"), "a&lt;b &amp; &quot;c&quot;&#10;]]&gt;?\t");
    }
}
