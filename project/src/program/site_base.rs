//! Finds the path at which a site's pages expect to be served.
//!
//! A site for GitHub Pages is built for a path such as `/shop/`. At `/`, its page would load and lack every script. Each tool
//! has a setting of its own for that path, most of them in a program, so this reads the result of the build.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use naru_wasm_settings::is_asset_base;
use regex::Regex;

use crate::tree::has_extension;

/// The base of the site with these `files`, whose `index.html` is `page`. `None` for `/`.
pub fn find(page: &str, files: &[&Path]) -> Option<String> {
    let pattern = |pattern: &str| Regex::new(pattern).expect("the pattern is valid");
    let page = pattern(r"(?s)<!--.*?-->").replace_all(page, "");
    // A base must not hide a directory of the site.
    let is_usable = |base: &str| {
        is_asset_base(base) && !files.iter().any(|file| file.starts_with(base.trim_matches('/')))
    };
    if let Some(element) = pattern(r#"(?i)<base\s[^>]*?href=["']?([^"'\s>]*)"#).captures(&page)
        && is_usable(&element[1])
    {
        return Some(element[1].to_owned());
    }
    // A link to a missing page, such as `/blog/index.html`, would fit by chance.
    let resources: BTreeSet<&Path> =
        files.iter().copied().filter(|file| !has_extension(file, &["html"])).collect();
    let is_resource = |path: &str| resources.contains(Path::new(path));
    let references = pattern(r#"(?i)\s(?:src|href)=["']?([^"'\s>?#]+)"#);
    let (mut working, mut bases) = (0_usize, BTreeMap::<&str, usize>::new());
    for found in references.captures_iter(&page).filter_map(|captures| captures.get(1)) {
        let reference = found.as_str();
        if is_resource(reference.trim_start_matches("./").trim_start_matches('/')) {
            working += 1;
            continue;
        }
        let mut splits = reference.match_indices('/').map(|(index, _)| reference.split_at(index + 1));
        if let Some((base, _)) = splits.find(|(base, path)| is_resource(path) && is_usable(base)) {
            *bases.entry(base).or_default() += 1;
        }
    }
    // One stale reference does not move a site that works.
    let (base, count) = bases.into_iter().max_by_key(|(_, count)| *count)?;
    (count > working).then(|| base.to_owned())
}

/// The address, as in `example.com/shop/`, from which `page` loads the scripts and styles that are among `files`, if it takes
/// most of them from another origin.
pub fn find_origin(page: &str, files: &[&Path]) -> Option<String> {
    let pattern = |pattern: &str| Regex::new(pattern).expect("the pattern is valid");
    let page = pattern(r"(?s)<!--.*?-->").replace_all(page, "");
    let files: BTreeSet<&Path> = files.iter().copied().collect();
    let references = pattern(r#"(?i)\s(?:src|href)=["']?((?:https?:)?//)?([^"'\s>?#]+\.(?:m?js|css))\b"#);
    let (mut working, mut origins) = (0_usize, BTreeMap::<&str, usize>::new());
    for captures in references.captures_iter(&page) {
        let reference = captures.get(2)?.as_str();
        let mut splits = reference.match_indices('/').map(|(index, _)| reference.split_at(index + 1));
        if captures.get(1).is_none() {
            working += 1;
        } else if let Some((origin, _)) = splits.find(|(_, path)| files.contains(Path::new(path))) {
            *origins.entry(origin).or_default() += 1;
        }
    }
    let (origin, count) = origins.into_iter().max_by_key(|(_, count)| *count)?;
    (count > working).then(|| origin.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_origin_is_the_address_that_the_page_puts_before_its_own_scripts() {
        let files = ["index.html", "assets/a.js", "assets/a.css", "logo.svg"].map(Path::new);
        for (page, expected) in [
            (r#"<script src="https://example.com/shop/assets/a.js"></script>"#, Some("example.com/shop/")),
            ("<link href=//example.com/assets/a.css?v=1><img src=/logo.svg>", Some("example.com/")),
            (r#"<script src="https://example.com/assets/a.js"></script><link href="assets/a.css">"#, None),
            (r#"<script src="https://example.com/a.js"></script>"#, None),
            (r#"<img src="https://example.com/logo.svg">"#, None),
        ] {
            assert_eq!(find_origin(page, &files).as_deref(), expected, "{page}");
        }
    }

    #[test]
    fn the_base_is_the_path_that_the_page_puts_before_its_own_files() {
        let files = ["index.html", "assets/a.js", "assets/a.css", "logo.svg"].map(Path::new);
        for (page, expected) in [
            (r#"<script src="/shop/assets/a.js"></script>"#, Some("/shop/")),
            (
                "<link href=/a/b/assets/a.css?v=1><script\nsrc='/a/b/assets/a.js'><img src=/logo.svg>",
                Some("/a/b/"),
            ),
            (r#"<base href="/shop/"><script src="assets/a.js"></script>"#, Some("/shop/")),
            (r#"<base href="/"><script src="assets/a.js"></script>"#, None),
            (r#"<script src="/assets/a.js"></script><img src="/old/logo.svg">"#, None),
            (r#"<script src="./assets/a.js"></script><img src="/old/logo.svg">"#, None),
            (r#"<img src="/assets/logo.svg">"#, None),
            (r#"<img src="https://example.com/logo.svg"><img src="//example.com/logo.svg">"#, None),
            (r#"<a href="/blog/index.html"><a href="/blog/"><img src="/../logo.svg">"#, None),
            (r#"<!-- <script src="/shop/assets/a.js"></script> -->"#, None),
        ] {
            assert_eq!(find(page, &files).as_deref(), expected, "{page}");
        }
    }
}
