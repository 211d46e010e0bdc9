//! Templates with `{name}` placeholders. `{{` and `}}` are literal braces.

pub fn expand<E>(template: &str, mut value: impl FnMut(&str) -> Result<String, E>) -> Result<String, E> {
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

/// Returns the names of a template's placeholders.
pub fn placeholders(template: &str) -> Vec<String> {
    let mut names = Vec::new();
    let Ok(_) = expand(template, |name| {
        names.push(name.to_owned());
        Ok::<_, !>(String::new())
    });
    names
}

/// Returns the name and the suffix in a path segment of the form `{name}`, `{name}suffix` or `{*name}`.
pub fn split_parameter(segment: &str) -> Option<(&str, &str)> {
    let (name, suffix) = segment.strip_prefix('{')?.split_once('}')?;
    Some((name.trim_start_matches('*'), suffix))
}

pub fn parameter_name(segment: &str) -> Option<&str> {
    split_parameter(segment).map(|(name, _)| name)
}
