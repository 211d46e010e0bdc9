//! The variables of a scenario, and stable names for the values that differ between executions.
use super::arguments::text;
use base64::{Engine, prelude::BASE64_STANDARD};
use flate2::{Compression, write::GzEncoder};
use regex::{Captures, Regex, bytes};
use std::{collections::BTreeMap, fs, io::Write, sync::LazyLock};

static REFERENCE: LazyLock<bytes::Regex> =
    LazyLock::new(|| bytes::Regex::new(r"(?-u)\$\{(\w+)(?::([^}]*))?\}").unwrap());
static GENERATED: LazyLock<Regex> = LazyLock::new(|| {
    let kinds = [
        r"(op|lse|apr|run|tok|req)_[0-9A-Z]{26}",
        r"(rf)-\d+-[0-9a-f]{16}",
        r"(sha256):[0-9a-f]{64}",
        r"(writer)=[0-9a-f]{32}",
        r"(127)\.0\.0\.1:\d+",
        r"\d{4}-\d\d-\d\d(T)\d\d:\d\d:\d\d\.\d{3}Z",
    ];
    Regex::new(&format!("(?-u){}", kinds.join("|"))).unwrap()
});

#[derive(Default)]
pub(super) struct Variables {
    values: BTreeMap<String, Vec<u8>>,
    /// The variable that stands for each generated value in the output.
    aliases: BTreeMap<String, String>,
}

impl Variables {
    pub(super) fn set(&mut self, name: &str, value: impl Into<Vec<u8>>) {
        self.values.insert(name.to_owned(), value.into());
    }

    pub(super) fn alias(&mut self, name: &str, value: &str) {
        self.set(name, value);
        self.aliases.insert(value.to_owned(), name.to_owned());
    }

    /// Replaces each `${…}`. `parameters` are the values of `${1}` and so on.
    pub(super) fn expand(&self, template: &str, parameters: &[Vec<u8>]) -> Vec<u8> {
        let replace = |found: &bytes::Captures<'_>| {
            let (name, argument) = (text(&found[1]), found.get(2).map(|it| text(it.as_bytes())));
            let parameter = name.parse::<usize>().ok().and_then(|number| parameters.get(number - 1));
            let value = parameter.or_else(|| self.values.get(&name)).cloned();
            value.or_else(|| self.compute(&name, &argument?)).unwrap_or_else(|| panic!("`{name}` is not set"))
        };
        REFERENCE.replace_all(template.as_bytes(), replace).into_owned()
    }

    fn compute(&self, function: &str, argument: &str) -> Option<Vec<u8>> {
        match function {
            "hex" => argument.as_bytes().chunks(2).map(|it| u8::from_str_radix(&text(it), 16).ok()).collect(),
            "base64" => BASE64_STANDARD.decode(argument).ok(),
            "file" => Some(self.expand(&fs::read_to_string(super::directory().join(argument)).ok()?, &[])),
            "repeat" => {
                let (count, part) = argument.split_once(':')?;
                Some(
                    part.strip_prefix('$')
                        .and_then(|name| self.values.get(name))
                        .map_or(part.as_bytes(), Vec::as_slice)
                        .repeat(count.parse().ok()?),
                )
            }
            "gzip" => {
                let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
                encoder.write_all(self.values.get(argument)?).ok()?;
                encoder.finish().ok()
            }
            _ => argument.strip_prefix('-').map(Vec::from),
        }
    }

    /// Replaces generated values with variables, which are numbered in the order of their first appearance.
    pub(super) fn abbreviate(&mut self, line: &str) -> String {
        let replace = |found: &Captures<'_>| {
            let (value, [kind]) = found.extract();
            let kind = match kind {
                "T" => return "${time}".to_owned(),
                "lse" => "lease",
                "apr" => "approval",
                "rf" => "version",
                "sha256" => "fingerprint",
                "127" => "address",
                other => other,
            };
            if !self.aliases.contains_key(value) {
                let count = self.aliases.values().filter(|name| name.starts_with(kind)).count();
                self.alias(&format!("{kind}{}", count + 1), value);
            }
            format!("${{{}}}", self.aliases[value])
        };
        GENERATED.replace_all(line.trim_end(), replace).into_owned()
    }
}
