//! The mapping from verified claims to a name, a tenant and roles.
use super::{OidcSettings, SignInError};
use ringfence_protocol::{Name, body::Person};
use serde_json::Value;
use std::collections::BTreeSet;

/// Returns a claim by its name, which may contain dots, or else by a dotted path.
pub(super) fn claim<'a>(claims: &'a Value, name: &str) -> Option<&'a Value> {
    claims.get(name).or_else(|| name.split('.').try_fold(claims, |value, part| value.get(part)))
}

pub(super) fn person(
    settings: &OidcSettings,
    claims: &Value,
    tenant: Option<&str>,
) -> Result<Person, SignInError> {
    let name = name(claims, &settings.name_claim).map_err(|detail| SignInError::new("no_name", detail))?;
    let groups: Vec<&str> = match claim(claims, &settings.groups_claim) {
        Some(Value::Array(groups)) => groups.iter().filter_map(Value::as_str).collect(),
        other => other.and_then(Value::as_str).into_iter().collect(),
    };
    let own = || settings.groups.iter().filter(|entry| groups.contains(&entry.group.as_str()));
    let Some(first) = own().find(|entry| tenant.is_none_or(|tenant| entry.tenant.as_str() == tenant)) else {
        let (claim, tenant) = (&settings.groups_claim, tenant.unwrap_or("any tenant"));
        let detail =
            format!("{name} has {groups:?} in the claim `{claim}`, and oidc.groups maps none to {tenant}");
        return Err(SignInError::new("no_role", detail));
    };
    let roles: BTreeSet<_> =
        own().filter(|entry| entry.tenant == first.tenant).flat_map(|entry| &entry.roles).collect();
    Ok(Person { tenant: first.tenant.clone(), name, roles: roles.into_iter().copied().collect() })
}

/// Returns the principal name. Escaping is injective, so two people never share a name.
fn name(claims: &Value, name_claim: &str) -> Result<Name, String> {
    let text = claim(claims, name_claim).and_then(Value::as_str);
    let text = text.ok_or_else(|| {
        format!("the claim `{name_claim}` is missing; check oidc.scopes and oidc.name_claim")
    })?;
    let is_unverified =
        claims.get("email_verified").is_some_and(|verified| *verified == false || verified == "false");
    if name_claim == "email" && is_unverified {
        return Err(format!("the provider has not verified the address {text}"));
    }
    let escape = |byte: u8| {
        let is_kept = byte.is_ascii_alphanumeric() || b"-_.@+".contains(&byte);
        if is_kept { char::from(byte).to_string() } else { format!("~{byte:02x}") }
    };
    text.bytes()
        .map(escape)
        .collect::<String>()
        .parse()
        .map_err(|error| format!("the claim `{name_claim}` is unusable: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn different_claims_give_different_names() {
        let of = |text: &str| name(&json!({"sub": text}), "sub").map(|name| name.to_string());
        assert_eq!((of("a b").unwrap(), of("a~20b").unwrap()), ("a~20b".to_owned(), "a~7e20b".to_owned()));
        assert!(of("").is_err() && of(&"a".repeat(129)).is_err());
    }

    #[test]
    fn claims_are_found_by_name_or_path() {
        let claims = json!({"https://example.com/groups": 1, "realm_access": {"roles": 2}});
        assert_eq!(claim(&claims, "https://example.com/groups"), Some(&json!(1)));
        assert_eq!(claim(&claims, "realm_access.roles"), Some(&json!(2)));
    }
}
