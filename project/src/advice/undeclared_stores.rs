//! Finds a store that a Worker uses, and that no file declares, as when its author has bound it in Cloudflare's dashboard.

use std::{collections::HashSet, sync::LazyLock};

use regex::{Captures, Regex};

use super::bundle_code::without_texts;

/// The bytes after a variable's declaration in which its first use is searched.
const ALIAS_REACH: usize = 2000;

/// A name in a Worker's bundle that must be a binding.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct UndeclaredStore {
    pub name: String,
    is_database: bool,
}

impl UndeclaredStore {
    /// A bundle has all modules, so a name that it only calls is a binding, whatever a minifier has made of `env`. The JSON
    /// `declarations` has the name of each binding. `types` is the output of `wrangler types`, with the stores that the author has.
    pub fn find(bundle: &str, declarations: &str, types: &str) -> Vec<Self> {
        static NAME: LazyLock<Regex> = LazyLock::new(|| {
            let name = r"(?-u:\b)(?<name>[A-Z][A-Z0-9_]+)(?-u:\b)";
            let member = r"(?<member>\.(?:(?<call>put|get|getWithMetadata|list|delete|prepare|exec)\()?)";
            Regex::new(&format!("{name}{member}?")).expect("the pattern is valid")
        });
        static TYPED: LazyLock<Regex> = LazyLock::new(|| {
            Regex::new(r"(?m)^\s*(\w+): (D1Database|KVNamespace|R2Bucket)\b").expect("the pattern is valid")
        });
        static READ: LazyLock<Regex> =
            LazyLock::new(|| Regex::new(r"(?-u)env\d*\.(\w+)").expect("the pattern is valid"));
        let (code, mut called, mut others) =
            (without_aliases(&without_texts(bundle)) + "\n" + declarations, Vec::new(), HashSet::new());
        for found in NAME.captures_iter(&code) {
            let name = found.name("name").expect("each match has it");
            // In `$AB`, it is the end of another name.
            if let Some(call) = found.name("call").filter(|_| !code[..name.start()].ends_with('$')) {
                called.push((name.as_str(), matches!(call.as_str(), "prepare" | "exec")));
            } else if found.name("member").is_none() {
                others.insert(name.as_str());
            }
        }
        called.retain(|(name, _)| !others.contains(name));
        let read: HashSet<_> = READ.captures_iter(&code).map(|found| found.extract::<1>().1[0]).collect();
        for (_, [name, kind]) in TYPED.captures_iter(types).map(|found| found.extract()) {
            if read.contains(name) && !declarations.contains(&format!("\"{name}\"")) {
                called.push((name, kind == "D1Database"));
            }
        }
        let mut seen = HashSet::new();
        called.retain(|(name, _)| seen.insert(*name));
        called.into_iter().map(|(name, is_database)| Self { name: name.into(), is_database }).collect()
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

/// Drops `const { DB } = env`, and replaces `const db = env.DB` by the first use of `db`, with `DB` in its place.
fn without_aliases(code: &str) -> String {
    static DECLARATION: LazyLock<Regex> = LazyLock::new(|| {
        let value = r"(?:\w+\.)*env\d*";
        let pattern =
            format!(r"(?-u)(?:const|let|var) (?:\{{ [\w, ]+ \}} = {value}|(\w+) = {value}\.(\w+));");
        Regex::new(&pattern).expect("the pattern is valid")
    });
    let is_in_word = |character: char| character.is_alphanumeric() || character == '_';
    let replace = |found: &Captures<'_>| {
        let Some((alias, name)) = found.get(1).zip(found.get(2)) else { return String::new() };
        let rest = &code[name.end()..];
        let rest = &rest[..rest.floor_char_boundary(ALIAS_REACH)];
        let mut uses = rest
            .match_indices(alias.as_str())
            .map(|(start, _)| (&rest[..start], &rest[start + alias.len()..]));
        let first =
            uses.find(|(before, after)| !before.ends_with(is_in_word) && !after.starts_with(is_in_word));
        let call = first.and_then(|(_, after)| after.split_inclusive(['(', ';', ' ']).next());
        format!("env.{}{};", name.as_str(), call.unwrap_or_default())
    };
    DECLARATION.replace_all(code, replace).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TYPES: &str = "interface Env {\n\tmain: D1Database;\n\tMY_DB: D1Database;\n\tFILES?: R2Bucket;\n}";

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
            ("const { LINKS, KEY } = c.env; LINKS.get(KEY)", Some(("LINKS", false))),
            ("const { LINKS } = env; if (LINKS) LINKS.get(a)", None),
            ("const db = env.DB; await db.exec(sql)", Some(("DB", true))),
            ("const db = env.DB; if (!db) return; db.prepare(sql)", None),
            ("const url = env.URL_A; fetch(url)", None),
            ("if (!c.env.main) fail(); drizzle(c.env.main)", Some(("main", true))),
            ("drizzle(env.MY_DB, env.FILES)", None),
            ("page = `<script>\nAPI.get(a)</script>`", None),
            ("'LOG' in env && env.LOG.put(a, b)", None),
            ("// env.KV.put(a, b)", None),
        ] {
            let expected =
                expected.map(|(name, is_database)| UndeclaredStore { name: name.into(), is_database });
            assert_eq!(
                UndeclaredStore::find(source, r#"["MY_DB"]"#, TYPES),
                Vec::from_iter(expected),
                "{source}"
            );
        }
        assert_eq!(UndeclaredStore::find("e.AA.get(a); e.BB.get(a)", "", "").len(), 2);
    }
}
