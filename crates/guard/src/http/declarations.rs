//! A route's further actions and covered scopes, and their values for one request.
use crate::idempotency::extent::Extent;
use ringfence_protocol::{Action, ErrorCode, Problem, ResourceId, Scope};
use serde_json::Value;
use std::collections::BTreeMap;

/// The cluster accepts no more in one operation.
const MAX_ACTIONS: usize = 16;
const MAX_SCOPES: usize = 64;

/// Returns those of a route's further actions that a command performs. The client gets the text of an error.
pub type AddActions = fn(&Value) -> Result<Vec<&'static str>, String>;

#[derive(Debug, Clone)]
pub(super) struct Declarations {
    further_actions: Vec<Action>,
    add_actions: Option<AddActions>,
    covers: Vec<&'static str>,
    /// Whether a name from the request is escaped, as the triggers escape a row's key. Otherwise it must be an ID.
    pub(super) escapes_names: bool,
}

// Functions have no reliable equality.
impl PartialEq for Declarations {
    fn eq(&self, other: &Self) -> bool {
        self.further_actions == other.further_actions && self.covers == other.covers
    }
}

impl Eq for Declarations {}

impl Declarations {
    pub(super) const NONE: Self =
        Self { further_actions: Vec::new(), add_actions: None, covers: Vec::new(), escapes_names: false };

    pub(super) const fn is_empty(&self) -> bool {
        self.add_actions.is_none() && self.covers.is_empty()
    }

    /// Returns the ID for a name from the request. It is empty, and so invalid, if the name cannot be escaped.
    pub(super) fn id_for(&self, name: String) -> String {
        if !self.escapes_names {
            return name;
        }
        ResourceId::from_name(&name).map(|id| id.to_string()).unwrap_or_default()
    }

    pub(super) fn set_actions(&mut self, actions: &[&'static str], add: AddActions) {
        assert!(
            actions.len() <= MAX_ACTIONS,
            "a route has {} further actions; declare at most {MAX_ACTIONS}",
            actions.len()
        );
        let parse = |name: &&str| {
            let action =
                name.parse::<Action>().ok().filter(|it| !it.is_any() && !name.eq_ignore_ascii_case("create"));
            action.unwrap_or_else(|| {
                panic!("`{name}` cannot be a further action; use a name other than `*` or `create`")
            })
        };
        (self.further_actions, self.add_actions) = (actions.iter().map(parse).collect(), Some(add));
    }

    pub(super) fn add_covers(&mut self, templates: &[&'static str]) {
        for template in templates {
            let is_scope = fill(template, |_| Ok("1".to_owned())).is_ok();
            assert!(
                is_scope,
                "`{template}` is not the template of a scope; use a form such as `account/{{to}}` or `port/**`"
            );
        }
        self.covers.extend(templates);
        assert!(self.covers.len() <= MAX_SCOPES, "a route covers over {MAX_SCOPES} scopes; use subtrees");
    }

    /// Adds the declarations to a route's `x-ringfence`. A name that is not a parameter of `path` is a field of the command.
    pub(super) fn publish(&self, path: &str, published: &mut Value) {
        let published_form = |template: &&str| {
            let placeholder = |part: &str| match part.split_once('}') {
                Some((name, rest))
                    if ![format!("{{{name}}}"), format!("{{*{name}}}")]
                        .iter()
                        .any(|it| path.contains(it)) =>
                {
                    format!("command[{name}]}}{rest}")
                }
                Some(_) | None => part.to_owned(),
            };
            template.split('{').map(placeholder).collect::<Vec<_>>().join("{")
        };
        if !self.further_actions.is_empty() {
            published["further_actions"] = serde_json::json!(self.further_actions);
        }
        if !self.covers.is_empty() {
            published["covers"] = self.covers.iter().map(published_form).collect();
        }
    }

    /// `parameters` are those of the request's path, and `input` is the handler's validated input.
    pub(super) fn extent(
        &self,
        parameters: &BTreeMap<&str, String>,
        input: &Value,
    ) -> Result<Extent, Problem> {
        let mut covers = Vec::new();
        for template in &self.covers {
            let scope = fill(template, |name| Ok(self.id_for(segment(name, parameters, input)?)))?;
            if !covers.contains(&scope) {
                covers.push(scope);
            }
        }
        Ok(Extent { actions: self.actions(input)?, covers })
    }

    fn actions(&self, input: &Value) -> Result<Vec<Action>, Problem> {
        let added = self.add_actions.map_or(Ok(Vec::new()), |add| add(input)).map_err(|cause| {
            let detail =
                format!("the actions of this command cannot be determined: {cause}; correct the command");
            Problem::new(ErrorCode::InvalidField, detail)
        })?;
        if let Some(name) =
            added.iter().find(|name| self.further_actions.iter().all(|it| it.as_str() != **name))
        {
            let detail = format!(
                "the command has the action `{name}`, which its route does not declare; the service's owner must add it to \
                 `further_actions`"
            );
            return Err(Problem::new(ErrorCode::Forbidden, detail));
        }

        // The declared order makes the claim of a retry equal to the first.
        Ok(self.further_actions.iter().filter(|action| added.contains(&action.as_str())).cloned().collect())
    }
}

/// Returns a parameter of the path, or else a top-level field of the input that is a string or an integer.
pub(super) fn named_input(name: &str, parameters: &BTreeMap<&str, String>, input: &Value) -> Option<String> {
    let field = &input[name];
    let from_input = || field.as_str().map(str::to_owned).or_else(|| Some(field.as_i64()?.to_string()));
    parameters.get(name).cloned().or_else(from_input)
}

/// Returns the value of a placeholder, which must not be able to widen its scope.
pub(super) fn segment(
    name: &str,
    parameters: &BTreeMap<&str, String>,
    input: &Value,
) -> Result<String, Problem> {
    let value = named_input(name, parameters, input);
    value.filter(|value| !value.is_empty() && !value.contains(['/', '*'])).ok_or_else(|| {
        let detail = format!(
            "`{name}` names a resource of the write; send an integer, or a string without `/` or `*`"
        );
        Problem::invalid_field(name, detail)
    })
}

fn fill(template: &str, value_of: impl Fn(&str) -> Result<String, Problem>) -> Result<Scope, Problem> {
    let mut parts = template.split('{');
    let mut text = parts.next().unwrap_or_default().to_owned();
    let invalid = || {
        Problem::new(
            ErrorCode::InvalidResource,
            format!("the request does not make {template} a valid scope"),
        )
    };
    for part in parts {
        let (name, literal) = part.split_once('}').ok_or_else(invalid)?;
        text.extend([value_of(name)?.as_str(), literal]);
    }
    text.parse().map_err(|_| invalid())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn refunds() -> Declarations {
        let mut declarations = Declarations::NONE;
        declarations.set_actions(&["large_refund"], |command| match command["cents"].as_u64() {
            Some(0) => Ok(vec!["waive"]),
            Some(cents) => Ok(Vec::from_iter((cents > 100).then_some("large_refund"))),
            None => Err("no amount".to_owned()),
        });
        declarations.add_covers(&["account/{to}", "order/{id}/**"]);
        declarations
    }

    fn extent(input: &Value) -> Result<Value, ErrorCode> {
        let extent = refunds().extent(&[("id", "7".to_owned())].into(), input).map_err(|it| it.error)?;
        let mut fields = json!({});
        extent.add_to(&mut fields);
        Ok(fields)
    }

    #[test]
    fn a_command_adds_actions_and_fills_scopes() {
        let covers = json!(["account/2", "order/7/**"]);
        assert_eq!(extent(&json!({"cents": 100, "to": 2, "id": 8})), Ok(json!({"covers": covers})));
        let large = json!({"further_actions": ["large_refund"], "covers": covers});
        assert_eq!(extent(&json!({"cents": 101, "to": "2"})), Ok(large));
    }

    #[test]
    fn a_failed_function_or_a_value_that_could_widen_a_scope_rejects_the_write() {
        assert_eq!(extent(&json!({"to": 2})), Err(ErrorCode::InvalidField));
        assert_eq!(extent(&json!({"cents": 0, "to": 2})), Err(ErrorCode::Forbidden));
        for to in [json!("**"), json!("2/**"), json!(""), json!(null), json!([2])] {
            assert_eq!(extent(&json!({"cents": 1, "to": to})), Err(ErrorCode::InvalidField), "{to}");
        }
    }

    #[test]
    fn a_route_can_declare_as_much_as_the_cluster_accepts() {
        let mut route = Declarations::NONE;
        route.set_actions(&["large"; MAX_ACTIONS], |_| Ok(Vec::new()));
        route.add_covers(&["port/**"; MAX_SCOPES]);
        assert_eq!((route.further_actions.len(), route.covers.len()), (16, 64));
    }

    #[test]
    #[should_panic(expected = "declare at most 16")]
    fn a_route_cannot_declare_more_further_actions() {
        refunds().set_actions(&["large"; MAX_ACTIONS + 1], |_| Ok(Vec::new()));
    }

    #[test]
    #[should_panic(expected = "over 64 scopes")]
    fn a_route_cannot_cover_more_scopes() {
        refunds().add_covers(&["port/**"; MAX_SCOPES + 1]);
    }

    #[test]
    #[should_panic(expected = "cannot be a further action")]
    fn create_is_not_a_further_action() {
        refunds().set_actions(&["Create"], |_| Ok(Vec::new()));
    }
}
