//! Request bodies, identified by their content rather than their formatting.
use super::{
    digest::{Digester, Digests},
    json, multipart, names,
};
use crate::{
    config::MAX_PARSED_BYTES,
    spool::{Payload, Spooled},
    syntax::encoding::sha256,
};
use bytes::Bytes;
use ringfence_protocol::{ErrorCode, Problem, api::Json, json::value_from_slice};
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};

/// Two different numbers with more digits than this can parse to the same double.
const EXACT_DIGITS: usize = 15;
/// Charsets that read ASCII as UTF-8 does. Java's HTTP clients label forms with the first.
const ASCII_SUPERSETS: [&str; 4] = ["iso-8859-1", "latin1", "us-ascii", "windows-1252"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Json,
    Form,
    /// Any other body, or none.
    Opaque,
}

/// A body as it was received.
pub(crate) struct Upload {
    pub(crate) payload: Payload,
    /// Set if they were computed on arrival.
    pub(crate) digests: Option<Digests>,
    /// The first bytes, if the body is on disk.
    pub(crate) start: Bytes,
}

impl Upload {
    /// Returns the bytes that are in memory, and whether they are the whole body.
    pub(crate) fn start(&self) -> (&Bytes, bool) {
        match &self.payload {
            Payload::Memory(bytes) => (bytes, true),
            Payload::Disk(_) => (&self.start, false),
        }
    }
}

#[derive(Clone)]
pub(crate) struct Body {
    /// Empty if the body is on disk.
    pub(crate) bytes: Bytes,
    pub(crate) spooled: Option<Spooled>,
    /// Set for HTTP in transparent mode.
    pub(crate) digests: Option<Digests>,
    /// The reason that the fields cannot be read. Transparent mode reports it only if a route needs them.
    unreadable: Option<Box<Problem>>,
    pub(crate) format: Format,
    pub(super) content_type: String,
    /// The members of a JSON or form body, otherwise null. Its numbers may be rounded.
    pub(crate) fields: Value,
    /// Whether different values always differ in `fields`.
    pub(crate) is_exact: bool,
    /// Whether to read the body for the legacy form of a claim, which only `upgrade` builds.
    pub(crate) is_legacy: bool,
    /// The body's share of the fingerprint, unless `parts_digest` replaces it.
    digest: String,
    /// The digest of the parts of a multipart body, and in transparent mode of any opaque body.
    pub(super) parts_digest: Option<String>,
}

/// Returns the value of every parameter that a server could take for the charset, such as `charset*0`.
fn charsets(content_type: &str) -> impl Iterator<Item = String> {
    content_type.split([';', ',']).filter_map(|parameter| {
        let (name, value) = parameter.split_once('=')?;
        let value = value.trim().trim_matches('"').to_ascii_lowercase();
        name.trim().to_ascii_lowercase().starts_with("charset").then_some(value)
    })
}

fn is_utf8_label(charset: &str) -> bool {
    matches!(charset, "utf-8" | "utf8")
}

/// Whether a content type names no charset other than UTF-8.
pub(super) fn is_utf8(content_type: &str) -> bool {
    charsets(content_type).all(|charset| is_utf8_label(&charset))
}

/// Whether the upstream decodes the bytes to the same text as the gateway.
fn reads_as_utf8(content_type: &str, bytes: &[u8], format: Format) -> bool {
    let is_ascii = || match format {
        Format::Form => percent_encoding::percent_decode(bytes).all(|byte| byte.is_ascii()),
        Format::Json | Format::Opaque => bytes.is_ascii(),
    };
    charsets(content_type)
        .all(|charset| is_utf8_label(&charset) || (ASCII_SUPERSETS.contains(&&*charset) && is_ascii()))
}

fn media_type(content_type: &str) -> String {
    content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

fn has_float(value: &Value) -> bool {
    value.is_f64()
        || value
            .as_array()
            .into_iter()
            .flatten()
            .chain(value.as_object().into_iter().flat_map(Map::values))
            .any(has_float)
}

impl Body {
    pub(super) fn parse(content_type: &str, bytes: Bytes) -> Result<Self, Problem> {
        let media_type = media_type(content_type);
        let format =
            if !bytes.is_empty() && (media_type == "application/json" || media_type.ends_with("+json")) {
                Format::Json
            // curl labels any `-d` body as a form, and some upstreams parse it as JSON anyway.
            } else if media_type == "application/x-www-form-urlencoded"
                && !matches!(bytes.trim_ascii_start().first(), None | Some(b'{' | b'['))
            {
                Format::Form
            } else {
                Format::Opaque
            };
        if format != Format::Opaque && !reads_as_utf8(content_type, &bytes, format) {
            return Err(Problem::new(
                ErrorCode::UnsupportedMediaType,
                "the charset in Content-Type is not UTF-8; send JSON and forms in UTF-8",
            ));
        }
        let (fields, is_exact) = match format {
            Format::Json => {
                let fields = value_from_slice(&bytes)?;
                let is_exact = !has_float(&fields)
                    || bytes
                        .split(|byte| !byte.is_ascii_digit() && *byte != b'.')
                        .all(|digits| digits.len() <= EXACT_DIGITS);
                (fields, is_exact)
            }
            Format::Form => form(&bytes),
            Format::Opaque => (Value::Null, false),
        };
        let digest = match (bytes.is_empty(), is_exact) {
            (true, _) => Sha256::new(),
            (false, true) => Sha256::new_with_prefix(format!("content {media_type}\n"))
                .chain_update(Json::from(&fields).as_str()),
            (false, false) => Sha256::new_with_prefix(format!("bytes {content_type}\n")).chain_update(&bytes),
        };
        let parts_digest = multipart::sections(content_type, &bytes).map(|sections| {
            let hash = Sha256::new_with_prefix("multipart\n");
            hex::encode(
                sections
                    .iter()
                    .fold(hash, |hash, section| hash.chain_update(Sha256::digest(section)))
                    .finalize(),
            )
        });
        Ok(Self {
            parts_digest,
            spooled: None,
            digests: None,
            unreadable: None,
            bytes,
            format,
            content_type: content_type.to_owned(),
            fields,
            is_exact,
            is_legacy: false,
            digest: hex::encode(digest.finalize()),
        })
    }

    /// Accepts any body. One that is too large or not what its type says is opaque.
    pub(super) fn inspect(content_type: &str, upload: Upload) -> Self {
        let (bytes, spooled) = match upload.payload {
            Payload::Memory(bytes) => (bytes, None),
            Payload::Disk(spooled) => (Bytes::new(), Some(spooled)),
        };
        let digests = upload.digests.unwrap_or_else(|| {
            let mut digester = Digester::new(content_type);
            digester.update(&bytes);
            digester.finish()
        });
        let parsed = if spooled.is_some() {
            let detail = format!(
                "this route reads fields of the body, which must not exceed {MAX_PARSED_BYTES} bytes"
            );
            Err(Problem::new(ErrorCode::BodyTooLarge, detail))
        } else {
            Self::parse(content_type, bytes.clone())
        };
        let mut body = parsed.unwrap_or_else(|problem| Self {
            bytes,
            spooled,
            digests: None,
            unreadable: Some(Box::new(problem)),
            format: Format::Opaque,
            content_type: content_type.to_owned(),
            fields: Value::Null,
            is_exact: false,
            is_legacy: false,
            digest: String::new(),
            parts_digest: None,
        });
        if body.format == Format::Opaque {
            body.parts_digest = Some(digests.content.clone());
        }
        Self { digests: Some(digests), ..body }
    }

    pub(crate) fn payload(&self) -> Payload {
        self.spooled.clone().map_or_else(|| Payload::Memory(self.bytes.clone()), Payload::Disk)
    }

    pub(crate) fn length(&self) -> u64 {
        self.payload().length()
    }

    pub(crate) fn sha256(&self) -> String {
        self.digests.as_ref().map_or_else(|| sha256(&self.bytes), |digests| digests.bytes.clone())
    }

    /// Returns the body's share of the fingerprint.
    pub(super) fn digest(&self) -> &str {
        self.parts_digest.as_deref().filter(|_| !self.is_legacy).unwrap_or(&self.digest)
    }

    /// Whether `is_legacy` can make a difference.
    pub(crate) fn has_legacy_reading(&self) -> bool {
        self.parts_digest.is_some() || has_float(&self.fields)
    }

    /// Returns the body if it is text that the upstream reads as UTF-8.
    pub(crate) fn text(&self) -> Option<&str> {
        let text =
            str::from_utf8(&self.bytes).ok().filter(|text| !text.contains('\0') && self.spooled.is_none())?;
        reads_as_utf8(&self.content_type, &self.bytes, self.format).then_some(text)
    }

    /// Returns the content type without the differences that cannot change the meaning.
    pub(super) fn normalized_type(&self) -> String {
        let parameters = self.content_type.split(';').skip(1).map(str::trim);
        let is_implied = |parameter: &str| {
            self.parts_digest.is_some()
                || (self.format != Format::Opaque && charsets(parameter).next().is_some())
        };
        let parameters = parameters.filter(|parameter| !parameter.is_empty() && !is_implied(parameter));
        parameters.fold(media_type(&self.content_type), |text, parameter| format!("{text};{parameter}"))
    }

    /// Returns a field that a decision depends on. In a form, `/a/b` also finds `a[b]`.
    pub(super) fn field(&self, pointer: &str) -> Result<Option<&Value>, Problem> {
        if let Some(problem) = &self.unreadable {
            return Err((**problem).clone());
        }
        if self.fields.is_null() && !self.bytes.is_empty() {
            return Err(Problem::new(
                ErrorCode::UnsupportedMediaType,
                "this route reads fields of the body; send JSON or a form, with its Content-Type",
            ));
        }
        let mut path = names::of_pointer(pointer);
        if self.format == Format::Form && self.fields.pointer(pointer).is_none() {
            path = vec![names::to_form_field(&path)];
        }
        // An upstream that ignores case could let `Amount` override the `amount` that was approved.
        for (depth, name) in path.iter().enumerate() {
            let parent = self.fields.pointer(&names::to_pointer(&path[..depth]));
            let mut members = parent.and_then(Value::as_object).into_iter().flat_map(Map::keys);
            if let Some(other) =
                members.find(|other| *other != name && names::fold(other) == names::fold(name))
            {
                return Err(Problem::invalid_field(pointer, format!("write `{other}` as `{name}`")));
            }
        }
        Ok(self.fields.pointer(&names::to_pointer(&path)))
    }

    /// Returns a string, number or boolean for a template. Equal numbers give the same text, and no others do.
    pub(super) fn scalar(&self, pointer: &str) -> Result<Option<String>, Problem> {
        let value = self.field(pointer)?;
        Ok(match value.and_then(|value| self.float_text(pointer, value)) {
            Some(text) => json::scalar(text),
            None => value.and_then(scalar),
        })
    }

    /// Returns a value as it was written, if it is a number that `fields` may have changed.
    pub(super) fn float_text(&self, pointer: &str, value: &Value) -> Option<&str> {
        json::find((value.is_f64() && !self.is_legacy).then(|| self.text())??, pointer)
    }
}

/// Returns the fields, and whether they determine the body. The order of repeated names can matter.
fn form(bytes: &[u8]) -> (Value, bool) {
    let (mut fields, mut is_exact) = (Map::new(), !bytes.contains(&b';'));
    for (name, value) in form_urlencoded::parse(bytes) {
        is_exact &= !(name.contains("[]")
            || name.contains(char::REPLACEMENT_CHARACTER)
            || value.contains(char::REPLACEMENT_CHARACTER));
        match fields.get_mut(&*name) {
            Some(Value::Array(values)) => values.push(value.into()),
            Some(first) => *first = [first.take(), value.into()].into(),
            None => drop(fields.insert(name.into(), value.into())),
        }
    }
    (fields.into(), is_exact)
}

/// Returns a string, number or boolean as text.
pub(super) fn scalar(value: &Value) -> Option<String> {
    value
        .as_str()
        .map(str::to_owned)
        .or_else(|| (value.is_number() || value.is_boolean()).then(|| value.to_string()))
}

/// Sets the member at a JSON pointer, creating its parents. Returns `None` if one is not an object.
pub(super) fn insert(root: &mut Value, pointer: &str, value: Value) -> Option<()> {
    *names::of_pointer(pointer).into_iter().try_fold(root, |parent, name| {
        Some(parent.as_object_mut()?.entry(name).or_insert_with(|| Map::new().into()))
    })? = value;
    Some(())
}
