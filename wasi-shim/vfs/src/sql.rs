//! The little that must be known about a statement before SQLite sees it.

use crate::ffi;

/// The access to the database that a statement is expected to need.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intent {
    Nothing,
    Read,
    /// A read for which an earlier confirmation of the head is enough. Outside of a transaction, it gets the latest durable
    /// version that this client knows, without a request.
    SharedRead,
    /// It writes, and begins no transaction that outlasts it.
    Write,
    /// It begins a transaction that writes.
    Transaction,
}

impl Intent {
    /// Guesses from the first words. Changes of the schema count as reads, because programs run `CREATE TABLE IF NOT EXISTS` for
    /// each request.
    pub fn of(sql: &str) -> Self {
        let (first, rest) = first_word(sql);
        if is_among("INSERT UPDATE DELETE REPLACE VACUUM", first) {
            Self::Write
        } else if is_among("BEGIN", first) && is_among("IMMEDIATE EXCLUSIVE", first_word(rest).0) {
            Self::Transaction
        } else if is_among("BEGIN COMMIT END ROLLBACK SAVEPOINT RELEASE", first)
            || (is_among("PRAGMA", first) && rest.contains('='))
        {
            Self::Nothing
        } else {
            Self::Read
        }
    }
}

/// A character that a reader of a script takes for white space, and SQLite does not.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SpacingError {
    #[error(
        "line {line} has the space {character:?}, which SQLite would make part of a name: use a plain space"
    )]
    UnusualSpace { line: usize, character: char },
    #[error(
        "the comment in line {line} ends in a lone CR, so SQLite would ignore the text after it: save the file with LF or CRLF"
    )]
    LoneCarriageReturn { line: usize },
}

/// Refuses a script that SQLite would run, but not as it looks. Quoted text may have any character.
pub fn check_spacing(script: &str) -> Result<(), SpacingError> {
    let mut rest = script;
    while let Some(character) = rest.chars().next() {
        let (token, after) = rest.split_at(token_length(rest));
        if character.is_whitespace() && !character.is_ascii() {
            return Err(SpacingError::UnusualSpace { line: line_number(script, token), character });
        }
        if token.starts_with("--") && token.trim_end().contains('\r') {
            return Err(SpacingError::LoneCarriageReturn { line: line_number(script, token) });
        }
        rest = after;
    }
    Ok(())
}

/// Whether a script has one statement, which is `VACUUM`.
pub fn is_vacuum(script: &str) -> bool {
    begins_with(script, "VACUUM") && split(script).len() == 1
}

/// Whether the first word of a statement is one of the words in `list`.
pub fn begins_with(sql: &str, list: &str) -> bool {
    is_among(list, first_word(sql).0)
}

/// Whether `word` is one of the words in `list`, in any case.
pub fn is_among(list: &str, word: &str) -> bool {
    list.split(' ').any(|listed| listed.eq_ignore_ascii_case(word))
}

/// The statements of a script, without empty ones.
pub fn split(script: &str) -> Vec<&str> {
    let (mut statements, mut start, mut end) = (Vec::new(), 0, 0);
    while end < script.len() {
        let is_semicolon = script.as_bytes()[end] == b';';
        end += token_length(&script[end..]);
        if end == script.len() || (is_semicolon && ffi::is_complete(&script[start..end])) {
            statements.push(skip_blanks(&script[start..end]));
            start = end;
        }
    }
    statements.retain(|statement| !statement.is_empty());
    statements
}

/// The line of `script` in which a statement of [`split`] begins, counted from 1.
pub fn line_number(script: &str, statement: &str) -> usize {
    let offset = statement.as_ptr().addr() - script.as_ptr().addr();
    script[..offset].matches('\n').count() + 1
}

/// The first line of `script` that ends in CRLF inside quotes, counted from 1.
pub fn quoted_crlf_line(script: &str) -> Option<usize> {
    let mut rest = script;
    while !rest.is_empty() {
        let (token, after) = rest.split_at(token_length(rest));
        if token.starts_with(['\'', '"', '`', '['])
            && let Some(index) = token.find("\r\n")
        {
            return Some(line_number(script, &token[index..]));
        }
        rest = after;
    }
    None
}

/// The first word, and the text after it.
fn first_word(sql: &str) -> (&str, &str) {
    let sql = skip_blanks(sql);
    sql.split_at(sql.find(|character: char| !character.is_ascii_alphabetic()).unwrap_or(sql.len()))
}

/// Skips white space, comments and semicolons.
fn skip_blanks(mut sql: &str) -> &str {
    loop {
        sql = sql.trim_start_matches(|character: char| {
            character.is_ascii_whitespace() || matches!(character, ';' | '\u{feff}')
        });
        if !sql.starts_with("--") && !sql.starts_with("/*") {
            return sql;
        }
        sql = &sql[token_length(sql)..];
    }
}

/// The bytes of the comment, the quoted text, the run of ordinary ASCII or else the character with which `sql` begins.
fn token_length(sql: &str) -> usize {
    let is_ordinary =
        |byte: &u8| byte.is_ascii() && !matches!(byte, b'-' | b'/' | b'\'' | b'"' | b'`' | b'[' | b';');
    let until = |close: u8| sql[1..].find(char::from(close)).map_or(sql.len(), |index| index + 2);
    match sql.as_bytes() {
        [b'-', b'-', ..] => until(b'\n'),
        [b'/', b'*', ..] => sql[2..].find("*/").map_or(sql.len(), |index| index + 4),
        [quote @ (b'\'' | b'"' | b'`'), ..] => until(*quote),
        [b'[', ..] => until(b']'),
        [first, ..] if is_ordinary(first) => sql.bytes().take_while(is_ordinary).count(),
        _ => sql.chars().next().map_or(0, char::len_utf8),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_words_show_the_intent() {
        for (sql, intent) in [
            (" /* a */ -- b\n insert INTO t VALUES (1)", Intent::Write),
            ("BEGIN/**/immediate", Intent::Transaction),
            ("BEGIN", Intent::Nothing),
            ("PRAGMA foreign_keys=ON", Intent::Nothing),
            ("PRAGMA table_list", Intent::Read),
            ("CREATE TABLE IF NOT EXISTS t (a)", Intent::Read),
            ("é /* open", Intent::Read),
        ] {
            assert_eq!(Intent::of(sql), intent, "{sql}");
        }
    }

    #[test]
    fn spacing_that_sqlite_would_misread_is_refused() {
        let space = SpacingError::UnusualSpace { line: 2, character: '\u{a0}' };
        assert_eq!(check_spacing("CREATE TABLE t (\nname\u{a0}TEXT)"), Err(space));
        assert_eq!(check_spacing("-- a\rSELECT 1;\r"), Err(SpacingError::LoneCarriageReturn { line: 1 }));
        assert_eq!(check_spacing("-- a\u{a0}b\r\nSELECT\r'\u{a0}--\ra', [a\u{a0}b]; -- c\r"), Ok(()));
    }

    #[test]
    fn a_script_is_split_outside_of_quotes_comments_and_triggers() {
        let statements = [
            "SELECT 'é;''', [;] /* ; */;",
            "CREATE TRIGGER a AFTER INSERT ON t BEGIN SELECT 1; SELECT 2; END;",
            "SELECT 'open;",
        ];
        assert_eq!(split(&statements.join(" ; -- ;\n")), statements);
        assert!(split("; -- nothing").is_empty());
    }
}
