//! Compact JWS (RFC 7515), restricted to Ed25519 (RFC 8037).
//!
//! Following RFC 8725, a token cannot influence how it is verified: the algorithm is fixed, each purpose has
//! one `typ`, and `kid` selects from a pinned key set. `verify_strict` rejects the small-order and
//! non-canonical cases on which Ed25519 libraries disagree. The header must match the cluster's encoding byte
//! for byte.
use crate::id::ClusterId;
use alloc::{
    collections::BTreeMap,
    format,
    string::{String, ToString},
    vec::Vec,
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use core::fmt;
#[cfg(feature = "pem")]
use ed25519_dalek::pkcs8::DecodePrivateKey;
use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use sha2::{Digest, Sha256};

/// Maximum size of a signed token, in bytes. Fits a write set of 256 long scopes.
pub const MAX_TOKEN_BYTES: usize = 256 * 1024;

/// Error signing or verifying a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum JwsError {
    /// Not three base64url parts, or too long.
    Malformed,
    /// Unexpected algorithm or `typ`.
    WrongType,
    /// Signed with a key that isn't in the set.
    UnknownKey,
    /// The signature is invalid.
    BadSignature,
    /// The signature is valid, but the claims do not match the token type.
    BadClaims,
}

impl fmt::Display for JwsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Malformed => "not a compact JWS",
            Self::WrongType => "unexpected JWS algorithm or type",
            Self::UnknownKey => "signed with a key that is not in the key set",
            Self::BadSignature => "the signature is invalid",
            Self::BadClaims => "the claims do not match the token type",
        })
    }
}

impl core::error::Error for JwsError {}

/// A key ID. It is the key's thumbprint (RFC 7638, RFC 8037 §2), so all nodes derive the same ID.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct KeyId(String);

impl KeyId {
    /// Returns the `kid` value.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    fn of(key: &VerifyingKey) -> Self {
        // RFC 7638: SHA-256 over the required members in lexicographic order, without white space.
        let jwk =
            format!(r#"{{"crv":"Ed25519","kty":"OKP","x":"{}"}}"#, URL_SAFE_NO_PAD.encode(key.as_bytes()));
        Self(URL_SAFE_NO_PAD.encode(Sha256::digest(jwk.as_bytes())))
    }
}

/// An Ed25519 signing key.
pub struct Signer25519 {
    key: SigningKey,
    /// The same key for an implementation that signs twice as fast. Signatures are deterministic (RFC 8032
    /// §5.1.6), so they are identical.
    #[cfg(all(feature = "assembly", target_arch = "x86_64"))]
    in_assembly: Option<graviola::signing::eddsa::Ed25519SigningKey>,
    id: KeyId,
}

impl Signer25519 {
    /// Creates a signer from a 32-byte private key.
    #[must_use]
    pub fn from_seed(seed: &[u8; 32]) -> Self {
        Self::from_key(SigningKey::from_bytes(seed))
    }

    /// Parses a PKCS#8 PEM key, as written by `openssl genpkey -algorithm ed25519`.
    ///
    /// # Errors
    /// [`JwsError::Malformed`] if the input is not such a key.
    #[cfg(feature = "pem")]
    pub fn from_pem(pem: &str) -> Result<Self, JwsError> {
        // Editors and secret stores add blank lines and indentation, or join the lines.
        let parts: Vec<&str> = pem.split("-----").collect();
        let [_, begin, body, end, ..] = parts[..] else { return Err(JwsError::Malformed) };
        let body: Vec<char> = body.chars().filter(|character| !character.is_whitespace()).collect();
        let body: String = body.chunks(64).flat_map(|line| line.iter().chain(&['\n'])).collect();
        SigningKey::from_pkcs8_pem(&alloc::format!("-----{begin}-----\n{body}-----{end}-----\n"))
            .map(Self::from_key)
            .map_err(|_| JwsError::Malformed)
    }

    fn from_key(key: SigningKey) -> Self {
        let id = KeyId::of(&key.verifying_key());
        Self {
            #[cfg(all(feature = "assembly", target_arch = "x86_64"))]
            in_assembly: graviola::util::is_cpu_supported()
                .then(|| graviola::signing::eddsa::Ed25519SigningKey::from_bytes(key.as_bytes()))
                .and_then(Result::ok),
            key,
            id,
        }
    }

    fn signature(&self, message: &[u8]) -> [u8; 64] {
        #[cfg(all(feature = "assembly", target_arch = "x86_64"))]
        if let Some(key) = &self.in_assembly {
            return key.sign(message);
        }
        self.key.sign(message).to_bytes()
    }

    /// Returns the key ID.
    #[must_use]
    pub const fn key_id(&self) -> &KeyId {
        &self.id
    }

    /// Returns the public key.
    #[must_use]
    pub fn verifier(&self) -> Jwk {
        Jwk::of(&self.key.verifying_key())
    }

    /// Signs the claims as a token of type `typ`.
    ///
    /// # Errors
    /// [`JwsError::BadClaims`] if the claims cannot be serialized as JSON.
    pub fn sign<T: Serialize>(&self, typ: &str, claims: &T) -> Result<String, JwsError> {
        const TYPICAL_CLAIMS_BYTES: usize = 512;
        let mut json = Vec::with_capacity(TYPICAL_CLAIMS_BYTES);
        serde_json::to_writer(&mut json, claims).map_err(|_| JwsError::BadClaims)?;
        let header = header(typ, &self.id);
        // Three parts of base64, each rounded up, and two dots.
        let mut token = String::with_capacity((header.len() + json.len() + Signature::BYTE_SIZE) * 4 / 3 + 5);
        URL_SAFE_NO_PAD.encode_string(header, &mut token);
        token.push('.');
        URL_SAFE_NO_PAD.encode_string(json, &mut token);
        let signature = self.signature(token.as_bytes());
        token.push('.');
        URL_SAFE_NO_PAD.encode_string(signature, &mut token);
        Ok(token)
    }
}

impl fmt::Debug for Signer25519 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Signer25519").field("id", &self.id).finish_non_exhaustive()
    }
}

fn header(typ: &str, id: &KeyId) -> String {
    [r#"{"alg":"EdDSA","kid":""#, &id.0, r#"","typ":""#, typ, r#""}"#].concat()
}

/// A public key as JSON (RFC 8037 §2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Jwk {
    /// `OKP`.
    pub kty: String,
    /// `Ed25519`.
    pub crv: String,
    /// The public key, base64url.
    pub x: String,
    /// The key ID.
    pub kid: String,
    /// `EdDSA`.
    pub alg: String,
    /// `sig`.
    #[serde(rename = "use")]
    pub usage: String,
}

impl Jwk {
    fn of(key: &VerifyingKey) -> Self {
        Self {
            kty: "OKP".to_string(),
            crv: "Ed25519".to_string(),
            x: URL_SAFE_NO_PAD.encode(key.as_bytes()),
            kid: KeyId::of(key).0,
            alg: "EdDSA".to_string(),
            usage: "sig".to_string(),
        }
    }

    /// Returns whether this is a valid Ed25519 key whose ID and other fields match the key material.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.key().is_some_and(|key| *self == Self::of(&key))
    }

    fn key(&self) -> Option<VerifyingKey> {
        if self.kty != "OKP" || self.crv != "Ed25519" {
            return None;
        }
        let bytes: [u8; 32] = URL_SAFE_NO_PAD.decode(&self.x).ok()?.try_into().ok()?;
        VerifyingKey::from_bytes(&bytes).ok()
    }
}

/// Response to `GET /.well-known/jwks.json` (RFC 7517 §5).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Jwks {
    /// The public keys. Clients must skip unknown key types.
    pub keys: Vec<Jwk>,
    /// Cluster ID, the `iss` claim of its grants. This extension (RFC 7517 §5) lets a target pin its cluster
    /// without a credential.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<ClusterId>,
}

/// The pinned set of keys that tokens are checked against.
#[derive(Debug, Clone, Default)]
pub struct KeySet {
    keys: BTreeMap<KeyId, VerifyingKey>,
}

impl KeySet {
    /// Collects the Ed25519 keys of a JWKS, indexed by computed thumbprint rather than the declared `kid`.
    #[must_use]
    pub fn new(jwks: &Jwks) -> Self {
        let keys = jwks.keys.iter().filter_map(Jwk::key).map(|key| (KeyId::of(&key), key)).collect();
        Self { keys }
    }

    /// Whether there are no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Verifies a token of type `typ` and returns its claims. The claims are parsed only after the signature
    /// is verified.
    ///
    /// # Errors
    /// [`JwsError`] if the token is invalid.
    pub fn verify<T: DeserializeOwned>(&self, typ: &str, token: &str) -> Result<T, JwsError> {
        if token.len() > MAX_TOKEN_BYTES {
            return Err(JwsError::Malformed);
        }
        let (signed, signature) = token.rsplit_once('.').ok_or(JwsError::Malformed)?;
        let (head, claims) = signed.split_once('.').ok_or(JwsError::Malformed)?;
        let key = self.key_of(typ, &URL_SAFE_NO_PAD.decode(head).map_err(|_| JwsError::Malformed)?)?;
        let signature = URL_SAFE_NO_PAD.decode(signature).map_err(|_| JwsError::Malformed)?;
        if !verify_strict(key, signed.as_bytes(), &signature) {
            return Err(JwsError::BadSignature);
        }
        let claims = URL_SAFE_NO_PAD.decode(claims).map_err(|_| JwsError::Malformed)?;
        serde_json::from_slice(&claims).map_err(|_| JwsError::BadClaims)
    }

    fn key_of(&self, typ: &str, head: &[u8]) -> Result<&VerifyingKey, JwsError> {
        #[derive(Deserialize)]
        struct Header {
            kid: KeyId,
        }
        let Header { kid } = serde_json::from_slice(head).map_err(|_| JwsError::WrongType)?;
        if head != header(typ, &kid).as_bytes() {
            return Err(JwsError::WrongType);
        }
        self.keys.get(&kid).ok_or(JwsError::UnknownKey)
    }
}

/// Decodes claims without verifying the signature. Use it only for your own tokens or for diagnostics.
#[must_use]
pub fn unverified<T: DeserializeOwned>(token: &str) -> Option<T> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    serde_json::from_slice(&claims).ok()
}

/// Verifies according to RFC 8032 §5.1.7, also rejecting non-canonical encodings and small-order points.
fn verify_strict(key: &VerifyingKey, message: &[u8], signature: &[u8]) -> bool {
    Signature::from_slice(signature).is_ok_and(|signature| key.verify_strict(message, &signature).is_ok())
}

/// Checks one raw signature under one raw public key, as [`KeySet::verify`] does for tokens.
#[must_use]
pub fn verify_raw(key: &[u8; 32], message: &[u8], signature: &[u8]) -> bool {
    VerifyingKey::from_bytes(key).is_ok_and(|key| verify_strict(&key, message, signature))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn signer(seed: u8) -> Signer25519 {
        Signer25519::from_seed(&[seed; 32])
    }

    fn set(signers: &[&Signer25519]) -> KeySet {
        KeySet::new(&Jwks { keys: signers.iter().map(|signer| signer.verifier()).collect(), cluster: None })
    }

    #[test]
    fn both_libraries_produce_the_same_signature() {
        for length in 0..1100_usize {
            let seed: [u8; 32] = Sha256::digest(length.to_le_bytes()).into();
            let message: Vec<u8> = seed.iter().copied().cycle().take(length).collect();
            let signer = Signer25519::from_seed(&seed);
            assert_eq!(signer.signature(&message), signer.key.sign(&message).to_bytes(), "{length}");
        }
    }

    #[test]
    fn token_round_trips_and_any_modification_is_rejected() {
        let signer = signer(1);
        let token = signer.sign("a+jwt", &json!({"fence": 7})).unwrap();
        assert_eq!(set(&[&signer]).verify::<Value>("a+jwt", &token).unwrap(), json!({"fence": 7}));
        for at in 0..token.len() {
            let mut changed = token.clone().into_bytes();
            changed[at] = if changed[at] == b'A' { b'B' } else { b'A' };
            let changed = String::from_utf8(changed).unwrap();
            assert!(set(&[&signer]).verify::<Value>("a+jwt", &changed).is_err(), "position {at}");
        }
    }

    #[test]
    fn token_with_wrong_type_or_key_is_rejected() {
        let (ours, theirs) = (signer(1), signer(2));
        let token = ours.sign("a+jwt", &json!({})).unwrap();
        assert_eq!(set(&[&ours]).verify::<Value>("b+jwt", &token), Err(JwsError::WrongType));
        assert_eq!(set(&[&theirs]).verify::<Value>("a+jwt", &token), Err(JwsError::UnknownKey));
        assert!(set(&[&ours, &theirs]).verify::<Value>("a+jwt", &token).is_ok());
    }

    #[test]
    fn header_cannot_select_another_algorithm() {
        let signer = signer(1);
        let claims = URL_SAFE_NO_PAD.encode("{}");
        let kid = signer.key_id().as_str();
        for head in [
            r#"{"alg":"none","typ":"a+jwt"}"#.to_string(),
            format!(r#"{{"alg":"none","kid":"{kid}","typ":"a+jwt"}}"#),
            format!(r#"{{"alg":"HS256","kid":"{kid}","typ":"a+jwt"}}"#),
            format!(r#"{{"alg":"EdDSA","kid":"{kid}","typ":"a+jwt","jwk":{{}}}}"#),
            format!(r#"{{"alg":"EdDSA","alg":"none","kid":"{kid}","typ":"a+jwt"}}"#),
        ] {
            let signed = format!("{}.{claims}", URL_SAFE_NO_PAD.encode(head));
            let signature = URL_SAFE_NO_PAD.encode(signer.key.sign(signed.as_bytes()).to_bytes());
            for token in [format!("{signed}.{signature}"), format!("{signed}.")] {
                assert!(set(&[&signer]).verify::<Value>("a+jwt", &token).is_err());
            }
        }
    }

    #[test]
    fn cluster_id_is_optional_in_a_key_set() {
        let bare: Jwks = serde_json::from_str(r#"{"keys":[]}"#).unwrap();
        assert_eq!(bare.cluster, None);
        assert_eq!(serde_json::to_string(&bare).unwrap(), r#"{"keys":[]}"#);
        let named = Jwks { cluster: Some(ClusterId::from_bits(1)), ..bare };
        let json = serde_json::to_string(&named).unwrap();
        assert_eq!(serde_json::from_str::<Jwks>(&json).unwrap(), named);
    }

    #[test]
    fn malformed_token_is_rejected_without_a_panic() {
        for bad in
            ["", ".", "..", "...", "a.b.c", "=.=.=", &".".repeat(1000), &"a".repeat(MAX_TOKEN_BYTES + 1)]
        {
            assert!(set(&[&signer(1)]).verify::<Value>("a+jwt", bad).is_err());
        }
    }
}
