//! Properties of random requests, judged by models of real servers that share no code with the gateway.
use super::*;
use crate::{fuzzing::CONFIG, testing::check};
use http::Request;
use proptest::{collection::vec, prelude::*, sample::select};
use ringfence_protocol::gateway::{MARKER as FINGERPRINTED, RequestView, request_digest};
use serde_json::Value;
use std::cell::Cell;

const JSON: &str = "application/json";
const FORM: &str = "application/x-www-form-urlencoded";
const SEGMENTS: &[&str] =
    &["a", "%61", "A", "a:b", "a%3Ab", "a%3ab", "a+b", "a%2Bb", "a;b", "a%3Bb", "..", "%2e", "%2F", "é"];
const PAIRS: &[&str] = &[
    "a=1",
    "a=%31",
    "A=2",
    "a=2",
    "b=1",
    "b",
    "b=",
    "b=x+y",
    "b=x%2By",
    "i[][a]=1",
    "i[][b]=2",
    "i%5B%5D[a]=3",
    "a.b=1",
    "a_b=2",
    "a=%zz",
    "a=%25zz",
    "a=1;b=2",
    "a=1%3Bb=2",
];
const MEMBERS: &[&str] = &[
    r#""a":1"#,
    r#" "\u0061" : 1"#,
    r#""a":1.0"#,
    r#""A":2"#,
    r#""b":10.10"#,
    r#""b":10.1"#,
    r#""b":1e-400"#,
    r#""b":0.0"#,
    r#""c":123456789012345678901"#,
    r#""c":123456789012345678902"#,
    r#""d":"+ACI-""#,
];
const TYPES: &[&str] =
    &["", "; charset=UTF-8", "; charset=utf-7", ";charset=utf-8;charset*=x", "; version=2"];
/// Headers, and whether a server acts on them.
const HEADERS: &[(&str, &str, bool)] = &[
    ("accept", "application/vnd.v2+json", true),
    ("x-declared", "1", true),
    ("x-declared", "2", true),
    ("x-amz-meta-owner", "me", true),
    ("x-amz-copy-source", "/other", true),
    ("stripe-account", "acct_1", true),
    ("content-md5", "AAAA", true),
    ("x-request-id", "7", false),
    ("x-amz-user-agent", "sdk", false),
    ("connection", "x-declared", false),
];

#[derive(Debug, Clone)]
struct Sample {
    segments: Vec<&'static str>,
    query: Vec<&'static str>,
    headers: Vec<(&'static str, &'static str, bool)>,
    is_json: bool,
    parameters: &'static str,
    members: Vec<&'static str>,
    fields: Vec<&'static str>,
}

fn samples() -> impl Strategy<Value = Sample> {
    let parts = |choices: &'static [&'static str], count| vec(select(choices), count);
    let target = (parts(SEGMENTS, 1..2), parts(PAIRS, 0..4), vec(select(HEADERS), 0..2));
    let body = (any::<bool>(), select(TYPES), parts(MEMBERS, 1..3), parts(PAIRS, 1..4));
    (target, body).prop_map(|((segments, query, headers), (is_json, parameters, members, fields))| Sample {
        segments,
        query,
        headers,
        is_json,
        parameters,
        members,
        fields,
    })
}

impl Sample {
    fn target(&self) -> String {
        let separator = if self.query.is_empty() { "" } else { "?" };
        format!("/files/{}{separator}{}", self.segments.join("/"), self.query.join("&"))
    }

    fn body(&self) -> String {
        if self.is_json { format!("{{{}}}", self.members.join(",")) } else { self.fields.join("&") }
    }

    fn content_type(&self) -> String {
        format!("{}{}", if self.is_json { JSON } else { FORM }, self.parameters)
    }

    fn call(&self) -> Result<Call<'static>, Problem> {
        let mut headers: Vec<_> = self.headers.iter().map(|(name, value, _)| (*name, *value)).collect();
        let content_type = self.content_type();
        headers.push(("content-type", &content_type));
        call("PUT", &self.target(), &headers, self.body().as_bytes())
    }

    /// Returns the same request with one aspect taken from `other`, or in another order.
    fn varied(&self, other: &Self, aspect: u8) -> Self {
        let (mut varied, other) = (self.clone(), other.clone());
        match aspect {
            0 => varied.segments = other.segments,
            1 => varied.query.iter_mut().zip(other.query).take(1).for_each(|(own, other)| *own = other),
            2 => varied.headers = other.headers,
            3 => varied.parameters = other.parameters,
            4 => (varied.members[0], varied.fields[0]) = (other.members[0], other.fields[0]),
            5 => varied.query.reverse(),
            _ => drop((varied.members.reverse(), varied.fields.reverse())),
        }
        varied
    }

    /// Everything that one of the modelled servers could act on.
    fn meaning(&self) -> impl PartialEq + std::fmt::Debug {
        let respell = |text: &str| text.replace("%61", "a").replace("%31", "1").replace("%3a", "%3A");
        // The last value wins, under every way in which servers merge names. Lists are built in order.
        let pairs = |pairs: &[&str]| {
            let pairs: Vec<_> = pairs.iter().map(|pair| respell(pair)).collect();
            let name = |pair: &String| pair.split('=').next().unwrap().to_lowercase().replace('.', "_");
            let mut merged = BTreeMap::<_, Vec<_>>::new();
            for pair in pairs {
                let name = if pair.starts_with('i') { "i".to_owned() } else { name(&pair) };
                merged.entry(name).or_default().push(pair);
            }
            merged
        };
        let members = self.members.iter().map(|member| member.replace("\\u0061", "a").replace(' ', ""));
        let members: BTreeMap<_, _> = members.map(|member| (member[..3].to_lowercase(), member)).collect();
        let mut headers: Vec<_> =
            self.headers.iter().filter(|(.., is_significant)| *is_significant).copied().collect();
        headers.sort_unstable();
        let body = if self.is_json { Ok(members) } else { Err(pairs(&self.fields)) };
        let parameters = self.parameters.replace("; charset=UTF-8", "");
        (respell(&self.segments.join("/")), pairs(&self.query), headers, parameters, body)
    }
}

fn call(method: &str, target: &str, headers: &[(&str, &str)], body: &[u8]) -> Result<Call<'static>, Problem> {
    let request = Request::builder().method(method).uri(format!("/api{target}"));
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    Call::parse(&CONFIG, &request.body(()).unwrap().into_parts().0, Bytes::copy_from_slice(body))
}

fn identity(call: &Call<'_>) -> Option<(Value, String)> {
    let command = call.claim("key").ok()?.command;
    Some((command.value()[FINGERPRINTED].clone(), request_digest(&command).unwrap()))
}

#[test]
fn the_upstream_receives_what_the_client_sent_or_the_request_is_rejected() {
    let accepted = Cell::new(0);
    check(samples(), |sample| {
        let Ok(call) = sample.call() else { return };
        accepted.set(accepted.get() + 1);
        assert_eq!((&call.target, &call.body.bytes), (&sample.target(), &sample.body().into()));
        assert_eq!(call.headers["content-type"], sample.content_type());
        for (name, value, is_significant) in &sample.headers {
            let is_forwarded = call.headers.get(*name).is_some_and(|sent| sent == value);
            let is_reported = *name == "connection" || call.dropped_headers.contains(&(*name).to_owned());
            assert!(is_forwarded || (is_reported && !is_significant), "{name}");
        }
    });
    assert!(accepted.get() > 300, "only {} requests were accepted", accepted.get());
}

#[test]
fn two_requests_with_one_identity_are_the_same_request() {
    let respelled = Cell::new(0);
    check((samples(), samples()), |(first, other)| {
        let Some(expected) = first.call().ok().and_then(|call| identity(&call)) else { return };
        for second in (0..7).map(|aspect| first.varied(&other, aspect)) {
            if second.call().is_ok_and(|call| identity(&call).as_ref() == Some(&expected)) {
                assert_eq!(first.meaning(), second.meaning(), "{second:?}");
                let is_respelled = (first.target(), first.body()) != (second.target(), second.body());
                respelled.set(respelled.get() + usize::from(is_respelled));
            }
        }
    });
    assert!(respelled.get() > 50, "only {} equivalent requests were recognized", respelled.get());
}

#[test]
fn a_view_fits_its_limit_and_padding_hides_no_short_field() {
    let padding = "\\u0001".repeat(100_000);
    let body =
        format!(r#"{{"x":"{padding}","y":"{padding}","amount":123456789012345678901,"a":{{"pin":1}}}}"#);
    let claim =
        call("PUT", "/files/a", &[("content-type", JSON)], body.as_bytes()).unwrap().claim("key").unwrap();
    let view = RequestView::of(Some(&claim.command)).unwrap();
    assert!(claim.command.as_str().len() < 18 << 10);
    assert_eq!(view.fields[2], ("/amount".into(), "123456789012345678901".into()));
    assert_eq!((view.hidden, view.warnings.len()), (vec!["/a/pin".to_owned()], 1));
}

#[test]
fn a_view_lists_the_parts_of_an_upload() {
    let body = b"--b\r\nContent-Disposition: form-data; name=\"amount\"\r\n\r\n5\r\n\
        --b\r\nContent-Disposition: form-data; name=\"f\"; filename=\"x\"\r\nContent-Type: image/png\r\n\r\n\xff\0\r\n--b--\r\n";
    let view = call("PUT", "/files/a", &[("content-type", "multipart/form-data; boundary=b")], body)
        .unwrap()
        .view()
        .unwrap();
    let values: Vec<_> = view.fields.iter().map(|(_, value)| value).collect();
    assert_eq!(values, ["5", "(2 bytes, not shown; filename=\"x\"; Content-Type: image/png)"]);
    assert_eq!(view.warnings.len(), 1);
}

#[test]
fn the_fuzz_targets_accept_their_seeds() {
    let seed = |target: &str| {
        let directory = format!("fuzz/seeds/{target}");
        std::fs::read_dir(directory).unwrap().map(|file| std::fs::read(file.unwrap().path()).unwrap())
    };
    assert!(seed("request").all(|data| crate::fuzzing::request(&data).is_some()));
    assert!(seed("response").all(|data| crate::fuzzing::response(&data).is_some()));
    assert!(seed("mask").all(|data| crate::fuzzing::mask(&data).is_some()));
}
