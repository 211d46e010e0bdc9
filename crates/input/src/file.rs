//! Text files: size limits, encodings and paths.
use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

/// Maximum size of a configuration, key, token or certificate file.
pub const MAX_CONFIG_BYTES: u64 = 1 << 20;
/// Maximum size of a plan, policy, operation, receipt or routes file.
pub const MAX_DOCUMENT_BYTES: u64 = 8 << 20;
/// Maximum size of an OpenAPI document.
pub const MAX_OPENAPI_BYTES: u64 = 16 << 20;

/// Reads a file of at most [`MAX_CONFIG_BYTES`].
///
/// # Errors
/// As [`read_text`].
pub fn read_config(path: impl AsRef<Path>) -> io::Result<String> {
    read_text(File::open(path)?, MAX_CONFIG_BYTES)
}

/// Reads a PEM file, without indentation and blank lines.
///
/// # Errors
/// As [`read_text`].
pub fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = read_bytes(File::open(path)?, MAX_CONFIG_BYTES)?;
    // Comments around the PEM blocks may be in any encoding, and UTF-16 only adds zero bytes to ASCII.
    bytes.retain(|byte| byte.is_ascii() && *byte != 0);
    let lines = bytes
        .split(|byte| matches!(byte, b'\n' | b'\r'))
        .map(<[u8]>::trim_ascii)
        .filter(|line| !line.is_empty());
    Ok(lines.flat_map(|line| line.iter().chain(b"\n")).copied().collect())
}

/// Reads UTF-8, or UTF-16 with a byte-order mark. The mark is removed.
///
/// # Errors
/// If reading fails, the input exceeds `max_bytes`, or it has another encoding.
pub fn read_text(reader: impl Read, max_bytes: u64) -> io::Result<String> {
    let bytes = read_bytes(reader, max_bytes)?;
    let text = match &bytes[..] {
        [0xFF, 0xFE, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xFE, 0xFF, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xEF, 0xBB, 0xBF, rest @ ..] | rest => str::from_utf8(rest).map(str::to_owned).map_err(|error| {
            let line = rest[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
            invalid(format!("line {line} is not valid UTF-8; save the file as UTF-8"))
        }),
    }?;
    // A YAML parser would take the first NUL for the end of the file.
    if text.contains('\0') {
        return Err(invalid("the file contains NUL bytes; save it as UTF-8 text".to_owned()));
    }
    Ok(text)
}

fn read_bytes(reader: impl Read, max_bytes: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if reader.take(max_bytes + 1).read_to_end(&mut bytes)? as u64 > max_bytes {
        return Err(invalid(format!(
            "the file exceeds the limit of {} MiB; check the path, or make the file smaller",
            max_bytes >> 20
        )));
    }
    Ok(bytes)
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> io::Result<String> {
    let (pairs, rest) = bytes.as_chunks();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    text.ok()
        .filter(|_| rest.is_empty())
        .ok_or_else(|| invalid("the file is not valid UTF-16; save it as UTF-8".to_owned()))
}

fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// Resolves a path against `base`. Expands a leading `~` or `$HOME`, which no shell has done in a configuration file or in `--flag=~/path`.
///
/// A path that exists literally below `base` keeps its meaning: 0.1.0 created such data directories.
///
/// # Errors
/// If the path contains another unexpanded variable.
pub fn resolve(base: &Path, path: &Path) -> io::Result<PathBuf> {
    let literal = base.join(path);
    if literal.exists() {
        return Ok(literal);
    }
    let below_home = ["~", "$HOME", "${HOME}"].iter().find_map(|home| path.strip_prefix(home).ok());
    let text = below_home.unwrap_or(path).to_string_lossy();
    if text.starts_with('$') || ["/$", "${", "{{"].iter().any(|marker| text.contains(marker)) {
        return Err(invalid(format!(
            "`{}` contains an unexpanded variable; write the path itself",
            path.display()
        )));
    }
    Ok(below_home.zip(std::env::home_dir()).map_or(literal, |(rest, home)| home.join(rest)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_marks_select_the_encoding() {
        for bytes in [&b"a"[..], b"\xEF\xBB\xBFa", b"\xFF\xFEa\0", b"\xFE\xFF\0a"] {
            assert_eq!(read_text(bytes, 9).unwrap(), "a");
        }
        assert!(read_text(&b"a\n\xE9"[..], 9).unwrap_err().to_string().contains("line 2"));
    }

    #[test]
    fn variables_never_become_directory_names() {
        let resolve = |path| resolve(Path::new("/none"), Path::new(path));
        assert_eq!(resolve("${HOME}/a").unwrap(), resolve("~/a").unwrap());
        assert!(resolve("/var/$NAME/a").is_err());
    }

    #[test]
    fn endless_input_is_rejected() {
        assert!(read_text(io::repeat(b' '), MAX_CONFIG_BYTES).unwrap_err().to_string().contains("1 MiB"));
    }
}
