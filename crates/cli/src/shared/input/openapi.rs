//! OpenAPI documents, with their references replaced by what they refer to.
//!
//! Only the parts that a command reads are replaced. So a schema can be recursive, and a `$ref` in an example is data.
use super::document::{parse_lenient, read_text};
use crate::shared::failure::Failure;
use percent_encoding::percent_decode_str;
use ringfence_input::file::MAX_OPENAPI_BYTES;
use serde_json::Value;
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    rc::Rc,
};

/// Maximum length of a chain of references.
const MAX_HOPS: usize = 32;
/// Maximum size of all replacements. Many references can share one large target.
const MAX_COPIED_BYTES: usize = 64 << 20;

/// How much of a document a command reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Depth {
    /// The servers, the paths and their operations.
    Operations,
    /// Also the parameters, the responses and the security schemes.
    Details,
}

/// A place in a document at which a reference is followed.
#[derive(Clone, Copy)]
enum Part {
    Document,
    Paths,
    PathItem,
    Operation,
    Components,
    Parameters,
    Responses,
    Response,
    Content,
    /// A parameter or a media type.
    Typed,
    /// A list or a map of leaves.
    Collection,
    Leaf,
}

impl Part {
    fn child(self, key: &str, depth: Depth) -> Option<Self> {
        Some(match (self, key) {
            (Self::Document, "servers") => Self::Collection,
            (Self::Document, "paths") => Self::Paths,
            (Self::Paths, path) if path.starts_with('/') => Self::PathItem,
            (Self::PathItem, "get" | "head" | "options" | "post" | "put" | "patch" | "delete") => {
                Self::Operation
            }
            (Self::Collection, _) | (Self::Operation, "x-ringfence") => Self::Leaf,

            _ if depth == Depth::Operations => return None,
            (Self::Document, "components") => Self::Components,
            (Self::Document, "securityDefinitions")
            | (Self::Components, "securitySchemes")
            | (Self::Document | Self::Operation, "security") => Self::Collection,
            (Self::PathItem | Self::Operation, "parameters") => Self::Parameters,
            (Self::Operation, "responses") => Self::Responses,
            (Self::Responses, status) if !status.starts_with("x-") => Self::Response,
            (Self::Response, "content") => Self::Content,
            (Self::Parameters, _) | (Self::Content, "application/json") => Self::Typed,
            (Self::Typed | Self::Response, "schema") => Self::Leaf,
            _ => return None,
        })
    }
}

/// A parsed file.
struct Source {
    path: PathBuf,
    root: Value,
}

struct Resolver {
    depth: Depth,
    /// The files that were read, by their canonical paths.
    files: BTreeMap<PathBuf, Rc<Source>>,
    read_bytes: u64,
    copied_bytes: usize,
}

/// Reads an OpenAPI document from a file, or from standard input for `-`, and the local files that it refers to.
pub(crate) fn read(path: &Path, depth: Depth) -> Result<Value, Failure> {
    let mut resolver = Resolver { depth, files: BTreeMap::new(), read_bytes: 0, copied_bytes: 0 };
    let source = resolver.parse(path)?;
    resolver.files.extend(path.canonicalize().ok().map(|canonical| (canonical, Rc::clone(&source))));

    let mut document = source.root.clone();
    resolver.replace(&mut document, &source, Part::Document, 0)?;
    Ok(document)
}

fn reference_in(value: &Value) -> Option<&str> {
    value.get("$ref")?.as_str()
}

impl Resolver {
    fn parse(&mut self, path: &Path) -> Result<Rc<Source>, Failure> {
        let text = read_text(path, MAX_OPENAPI_BYTES)?;
        self.read_bytes += text.len() as u64;
        if self.read_bytes > MAX_OPENAPI_BYTES {
            let limit_mib = MAX_OPENAPI_BYTES >> 20;
            return Err(Failure::Local(format!(
                "the document's files together exceed the limit of {limit_mib} MiB; remove the paths that you do not need"
            )));
        }
        Ok(Rc::new(Source { path: path.to_owned(), root: parse_lenient(path, &text)? }))
    }

    /// Replaces the references in a value of `source`. `hops` references have led to that value.
    fn replace(
        &mut self,
        value: &mut Value,
        source: &Rc<Source>,
        part: Part,
        hops: usize,
    ) -> Result<(), Failure> {
        let children: Vec<(&str, &mut Value)> = match &mut *value {
            Value::Object(members) => {
                members.iter_mut().map(|(key, member)| (key.as_str(), member)).collect()
            }
            Value::Array(items) => items.iter_mut().map(|item| ("", item)).collect(),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Vec::new(),
        };
        for (key, child) in children {
            if let Some(inner) = part.child(key, self.depth) {
                self.replace(child, source, inner, 0)?;
            }
        }

        let Some(reference) = reference_in(value) else { return Ok(()) };
        let (origin, mut target) = self.look_up(source, reference, hops).map_err(|cause| {
            Failure::Local(format!(
                "{}: cannot follow the reference `{reference}`: {cause}",
                source.path.display()
            ))
        })?;
        self.replace(&mut target, &origin, part, hops + 1)?;

        // A path item can have further operations beside its reference.
        if let (Value::Object(own), Value::Object(members)) = (value.take(), &mut target) {
            members.extend(own.into_iter().filter(|(key, _)| key != "$ref"));
        }
        *value = target;
        Ok(())
    }

    /// Returns a copy of a reference's target, and the file that has it.
    fn look_up(
        &mut self,
        from: &Rc<Source>,
        reference: &str,
        hops: usize,
    ) -> Result<(Rc<Source>, Value), String> {
        if hops >= MAX_HOPS {
            return Err(format!(
                "the references form a cycle, or a chain of more than {MAX_HOPS}; refer to a definition"
            ));
        }
        let (location, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        let source = if location.is_empty() { Rc::clone(from) } else { self.open(from, location)? };
        let find = |pointer: &str| source.root.pointer(&percent_decode_str(pointer).decode_utf8_lossy());

        if let Some(target) = find(fragment) {
            self.copied_bytes += target.to_string().len();
            if self.copied_bytes > MAX_COPIED_BYTES {
                let limit_mib = MAX_COPIED_BYTES >> 20;
                return Err(format!(
                    "the references expand to more than {limit_mib} MiB; remove the paths that you do not need"
                ));
            }
            return Ok((Rc::clone(&source), target.clone()));
        }

        // The pointer can lead through another reference, as when all of `components` is in a file of its own.
        for (end, _) in fragment.rmatch_indices('/') {
            if let Some(next) = find(&fragment[..end]).and_then(reference_in) {
                let separator = if next.contains('#') { "" } else { "#" };
                return self.look_up(&source, &format!("{next}{separator}{}", &fragment[end..]), hops + 1);
            }
        }
        Err(format!("{} has nothing at `#{fragment}`; correct the JSON pointer", source.path.display()))
    }

    fn open(&mut self, from: &Source, location: &str) -> Result<Rc<Source>, String> {
        let has_scheme = location.split('/').next().is_some_and(|first| first.contains(':'));
        if has_scheme || location.starts_with("//") {
            return Err(
                "URLs are not fetched; save that document as a file, and refer to its path".to_owned()
            );
        }
        // A piped document may come from a server, which must not choose the local files that are read.
        let is_stream = ["-", "/dev/stdin", "/dev/fd"].iter().any(|name| from.path.starts_with(name));
        if is_stream || !from.path.is_file() {
            return Err(
                "a document from standard input or a pipe cannot refer to files; pass the path of its file"
                    .to_owned(),
            );
        }

        let real = |path: &Path| path.canonicalize().map_err(|error| format!("{}: {error}", path.display()));
        let mut path = real(&from.path)?;
        path.pop();
        path.push(&*percent_decode_str(location).decode_utf8_lossy());
        let canonical = real(&path)?;
        if let Some(source) = self.files.get(&canonical) {
            return Ok(Rc::clone(source));
        }
        // Opening a pipe or a device could block.
        if !canonical.is_file() {
            return Err(format!("{} is not a regular file; refer to a YAML or JSON file", path.display()));
        }

        let source = self.parse(&canonical).map_err(|error| error.to_string())?;
        self.files.insert(canonical, Rc::clone(&source));
        Ok(source)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Reads the first of the files.
    fn resolved(files: &[(&str, &str)], depth: Depth) -> Result<Value, String> {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("paths")).unwrap();
        for (name, text) in files {
            std::fs::write(directory.path().join(name), text).unwrap();
        }
        read(&directory.path().join(files[0].0), depth).map_err(|error| error.to_string())
    }

    #[test]
    fn a_reference_is_relative_to_its_own_file() {
        let files = [
            (
                "api.yaml",
                "components: {$ref: parts.json}\npaths: {/a: {$ref: 'paths/all%20paths.yaml#/~1a', get: {}}}",
            ),
            (
                "paths/all paths.yaml",
                "/a: {put: {$ref: '#/put'}}\nput: {parameters: [$ref: '../api.yaml#/components/id']}",
            ),
            (
                "parts.json",
                r##"{"id": {"schema": {"$ref": "#/list"}}, "list": {"items": {"$ref": "#/list"}}}"##,
            ),
        ];
        let parameter = json!({"schema": {"items": {"$ref": "#/list"}}});
        assert_eq!(
            resolved(&files, Depth::Details).unwrap()["paths"],
            json!({"/a": {"get": {}, "put": {"parameters": [parameter]}}})
        );
    }

    #[test]
    fn a_reference_that_cannot_be_followed_is_named() {
        for (reference, cause) in [
            ("https://api.test/a.yaml", "not fetched"),
            ("//api.test/a.yaml", "not fetched"),
            ("missing.yaml", "No such file"),
            ("paths", "not a regular file"),
            ("#/missing", "nothing at"),
            ("api.yaml#/paths/~1a", "cycle"),
            ("#/paths/~1a/b", "cycle"),
        ] {
            let text = format!("paths: {{/a: {{$ref: '{reference}'}}}}");
            let error = resolved(&[("api.yaml", &text)], Depth::Operations).unwrap_err();
            assert!(error.contains(&format!("`{reference}`")) && error.contains(cause), "{error}");
        }
    }

    #[test]
    fn a_reference_in_a_part_that_is_not_read_is_no_error() {
        let files = [("api.yaml", "paths: {/a: {put: {parameters: [$ref: 'https://api.test/id.yaml']}}}")];
        assert!(resolved(&files, Depth::Operations).is_ok());
        assert!(resolved(&files, Depth::Details).is_err());
    }
}
