//! Reading one parameter of a query.
use ringfence_protocol::Problem;

use crate::headers::is_listed;

/// Go and .NET match names in any case.
pub fn fold(name: &str) -> String {
    name.to_uppercase().to_lowercase()
}

/// Returns the value of a parameter that a decision depends on.
pub fn value(text: &str, name: &str) -> Result<Option<String>, Problem> {
    let others = text.split(['&', ';']).map(name_of).filter(|other| fold(other) == fold(name));
    let value =
        form_urlencoded::parse(text.as_bytes()).find(|(other, _)| other == name).map(|(_, value)| value);
    // Servers disagree on which of several values counts.
    if others.count() > usize::from(value.is_some()) {
        return Err(Problem::invalid_field(
            name,
            format!("send the query parameter `{name}` once, in this spelling"),
        ));
    }
    Ok(value.map(String::from))
}

pub fn name_of(pair: &str) -> String {
    form_urlencoded::parse(pair.as_bytes()).next().unwrap_or_default().0.into_owned()
}

/// Returns the credential of a presigned URL, and its query without the signature.
pub fn split_signature(query: &str) -> Option<(&str, String)> {
    const PARAMETERS: &str = "AWSAccessKeyId Expires Signature X-Amz-Algorithm X-Amz-Content-Sha256 X-Amz-Credential \
        X-Amz-Date X-Amz-Expires X-Amz-Security-Token X-Amz-Signature X-Amz-SignedHeaders";
    let credential = query
        .split('&')
        .find_map(|pair| pair.strip_prefix("X-Amz-Credential=").or(pair.strip_prefix("AWSAccessKeyId=")))?;
    let rest: Vec<_> = query.split('&').filter(|pair| !is_listed(PARAMETERS, &name_of(pair))).collect();
    Some((credential, rest.join("&")))
}
