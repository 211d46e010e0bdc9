//! The mapping from verified claims to a name, a tenant and roles.
use super::{Members, OidcSettings, SignInError};
use ringfence_protocol::{Name, api::Person};
use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// Returns a claim by its name, which may contain dots, or else by a dotted path.
pub(super) fn claim<'a>(claims: &'a Value, name: &str) -> Option<&'a Value> {
    claims.get(name).or_else(|| name.split('.').try_fold(claims, |value, part| value.get(part)))
}

pub(super) const GOOGLE: &str = "https://accounts.google.com";
/// The claims that vouch for `email`. The second is Entra's.
const VERIFICATIONS: [&str; 2] = ["email_verified", "xms_edov"];

/// Returns whether the provider has verified the address, if it says.
fn is_verified(claims: &Value) -> Option<bool> {
    let flags = VERIFICATIONS.into_iter().filter_map(|name| claims.get(name)).filter(|flag| !flag.is_null());
    flags
        .map(|flag| {
            *flag == true
                || flag.as_str().is_some_and(|text| text == "1" || text.eq_ignore_ascii_case("true"))
        })
        .min()
}

/// Whether an ID token has everything that the mapping reads, so that the userinfo endpoint is not needed.
pub(super) fn is_sufficient(settings: &OidcSettings, claims: &Value) -> bool {
    let has = |name: &str| claim(claims, name).is_some();
    has(&settings.name_claim)
        && settings.groups.iter().all(|entry| match entry.members {
            Members::Group(_) => has(&settings.groups_claim),
            Members::Email(_) | Members::Domain(_) => has("email") && is_verified(claims).is_some(),
        })
}

/// Adds the claims of the userinfo endpoint. A verification counts only for the address that came with it.
pub(super) fn merge(mut token: Map<String, Value>, mut info: Map<String, Value>) -> Value {
    if token.get("email") != info.get("email") {
        let other = if token.contains_key("email") { &mut info } else { &mut token };
        // A denial still counts if it names no address.
        let has_address = other.contains_key("email");
        other.retain(|name, flag| {
            !VERIFICATIONS.contains(&name.as_str()) || (!has_address && (*flag == false || flag == "false"))
        });
    }
    info.extend(token);
    info.into()
}

fn received(claims: &Value) -> String {
    let names: Vec<_> = claims.as_object().into_iter().flatten().map(|(name, _)| name.as_str()).collect();
    format!("the provider sent the claims {}", names.join(", "))
}

fn groups<'a>(settings: &OidcSettings, claims: &'a Value) -> Vec<&'a str> {
    match claim(claims, &settings.groups_claim) {
        _ if settings.groups_claim == "email" && is_verified(claims) == Some(false) => Vec::new(),
        Some(Value::Array(groups)) => groups.iter().filter_map(Value::as_str).collect(),
        Some(Value::Object(groups)) => groups.keys().map(String::as_str).collect(),
        other => other.and_then(Value::as_str).into_iter().collect(),
    }
}

/// Explains why a person has no group that is mapped.
fn without_group(settings: &OidcSettings, claims: &Value) -> String {
    let name = &settings.groups_claim;
    match claim(claims, name) {
        Some(_) if name == "email" && is_verified(claims) == Some(false) => {
            "the provider has not verified the address in oidc.groups_claim".to_owned()
        }
        Some(_) => format!("the claim `{name}` has {:?}", groups(settings, claims)),
        None if claims["_claim_names"].get(name).is_some() || claims["hasgroups"] == true => {
            "the provider omitted the groups, because the person has too many (overage); have it send only the groups \
             that are assigned to the application, or assign app roles and set oidc.groups_claim = \"roles\""
                .to_owned()
        }
        None => format!("the claim `{name}` is missing, so check oidc.groups_claim and oidc.scopes; {}", received(claims)),
    }
}

/// Explains why a person's address is not mapped.
fn without_address(settings: &OidcSettings, claims: &Value) -> String {
    match claims["email"].as_str() {
        None => format!("the claim `email` is missing, so check oidc.scopes; {}", received(claims)),
        Some(address) if is_verified(claims) != Some(true) => {
            format!("the provider has not verified the address {address} (`email_verified` or `xms_edov`)")
        }
        Some(address) if is_personal(settings, claims) => {
            format!("{address} is a personal account, without `hd`")
        }
        Some(address) => format!("the address is {address}"),
    }
}

/// Anyone who once received mail at an address can keep a personal Google account in its name.
fn is_personal(settings: &OidcSettings, claims: &Value) -> bool {
    settings.issuer == GOOGLE && !claims["hd"].is_string()
}

pub(super) fn person(
    settings: &OidcSettings,
    claims: &Value,
    tenant: Option<&str>,
) -> Result<Person, SignInError> {
    let name = name(claims, &settings.name_claim).map_err(|detail| SignInError::new("no_name", detail))?;
    let groups = groups(settings, claims);
    let address = claims["email"].as_str().filter(|_| is_verified(claims) == Some(true));
    let domain =
        address.filter(|_| !is_personal(settings, claims)).and_then(|it| Some(it.rsplit_once('@')?.1));
    let own = || {
        settings.groups.iter().filter(|entry| match &entry.members {
            Members::Group(group) => groups.contains(&group.as_str()),
            Members::Email(wanted) => address.is_some_and(|own| own.eq_ignore_ascii_case(wanted)),
            Members::Domain(wanted) => domain.is_some_and(|own| own.eq_ignore_ascii_case(wanted)),
        })
    };
    let Some(first) = own().find(|entry| tenant.is_none_or(|tenant| entry.tenant.as_str() == tenant)) else {
        let reasons = settings.groups.iter().map(|entry| matches!(entry.members, Members::Group(_)));
        let explain = |is_group| {
            if is_group { without_group(settings, claims) } else { without_address(settings, claims) }
        };
        let reasons: Vec<_> = reasons.collect::<BTreeSet<_>>().into_iter().map(explain).collect();
        let detail = format!(
            "oidc.groups gives {name} no role in {}: {}",
            tenant.unwrap_or("any tenant"),
            reasons.join("; ")
        );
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
        format!(
            "the claim `{name_claim}` is missing; check oidc.scopes and oidc.name_claim; {}",
            received(claims)
        )
    })?;
    if name_claim == "email" && is_verified(claims) == Some(false) {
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
    fn a_personal_google_account_does_not_belong_to_the_domain_of_its_address() {
        let members = Members::Domain("example.test".into());
        let settings = OidcSettings {
            issuer: GOOGLE.into(),
            client_id: String::new(),
            client_secret: None,
            connector: ringfence_connect::plain_connector().unwrap(),
            scopes: Vec::new(),
            name_claim: "email".into(),
            groups_claim: "groups".into(),
            trusted_audiences: Vec::new(),
            groups: vec![super::super::GroupRoles {
                members,
                tenant: "t".parse().unwrap(),
                roles: Vec::new(),
            }],
            operator_token: String::new(),
        };
        let mut claims = json!({"email": "a@Example.test", "email_verified": true});
        assert!(person(&settings, &claims, None).unwrap_err().detail.contains("personal account"));
        claims["hd"] = "example.test".into();
        assert!(person(&settings, &claims, None).is_ok());
        for (issuer, is_valid) in [(GOOGLE, true), ("accounts.google.com", true), ("google.test", false)] {
            let token = json!({"iss": issuer, "aud": "", "sub": "1", "nonce": "n", "exp": u32::MAX});
            assert_eq!(
                super::super::token::check_id_token(&settings, token.as_object().unwrap(), "n").is_ok(),
                is_valid
            );
        }
    }

    #[test]
    fn claims_are_found_by_name_or_path() {
        let claims = json!({"https://example.com/groups": 1, "realm_access": {"roles": 2}});
        assert_eq!(claim(&claims, "https://example.com/groups"), Some(&json!(1)));
        assert_eq!(claim(&claims, "realm_access.roles"), Some(&json!(2)));
    }
}
