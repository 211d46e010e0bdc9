//! The effect of an endpoint: read, create, update or another action, and the object that it concerns.
use super::{Endpoint, guess};
use crate::syntax::verbs::{is_effect, is_verb, last_words, names_an_effect, words};
use serde_json::Value;
use std::collections::BTreeSet;

const READS: &str = "check count describe download fetch find get history info list lookup query read retrieve return \
    search show test";
const CREATES: &str = "add create post schedule submit upload";
const UPDATES: &str = "edit modify replace set update";
/// Verbs that end the path of an action on the object before them.
const ACTIONS: &str = "accept archive attach capture close confirm decline detach expire finalize lock merge pause pay \
    reject reopen rerun resolve restore resume retry snooze start stop verify void";

pub(super) struct Effect<'a> {
    /// The part of the path that names the object.
    pub(super) object: &'a str,
    pub(super) object_guess: Option<&'static str>,
    pub(super) action: String,
    pub(super) settings: String,
}

impl Endpoint<'_> {
    /// Returns the first word of the summary, or else of the description, without markup.
    fn first_word(&self) -> String {
        let text = ["summary", "description"].into_iter().find_map(|name| self.operation[name].as_str());
        words(text.unwrap_or_default()).into_iter().find(|word| word != "p").unwrap_or_default()
    }

    /// Whether the last segment names a procedure, as in `/chat.postMessage`.
    fn is_procedure(&self) -> bool {
        let last = self.path.rsplit('/').next().unwrap_or_default();
        !self.path.contains('{')
            && last.rsplit_once('.').is_some_and(|(family, name)| {
                family.starts_with(char::is_alphabetic)
                    && !["json", "xml", "csv", "txt", "html", "yaml"].contains(&name)
            })
    }

    /// Whether a response has the boolean `ok`, with which some APIs report failure under status 200.
    fn has_ok_flag(&self) -> bool {
        let mut responses = self.operation["responses"].as_object().into_iter().flatten();
        responses.any(|(_, response)| {
            let schema = response.get("schema").unwrap_or(&response["content"]["application/json"]["schema"]);
            schema["properties"].get("ok").is_some()
        })
    }

    fn needs_write_scope(&self) -> bool {
        let choices =
            self.operation["security"].as_array().into_iter().flatten().filter_map(Value::as_object);
        let scopes: Vec<_> =
            choices.flat_map(|it| it.values()).filter_map(Value::as_array).flatten().collect();
        let has = |word: &str| {
            scopes.iter().filter_map(|it| it.as_str()).any(|it| words(it).contains(&word.into()))
        };
        has("write") && !has("read")
    }
}

fn action_name(words: &[String]) -> String {
    Some(words.join("_")).filter(|name| (1..=64).contains(&name.len())).unwrap_or_else(|| "update".into())
}

fn of_procedure<'a>(endpoint: &Endpoint<'a>) -> Effect<'a> {
    let (name, is_get) = (last_words(endpoint.path), endpoint.method == "get");
    let verb = name.first().map_or("", String::as_str);
    let is_read = is_get
        && !names_an_effect(endpoint.path)
        && !endpoint.needs_write_scope()
        && (is_verb(READS, verb) || is_verb(READS, &endpoint.first_word()));
    let settings = if is_read {
        "stale_check = false\n".to_owned()
    } else if is_get {
        guess("this GET has an effect.", "kind = \"write\"")
    } else if is_verb(CREATES, verb) {
        guess("each call makes a new object.", "creates = true")
    } else {
        String::new()
    };
    Effect {
        object: endpoint.path.rsplit_once('.').map_or(endpoint.path, |(family, _)| family),
        object_guess: (!is_read)
            .then_some("the path names no object. Add the field that does, as in `/{/channel}`."),
        action: if is_read { "read".into() } else { action_name(&name) },
        settings,
    }
}

fn of_post<'a>(endpoint: &Endpoint<'a>, shapes: &BTreeSet<String>, mut effect: Effect<'a>) -> Effect<'a> {
    let (path, name, verb) =
        (endpoint.path.trim_end_matches('/'), last_words(endpoint.path), endpoint.first_word());
    let shape = endpoint.shape().unwrap_or_default();
    let stem = shape.trim_end_matches('/').trim_end_matches(".json");
    let has_members =
        ["", "/", ".json"].iter().any(|ending| shapes.contains(&format!("{stem}/{{}}{ending}")));
    let is_action = !has_members
        && (names_an_effect(path)
            || path.contains("}:")
            || name.first().is_some_and(|it| ACTIONS.split(' ').any(|verb| verb == it)));
    if is_action {
        effect.action = action_name(&name);
        let parent =
            if path.contains("}:") { Some(path) } else { path.rsplit_once('/').map(|(parent, _)| parent) };
        if let Some(parent) = parent.filter(|parent| parent.contains('}')) {
            (effect.object, effect.object_guess) =
                (parent, Some("the action changes the object before it in the path."));
        }
    } else if name.is_empty() || is_verb(UPDATES, &verb) {
        effect.settings =
            guess("this POST overwrites the object, and adds nothing to it.", "stale_check = true");
    } else if is_verb(READS, &verb)
        || name.first().is_some_and(|word| ["search", "query"].contains(&word.as_str()))
    {
        effect.action = action_name(&name);
        effect.settings =
            guess("this POST may only read. If it has no effect, enable this.", "# kind = \"read\"");
    } else if endpoint.operation["responses"].get("201").is_some() {
        (effect.action, effect.settings) = ("create".into(), "creates = true\n".into());
    } else if has_members || is_verb(CREATES, &verb) {
        (effect.action, effect.settings) =
            ("create".into(), guess("each call makes a new object.", "creates = true"));
    } else {
        effect.action = action_name(&name);
    }
    effect
}

pub(super) fn infer<'a>(endpoint: &Endpoint<'a>, shapes: &BTreeSet<String>) -> Effect<'a> {
    let plain = |action: &str, settings| Effect {
        object: endpoint.path,
        object_guess: None,
        action: action.into(),
        settings,
    };
    let repeatable = || guess("a resend of the request changes nothing more.", "repeatable = true");
    let mut effect = match endpoint.method {
        "get" | "post" if endpoint.is_procedure() => of_procedure(endpoint),
        "get" if names_an_effect(endpoint.path) && is_verb(READS, &endpoint.first_word()) => {
            plain("read", guess("this GET has no effect, despite its path.", "kind = \"read\""))
        }
        "get" if names_an_effect(endpoint.path) || is_effect(&endpoint.first_word()) => plain(
            &action_name(&last_words(endpoint.path)),
            guess("this GET has an effect.", "kind = \"write\""),
        ),
        "post" => of_post(endpoint, shapes, plain("update", String::new())),
        "put" => plain("update", repeatable()),
        "patch" => plain("update", String::new()),
        "delete" => plain("delete", repeatable()),
        _ => plain("read", String::new()),
    };
    if effect.action != "read" && endpoint.has_ok_flag() {
        let test = "status.body = [{ pointer = \"/ok\", equals = false, outcome = \"failed\" }]";
        effect.settings += &guess("a response with `\"ok\": false` means that nothing changed.", test);
    }
    effect
}
