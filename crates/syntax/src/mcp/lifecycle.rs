//! The two eras of the protocol, and the requests that a server of tools handles by itself.
//!
//! A legacy client starts with `initialize`. From revision 2026-07-28, each request names its revision in `_meta`.
use super::{
    METHOD_NOT_FOUND, Message, Object, Reply, UNSUPPORTED_VERSION,
    notifications::{LEVEL_KEY, Level, SET_LEVEL},
};
use serde_json::{Value, json};

pub const MODERN_VERSION: &str = "2026-07-28";
/// The newest is the first.
pub const LEGACY_VERSIONS: [&str; 4] = ["2025-11-25", "2025-06-18", "2025-03-26", "2024-11-05"];
pub const INITIALIZE: &str = "initialize";
pub const DISCOVER: &str = "server/discover";
pub const INITIALIZED: &str = "notifications/initialized";
pub const VERSION_KEY: &str = "io.modelcontextprotocol/protocolVersion";
pub const CAPABILITIES_KEY: &str = "io.modelcontextprotocol/clientCapabilities";
const CLIENT_KEY: &str = "io.modelcontextprotocol/clientInfo";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Era {
    Legacy,
    Modern,
}

fn implementation() -> Value {
    json!({"name": "ringfence", "version": env!("CARGO_PKG_VERSION")})
}

fn versions() -> Vec<&'static str> {
    [&[MODERN_VERSION][..], &LEGACY_VERSIONS].concat()
}

/// Returns the parameters of `initialize`. The gateway declares no elicitation, sampling, roots or tasks.
pub fn initialize_params() -> Object {
    let params = Object::default().with("protocolVersion", json!(LEGACY_VERSIONS[0]));
    params.with("capabilities", "{}").with("clientInfo", implementation())
}

/// Whether the result of a request describes the server.
pub fn is_greeting(request: &Message) -> bool {
    request.is(INITIALIZE) || request.is(DISCOVER)
}

/// Adds the gateway's capabilities and a server's instructions to the result of such a request.
fn introduce(result: Object, instructions: Option<&str>) -> Object {
    let capabilities =
        result.object("capabilities").with("tools", json!({"listChanged": true})).with("logging", "{}");
    let own = result.value("instructions");
    let texts: Vec<_> = own.as_str().into_iter().chain(instructions).collect();
    let result = result.with("capabilities", capabilities);
    if texts.is_empty() { result } else { result.with("instructions", json!(texts.join("\n\n"))) }
}

impl Era {
    /// Returns the era of a request, or the error for a revision that is not supported.
    pub fn of(request: &Message) -> Result<Self, Reply> {
        Self::of_version(
            request.param("_meta")[VERSION_KEY].as_str().or(request.is(DISCOVER).then_some(MODERN_VERSION)),
        )
    }

    pub fn of_version(version: Option<&str>) -> Result<Self, Reply> {
        match version {
            Some(MODERN_VERSION) => Ok(Self::Modern),
            Some(other) if !LEGACY_VERSIONS.contains(&other) => {
                let data = json!({"supported": versions(), "requested": other});
                let message = "the protocol version is not supported; use one of `data.supported`";
                Err(Reply::Error(
                    json!({"code": UNSUPPORTED_VERSION, "message": message, "data": data}).to_string(),
                ))
            }
            None | Some(_) => Ok(Self::Legacy),
        }
    }

    /// Returns the `_meta` of a request to a server: that of the host, except for the members about its own connection.
    pub fn request_meta(self, of_host: Object) -> Object {
        let meta = [VERSION_KEY, CLIENT_KEY, CAPABILITIES_KEY].into_iter().fold(of_host, Object::without);
        match self {
            Self::Legacy => meta.without(LEVEL_KEY),
            Self::Modern => meta
                .with(VERSION_KEY, json!(MODERN_VERSION))
                .with(CLIENT_KEY, implementation())
                .with(CAPABILITIES_KEY, "{}"),
        }
    }

    /// Adds or removes the one member of a result that depends on the era.
    pub fn adapt(self, reply: Reply) -> Reply {
        let Reply::Result(text) = &reply else { return reply };
        match (self, Object::parse(text)) {
            (Self::Modern, Some(result)) => {
                Reply::Result(result.with("resultType", json!("complete")).to_string())
            }
            (Self::Legacy, Some(result)) => Reply::Result(result.without("resultType").to_string()),
            (_, None) => reply,
        }
    }

    /// Returns a result that depends on the run and can change at any time.
    fn uncacheable(self, result: Object) -> Reply {
        let result = match self {
            Self::Legacy => result,
            Self::Modern => result.with("ttlMs", 0).with("cacheScope", json!("private")),
        };
        self.adapt(Reply::Result(result.to_string()))
    }

    pub fn tool_list(self, tools: &[Object]) -> Reply {
        self.uncacheable(Object::default().with_objects("tools", tools))
    }

    /// Responds to any request that does not concern tools.
    pub fn respond(self, request: &Message, instructions: Option<&str>) -> Reply {
        let result = introduce(Object::default(), instructions);
        match request.method.as_deref().unwrap_or_default() {
            INITIALIZE => {
                let requested = request.param("protocolVersion");
                let version = LEGACY_VERSIONS.into_iter().find(|known| requested == *known);
                let result = result.with("protocolVersion", json!(version.unwrap_or(LEGACY_VERSIONS[0])));
                Reply::Result(result.with("serverInfo", implementation()).to_string())
            }
            DISCOVER => {
                let meta = json!({"io.modelcontextprotocol/serverInfo": implementation()});
                self.uncacheable(result.with("supportedVersions", json!(versions())).with("_meta", meta))
            }
            SET_LEVEL => Level::requested(request).err().unwrap_or_else(|| Reply::Result("{}".to_owned())),
            _ => self.adapt(respond_to_ping(request)),
        }
    }
}

/// Responds to a request for which the gateway has declared no capability.
pub fn respond_to_ping(request: &Message) -> Reply {
    if request.is("ping") {
        Reply::Result("{}".to_owned())
    } else {
        Reply::error(METHOD_NOT_FOUND, "the method is not supported; ringfence relays only tools")
    }
}
