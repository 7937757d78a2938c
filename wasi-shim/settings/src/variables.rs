//! Spin's conventions for variables.
//!
//! Specification: <https://spinframework.dev/v3/variables>

/// Whether `name` consists of lower-case words of letters and digits, joined by underscores, and starts with a letter.
pub fn is_variable_name(name: &str) -> bool {
    let is_word =
        |word: &str| !word.is_empty() && word.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9'));
    name.starts_with(|first: char| first.is_ascii_lowercase()) && name.split('_').all(is_word)
}

/// The value of the variable `name` in an environment: that of `SPIN_VARIABLE_NAME`, or else of `NAME` unless
/// Kubernetes has set that one.
pub fn variable_in<'a>(env: &'a [(String, String)], name: &str) -> Option<&'a str> {
    let name = name.to_ascii_uppercase();
    let find = |prefix| env.iter().find(|(key, _)| key.strip_prefix(prefix) == Some(&name));
    find("SPIN_VARIABLE_")
        .or_else(|| find("").filter(|(_, value)| !is_injected(&name, value)))
        .map(|(_, value)| value.as_str())
}

/// Whether Kubernetes has set this environment variable, under a name that applications use, too. Every container has its
/// pod's name, and a `REDIS_PORT=tcp://…` for a Service `redis`.
pub fn is_injected(name: &str, value: &str) -> bool {
    name == "HOSTNAME" || name.ends_with("_PORT") && value.contains("://")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_prefix_wins_and_injected_variables_do_not_count() {
        let env = [
            ("A", "1"),
            ("SPIN_VARIABLE_A", "2"),
            ("DB_PORT", "3"),
            ("HOSTNAME", "web"),
            ("REDIS_PORT", "tcp://a:1"),
        ];
        let env = env.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let values = ["a", "db_port", "hostname", "redis_port"].map(|name| variable_in(&env, name));
        assert_eq!(values, [Some("2"), Some("3"), None, None]);
    }
}
