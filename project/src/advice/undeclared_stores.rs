//! Finds a store that a Worker writes to, and that no file declares, as when its author has bound it in Cloudflare's dashboard.

use std::sync::LazyLock;

use regex::Regex;

/// Each of them costs a search of the whole text.
const MAX_WRITES: usize = 50;

/// A name in a Worker's entry that must be a binding.
#[derive(Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct UndeclaredStore {
    pub name: String,
    is_database: bool,
}

impl UndeclaredStore {
    /// `declarations` is a text that has the name of each binding. A name does not count if `source` defines or tests it.
    pub fn find(source: &str, declarations: &str) -> Option<Self> {
        static WRITE: LazyLock<Regex> = LazyLock::new(|| {
            Regex::new(r"(?:\benv\.|[^.\w$])([A-Z][A-Z0-9_]+)\.(put|prepare)\(")
                .expect("the pattern is valid")
        });
        let code: Vec<_> = source.lines().filter(|line| !line.trim_start().starts_with(['/', '*'])).collect();
        let code = code.join("\n");
        let is_only_called = |name: &str| {
            let is_in_word = |character: char| character.is_alphanumeric() || character == '_';
            code.match_indices(name).all(|(start, _)| {
                let rest = &code[start + name.len()..];
                code[..start].ends_with(is_in_word) || rest.starts_with(is_in_word) || rest.starts_with('.')
            })
        };
        WRITE.captures_iter(&code).take(MAX_WRITES).map(|found| found.extract::<2>().1).find_map(
            |[name, method]| {
                (!declarations.contains(name) && is_only_called(name))
                    .then(|| Self { name: name.into(), is_database: method == "prepare" })
            },
        )
    }

    pub fn describe(&self) -> String {
        let (name, key) = (&self.name, if self.is_database { "d1_databases" } else { "kv_namespaces" });
        let other = if self.is_database { "" } else { ", or as one of `r2_buckets`" };
        format!(
            "the code uses the store {name}, which no wrangler file declares: add it to wrangler.jsonc, as in \
             {{ \"{key}\": [{{ \"binding\": \"{name}\" }}] }}{other}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_is_undeclared_if_the_code_only_calls_it_and_no_file_has_its_name() {
        for (source, expected) in [
            ("await LINKS.put(a, b); LINKS.get(a)", Some(("LINKS", false))),
            ("c.env.DB.prepare(sql)", Some(("DB", true))),
            ("env.KNOWN.put(a, b)", None),
            ("const CACHE = new Cache(); CACHE.put(a, b)", None),
            ("if (env.LOG) env.LOG.put(a, b)", None),
            ("use(api.V1.put(a))", None),
            ("// env.KV.put(a, b)", None),
        ] {
            let expected =
                expected.map(|(name, is_database)| UndeclaredStore { name: name.into(), is_database });
            assert_eq!(UndeclaredStore::find(source, "KNOWN"), expected, "{source}");
        }
    }
}
