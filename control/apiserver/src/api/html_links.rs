//! Rewrites the links in an HTML page while it is forwarded, so that they lead through the API's proxy.
//!
//! **Invariant:** all other bytes stay as they are, and memory is bounded whatever the page contains. Not here: links in
//! scripts and style sheets, which Kubernetes does not rewrite either.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, Bytes};
use http_body::Body as _;
use hyper::body::Incoming;

/// The attributes whose value is a URL. So is `data`, in an `object` element.
const LINK_ATTRIBUTES: [&str; 14] = [
    "action",
    "background",
    "cite",
    "classid",
    "codebase",
    "formaction",
    "href",
    "icon",
    "longdesc",
    "manifest",
    "poster",
    "profile",
    "src",
    "usemap",
];
/// The elements whose content is not markup, each with the text that ends it.
const RAW_TEXT: [(&str, &str); 4] =
    [("script", "</script"), ("style", "</style"), ("textarea", "</textarea"), ("title", "</title")];
/// The bytes that are kept of the name of an element or attribute. All known names are shorter.
const MAX_NAME: usize = 16;
/// The bytes of a link that are held back. Only the beginning of a link changes.
const MAX_LINK: usize = 2048;
/// The size in bytes at which a chunk of output is complete.
const CHUNK: usize = 64 << 10;

/// Returns the replacement for a link, or `None` to keep it.
pub type RewriteLink = Box<dyn Fn(&str) -> Option<String> + Send + Sync>;

/// The body of an HTML response, with rewritten links.
pub struct HtmlPage {
    /// `None` after its end.
    body: Option<Incoming>,
    unread: Bytes,
    rewriter: LinkRewriter,
}

struct LinkRewriter {
    rewrite: RewriteLink,
    position: Position,
    /// The name of the current element, in lower case.
    element: String,
    /// The name of the current attribute, in lower case.
    attribute: String,
    /// The beginning of the current attribute's value, if it is a link.
    link: Option<Vec<u8>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    Text,
    ElementName,
    /// Between attributes, or between an attribute's name and its `=`.
    InTag,
    AttributeName,
    BeforeValue,
    /// In a value, with the quote that ends it.
    Value(Option<u8>),
    /// In a comment or raw text, with the number of bytes of `end` that were just seen.
    Skipping {
        end: &'static str,
        matched: usize,
    },
}

impl HtmlPage {
    pub fn new(body: Incoming, rewrite: RewriteLink) -> Self {
        Self { body: Some(body), unread: Bytes::new(), rewriter: LinkRewriter::new(rewrite) }
    }

    pub fn poll_chunk(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, hyper::Error>>> {
        let mut output = Vec::new();
        while output.is_empty() {
            let Some(body) = &mut self.body else { return Poll::Ready(None) };
            if self.unread.is_empty() {
                match ready!(Pin::new(body).poll_frame(context)) {
                    Some(frame) => self.unread = frame?.into_data().unwrap_or_default(),
                    None => {
                        self.body = None;
                        self.rewriter.flush_link(&mut output);
                    }
                }
            }
            while !self.unread.is_empty() && output.len() < CHUNK {
                self.rewriter.push(self.unread.get_u8(), &mut output);
            }
        }
        Poll::Ready(Some(Ok(output.into())))
    }
}

impl LinkRewriter {
    fn new(rewrite: RewriteLink) -> Self {
        Self {
            rewrite,
            position: Position::Text,
            element: String::new(),
            attribute: String::new(),
            link: None,
        }
    }

    fn push(&mut self, byte: u8, output: &mut Vec<u8>) {
        let was_quote = self.position == Position::BeforeValue && matches!(byte, b'"' | b'\'');
        self.position = self.next_position(byte);
        match &mut self.link {
            Some(link) if matches!(self.position, Position::Value(_)) && link.len() < MAX_LINK => {
                if was_quote { output } else { link }.push(byte);
            }
            _ => {
                self.flush_link(output);
                output.push(byte);
            }
        }
    }

    fn flush_link(&mut self, output: &mut Vec<u8>) {
        let Some(link) = self.link.take() else { return };
        // The rest is in another encoding, or is cut in the middle of a character.
        let text = link.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        output.extend((self.rewrite)(text).as_deref().unwrap_or(text).as_bytes());
        output.extend(&link[text.len()..]);
    }

    fn next_position(&mut self, byte: u8) -> Position {
        use Position::*;
        let is_space = byte.is_ascii_whitespace();
        match self.position {
            Text | ElementName if byte == b'<' => {
                self.element.clear();
                ElementName
            }
            Text => Text,
            Skipping { end, matched } => skip(end, matched, byte.to_ascii_lowercase()),
            Value(Some(quote)) if byte != quote => self.position,
            Value(Some(_)) => self.after_value(),
            _ if byte == b'>' => {
                let raw = RAW_TEXT.iter().find(|(element, _)| *element == self.element);
                raw.map_or(Text, |&(_, end)| Skipping { end, matched: 0 })
            }
            ElementName if self.element.is_empty() && !byte.is_ascii_alphabetic() && byte != b'!' => Text,
            ElementName if is_space || byte == b'/' => self.after_value(),
            ElementName => {
                append(&mut self.element, byte);
                if self.element == "!--" { Skipping { end: "-->", matched: 0 } } else { ElementName }
            }
            InTag | AttributeName if byte == b'=' => BeforeValue,
            InTag | AttributeName if is_space || byte == b'/' => InTag,
            InTag | AttributeName => {
                if self.position == InTag {
                    self.attribute.clear();
                }
                append(&mut self.attribute, byte);
                AttributeName
            }
            BeforeValue if is_space => BeforeValue,
            BeforeValue => {
                let is_link = LINK_ATTRIBUTES.contains(&&*self.attribute)
                    || self.attribute == "data" && self.element == "object";
                self.link = is_link.then(Vec::new);
                Value(matches!(byte, b'"' | b'\'').then_some(byte))
            }
            Value(None) if is_space => self.after_value(),
            Value(None) => Value(None),
        }
    }

    fn after_value(&mut self) -> Position {
        self.attribute.clear();
        Position::InTag
    }
}

/// The position after `byte`, on the way to `end`.
fn skip(end: &'static str, matched: usize, byte: u8) -> Position {
    let bytes = end.as_bytes();
    let matched = if bytes[matched] == byte {
        matched + 1
    } else if bytes[..matched].iter().all(|seen| *seen == byte) {
        matched // One more of the first byte, as in `--->`.
    } else {
        usize::from(bytes[0] == byte)
    };
    if matched == bytes.len() { Position::Text } else { Position::Skipping { end, matched } }
}

fn append(name: &mut String, byte: u8) {
    if name.len() < MAX_NAME {
        name.push(byte.to_ascii_lowercase().into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewrite(page: &[u8]) -> Vec<u8> {
        let mut rewriter =
            LinkRewriter::new(Box::new(|link| link.starts_with('/').then(|| format!("/p{link}"))));
        let mut output = Vec::new();
        for (index, byte) in page.iter().enumerate() {
            rewriter.push(*byte, &mut output);
            assert!(output.len() + MAX_LINK > index, "too much is held back");
        }
        rewriter.flush_link(&mut output);
        output
    }

    /// `@` marks where the prefix belongs.
    #[track_caller]
    fn check(page: &str) {
        let rewritten = rewrite(page.replace('@', "").as_bytes());
        assert_eq!(String::from_utf8(rewritten).unwrap(), page.replace('@', "/p"));
    }

    #[test]
    fn links_are_rewritten_in_any_spelling() {
        check(
            r#"<a href="@/a">href="/b"</a><IMG alt='>' SRC = '@/c'/><form action=@/d method=post><a href=@/e>"#,
        );
        check(r#"<a download href="@/a" title="/b" data-href="/c"><a href="c"><a href=""><a href>"#);
        check(r#"<object data="@/a"></object><div data="/b">1 < 2 src=/c <<a href="@/d"#);
        check(&format!(r#"<a href="@/{}" ping="/b">"#, "é".repeat(MAX_LINK)));
        assert_eq!(rewrite(b"<a href='/\xe9t\xe9'>\xff"), b"<a href='/p/\xe9t\xe9'>\xff");
    }

    #[test]
    fn comments_and_scripts_stay_as_they_are() {
        check(r#"<!DOCTYPE html><!-- > <a href="/a"> ---><a href="@/b">"#);
        check(r#"<script src="@/a">if (a<b) x = '<a href="/b">' <</SCRIPT><a href="@/c">"#);
    }
}
