//! The search for a [`LookAlike`] in YAML.
//!
//! Unquoted text may have any character, so a no-break space that indents a key is not even an error: it becomes part
//! of the key, which moves to another level. The search therefore also covers documents that parse.
use super::nesting::{Nesting, Place};
use crate::look_alike::{Kind, LookAlike, outside_strings};
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

/// Fields whose text only people read.
const PROSE_FIELDS: [&str; 4] = ["description", "example", "summary", "title"];

pub(super) fn find(text: &str) -> Option<LookAlike> {
    if text.is_ascii() {
        return None;
    }
    let (mut nesting, mut key, mut key_line, mut understood) = (Nesting::default(), "", 0, 0);
    for event in Parser::new_from_str(text) {
        let (event, span) = match event {
            Ok(event) => event,
            Err(error) => return before_error(text, understood, error.marker().line()),
        };
        let place = nesting.advance(&event);
        let (Event::Scalar { style, .. }, Some(range)) = (event, span.byte_range()) else { continue };
        let Some(written) = text.get(range.clone()).filter(|written| !written.is_empty()) else { continue };

        // Unquoted text with several lines can have swallowed the cause of an error.
        let is_plain = matches!(style, ScalarStyle::Plain { .. });
        understood = if is_plain && written.contains('\n') { range.start } else { range.end };

        let (is_key, is_value) = (place == Some(Place::Key), place == Some(Place::Value));
        if is_key {
            (key, key_line) = (written, span.start.line());
        }
        if is_plain
            && !(is_value && PROSE_FIELDS.contains(&key))
            && let Some(offset) = in_plain(written, is_key, is_value && span.start.line() == key_line)
        {
            return LookAlike::at(text, range.start + offset);
        }
    }
    None
}

/// Searches from the offset `start` to the end of the line at which the parser has stopped.
fn before_error(text: &str, start: usize, line: usize) -> Option<LookAlike> {
    let end: usize = text.split_inclusive('\n').take(line).map(str::len).sum();
    let offset = outside_strings(text.get(start..end)?, |character| Kind::of(character).is_some())?;
    LookAlike::at(text, start + offset)
}

/// Returns the offset of a character that stands for syntax in an unquoted scalar. Those inside a sentence do not.
///
/// A scalar that `follows_key` on its line cannot have been meant as a mapping or a list.
fn in_plain(written: &str, is_key: bool, follows_key: bool) -> Option<usize> {
    let is_name = is_key || !written.trim().contains([' ', '\n']);
    let first_word_end = written.find([' ', '\n']).unwrap_or(written.len());
    let is_latin = written.chars().all(|it| it.is_ascii() || Kind::of(it).is_some());
    let is_quote = |it: char| matches!(it, '"' | '\'') || Kind::of(it) == Some(Kind::Quote);

    let stands_for_syntax = |&(offset, character): &(usize, char)| {
        let (before, after) = (&written[..offset], &written[offset + character.len_utf8()..]);
        let can_nest = !follows_key && (is_name || offset < first_word_end);
        match Kind::of(character) {
            Some(Kind::Space) => {
                after.starts_with("# ")
                    || (is_name && (before.is_empty() || after.is_empty()))
                    || (can_nest && (matches!(before, "" | "-") || before.ends_with(':')))
            }
            // Other scripts need joiners and direction marks.
            Some(Kind::Invisible) => is_latin && (is_name || can_nest),
            Some(Kind::Quote) => is_name && before.is_empty() && after.ends_with(is_quote),
            Some(Kind::Dash) => can_nest && before.is_empty() && after.starts_with(char::is_whitespace),
            Some(Kind::FullWidth) => is_latin && can_nest && character == '\u{ff1a}',
            None => false,
        }
    };
    written.char_indices().find(stands_for_syntax).map(|(offset, _)| offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_character_that_stands_for_syntax_is_found() {
        for (before, character, after) in [
            ("rules:\n", '\u{a0}', " - scope: a/b\n"),
            ("rules:\n  - scope: a/b\n   ", '\u{a0}', "deny: true\n"),
            ("rules:\n  - scope:", '\u{a0}', "a/b\n    deny: true\n"),
            ("rules:\n  - scope: a/b\n    deny:", '\u{a0}', "true\n"),
            ("rules:\n  -", '\u{a0}', "scope: a/b\n"),
            ("rules: [{scope: a/b,", '\u{a0}', "deny: true}]"),
            ("# \u{a0}\nscope: \"\u{a0}\"", '\u{a0}', "\n"),
            ("scope: a/b", '\u{a0}', "# a comment\n"),
            ("scope: a/b", '\u{202f}', "\n"),
            ("sco", '\u{200b}', "pe: a/b\n"),
            ("scope: ", '\u{201c}', "a/b\u{201d}\n"),
            ("rules:\n  ", '\u{2013}', " scope: a/b\n"),
            ("deny: true\nscope", '\u{ff1a}', "a/b\n"),
            ("deny: true\n", '\u{feff}', "scope: a/b\n"),
        ] {
            let text = format!("{before}{character}{after}");
            assert_eq!(find(&text), LookAlike::at(&text, before.len()), "{text}");
        }
    }

    #[test]
    fn text_keeps_its_characters() {
        for text in [
            "a: '\u{a0}'  # \u{a0}\n\"\u{a0}\": |\n  \u{a0}x\n",
            "a: Note:\u{a0}it\u{2019}s \u{201c}late\u{201d} \u{2013} sorry\u{a0}!\nb: [10\u{a0}kg, 1\u{2013}2]\n",
            "summary: Delete\u{a0}\n",
            "a: x\u{a0}y\n# \u{a0}\nb: [\n",
        ] {
            assert_eq!(find(text), None, "{text}");
        }
    }
}
