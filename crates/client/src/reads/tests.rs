//! The cases of `sdk/vectors/remembered-reads.json`, whose README explains them.
use super::{header::FOREIGN, *};
use serde_json::{Value, from_value};
use std::collections::BTreeMap;

pub(crate) fn cases_with(field: &str) -> Vec<Value> {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../sdk/vectors/remembered-reads.json");
    let vectors: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    let mut cases = vectors["cases"].as_array().unwrap().clone();
    cases.retain(|case| case.get(field).is_some());
    assert!(!cases.is_empty(), "no case has {field}");
    cases
}

fn expand(text: &str) -> String {
    let mut text = text.replace("FOREIGN", FOREIGN);
    let mut epochs =
        ["A", "B", "C", "D"].map(|name| (name, format!("1{}", name.to_lowercase().repeat(19)))).to_vec();
    epochs.extend([("X", "e".repeat(20)), ("Y", "f".repeat(20)), ("Z", "f".repeat(11) + &"e".repeat(9))]);
    for digit in 0..10 {
        for (name, epoch) in &epochs {
            text = text.replace(&format!("{name}{digit}"), &format!("{epoch}.{digit:013}"));
        }
        text = text.replace(&format!("W{digit}"), &digit.to_string().repeat(32));
    }
    text
}

fn expanded(value: &Value) -> String {
    expand(value.as_str().unwrap_or_default())
}

fn number(value: &Value) -> usize {
    from_value(value.clone()).unwrap()
}

#[test]
fn a_header_is_formatted() {
    for case in cases_with("parse") {
        let text = PositionHeader::parse(&expanded(&case["parse"])).to_string();
        assert_eq!(text, expanded(&case["header"]), "{}", case["name"]);
    }
}

#[test]
fn a_long_header_keeps_its_latest_reads() {
    for case in cases_with("rows") {
        let (width, position) = (number(&case["key_chars"]), expanded(&case["position"]));
        let names: Vec<_> = (0..number(&case["rows"])).map(|row| format!("doc/{row:0width$}")).collect();
        let items: Vec<_> =
            names.iter().map(|name| format!("{name}={position},{name};7={position}")).collect();
        let joined = items.join(",");
        let is_joined = case["is_joined"] == true;
        let text =
            if is_joined { shorten_joined(&joined) } else { PositionHeader::parse(&joined).to_string() };
        assert!(text.len() <= 8160);

        let sent = PositionHeader::parse(&text);
        for (field, needs_version) in [("direct", false), ("versions", true)] {
            let reads =
                sent.direct.entries().iter().filter(|(_, read)| !needs_version || read.version.is_some());
            let kept: Vec<String> = reads.map(|(name, _)| name.clone()).collect();
            assert_eq!(kept, &names[names.len() - number(&case[field])..], "{}: {field}", case["name"]);
        }
    }
}

/// The run of one case.
#[derive(Default)]
struct Scenario {
    reads: RememberedReads,
    readers: BTreeMap<String, Reader>,
    rereads: Ordered<DirectRead>,
    random_writers: Vec<String>,
}

/// Replaces a random writer ID by `N` and its number.
fn named(random_writers: &mut Vec<String>, text: &str) -> String {
    let Some((rest, id)) = text.split_once("writer=").filter(|(_, id)| *id != expand("W1")) else {
        return text.to_owned();
    };
    if !random_writers.iter().any(|known| known == id) {
        random_writers.push(id.to_owned());
    }
    format!("{rest}writer=N{}", random_writers.iter().position(|known| known == id).unwrap() + 1)
}

fn saved(value: &Value) -> Option<Saved> {
    Some(value.as_object()?.iter().map(|(origin, text)| (origin.clone(), expanded(text))).collect())
}

impl Scenario {
    fn apply(&mut self, number: usize, event: &Value, name: &Value) {
        let Self { reads, readers, rereads, random_writers } = self;
        let reader = readers.entry(event["reader"].as_str().unwrap_or("main").to_owned()).or_default();
        let origin = event["origin"].as_str().unwrap_or("shop");
        let at =
            |path: &Value| Location { origin: origin.to_owned(), path: path.as_str().unwrap().to_owned() };

        if let Some(text) = event.get("read") {
            let header = PositionHeader::parse(&expanded(text));
            reads.note_read(&at(&event["path"]), &header);
            reader.actions.note_read(&at(&event["path"]).url());
            reader.actions.note_shown(&at(&event["path"]).url(), &header.direct);
            for (resource, read) in header.direct.entries() {
                if reader.refresh(resource, read) {
                    rereads.set(resource, read.clone());
                }
            }
        } else if let Some(expected) = event.get("save") {
            let mut headers = reads.save(reader, rereads);
            headers.values_mut().for_each(|text| *text = named(random_writers, text));
            assert_eq!(Some(headers), saved(expected), "{name}");
        } else if let Some(events) = event.get("replay") {
            reader.actions.replay(&from_value::<Vec<ChangeEvent>>(events.clone()).unwrap());
        } else if let Some(headers) = event.get("restore") {
            reads.restore(reader, saved(headers).as_ref());
        } else {
            let method = event["method"].as_str().unwrap_or("PUT");
            let body = event["body"].as_str().map_or(number.to_string(), str::to_owned);
            let mut write = reads.begin(method, &at(&event["write"]), &body, reader);
            let sends = event["sends"].as_array().unwrap();
            for (index, send) in sends.iter().enumerate() {
                assert_eq!(
                    named(random_writers, &write.sent.to_string()),
                    expanded(&send["header"]),
                    "{name}"
                );
                let rejection = Rejection::parse(send.to_string().as_bytes());
                let must_resend = reads.note_rejection(reader, &mut write, &rejection);
                assert_eq!(must_resend, index + 1 < sends.len(), "{name}");

                if send.get("error").is_none() {
                    let received = PositionHeader::parse(&expanded(&send["received"]));
                    reads.note_success(reader, &write, &received, send["is_replay"] == true);

                    let (url, subject) =
                        (at(&event["write"]).url(), send["resource"].as_str().unwrap_or_default());
                    let changed = actions::parse_changed(&send["changed"].to_string());
                    let is_save = method == "PUT" && send["is_replay"] != true;
                    let events = reader.actions.note_changes(&url, subject, changed, is_save);
                    if let Some(stored) = send.get("stored") {
                        assert_eq!(serde_json::json!(events), *stored, "{name}");
                    }
                }
            }
        }
    }
}

#[test]
fn a_write_has_the_positions_of_its_run() {
    for case in cases_with("events") {
        let mut scenario = Scenario::default();
        for (number, event) in case["events"].as_array().unwrap().iter().enumerate() {
            scenario.apply(number, event, &case["name"]);
        }
    }
}

/// Returns the positions and the finality of a write to `shop` after an invocation's reads.
fn write_after(case: &Value, reads: &[Value]) -> (Result<String, Error>, Option<Final>) {
    let at = |read: &Value| Location {
        origin: read["origin"].as_str().unwrap_or("shop").to_owned(),
        path: String::new(),
    };
    let note = |task: &TaskReads, read: &Value, sent_after| {
        let mut headers = HeaderMap::new();
        headers.insert(READ_POSITION_HEADER, expanded(&read["read"]).parse().unwrap());
        task.note_read(&at(read), &headers, sent_after);
    };

    let (task, mut drafts) = (RunReads::default().new_task(), Drafts::default());
    for read in case["run"].as_array().into_iter().flatten() {
        note(&task, read, task.begin_read());
    }
    for draft in case["drafts"].as_array().into_iter().flatten().map(saved) {
        task.restore(draft.as_ref());
        drafts.add(draft.as_ref());
    }

    let invocation = task.for_invocation(Some(drafts));
    for (index, read) in reads.iter().enumerate() {
        note(&invocation, read, SentAfter(index - usize::from(read["overlaps"] == true)));
    }
    let mut headers = HeaderMap::new();
    let write = invocation.begin_write(&Method::PUT, at(&Value::Null), &headers, String::new);
    (write.set_header(&mut headers).map(|()| positions_in(&headers)), write.is_final())
}

#[test]
fn a_write_has_the_positions_of_its_invocation() {
    for case in cases_with("invocation") {
        let (header, is_final) = write_after(&case, case["invocation"].as_array().unwrap());
        assert_eq!(named(&mut Vec::new(), &header.unwrap()), expanded(&case["header"]), "{}", case["name"]);

        let reason = is_final.map(|reason| format!("{reason:?}").to_lowercase());
        assert_eq!(reason.as_deref(), case["final"].as_str(), "{}", case["name"]);
    }
}

#[test]
fn an_invocation_sends_all_of_its_direct_reads_or_fails() {
    for case in cases_with("invocation_rows") {
        let (rows, width, position) =
            (number(&case["invocation_rows"]), number(&case["key_chars"]), expanded(&case["position"]));
        let reads: Vec<_> = (0..rows)
            .map(|row| serde_json::json!({"read": format!("doc/{row:0width$}={position}")}))
            .collect();

        let sent =
            write_after(&case, &reads).0.map(|text| PositionHeader::parse(&text).direct.entries().len());
        assert_eq!(sent.ok(), (case["is_sent"] == true).then_some(rows), "{}", case["name"]);
    }
}

#[test]
fn an_origin_has_no_default_port() {
    let origin = |scheme, port| Location::new(scheme, "Shop.test", Some(port), "/").origin;
    assert_eq!([origin("https", 443), origin("http", 443)], ["https://shop.test", "http://shop.test:443"]);
}

#[test]
fn a_digest_has_the_query_and_leaves_out_the_boundary_of_a_form() {
    let digest = |query, boundary: &str, value: &str| {
        let content_type = format!("multipart/form-data; boundary={boundary}").parse().unwrap();
        let body = format!("--{boundary}\r\n\r\n{value}\r\n--{boundary}--");
        content_digest(query, &HeaderMap::from_iter([(CONTENT_TYPE, content_type)]), body.as_bytes())
    };
    assert_eq!(digest(None, "one", "a"), digest(None, "other", "a"));
    assert_ne!(digest(None, "one", "a"), digest(None, "one", "b"));
    assert_ne!(digest(None, "one", "a"), digest(Some("id=1"), "one", "a"));
}
