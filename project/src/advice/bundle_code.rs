//! Separates the code of a bundle from its texts, which may have a page's scripts, or an example in a message.
//!
//! It relies on esbuild's formatting: each module follows a comment with its path, and a division has spaces around it.

/// The bundle without comments, regular expressions, and Naru's adapter. A string stays only if it is one word, and each
/// part of a template becomes a backtick.
pub fn without_texts(bundle: &str) -> String {
    let (mut code, mut rest, mut is_adapter) = (String::new(), bundle, false);
    // For each open brace, whether it began an expression in a template.
    let mut braces = Vec::new();
    while let Some(start) = rest.find(['"', '\'', '`', '/', '{', '}']) {
        let (plain, token) = rest.split_at(start);
        let before = &bundle[..bundle.len() - token.len()];
        let (length, is_kept) = match token.as_bytes() {
            [b'/', b'/', ..] => (token.find('\n').unwrap_or(token.len()), false),
            [b'/', b'*', ..] => (token[2..].find("*/").map_or(token.len(), |end| end + 4), false),
            [b'/', b' ' | b'=', ..] if before.ends_with(' ') && ends_with_operand(before) => (1, true),
            [b'/', ..] => (literal_length(token), false),
            [b'"' | b'\'', ..] => {
                let length = literal_length(token);
                (length, token[..length].trim_matches(['"', '\'']).chars().all(is_in_word))
            }
            [b'{', ..] => {
                braces.push(false);
                (1, true)
            }
            [b'}', ..] if braces.pop() != Some(true) => (1, true),
            _ => {
                let length = template_length(token);
                braces.extend(token[..length].ends_with('{').then_some(true));
                (length, false)
            }
        };
        if !is_adapter {
            code.extend([
                plain,
                if is_kept {
                    &token[..length]
                } else if token.starts_with(['`', '}']) {
                    "`"
                } else {
                    " "
                },
            ]);
        }
        if token.starts_with("// ") && (before.is_empty() || before.ends_with('\n')) {
            is_adapter = token[..length].contains(".naru/build/adapter/");
        }
        rest = &token[length..];
    }
    if is_adapter { code } else { code + rest }
}

fn is_in_word(character: char) -> bool {
    character.is_alphanumeric() || matches!(character, '_' | '$')
}

fn ends_with_operand(code: &str) -> bool {
    let code = code.trim_end();
    code.ends_with(|last| is_in_word(last) || ")]}\"'`+-".contains(last)) && !code.ends_with(" return")
}

/// The bytes of the string or the regular expression with which `text` begins. It ends with its line at the latest.
fn literal_length(text: &str) -> usize {
    let (delimiter, mut is_in_class) = (text.as_bytes()[0], false);
    let mut bytes = text.bytes().enumerate().skip(1);
    while let Some((index, byte)) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'\n' => return index,
            b'[' | b']' if delimiter == b'/' => is_in_class = byte == b'[',
            _ if byte == delimiter && !is_in_class => return index + 1,
            _ => {}
        }
    }
    text.len()
}

/// The bytes of the part of a template with which `text` begins, up to its end or its next expression.
fn template_length(text: &str) -> usize {
    let mut bytes = text.bytes().enumerate().skip(1);
    while let Some((index, byte)) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'`' => return index + 1,
            b'$' if text[index..].starts_with("${") => return index + 2,
            _ => {}
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_code_and_single_words_stay() {
        for (bundle, expected) in [
            (r#"a("b c\" é", 'KEY', "d")"#, r#"a( , 'KEY', "d")"#),
            ("a /* `b\n */ c // 'd\ne", "a c e"),
            ("a(`<b>\n${c({ d: `${e}}` })} \\` f`) + g", "a(`c({ d: `e` })`) + g"),
            (r#"a = /[/`]\/"/g.test(b) / c / d(/ `/)"#, "a = g.test(b) / c / d( )"),
            ("// .naru/build/adapter/kv.js\na(`\n// b.js\n`);\n// c.js\nd", "d"),
            ("a('b\nc `", "a( 'b c`"),
            ("i++ / 2 + `\n`", "i++ / 2 + `"),
        ] {
            let squeezed = |text: &str| text.split_whitespace().collect::<String>();
            assert_eq!(squeezed(&without_texts(bundle)), squeezed(expected), "{bundle}");
        }
    }
}
