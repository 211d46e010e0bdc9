//! Text files: size limits, encodings and paths.
use encoding_rs::UTF_8;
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
/// As [`read_text`], except that the comments around the PEM blocks may be in any encoding.
pub fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    let bytes = read_bytes(File::open(path)?, MAX_CONFIG_BYTES)?;
    let (text, ..) = UTF_8.decode(&bytes);
    // A parser would skip a block that has such bytes, and use the other ones.
    reject_nul(&text)?;

    // A bundle that was concatenated from several files can have a byte-order mark before each.
    let lines = text
        .split(['\n', '\r'])
        .map(|line| line.trim_matches(|character: char| !character.is_ascii_graphic()))
        .filter(|line| !line.is_empty());
    Ok(lines.flat_map(|line| line.bytes().chain(*b"\n")).collect())
}

/// Reads UTF-8, or UTF-16 with a byte-order mark. The mark is removed.
///
/// # Errors
/// If reading fails, the input exceeds `max_bytes`, or it has another encoding.
pub fn read_text(reader: impl Read, max_bytes: u64) -> io::Result<String> {
    let bytes = read_bytes(reader, max_bytes)?;
    let (text, encoding, is_malformed) = UTF_8.decode(&bytes);
    if is_malformed {
        let line = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default().split('\n').count();
        return Err(invalid(format!("line {line} is not valid {}; save the file as UTF-8", encoding.name())));
    }

    // A YAML parser would take the first NUL for the end of the file.
    reject_nul(&text)?;
    Ok(text.into_owned())
}

fn reject_nul(text: &str) -> io::Result<()> {
    if text.contains('\0') {
        return Err(invalid("the file contains NUL bytes; save it as UTF-8 text".to_owned()));
    }
    Ok(())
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

fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// Resolves a path against `base`. Expands a leading `~` or `$HOME`, which no shell has done in a configuration file or in `--flag=~/path`.
///
/// A path that exists literally below `base` keeps its meaning, because a data directory can have such a name.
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
    }

    #[test]
    fn the_error_for_malformed_text_names_the_cause() {
        for (bytes, cause) in [
            (&b"a\n\xE9"[..], "line 2 is not valid UTF-8"),
            (b"\xFF\xFEa\0b", "line 1 is not valid UTF-16LE"),
            (b"\xFE\xFF\0\n\xD8\0\0a", "line 2 is not valid UTF-16BE"),
            (b"a\0b\0", "NUL bytes"),
        ] {
            let error = read_text(bytes, 9).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }

    fn pem_of(bytes: &[u8]) -> io::Result<Vec<u8>> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, bytes)?;
        read_pem(file.path())
    }

    #[test]
    fn a_pem_file_keeps_every_block_or_is_rejected() {
        for bytes in [
            &b"  a \r\n\r\nb"[..],
            b"\xEF\xBB\xBFa\n\xEF\xBB\xBFb\n",
            b"\xFF\xFEa\0\n\0b\0",
            b"\xFE\xFF\0a\0\n\0b",
            b"a\n\xE9\nb\n",
        ] {
            assert_eq!(pem_of(bytes).unwrap(), b"a\nb\n");
        }
        assert!(pem_of(b"a\n\xFF\xFEb\0").unwrap_err().to_string().contains("NUL bytes"));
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
