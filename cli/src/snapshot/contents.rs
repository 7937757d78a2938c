//! Says which of the applications' data a snapshot has, and which it leaves out.

use naru_backup::Contents;

/// The most claims that are named. The snapshot has the whole list.
const MAX_CLAIMS: usize = 50;

/// One or two lines.
pub fn describe(contents: Option<&Contents>) -> String {
    let Some(contents) = contents else { return "it leaves out the data of volumes".into() };
    let included = format!(
        "it has {}, {}, {} and {}",
        counted(contents.databases, "SQLite database"),
        counted(contents.blobs, "blob"),
        counted(contents.messages, "message"),
        counted(contents.keys, "key-value pair")
    );
    let claims = &contents.omitted_claims;
    let (named, others) = claims.split_at(claims.len().min(MAX_CLAIMS));
    let others = match others.len() {
        0 => String::new(),
        count => format!(", and {count} more (see contents.json in it)"),
    };
    if named.is_empty() {
        return format!("{included}; the cluster had no claims, whose volumes it would leave out");
    }
    format!(
        "{included}\nit leaves out the data of volumes, which [backup] in naru.toml or `naru volume export` saves: \
         {}{others}",
        named.join(", ")
    )
}

/// Such as `1 blob` or `2 blobs`.
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
