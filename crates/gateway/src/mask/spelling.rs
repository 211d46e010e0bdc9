//! The ways to spell one character: literally, percent-encoded, as a JSON escape or as an HTML reference.
//!
//! The characters of an escape may be escaped once more, as in a URL inside a URL or JSON inside JSON.
use std::cell::Cell;

/// The bytes that can start a spelling other than the literal one.
pub(super) const INTRODUCERS: [u8; 4] = *b"%\\&+";
/// The longest name of an HTML character reference, which also limits leading zeros.
const MAX_REFERENCE_BYTES: usize = 32;

/// Returns every byte that can be part of an escape.
pub(super) fn alphabet() -> impl Iterator<Item = u8> {
    (0..=u8::MAX).filter(u8::is_ascii_alphanumeric).chain(INTRODUCERS).chain(*b"\"'/#;")
}

/// The meaning of a spelling.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Byte(u8),
    Char(char),
    /// A named HTML reference such as `&sol;`. It matches any character other than an ASCII letter or digit.
    Symbol,
}

/// The possible readings of one position, each with the position after it.
pub(super) type Readings = [Option<(Unit, usize)>; 3];

pub(super) struct Input<'a> {
    pub(super) bytes: &'a [u8],
    exhausted: Cell<bool>,
}

impl<'a> Input<'a> {
    pub(super) const fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, exhausted: Cell::new(false) }
    }

    /// Whether a read went past the end, so that more input could change its result.
    pub(super) const fn was_exhausted(&self) -> bool {
        self.exhausted.get()
    }

    fn byte(&self, at: usize) -> Option<u8> {
        let byte = self.bytes.get(at).copied();
        self.exhausted.set(self.exhausted.get() || byte.is_none());
        byte
    }

    pub(super) fn readings(&self, at: usize) -> Readings {
        let Some(byte) = self.byte(at) else { return [None; 3] };
        let literal = Some((Unit::Byte(byte), at + 1));
        if !INTRODUCERS.contains(&byte) {
            return [literal, None, None];
        }
        let [once, twice] = [false, true].map(|is_nested| Cursor { input: self, at, is_nested }.escape());
        [literal, once, twice.filter(|_| twice != once)]
    }
}

struct Cursor<'a> {
    input: &'a Input<'a>,
    at: usize,
    /// Whether the characters of the escape are themselves unescaped first.
    is_nested: bool,
}

impl Cursor<'_> {
    fn next(&mut self) -> Option<u8> {
        let byte = self.input.byte(self.at)?;
        let escaped = self.is_nested.then(|| Cursor { is_nested: false, ..*self }.escape()).flatten();
        let (byte, end) = match escaped {
            Some((Unit::Byte(byte), end)) => (byte, end),
            Some((Unit::Char(character), end)) if character.is_ascii() => (character as u8, end),
            Some((Unit::Char(_) | Unit::Symbol, _)) | None => (byte, self.at + 1),
        };
        self.at = end;
        Some(byte)
    }

    fn hex(&mut self, digits: usize) -> Option<u32> {
        (0..digits).try_fold(0, |number, _| Some(number * 16 + char::from(self.next()?).to_digit(16)?))
    }

    fn escape(mut self) -> Option<(Unit, usize)> {
        let unit = match self.next()? {
            b'+' => Unit::Byte(b' '),
            b'%' => Unit::Byte(self.hex(2)?.try_into().ok()?),
            b'\\' => Unit::Char(self.json_escape()?),
            b'&' => self.html_reference()?,
            _ => return None,
        };
        Some((unit, self.at))
    }

    fn json_escape(&mut self) -> Option<char> {
        Some(match self.next()? {
            b'u' => {
                let first = u16::try_from(self.hex(4)?).ok()?;
                if let Some(character) = char::from_u32(first.into()) {
                    return Some(character);
                }
                self.next()
                    .filter(|byte| *byte == b'\\')
                    .and_then(|_| self.next())
                    .filter(|byte| *byte == b'u')?;
                char::decode_utf16([first, self.hex(4)?.try_into().ok()?]).next()?.ok()?
            }
            b'b' => '\u{8}',
            b'f' => '\u{c}',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            byte @ (b'"' | b'\\' | b'/' | b'\'') => byte.into(),
            _ => return None,
        })
    }

    fn html_reference(&mut self) -> Option<Unit> {
        let mut name = String::new();
        loop {
            match self.next()? {
                b';' if !name.is_empty() => break,
                byte if (byte.is_ascii_alphanumeric() || byte == b'#')
                    && name.len() < MAX_REFERENCE_BYTES =>
                {
                    name.push(byte.into());
                }
                _ => return None,
            }
        }
        let Some(number) = name.strip_prefix('#') else {
            let known = [("amp", b'&'), ("lt", b'<'), ("gt", b'>'), ("quot", b'"'), ("apos", b'\'')];
            let found = known.into_iter().find(|(known, _)| *known == name);
            return Some(found.map_or(Unit::Symbol, |(_, byte)| Unit::Byte(byte)));
        };
        let (digits, radix) = number.strip_prefix(['x', 'X']).map_or((number, 10), |digits| (digits, 16));
        char::from_u32(u32::from_str_radix(digits, radix).ok()?).map(Unit::Char)
    }
}
