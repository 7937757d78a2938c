//! `$(VAR)` in commands, arguments and values: replaced where the variable exists, left alone where it doesn't;
//! `$$` is a dollar sign.

/// The maximum size of a container's environment or arguments, in bytes: Linux's limit for both together. Without it,
/// ten variables that reference each other ten times would exhaust memory.
pub const MAX_BYTES: usize = 2 << 20;

/// `text` with its references replaced by the values that `lookup` has for them.
///
/// # Errors
/// The message for `CreateContainerConfigError`, if the result would exceed `limit` bytes.
pub fn expand<'a>(
    text: &str,
    limit: usize,
    lookup: impl Fn(&str) -> Option<&'a str>,
) -> Result<String, String> {
    let mut output = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(dollar) = rest.find('$') {
        output.push_str(&rest[..dollar]);
        if output.len() > limit {
            break;
        }
        let after = &rest[dollar + 1..];
        if let Some(escaped) = after.strip_prefix('$') {
            output.push('$');
            rest = escaped;
        } else if let Some((name, tail)) = after.strip_prefix('(').and_then(|inner| inner.split_once(')')) {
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
    if output.len() > limit {
        return Err(format!(
            "environment and arguments are longer than {MAX_BYTES} bytes once variables are replaced"
        ));
    }
    Ok(output)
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
            ("end$", "end$"),
            ("$(NESTED)", "$(A)"),
            ("käse $(A)", "käse 1"),
        ] {
            assert_eq!(expand(input, 100, lookup).as_deref(), Ok(expected), "{input}");
        }
    }

    #[test]
    fn expanding_variables_beyond_the_length_limit_is_refused() {
        let long = "x".repeat(10);
        let lookup = |_: &str| Some(long.as_str());
        assert_eq!(expand("$(A)$(A)", 20, lookup).unwrap().len(), 20);
        assert!(expand("$(A)$(A)", 19, lookup).is_err());
        assert!(expand(&"$(A)".repeat(100_000), 20, lookup).is_err());
        assert!(expand(&long, 9, lookup).is_err());
    }
}
