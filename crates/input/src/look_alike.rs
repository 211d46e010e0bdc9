//! Characters that look like a file's syntax, or like nothing at all, such as a no-break space from a web page.
//!
//! A parser takes one for text, so its own error describes a line that seems to be right, or a later one.
use std::fmt::{self, Display};

/// What a character can be mistaken for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Space,
    Invisible,
    Quote,
    Dash,
    FullWidth,
}

impl Kind {
    pub(crate) const fn of(character: char) -> Option<Self> {
        Some(match character {
            '\u{ad}'
            | '\u{61c}'
            | '\u{180e}'
            | '\u{200b}'..='\u{200f}'
            | '\u{202a}'..='\u{202e}'
            | '\u{2060}'..='\u{2069}'
            | '\u{feff}' => Self::Invisible,
            '\u{ab}' | '\u{bb}' | '\u{2018}'..='\u{201f}' => Self::Quote,
            '\u{2010}'..='\u{2015}' | '\u{2212}' => Self::Dash,
            '\u{ff01}'..='\u{ff5e}' => Self::FullWidth,
            _ if character.is_whitespace() && !character.is_ascii() => Self::Space,
            _ => return None,
        })
    }
}

/// A character that breaks the syntax, and its position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LookAlike {
    /// The line, starting at 1.
    pub line: usize,
    column: usize,
    character: char,
}

impl LookAlike {
    pub(crate) fn at(text: &str, offset: usize) -> Option<Self> {
        let (before, rest) = text.split_at_checked(offset)?;
        Some(Self {
            line: before.split('\n').count(),
            column: before.rsplit('\n').next()?.chars().count() + 1,
            character: rest.chars().next()?,
        })
    }

    /// Finds a character that TOML and JSON allow only in a string or a comment. Call it if the parser has failed.
    #[must_use]
    pub fn in_toml_or_json(text: &str) -> Option<Self> {
        let is_invalid =
            |character: char| character == '`' || !matches!(character, ' '..='~' | '\t' | '\n' | '\r');
        Self::at(text, outside_strings(text, is_invalid)?)
    }

    /// Describes the character, its column and the remedy, without the line.
    #[must_use]
    pub fn problem(&self) -> String {
        let (name, remedy) = match (self.character, Kind::of(self.character)) {
            ('\u{a0}' | '\u{2007}' | '\u{202f}', _) => ("a no-break space", "replace it with a plain space"),
            ('\u{85}' | '\u{2028}' | '\u{2029}', _) => ("a Unicode line break", "end the line with LF"),
            (_, Some(Kind::Space)) => ("a typographic space", "replace it with a plain space"),
            ('\u{200b}', _) => ("a zero-width space", "delete it"),
            ('\u{feff}', _) => ("a byte-order mark", "delete it"),
            (_, Some(Kind::Invisible)) => ("an invisible character", "delete it"),
            (_, Some(Kind::Quote)) => ("a typographic quote", "replace it with a straight one"),
            (_, Some(Kind::Dash)) => ("a typographic dash", "replace it with `-`"),
            (_, Some(Kind::FullWidth)) => ("a full-width character", "retype it in ASCII"),
            ('`', None) => ("a backtick", "remove the Markdown around the file's text"),
            (other, None) if other.is_control() => ("a control character", "delete it"),
            (_, None) => ("a character that is not ASCII", "retype it"),
        };
        let code = u32::from(self.character);
        format!(
            "column {} has {name} (U+{code:04X}); {remedy}, or quote the text that it belongs to",
            self.column
        )
    }
}

impl Display for LookAlike {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.problem())
    }
}

/// Returns the cause of a TOML or JSON parser's `error`: a [`LookAlike`] in the text, or else the error itself.
#[must_use]
pub fn explain(text: &str, error: impl Display) -> String {
    LookAlike::in_toml_or_json(text).map_or_else(|| error.to_string(), |found| found.to_string())
}

/// Returns the offset of the first suspect outside quoted strings and comments.
pub(crate) fn outside_strings(text: &str, is_suspect: fn(char) -> bool) -> Option<usize> {
    let mut offset = 0;
    loop {
        let rest = &text[offset..];
        let line = || rest.split('\n').next().unwrap_or_default();
        offset += match rest.chars().next()? {
            character if is_suspect(character) => return Some(offset),
            '#' => line().len(),
            '"' | '\'' => match string_length(rest) {
                Some(length) => length,
                // A word processor may have replaced only the closing quote.
                None => line().find(|it: char| Kind::of(it) == Some(Kind::Quote)).unwrap_or(line().len()),
            },
            character => character.len_utf8(),
        };
    }
}

/// Returns the length in bytes of the string with which `text` starts, if it is closed.
fn string_length(text: &str) -> Option<usize> {
    let quote = ["\"\"\"", "'''", "\"", "'"].into_iter().find(|quote| text.starts_with(*quote))?;
    let mut is_escaped = false;
    for (offset, character) in text.char_indices().skip(quote.len()) {
        if character == '\n' && quote.len() == 1 {
            return None;
        }
        if !is_escaped && text[offset..].starts_with(quote) {
            return Some(offset + quote.len());
        }
        is_escaped = !is_escaped && character == '\\' && quote.starts_with('"');
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_character_outside_strings_is_named_with_its_position() {
        for (text, expected) in [
            ("a = \"\u{e9}\"\nb =\u{a0}1", "line 2: column 4 has a no-break space (U+00A0)"),
            ("a = \u{201c}x\u{201d}", "line 1: column 5 has a typographic quote (U+201C)"),
            ("a = \"\u{e9}\u{201d}\nb = \"\"", "line 1: column 7 has a typographic quote (U+201D)"),
            ("```toml\na = 1\n```", "line 1: column 1 has a backtick"),
            ("a = 1\n\u{feff}[b]", "line 2: column 1 has a byte-order mark"),
            ("n\u{43e}de = 1", "line 1: column 2 has a character that is not ASCII (U+043E)"),
            ("{\"a\\\\\":\u{200b}1}", "line 1: column 8 has a zero-width space"),
        ] {
            assert!(explain(text, "").starts_with(expected), "{text}: {}", explain(text, ""));
        }
    }

    #[test]
    fn a_character_in_a_string_or_a_comment_is_not_blamed() {
        let text = "# it's\u{a0}\na = \"\\\"\u{a0}\"\nb = ['\\', '\u{a0}']\nc = \"\"\"\n\u{a0}\"\"\"\nd = \"\u{e9}\n";
        assert_eq!(explain(text, "unclosed"), "unclosed");
    }
}
