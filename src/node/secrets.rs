//! Loading of the node's keys and operator token.
use crate::config::{ConfigError, read_file};
use ringfence_audit::AuditKey;
use ringfence_protocol::jws::Signer25519;
use std::path::Path;

/// Minimum length of the operator token, in bytes.
const MIN_TOKEN_BYTES: usize = 16;

pub(crate) fn read_key(file: &Path) -> Result<Signer25519, ConfigError> {
    let hint = "expected an Ed25519 key in PKCS#8 PEM; copy the key from another node, or, for a new cluster, run `ringfence cluster keygen FILE`";
    read_file("signing.key_files", file, |pem| Signer25519::from_pem(pem).map_err(|_| hint))
}

pub(crate) fn read_audit_key(file: Option<&Path>) -> Result<AuditKey, ConfigError> {
    let Some(file) = file else {
        tracing::warn!(
            "audit.key_file is not set, so anyone with access to the audit journal files can read them"
        );
        return Ok(AuditKey::OPEN);
    };
    read_file("audit.key_file", file, AuditKey::from_text)
}

pub(crate) fn read_token(file: &Path) -> Result<String, ConfigError> {
    read_file("auth.operator_token_file", file, |token| {
        if token.len() < MIN_TOKEN_BYTES || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(format!(
                "the token must have at least {MIN_TOKEN_BYTES} characters, all of them visible ASCII"
            ));
        }
        Ok(token.to_owned())
    })
}
