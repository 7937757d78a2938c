//! `$(VAR)` in commands, arguments and values: replaced where the variable exists, left alone where it doesn't;
//! `$$` is a dollar sign.

/// `text` with its references replaced by the values that `lookup` has for them. `None` if the result would exceed
/// `limit` bytes: ten variables that reference each other ten times would exhaust memory.
pub fn expand<'a>(text: &str, limit: usize, lookup: impl Fn(&str) -> Option<&'a str>) -> Option<String> {
    let mut output = String::with_capacity(text.len());
    let mut rest = text;
    // Without this, each `$(` after the last `)` would search the whole rest of the text.
    let after_last_close = text.len() - text.rfind(')').map_or(0, |close| close + 1);
    while let Some(dollar) = rest.find('$') {
        output.push_str(&rest[..dollar]);
        if output.len() > limit {
            return None;
        }
        let after = &rest[dollar + 1..];
        let reference = after.strip_prefix('(').filter(|inner| inner.len() > after_last_close);
        if let Some(escaped) = after.strip_prefix('$') {
            output.push('$');
            rest = escaped;
        } else if let Some((name, tail)) = reference.and_then(|inner| inner.split_once(')')) {
            match lookup(name) {
                Some(value) => output.push_str(value),
                None => output.push_str(&rest[dollar..dollar + name.len() + 3]),
            }
            rest = tail;
        } else {
            output.push('$');
            rest = after;
        }
    }
    output.push_str(rest);
    (output.len() <= limit).then_some(output)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variable_references_are_expanded_as_in_kubernetes() {
        let lookup = |name: &str| match name {
            "A" => Some("1"),
            "EMPTY" => Some(""),
            "NESTED" => Some("$(A)"),
            _ => None,
        };
        for (input, expected) in [
            ("plain", "plain"),
            ("$(A)", "1"),
            ("x$(A)y$(A)", "x1y1"),
            ("$(EMPTY)", ""),
            ("$(MISSING)", "$(MISSING)"),
            ("$$(A)", "$(A)"),
            ("$$$(A)", "$1"),
            ("$A", "$A"),
            ("$(A", "$(A"),
            ("$(A)$($$$(A", "1$($$(A"),
            ("$()", "$()"),
            ("end$", "end$"),
            ("$(NESTED)", "$(A)"),
            ("käse $(A)", "käse 1"),
        ] {
            assert_eq!(expand(input, 100, lookup).as_deref(), Some(expected), "{input}");
        }
    }

    #[test]
    fn expanding_variables_beyond_the_length_limit_is_refused() {
        let long = "x".repeat(10);
        let lookup = |_: &str| Some(long.as_str());
        assert_eq!(expand("$(A)$(A)", 20, lookup).unwrap().len(), 20);
        assert!(expand("$(A)$(A)", 19, lookup).is_none());
        assert!(expand(&"$(A)".repeat(100_000), 20, lookup).is_none());
        assert!(expand(&long, 9, lookup).is_none());
    }
}
