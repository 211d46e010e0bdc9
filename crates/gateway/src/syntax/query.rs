//! Reading one parameter of a query.
use ringfence_protocol::Problem;

/// Go and .NET match names in any case.
pub(crate) fn fold(name: &str) -> String {
    name.to_uppercase().to_lowercase()
}

/// Returns the value of a parameter that a decision depends on.
pub(crate) fn value(text: &str, name: &str) -> Result<Option<String>, Problem> {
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

pub(crate) fn name_of(pair: &str) -> String {
    form_urlencoded::parse(pair.as_bytes()).next().unwrap_or_default().0.into_owned()
}
