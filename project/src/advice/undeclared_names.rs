//! Finds a binding or a variable that a JavaScript handler needs, and that no file declares, as when its author has added it in
//! Cloudflare's dashboard. The application would be ready, and fail the requests that need it.

use std::{
    collections::{BTreeMap, HashSet},
    sync::LazyLock,
};

use regex::Regex;

use super::{
    bundle_code::without_texts,
    env_reads,
    example_variables::{UNNEEDED, may_be_needed},
};

/// The last words in the names of bindings.
const DATABASE_WORDS: [&str; 3] = ["D1", "DATABASE", "DB"];
const STORE_WORDS: [&str; 3] = ["BUCKET", "KV", "R2"];
const SECRET_WORDS: [&str; 9] =
    ["APIKEY", "KEY", "PASS", "PASSWORD", "SALT", "SECRET", "TOKEN", "USER", "USERNAME"];

#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct UndeclaredName {
    pub name: String,
    kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
enum Kind {
    Database,
    /// A key-value store or a bucket.
    Store,
    /// Or any other value without which the code fails.
    Secret,
    /// A secret of a service worker. It must have a value, if only an empty one.
    Global,
    /// A value without a default, which the code may be able to do without.
    Doubtful,
    Queue,
    Service,
    /// Such as a Durable Object's namespace.
    OtherBinding,
}

impl UndeclaredName {
    /// The JSON `declarations` has the name of each binding and variable. `sources` is the project's own code, with its types: the
    /// packages in the bundle also read names that they do not need.
    pub fn find(bundle: &str, declarations: &str, sources: &str) -> Vec<Self> {
        let code = without_texts(bundle);
        let (mut found, types) = (only_called(&code), types(sources));
        let is_separator = |letter: char| !letter.is_alphanumeric() && letter != '_';
        let own: HashSet<_> = sources.split(is_separator).collect();
        // Packages have objects of their own that are called `env`, with ordinary words as members.
        let members: HashSet<_> =
            sources.split("env.").skip(1).filter_map(|rest| rest.split(is_separator).next()).collect();
        // A router in the bundle may have such a call, too, which a module never reaches.
        let is_service_worker = sources.contains("addEventListener(\"fetch\"");
        for (name, mut uses) in
            env_reads::find(&code, is_service_worker).into_iter().filter(|(name, _)| own.contains(name))
        {
            uses.is_certain &= is_constant(name) || members.contains(name);
            let is_named = |words: &[&str]| name.rsplit('_').next().is_some_and(|last| words.contains(&last));
            let kind = match (types.get(name).copied(), uses.store_method) {
                (Some(Type::Optional), _) if !uses.is_demanded => continue,
                (Some(Type::Binding(kind)), _) => kind,
                _ if uses.has_default => continue,
                (_, Some(method)) if uses.is_certain || is_constant(name) => Kind::of_method(method),
                (None | Some(Type::Optional), _) if !uses.is_text && is_named(&DATABASE_WORDS) => {
                    Kind::Database
                }
                (None | Some(Type::Optional), _) if !uses.is_text && is_named(&STORE_WORDS) => Kind::Store,
                (declared, _) => {
                    let is_optional = uses.is_tested && !uses.is_demanded;
                    let is_plain = is_constant(name) && may_be_needed(name) && !uses.may_be_empty;
                    let is_used = uses.is_certain && (uses.is_demanded || uses.method.is_some());
                    let is_needed =
                        is_named(&SECRET_WORDS) || (is_plain && (is_used || declared == Some(Type::Text)));
                    match uses.method.map_or(Kind::Secret, Kind::of_other_method) {
                        Kind::Secret if uses.is_global => Kind::Global,
                        // The wrangler file may have the binding for another environment.
                        kind if kind != Kind::Secret && sources.contains(&format!("\"{name}\"")) => {
                            Kind::Doubtful
                        }
                        kind if is_needed && !is_optional => kind,
                        _ if uses.is_certain && !is_provided(name) => Kind::Doubtful,
                        _ => continue,
                    }
                }
            };
            found.entry(name).or_insert(kind);
        }
        let undeclared = found.into_iter().filter(|(name, _)| !declarations.contains(&format!("\"{name}\"")));
        undeclared.map(|(name, kind)| Self { name: name.into(), kind }).collect()
    }

    pub fn is_secret(&self) -> bool {
        matches!(self.kind, Kind::Global | Kind::Secret)
    }

    pub fn is_global(&self) -> bool {
        self.kind == Kind::Global
    }

    pub fn is_doubtful(&self) -> bool {
        self.kind == Kind::Doubtful
    }

    /// For a binding.
    pub fn describe(&self) -> String {
        let name = &self.name;
        let list = |key: &str, more: &str| format!(r#""{key}": [{{ "binding": "{name}"{more} }}]"#);
        let (noun, example) = match self.kind {
            Kind::Database => ("store", format!(", as in {{ {} }}", list("d1_databases", ""))),
            Kind::Store => {
                ("store", format!(", as in {{ {} }}, or as one of `r2_buckets`", list("kv_namespaces", "")))
            }
            Kind::Queue => (
                "queue",
                format!(r#", as in {{ "queues": {{ {} }} }}"#, list("producers", r#", "queue": "NAME""#)),
            ),
            Kind::Service => (
                "binding",
                format!(
                    ", as in {{ {} }}, or as the `binding` of `assets`",
                    list("services", r#", "service": "NAME""#)
                ),
            ),
            Kind::OtherBinding | Kind::Secret | Kind::Global | Kind::Doubtful => ("binding", String::new()),
        };
        format!(
            "the code uses the {noun} {name}, which no wrangler file declares: add it to wrangler.jsonc{example}"
        )
    }
}

impl Kind {
    fn of_method(method: &str) -> Self {
        if matches!(method, "prepare" | "exec" | "batch" | "withSession") {
            Self::Database
        } else {
            Self::Store
        }
    }

    /// For a method that no store has.
    fn of_other_method(method: &str) -> Self {
        match method {
            "send" | "sendBatch" => Self::Queue,
            "connect" | "fetch" => Self::Service,
            "create" | "getByName" | "idFromName" | "idFromString" | "limit" | "newUniqueId" | "query"
            | "run" | "writeDataPoint" => Self::OtherBinding,
            _ => Self::Secret,
        }
    }
}

/// A member's type in TypeScript, as in `DB: D1Database`. Of several declarations, the greatest counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Type {
    Optional,
    Text,
    Binding(Kind),
}

fn types(sources: &str) -> BTreeMap<&str, Type> {
    static MEMBER: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"(?-u)(\w+)(\??): *(D1Database|KVNamespace|R2Bucket|string)\b((?: *\| *undefined)?)")
            .expect("the pattern is valid")
    });
    let mut types = BTreeMap::new();
    for (_, [name, mark, kind, alternative]) in MEMBER.captures_iter(sources).map(|found| found.extract()) {
        let found = match kind {
            _ if !mark.is_empty() || !alternative.is_empty() => Type::Optional,
            "string" => Type::Text,
            "D1Database" => Type::Binding(Kind::Database),
            _ => Type::Binding(Kind::Store),
        };
        let known = types.entry(name).or_insert(found);
        *known = found.max(*known);
    }
    types
}

/// A bundle has all modules, so a name that it only calls is a binding: a global one, or whatever a minifier has made of `env`.
fn only_called(code: &str) -> BTreeMap<&str, Kind> {
    static NAME: LazyLock<Regex> = LazyLock::new(|| {
        let name = r"(?-u:\b)(?<name>[A-Z][A-Z0-9_]+)(?-u:\b)";
        let member = r"(?<member>\.(?:(?<call>put|get|getWithMetadata|list|delete|prepare|exec)\()?)";
        Regex::new(&format!("{name}{member}?")).expect("the pattern is valid")
    });
    let (mut called, mut others) = (BTreeMap::new(), HashSet::new());
    for found in NAME.captures_iter(code) {
        let name = found.name("name").expect("each match has it");
        // In `$AB`, it is the end of another name.
        if let Some(call) = found.name("call").filter(|_| !code[..name.start()].ends_with('$')) {
            called.entry(name.as_str()).or_insert(Kind::of_method(call.as_str()));
        } else if found.name("member").is_none() {
            others.insert(name.as_str());
        }
    }
    called.retain(|name, _| !others.contains(name));
    called
}

/// Whether Naru sets the variable, or the name is a method of every object.
fn is_provided(name: &str) -> bool {
    UNNEEDED.contains(&name) || name == "hasOwnProperty"
}

fn is_constant(name: &str) -> bool {
    !name.contains(char::is_lowercase)
}

#[cfg(test)]
mod tests {
    use super::{Kind::*, *};

    const TYPES: &str = "interface Env {\n\tmain: D1Database;\n\tMY_DB: D1Database;\n\tFILES?: R2Bucket;\n}
        type Bindings = { POSTS: KVNamespace, S3_BUCKET: string, MAIL_KEY?: string, OWNER: string, PORT: string }";

    fn check(cases: &[(&str, Option<(&str, Kind)>)]) {
        for (code, expected) in cases {
            let expected = expected.map(|(name, kind)| UndeclaredName { name: name.into(), kind });
            let mut found = UndeclaredName::find(code, r#"["MY_DB"]"#, &format!("{TYPES}\n{code}"));
            found.retain(|found| {
                !found.is_doubtful() || expected.as_ref().is_some_and(UndeclaredName::is_doubtful)
            });
            assert_eq!(found, Vec::from_iter(expected), "{code}");
        }
    }

    #[test]
    fn a_name_whose_methods_are_those_of_a_store_is_one() {
        check(&[
            ("await LINKS.put(a, b); LINKS.get(a)", Some(("LINKS", Store))),
            ("c.env.DB.prepare(sql)", Some(("DB", Database))),
            ("e.PAGES.list()", Some(("PAGES", Store))),
            (
                "// .naru/build/adapter/kv.js\nfail('KV')\n// a.js\nenv.KV.get(a); log('KV error')",
                Some(("KV", Store)),
            ),
            ("for (const AB of all) AB.get(a)", None),
            ("env2.MY_DB.prepare(sql)", None),
            ("const CACHE = new Cache(); CACHE.put(a, b)", None),
            ("if (env.LOG) env.LOG.put(a, b)", Some(("LOG", Store))),
            ("env.LOG?.put(a, b)", Some(("LOG", Store))),
            ("env.FILES?.put(a, b)", None),
            ("api = { V1: app }; api.V1.put(a)", None),
            ("var $AB = new Map(); $AB.get(a); aCD.get(a)", None),
            ("const { LINKS, NAME } = c.env; LINKS.get(NAME ?? a)", Some(("LINKS", Store))),
            ("const {\n  LINKS: links\n} = env(c);\nif (links) links.get(a)", Some(("LINKS", Store))),
            ("const db = env.NOTES; if (!db) return; db.prepare(sql)", Some(("NOTES", Database))),
            ("const url = env.URL_A; fetch(url)", Some(("URL_A", Doubtful))),
            ("page = `<script>\nAPI.get(a)</script>`", None),
            ("// env.KV.put(a, b)", None),
            ("async fetch(request, { LINKS }) {\n  LINKS.get(a)", Some(("LINKS", Store))),
            ("({ env: { LINKS } }) => LINKS.head(a)", Some(("LINKS", Store))),
            ("env.links.put(a, b)", Some(("links", Store))),
            ("env.STORE = new Map(); env.STORE.get(a)", None),
            ("env.CACHE?.get(a); CACHE: KVNamespace | undefined", None),
        ]);
        assert_eq!(UndeclaredName::find("e.AA.get(a); e.BB.get(a)", "", "").len(), 2);
    }

    #[test]
    fn a_store_that_is_only_passed_on_or_tested_is_known_by_its_type_or_its_name() {
        check(&[
            ("drizzle(env.DB)", Some(("DB", Database))),
            ("new Dialect({ database: c.env[\"TODO_D1\"] })", Some(("TODO_D1", Database))),
            ("if (!env.LINKS_KV) return fail();\nopen(env.LINKS_KV)", Some(("LINKS_KV", Store))),
            ("if (!c.env.main) fail(); drizzle(c.env.main)", Some(("main", Database))),
            ("fetch(`https://${env.LOG_BUCKET}/`)", Some(("LOG_BUCKET", Doubtful))),
            ("open(Number(env.REDIS_DB))", Some(("REDIS_DB", Doubtful))),
            ("open(env.POSTS)", Some(("POSTS", Store))),
            ("drizzle(env.MY_DB, env.FILES)", None),
            ("if (!env.FILES) {\n  throw new Error();\n}\nenv.FILES.put(a)", Some(("FILES", Store))),
            ("use(env.S3_BUCKET && a, env.DB_NAME ?? a, env.REDIS_DB || 0)", None),
        ]);
        assert_eq!(UndeclaredName::find("drizzle(env.DB)", "", "use(env.OTHER)"), []);
        assert_eq!(UndeclaredName::find("env.cache.get(a)", "", "let cache"), []);
    }

    #[test]
    fn a_secret_is_needed_unless_the_code_goes_on_without_it() {
        let needed = Some(("JWT_SECRET", Secret));
        check(&[
            ("sign(user, c.env.JWT_SECRET)", needed),
            ("if (given === env.JWT_SECRET) admit()", needed),
            ("if (env.JWT_SECRET !== given) refuse()", needed),
            ("given === env.JWT_SECRET ? a : b", needed),
            ("verify(a, env(c).JWT_SECRET) ? a : b", needed),
            ("sign(bindings.JWT_SECRET)", needed),
            ("const { JWT_SECRET, ...rest } = env;\nsign(JWT_SECRET)", needed),
            ("all = { JWT_SECRET: a };\nsign(all.JWT_SECRET)", None),
            ("if (env.JWT_SECRET !== void 0) sign(env.JWT_SECRET)", None),
            ("let key = env.JWT_SECRET;\nkey ||= a;", None),
            ("if (!env.JWT_SECRET) return text.slice(0, 500);", None),
            ("if (await verify(token, process.env.JWT_SECRET)) admit()", needed),
            ("const key = env.JWT_SECRET;\nif (!key) {\n  throw new Error();\n}", needed),
            ("if (!a || !env.JWT_SECRET) return c.json({\n  error\n}, 500);", needed),
            ("if (env.LOGIN && !env.JWT_SECRET) throw new Error();", None),
            ("if (!env.JWT_SECRET) return next();\nsign(env.JWT_SECRET)", None),
            ("if (env.JWT_SECRET) sign(env.JWT_SECRET)", None),
            ("sign(env.JWT_SECRET ?? random())", None),
            ("const { JWT_SECRET = \"a\" } = env;\nsign(JWT_SECRET)", None),
            ("all = { key: env.JWT_SECRET };\nall.key && sign(all.key)", None),
            ("send(env.MAIL_KEY, row.KEY_COUNT, env.PORT, env.TITLE || \"\")", None),
            ("given === (env.JWT_SECRET || \"\")", needed),
            ("const key = env.JWT_SECRET ?? \"\";\nif (key) sign(key)", None),
            (
                "if (!env.JWT_SECRET || given !== env.JWT_SECRET) return new Response(a, { status: 401 });",
                needed,
            ),
            ("if (!env.JWT_SECRET) return serverError(a);", needed),
            ("const key = env.JWT_SECRET?.trim();\nif (!key) throw new Error();", needed),
            ("const token = env.JWT_SECRET;\nif (body.token) a();\ntoken.trim()", needed),
            ("await verify(env.JWT_SECRET) || a", needed),
            ("show(env.JWT_SECRET ?? null)", None),
            ("const key = env.JWT_SECRET ?? null;\nif (!key) throw new Error();", needed),
            ("const { JWT_SECRET, ORIGINS = [] } = env;\nsign(JWT_SECRET)", needed),
            ("check(header, env.USERNAME)", Some(("USERNAME", Secret))),
            ("check(header, env.OWNER)", Some(("OWNER", Secret))),
        ]);
    }

    #[test]
    fn a_value_is_followed_into_the_function_that_gets_it() {
        let (store, secret) = (Some(("LINKS", Store)), Some(("JWT_SECRET", Secret)));
        check(&[
            ("async function load(a, kv) {\n  kv.get(a);\n}\nload(f(a, b), env.LINKS)", store),
            (
                "var load = (kv) => {\n  find(kv);\n};\nfunction find(s) {\n  s.list();\n}\nload(c.env.LINKS)",
                store,
            ),
            (
                "var All = class {\n  kv;\n  constructor(kv) {\n    this.kv = kv;\n  }\n  a() {\n    this.kv.get(a);\n  }\n};\nnew All(env.LINKS)",
                store,
            ),
            ("function load(kv) {\n  load(kv);\n}\nload(env.LINKS)", Some(("LINKS", Doubtful))),
            ("function admit(key) {\n  if (!key) return true;\n}\nadmit(env.JWT_SECRET)", None),
            ("function admit(a, { JWT_SECRET }) {\n  sign(JWT_SECRET);\n}\nadmit(a, c.env)", secret),
            ("function admit(key = a) {\n}\nadmit(env.JWT_SECRET)", None),
            (
                "function admit(key) {\n  sign(key);\n}\nfunction b(key) {\n  if (key) a();\n}\nadmit(env.JWT_SECRET)",
                secret,
            ),
            ("function admit(a, key) {\n  if (a) sign(key);\n}\nadmit(a, env.JWT_SECRET)", secret),
        ]);
    }

    #[test]
    fn any_other_name_that_the_code_cannot_do_without_is_needed() {
        check(&[
            ("await env.JOBS.send(a)", Some(("JOBS", Queue))),
            ("env.AUTH.fetch(a)", Some(("AUTH", Service))),
            ("env.AUTH.fetch(a); staging = { binding: \"AUTH\" }", Some(("AUTH", Doubtful))),
            ("env.ROOMS.idFromName(a)", Some(("ROOMS", OtherBinding))),
            ("env.ORIGINS.split(a)", Some(("ORIGINS", Secret))),
            ("open({ store: env.LINKS })", Some(("LINKS", Doubtful))),
            ("env.STATS?.writeDataPoint(a); if (env.JOBS) env.JOBS.send(a)", None),
            ("env.links.get(a)", Some(("links", Store))),
            ("environment.UPSTREAM.trim()", Some(("UPSTREAM", Secret))),
            ("if (env.REGION === void 0) throw new Error();", Some(("REGION", Secret))),
            ("env.MODE === \"a\" ? a : b", Some(("MODE", Doubtful))),
            ("json({ version: env.VERSION })", Some(("VERSION", Doubtful))),
            ("new URL(a, env.PUBLIC_URL)", Some(("PUBLIC_URL", Doubtful))),
            ("use(parseInt(env.TTL, 10) || 60, env.NODE_ENV, env.name)", Some(("name", Doubtful))),
        ]);
    }

    #[test]
    fn a_service_worker_needs_the_constants_that_it_does_not_define() {
        let cases = [
            ("if (given === PASSWORD) admit()", Some(("PASSWORD", Global))),
            ("if (a) {\n  use(a ? TITLE : b);\n}", Some(("TITLE", Global))),
            ("const a = TITLE || b;", Some(("TITLE", Global))),
            ("if (isAdmin(ADMIN)) {\n}", Some(("ADMIN", Global))),
            ("use(typeof TITLE === \"undefined\" ? a : TITLE)", None),
            (
                "var TITLE = a, MORE, LAST;\nuse(TITLE, MORE, LAST, new URL(a), JSON.parse(a), { KEY: 1 }, a.b)",
                None,
            ),
            ("var { TITLE, a: MORE } = all;\nuse(TITLE, MORE)", None),
            ("function show(TITLE, a) {\n  use(TITLE, (MORE) => MORE);\n}", None),
            ("for (const TITLE of all) use(TITLE)", None),
            ("var {\n  TITLE,\n  a = 1\n} = all;\nvar b = class {\n  MORE;\n};", None),
            ("use(globalThis.TITLE ? TITLE : a)", None),
        ];
        for (code, expected) in cases {
            check(&[(&format!("addEventListener(\"fetch\", a);\n{code}"), expected), (code, None)]);
        }
    }
}
