//! A tool as its server describes it.
use super::Object;
use crate::encoding::sha256;
use ringfence_protocol::api::Json;
use serde_json::{Value, json};

const SLOT_DESCRIPTION: &str = "A name for this step of your task, such as `step-2`. A call that repeats a slot and \
    its arguments takes effect only once, and returns the first result. Use a new slot for each new change.";

#[derive(Debug)]
pub struct Definition {
    pub name: String,
    /// The digest of `pinned`.
    pub digest: String,
    /// Every member that a host may show to a model or act on.
    pub pinned: Value,
    members: Object,
}

impl Definition {
    /// Returns `None` if the tool has no name.
    pub fn new(members: Object) -> Option<Self> {
        let pinned: Value = members.clone().without("_meta").without("execution").to_string().parse().ok()?;
        let digest = format!("sha256:{}", sha256(Json::from(&pinned).as_str().as_bytes()));
        Some(Self { name: pinned["name"].as_str()?.to_owned(), digest, pinned, members })
    }

    pub fn description(&self) -> Option<&str> {
        self.pinned["description"].as_str()
    }

    pub fn input_schema(&self) -> &Value {
        &self.pinned["inputSchema"]
    }

    /// Whether the server runs the tool only as a task, which the gateway does not support.
    pub fn needs_task(&self) -> bool {
        self.members.value("execution")["taskSupport"] == "required"
    }

    /// Returns the name of the argument that carries the key of a write.
    pub fn slot_name(&self) -> &'static str {
        // The schema can declare its own `slot` behind a reference or in an alternative.
        if self.input_schema().to_string().contains(r#""slot":"#) { "ringfence_slot" } else { "slot" }
    }

    /// Returns the definition of a read tool for a host.
    pub fn as_read(&self) -> Object {
        self.members.clone().without("execution")
    }

    /// Returns the definition of a write tool for a host.
    pub fn as_write(&self, requires_slot: bool) -> Object {
        let (mut schema, slot) = (self.members.object("inputSchema"), self.slot_name());
        let property = json!({"type": "string", "description": SLOT_DESCRIPTION});
        let properties = schema.object("properties").with(slot, property);
        if requires_slot {
            let mut required = schema.value("required").as_array().cloned().unwrap_or_default();
            required.push(slot.into());
            schema = schema.with("required", Value::from(required));
        }
        self.as_read().with("inputSchema", schema.with("properties", properties))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn definition(text: &str) -> Definition {
        Definition::new(Object::parse(text).unwrap()).unwrap()
    }

    #[test]
    fn the_digest_covers_what_a_model_reads_but_not_its_formatting() {
        let first = definition(r#"{"name":"a","description":"d","inputSchema":{"x":1,"y":2}}"#).digest;
        let same = r#"{"inputSchema":{"y":2, "x":1},"description":"\u0064","name":"a","_meta":{"t":1}}"#;
        assert_eq!(definition(same).digest, first);
        for other in [
            r#"{"name":"a","description":"e","inputSchema":{"x":1,"y":2}}"#,
            r#"{"name":"a","description":"d","inputSchema":{"x":1,"y":3}}"#,
            r#"{"name":"a","description":"d","inputSchema":{"x":1,"y":2},"title":"t"}"#,
        ] {
            assert_ne!(definition(other).digest, first, "{other}");
        }
    }

    #[test]
    fn a_tool_keeps_its_own_slot_argument() {
        let tool = definition(r#"{"name":"book","inputSchema":{"properties":{"slot":{"type":"integer"}}}}"#);
        let schema = tool.as_write(true).value("inputSchema");
        assert_eq!(schema["properties"]["slot"], json!({"type": "integer"}));
        assert_eq!(schema["required"], json!(["ringfence_slot"]));
    }
}
