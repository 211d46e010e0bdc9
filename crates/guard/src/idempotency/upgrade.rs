//! Work that an earlier release may have left open.
use crate::Command;
use ringfence_protocol::{OperationId, credentials::is_credential};
use serde_json::Value;
use std::num::NonZeroU64;

/// Together with the whole name `token`, the endings by which 0.2.0 has recognized a credential.
const EARLIER_ENDINGS: &str = "\
    accesskey accesstoken apikey apitoken authtoken bearertoken invitetoken passphrase passwd password password1 \
    password2 passwordagain passwordconfirm passwordconfirmation passwordrepeat privatekey refreshtoken resettoken \
    secret secretkey sessionkey sessiontoken";

/// Whether 0.2.0 has concealed a member. Its records and approvals have the others, such as `github_token`, as they are.
pub(crate) fn was_credential(name: &str, value: &Value) -> bool {
    let folded = name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "").to_ascii_lowercase();
    is_credential(name, value)
        && (folded == "token" || EARLIER_ENDINGS.split(' ').any(|ending| folded.ends_with(ending)))
}

/// Returns a command with the body that 0.2.0's router gave it.
pub(crate) fn with_earlier_body(command: &Command) -> Command {
    let mut command = command.clone();
    if let Some(earlier) = command.earlier_body.take() {
        let body = if command.is_wrapped { &mut command.form["body"] } else { &mut command.form };
        *body = *earlier;
    }
    command
}

/// Whether a key has the form `OPERATION.STEP.undo`, under which a saga undoes one of its writes.
///
/// Such a write is rejected. Its approval names no version, and is only valid if the step has taken effect and nobody
/// else has written since. The guard does not check that, so the approval must not count as an ordinary one.
pub(crate) fn is_compensation(key: &str) -> bool {
    let Some((operation, step)) = key.strip_suffix(".undo").and_then(|rest| rest.split_once('.')) else {
        return false;
    };
    operation.parse::<OperationId>().is_ok() && step.parse::<NonZeroU64>().is_ok()
}

/// Returns a command as it was before 0.2.0, when `secret_digest` wrote the digest without the member `secret` around it.
pub(crate) fn with_plain_digests(command: &Command) -> Command {
    fn unwrap(value: &mut Value) {
        if value.as_object().is_some_and(|members| members.len() == 1)
            && value["secret"]["sha256"].is_string()
        {
            *value = value["secret"].take();
        } else if let Value::Array(items) = value {
            items.iter_mut().for_each(unwrap);
        } else if let Value::Object(members) = value {
            members.values_mut().for_each(unwrap);
        }
    }

    let mut command = command.clone();
    unwrap(&mut command.form);
    command
}
