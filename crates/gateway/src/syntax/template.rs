//! Templates with `{name}` placeholders. `{{` and `}}` are literal braces.

pub(crate) fn expand<E>(
    template: &str,
    mut value: impl FnMut(&str) -> Result<String, E>,
) -> Result<String, E> {
    let (mut text, mut rest) = (String::new(), template);
    while let Some((literal, after)) = rest.split_once('{') {
        text += &literal.replace("}}", "}");
        if let Some(after) = after.strip_prefix('{') {
            text.push('{');
            rest = after;
        } else {
            let (name, after) = after.split_once('}').unwrap_or((after, ""));
            text += &value(name)?;
            rest = after;
        }
    }
    Ok(text + &rest.replace("}}", "}"))
}

/// Returns the name in a path segment of the form `{name}` or `{*name}`.
pub(crate) fn parameter_name(segment: &str) -> Option<&str> {
    Some(segment.strip_prefix('{')?.strip_suffix('}')?.trim_start_matches('*'))
}
