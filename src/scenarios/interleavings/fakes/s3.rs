//! A bucket with two keys. An object's ETag is its content.
use super::{Fake, Object, fresh, parts, response};
use crate::scenarios::{arguments::text, message::Message};
use rand::{RngExt, rngs::StdRng};
use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

pub(crate) const KEYS: [&str; 2] = ["site/a", "site/b"];

#[derive(Clone)]
pub(crate) struct Bucket<const ENFORCES_CONDITIONS: bool> {
    pub(crate) objects: [Object; 2],
    pub(crate) second: u64,
    /// The first part of each multipart upload, which stands for the whole.
    uploads: BTreeMap<String, String>,
}

pub(crate) fn key_index(path: &str) -> Option<usize> {
    KEYS.iter().position(|key| path.ends_with(key))
}

fn time(second: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000 + second)
}

fn xml(status: u16, element: &str, content: &str) -> Message {
    response(status, "application/xml", format!("<{element}>{content}</{element}>"))
}

fn error(status: u16, code: &str) -> Message {
    xml(status, "Error", &format!("<Code>{code}</Code>"))
}

impl<const ENFORCES_CONDITIONS: bool> Default for Bucket<ENFORCES_CONDITIONS> {
    fn default() -> Self {
        let objects = ["first-a", "first-b"].map(|content| Object::new(&[("content", content)]));
        Self { objects, second: 10, uploads: BTreeMap::new() }
    }
}

impl<const ENFORCES_CONDITIONS: bool> Bucket<ENFORCES_CONDITIONS> {
    fn content(&self, key: usize) -> Option<String> {
        self.objects[key].fields.get("content").cloned()
    }

    fn store(&mut self, key: usize, content: Option<String>) {
        let fields = content.map(|content| ("content", content)).into_iter().collect();
        self.objects[key] =
            Object { fields, writes: self.objects[key].writes + 1, modified_second: self.second };
    }

    fn meets_conditions(&self, key: usize, request: &Message) -> bool {
        let etag = self.content(key).map(|content| format!("\"{content}\""));
        (etag.is_none() || request.header("if-none-match").is_none())
            && request.header("if-match").is_none_or(|wanted| Some(wanted) == etag)
    }

    fn list(&self) -> Message {
        let entry = |key: usize| {
            let modified = humantime::format_rfc3339_millis(time(self.objects[key].modified_second));
            let version =
                format!("<LastModified>{modified}</LastModified><ETag>\"{}\"</ETag>", self.content(key)?);
            Some(format!("<Contents><Key>{}</Key>{version}</Contents>", KEYS[key]))
        };
        let entries: String = (0..KEYS.len()).filter_map(entry).collect();
        xml(200, "ListBucketResult", &format!("<IsTruncated>false</IsTruncated>{entries}"))
    }

    fn get(&self, key: usize, request: &Message) -> Message {
        let Some(content) = self.content(key) else { return error(404, "NoSuchKey") };
        let (mut found, length) = (response(200, "text/plain", content.as_str()), content.len());
        if let Some(range) = request.header("range") {
            // Each recorded range reaches the end of these short objects.
            let start = range.split(['=', '-']).nth(1).unwrap().parse().unwrap_or(0).min(length - 1);
            found = response(206, "text/plain", &content[start..]);
            found.default_header("Content-Range", &format!("bytes {start}-{}/{length}", length - 1));
        }
        found.default_header("ETag", &format!("\"{content}\""));
        found.default_header(
            "Last-Modified",
            &httpdate::fmt_http_date(time(self.objects[key].modified_second)),
        );
        found
    }

    fn put(&mut self, key: usize, request: &Message) -> Message {
        let (method, _, query) = parts(request);
        let upload = query.split('&').find_map(|pair| pair.strip_prefix("uploadId="));
        let (content, element) = match (request.header("x-amz-copy-source"), upload) {
            (Some(source), _) => (self.content(key_index(&source).unwrap()), Some("CopyObjectResult")),
            (None, Some(id)) if method == "POST" => {
                (self.uploads.remove(id), Some("CompleteMultipartUploadResult"))
            }
            (None, _) => (Some(text(&request.body)), None),
        };
        let Some(content) = content else { return error(404, "NoSuchKey") };
        let etag = format!("\"{content}\"");
        if let Some(id) = upload.filter(|_| method == "PUT") {
            self.uploads.entry(id.to_owned()).or_insert(content);
        } else {
            self.store(key, Some(content));
        }
        if let Some(element) = element {
            return xml(200, element, &format!("<ETag>{etag}</ETag>"));
        }
        let mut stored = response(200, "text/plain", "");
        stored.default_header("ETag", &etag);
        stored
    }
}

impl<const ENFORCES_CONDITIONS: bool> Fake for Bucket<ENFORCES_CONDITIONS> {
    const PRESET: &'static str = "s3";

    fn serve(&mut self, request: &Message) -> Message {
        let (method, path, query) = parts(request);
        let mut served = match (method, key_index(path)) {
            ("GET", None) => self.list(),
            ("POST", None) => {
                (0..KEYS.len()).for_each(|key| self.store(key, None));
                xml(
                    200,
                    "DeleteResult",
                    &KEYS.map(|key| format!("<Deleted><Key>{key}</Key></Deleted>")).concat(),
                )
            }
            (_, None) => error(404, "NoSuchKey"),
            (_, Some(key))
                if (ENFORCES_CONDITIONS || method == "GET") && !self.meets_conditions(key, request) =>
            {
                error(412, "PreconditionFailed")
            }
            ("GET" | "HEAD", Some(key)) => self.get(key, request),
            ("DELETE", Some(key)) => {
                self.store(key, None);
                response(204, "text/plain", "")
            }
            _ if query.starts_with("uploads") => xml(200, "InitiateMultipartUploadResult", ""),
            (_, Some(key)) => self.put(key, request),
        };
        served.default_header("Date", &httpdate::fmt_http_date(time(self.second)));
        served
    }

    fn write_outside(&mut self, random: &mut StdRng) {
        self.pass_time(random);
        self.store(random.random_range(0..KEYS.len()), random.random_ratio(4, 5).then(|| fresh(random)));
    }

    fn writes(&self) -> u64 {
        self.objects.iter().map(|object| object.writes).sum()
    }

    fn describe(&self) -> String {
        let [a, b] = [0, 1].map(|key| self.content(key).unwrap_or_else(|| "missing".to_owned()));
        format!("a: {a}, b: {b}, second {}", self.second)
    }

    fn pass_time(&mut self, random: &mut StdRng) {
        self.second += random.random_range(0..2_u64);
    }
}
