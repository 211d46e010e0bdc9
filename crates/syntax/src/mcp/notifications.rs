//! Log messages, and the subscription to changes of the list of tools.
use super::{INVALID_PARAMS, Message, Object, Reply, lifecycle::Era, request};
use serde_json::{Value, json};

pub const LOG: &str = "notifications/message";
pub const SET_LEVEL: &str = "logging/setLevel";
pub const LEVEL_KEY: &str = "io.modelcontextprotocol/logLevel";
pub const TOOLS_CHANGED: &str = "notifications/tools/list_changed";
pub const LISTEN: &str = "subscriptions/listen";
const LEVELS: [&str; 8] = ["debug", "info", "notice", "warning", "error", "critical", "alert", "emergency"];

/// The severity of a log message. The default is the lowest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Level(usize);

impl Level {
    pub fn of(name: &Value) -> Option<Self> {
        LEVELS.iter().position(|level| name == level).map(Self)
    }

    /// Returns the level of a `logging/setLevel` request.
    pub fn requested(request: &Message) -> Result<Self, Reply> {
        Self::of(&request.param("level")).ok_or_else(|| {
            Reply::error(INVALID_PARAMS, &format!("`level` must be one of {}", LEVELS.join(", ")))
        })
    }

    pub fn to_json(self) -> Value {
        LEVELS[self.0].into()
    }
}

/// The lines that a host gets about changes of the tools.
#[derive(Clone)]
pub struct Subscription {
    pub first: Option<String>,
    /// `None` if the host asked only for other notifications.
    pub change: Option<String>,
    pub last: Option<String>,
}

impl Subscription {
    pub fn legacy() -> Self {
        Self { first: None, change: Some(request(None, TOOLS_CHANGED, &Object::default())), last: None }
    }

    pub fn of(listen: &Message) -> Self {
        let (id, wants_tools) =
            (listen.id().unwrap_or("null"), listen.param("notifications")["toolsListChanged"] == true);
        let params = Object::default()
            .with("_meta", Object::default().with("io.modelcontextprotocol/subscriptionId", id));
        let accepted = if wants_tools { json!({"toolsListChanged": true}) } else { json!({}) };
        Self {
            first: Some(request(
                None,
                "notifications/subscriptions/acknowledged",
                &params.clone().with("notifications", accepted),
            )),
            change: wants_tools.then(|| request(None, TOOLS_CHANGED, &params)),
            last: Some(Era::Modern.adapt(Reply::Result(params.to_string())).to(id)),
        }
    }
}
