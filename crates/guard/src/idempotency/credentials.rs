//! Keeps credentials out of stored responses, and out of the commands that approvers and the journal get.
use super::{attempt::Attempt, command::Command, upgrade};
use hmac::{Hmac, KeyInit, Mac};
use ringfence_protocol::{
    Fingerprint, Tenant,
    credentials::{contains_credential, is_credential, is_credential_header},
};
use serde_json::{Value, json};
use sha2::Sha256;

/// Decides by its name and value whether a JSON member is a credential.
pub(crate) type CredentialTest = fn(&str, &Value) -> bool;

/// Returns whether a JSON body has a credential at any depth.
pub(super) fn has_credential(body: &[u8]) -> bool {
    serde_json::from_slice(body).is_ok_and(|value| contains_credential(&value))
}

impl Command {
    pub(crate) fn has_credential(&self) -> bool {
        let headers = self.form["headers"].as_object().filter(|_| self.is_wrapped);
        contains_credential(&self.form)
            || headers.into_iter().flatten().any(|(name, value)| is_secret_header(name, value))
    }

    /// Replaces each credential by its HMAC. With the principal in it, no other caller can use the guard to test guesses.
    fn concealed_for(&self, tenant: &Tenant, principal: &str, key: &[u8], test: CredentialTest) -> Self {
        let request = self.request();
        let hide = |secret: &Value| {
            let message =
                Fingerprint::of(tenant, &request.resource, &request.action, &json!([principal, secret]))
                    .expect("the constructor rejects inexact numbers");
            let mac = Hmac::<Sha256>::new_from_slice(key).expect("an HMAC takes a key of any length");
            json!({"hmac": hex::encode(mac.chain_update(message.to_string()).finalize().into_bytes())})
        };

        let mut command = self.clone();
        conceal(&mut command.form, test, &hide);
        let headers =
            command.form.get_mut("headers").and_then(Value::as_object_mut).filter(|_| self.is_wrapped);
        for (name, value) in headers.into_iter().flatten() {
            if is_secret_header(name, value) {
                *value = hide(value);
            }
        }
        command
    }
}

impl Attempt {
    pub(super) fn concealed_command(&self, key: &[u8]) -> Command {
        let claims = self.grant.claims();
        self.command.concealed_for(&claims.tenant, claims.principal.as_str(), key, is_credential)
    }

    /// Returns the command as 0.2.0 has concealed it, by a shorter list of names.
    pub(super) fn earlier_concealed_command(&self, key: &[u8]) -> Command {
        let (claims, command) = (self.grant.claims(), upgrade::with_earlier_body(&self.command));
        command.concealed_for(&claims.tenant, claims.principal.as_str(), key, upgrade::was_credential)
    }
}

fn is_secret_header(name: &str, value: &Value) -> bool {
    value.as_str().is_some_and(|text| !text.is_empty()) && is_credential_header(name)
}

fn conceal(value: &mut Value, test: CredentialTest, hide: &impl Fn(&Value) -> Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| conceal(item, test, hide)),
        Value::Object(members) => {
            for (name, member) in members {
                if test(name, member) {
                    *member = hide(member);
                } else {
                    conceal(member, test, hide);
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::WriteResponse;
    use ringfence_protocol::credentials::{ENDINGS, HEADER_WORDS, PUBLIC_ENDINGS};
    use serde_json::from_value;

    #[test]
    fn concealed_commands_agree_with_the_other_guards() {
        let file = std::fs::read("../../sdk/vectors/concealed-commands.json").unwrap();
        let file: Value = serde_json::from_slice(&file).unwrap();
        let text = |name: &str| file[name].as_str().unwrap();
        let (tenant, key) = (text("tenant").parse().unwrap(), hex::decode(text("key")).unwrap());
        for case in file["cases"].as_array().unwrap() {
            let command = Command::new(text("resource"), text("action"), &case["command"]).unwrap();
            assert_eq!(command.has_credential(), case["command"] != case["concealed"], "{case}");
            let concealed =
                |test: CredentialTest| command.concealed_for(&tenant, text("principal"), &key, test).form;
            assert_eq!(concealed(is_credential), case["concealed"]);
            assert_eq!(
                &concealed(upgrade::was_credential),
                case.get("earlier").unwrap_or(&case["concealed"])
            );
        }
    }

    #[test]
    fn confidential_responses_agree_with_the_other_guards() {
        let file = std::fs::read("../../sdk/vectors/credentials.json").unwrap();
        let file: Value = serde_json::from_slice(&file).unwrap();
        assert_eq!(
            json!([ENDINGS, PUBLIC_ENDINGS, HEADER_WORDS]),
            json!([file["endings"], file["public_endings"], file["header_words"]])
        );
        for case in file["cases"].as_array().unwrap() {
            let response = WriteResponse::new(from_value(case["status"].clone()).unwrap())
                .with_header("cache-control", case["cache_control"].as_str().unwrap_or("private"))
                .with_body("application/json", case["body"].as_str().unwrap());
            assert_eq!(case["stored"], !response.is_confidential(false), "{case}");
        }
    }
}
