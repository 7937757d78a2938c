//! Finds a store that a Worker uses, and that no file declares, as when its author has bound it in Cloudflare's dashboard.

use std::{collections::HashSet, sync::LazyLock};

use regex::Regex;

/// A name in a Worker's bundle that must be a binding.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct UndeclaredStore {
    pub name: String,
    is_database: bool,
}

impl UndeclaredStore {
    /// A bundle has all modules, so a name that it only calls is a binding, whatever a minifier has made of `env`. The JSON
    /// `declarations` has the name of each binding.
    pub fn find(bundle: &str, declarations: &str) -> Option<Self> {
        static NAME: LazyLock<Regex> = LazyLock::new(|| {
            let name = r"(?-u:\b)(?<name>[A-Z][A-Z0-9_]+)(?-u:\b)";
            let member = r"(?<member>\.(?:(?<call>put|get|getWithMetadata|list|prepare)\()?)";
            // In code, only these words can follow a name.
            let word = r" (?:as|extends|from|in|instanceof|of)(?-u:\b)|(?<prose> [A-Za-z])";
            Regex::new(&format!("{name}(?:{member}|{word})?")).expect("the pattern is valid")
        });
        let (mut called, mut others) = (Vec::new(), HashSet::new());
        for line in own_lines(bundle).chain([declarations]) {
            for found in NAME.captures_iter(line) {
                let name = found.name("name")?;
                // In `$AB`, it is the end of another name.
                if let Some(call) = found.name("call").filter(|_| !line[..name.start()].ends_with('$')) {
                    called.push((name.as_str(), call.as_str() == "prepare"));
                } else if found.name("member").or(found.name("prose")).is_none() {
                    others.insert(name.as_str());
                }
            }
        }
        let (name, is_database) = called.into_iter().find(|(name, _)| !others.contains(name))?;
        Some(Self { name: name.into(), is_database })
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

/// Leaves out comments, and Naru's adapter, whose messages have names such as `KV`. esbuild puts each module's path before it.
fn own_lines(bundle: &str) -> impl Iterator<Item = &str> {
    let mut is_adapter = false;
    bundle.lines().filter(move |line| {
        if let Some(path) = line.strip_prefix("// ") {
            is_adapter = path.contains(".naru/") && path.contains("/adapter/");
        }
        !is_adapter && !line.trim_start().starts_with("//")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_is_undeclared_if_the_bundle_only_calls_it() {
        for (source, expected) in [
            ("await LINKS.put(a, b); LINKS.get(a)", Some(("LINKS", false))),
            ("c.env.DB.prepare(sql)", Some(("DB", true))),
            ("e.PAGES.list()", Some(("PAGES", false))),
            (
                "// .naru/build/adapter/kv.js\nfail('KV')\n// a.js\nenv.KV.get(a); log('KV error')",
                Some(("KV", false)),
            ),
            ("for (const AB of all) AB.get(a)", None),
            ("env2.MY_DB.prepare(sql)", None),
            ("const CACHE = new Cache(); CACHE.put(a, b)", None),
            ("if (env.LOG) env.LOG.put(a, b)", None),
            ("env.LOG?.put(a, b)", None),
            ("api = { V1: app }; api.V1.put(a)", None),
            ("var $AB = new Map(); $AB.get(a); aCD.get(a)", None),
            ("JSON.parse(a)", None),
            ("// env.KV.put(a, b)", None),
        ] {
            let expected =
                expected.map(|(name, is_database)| UndeclaredStore { name: name.into(), is_database });
            assert_eq!(UndeclaredStore::find(source, r#"["MY_DB"]"#), expected, "{source}");
        }
    }
}
