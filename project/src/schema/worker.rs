//! Finds a Worker that queries tables which nothing in its project creates, as when its README has the statements.

use crate::{advice::code::Code, detect::Recipe, plan::Plan};

/// Texts, in lower case, of code that needs a table.
const QUERIES: [&str; 3] = ["delete from ", "insert into ", "sqlitetable("];
/// Texts, in lower case, of code that may create tables.
const CREATIONS: [&str; 5] = ["create table", "create virtual table", "createtable", "migrat", ".sql\""];

impl Plan {
    /// The first file with such a query, if the wrangler file has a D1 database.
    pub fn query_without_tables(&self) -> anyhow::Result<Option<String>> {
        if !matches!(self.recipe(), Recipe::JavaScript(worker) if !worker.databases().is_empty()) {
            return Ok(None);
        }
        let code = Code::read(&self.dir)?;
        let file_with = |texts: &[&str]| {
            let mut files = code.files().map(|(file, text)| (file, text.to_ascii_lowercase()));
            files
                .find(|(_, code)| texts.iter().any(|text| code.contains(text)))
                .map(|(file, _)| file.to_owned())
        };
        Ok(file_with(&QUERIES).filter(|_| file_with(&CREATIONS).is_none()))
    }
}
