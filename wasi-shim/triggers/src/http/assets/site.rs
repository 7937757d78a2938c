//! Finds the file, redirect or fallback for a request. Pure.
//!
//! Paths are only compared with the index, and never normalized: one with `..` or `//` names no file.

use std::borrow::Cow;

use http::{HeaderMap, HeaderValue, Method, Uri, header};
use naru_wasm_settings::{AssetFallback, AssetFile, AssetIndex};
use percent_encoding::percent_decode_str;

use super::file_type::FileType;

/// The most directories, from the top, in which `404.html` is looked for.
const MAX_DEPTH: usize = 32;

pub struct Site {
    pub index: AssetIndex,
    pub fallback: Option<AssetFallback>,
    /// A path such as `/shop/`, below which the files are. Only a site without a handler has one.
    pub base: Option<String>,
}

/// The response that a request gets, apart from its conditions, range and encoding.
#[derive(Debug, Clone)]
pub enum Resolution {
    File(AssetFile, FileType),
    NotFoundPage(AssetFile),
    Redirect(HeaderValue),
    NotFound,
    MethodNotAllowed,
}

impl Site {
    /// Resolves a request that nothing else would serve.
    pub fn resolve(&self, method: &Method, uri: &Uri, headers: &HeaderMap) -> Resolution {
        if !is_read(method) {
            return Resolution::MethodNotAllowed;
        }
        let found = match &self.base {
            None => self.find_or_fall_back(uri, headers),
            Some(base) => match without_base(uri, base) {
                Some(inner) => self.find_or_fall_back(&inner, headers),
                None => self.outside_base(uri, base, headers).or_else(|| self.not_found_page(uri)),
            },
        };
        found.unwrap_or(Resolution::NotFound)
    }

    /// Resolves a request that would otherwise go to a handler. Only a browser's navigation gets the fallback.
    pub fn resolve_before_handler(
        &self,
        method: &Method,
        uri: &Uri,
        headers: &HeaderMap,
    ) -> Option<Resolution> {
        if !is_read(method) {
            return None;
        }
        self.find(uri).or_else(|| {
            // Without HTTPS, browsers send no `Sec-Fetch-Mode`, and the other header only for a navigation.
            let is_navigation = headers.get("sec-fetch-mode").map_or_else(
                || headers.contains_key("upgrade-insecure-requests"),
                |mode| mode.as_bytes() == b"navigate",
            );
            is_navigation.then_some(())?;
            self.application_page(uri, headers)
        })
    }

    fn find_or_fall_back(&self, uri: &Uri, headers: &HeaderMap) -> Option<Resolution> {
        let found = self.find(uri).or_else(|| self.application_page(uri, headers));
        found.or_else(|| self.not_found_page(uri))
    }

    /// Redirects to the same file below the base. A router in the page reads the browser's address, and a second path to a file
    /// could evade the rules of a gateway.
    fn outside_base(&self, uri: &Uri, base: &str, headers: &HeaderMap) -> Option<Resolution> {
        let path = uri.path();
        // RFC 8615 fixes these paths.
        if path.starts_with("/.well-known/") {
            return self.find(uri);
        }
        let rest = if base.strip_suffix('/') == Some(path) {
            ""
        } else {
            self.find(uri).or_else(|| self.application_page(uri, headers))?;
            path.strip_prefix('/')?
        };
        // An absolute path would make a loop behind a gateway that removes the base.
        let up = "/..".repeat(path.matches('/').count() - 1);
        let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        HeaderValue::try_from(format!(".{up}{base}{rest}{query}")).ok().map(Resolution::Redirect)
    }

    fn find(&self, uri: &Uri) -> Option<Resolution> {
        let path = decoded(uri)?;
        if path.ends_with('/') {
            return self.file(&format!("{path}index.html"));
        }
        self.file(&path).or_else(|| self.file(&format!("{path}.html"))).or_else(|| {
            self.index.get(&format!("{path}/index.html"))?;
            // A relative reference stays right behind a gateway that removes a prefix, and cannot name another host.
            let name = uri.path().rsplit('/').next()?;
            let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
            HeaderValue::try_from(format!("./{name}/{query}")).ok().map(Resolution::Redirect)
        })
    }

    fn file(&self, path: &str) -> Option<Resolution> {
        Some(Resolution::File(self.index.get(path)?.clone(), FileType::of(path)))
    }

    fn application_page(&self, uri: &Uri, headers: &HeaderMap) -> Option<Resolution> {
        if self.fallback != Some(AssetFallback::SinglePageApplication) {
            return None;
        }
        let accepted = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or("*/*");
        // Browsers accept anything for scripts and images, and must not get a page for one that is missing.
        let has_extension = uri.path().rsplit('/').next().is_some_and(|name| name.contains('.'));
        let wants_page = accepted.contains("text/html") || accepted == "*/*" && !has_extension;
        if wants_page { self.file("/index.html") } else { None }
    }

    fn not_found_page(&self, uri: &Uri) -> Option<Resolution> {
        if self.fallback != Some(AssetFallback::NotFoundPage) {
            return None;
        }
        let path = decoded(uri).unwrap_or(Cow::Borrowed("/"));
        let ends: Vec<_> = path.match_indices('/').map(|(end, _)| end).take(MAX_DEPTH).collect();
        let page =
            ends.into_iter().rev().find_map(|end| self.index.get(&format!("{}/404.html", &path[..end])))?;
        Some(Resolution::NotFoundPage(page.clone()))
    }
}

fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}

/// `/a?b` for `/shop/a?b` and the base `/shop/`. `None` if the path is not below the base.
fn without_base(uri: &Uri, base: &str) -> Option<Uri> {
    let rest = uri.path_and_query()?.as_str().strip_prefix(base)?;
    format!("/{rest}").parse().ok()
}

/// `None` if the path has an encoded slash, by which it could evade the rules of a gateway, or is not UTF-8.
fn decoded(uri: &Uri) -> Option<Cow<'_, str>> {
    let path = percent_decode_str(uri.path()).decode_utf8().ok()?;
    (path.matches('/').count() == uri.path().matches('/').count()).then_some(path)
}

#[cfg(test)]
mod tests {
    use http::HeaderName;

    use super::*;

    const NAVIGATION: [(&str, &str); 2] = [("accept", "text/html,*/*;q=0.8"), ("sec-fetch-mode", "navigate")];

    /// The hash of each file is its path.
    fn site(fallback: Option<AssetFallback>) -> Site {
        let paths =
            ["/index.html", "/404.html", "/about.html", "/a b.txt", "/docs/index.html", "/docs/404.html"];
        let index = paths.map(|path| (path.to_owned(), AssetFile { hash: path.into(), size: 1 })).into();
        Site { index, fallback, base: None }
    }

    fn headers(fields: &[(&'static str, &'static str)]) -> HeaderMap {
        fields
            .iter()
            .map(|&(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)))
            .collect()
    }

    fn text(resolution: Resolution) -> String {
        match resolution {
            Resolution::File(file, _) => file.hash.to_string(),
            Resolution::NotFoundPage(file) => format!("404 {}", file.hash),
            Resolution::Redirect(location) => format!("to {}", location.to_str().unwrap()),
            Resolution::NotFound => "404".into(),
            Resolution::MethodNotAllowed => "405".into(),
        }
    }

    fn get(site: &Site, path: &str, fields: &[(&'static str, &'static str)]) -> String {
        text(site.resolve(&Method::GET, &path.parse().unwrap(), &headers(fields)))
    }

    #[test]
    fn a_path_names_a_file_a_page_or_a_directory_in_one_way() {
        let site = site(None);
        for (path, expected) in [
            ("/", "/index.html"),
            ("/about?x", "/about.html"),
            ("/a%20b.txt", "/a b.txt"),
            ("/docs/", "/docs/index.html"),
            ("/docs?page=2", "to ./docs/?page=2"),
            ("/docs%2Findex.html", "404"),
            ("/docs/../about.html", "404"),
            ("/docs//", "404"),
            ("/%ff", "404"),
        ] {
            assert_eq!(get(&site, path, &NAVIGATION), expected, "{path}");
        }
        assert_eq!(text(site.resolve(&Method::POST, &Uri::default(), &HeaderMap::new())), "405");
    }

    #[test]
    fn a_site_with_a_base_has_its_files_there_and_redirects_to_them() {
        let site = Site { base: Some("/a/shop/".into()), ..site(Some(AssetFallback::SinglePageApplication)) };
        for (path, expected) in [
            ("/a/shop/", "/index.html"),
            ("/a/shop/about?x", "/about.html"),
            ("/a/shop/docs?x", "to ./docs/?x"),
            ("/a/shop/users/7", "/index.html"),
            ("/a/shop/old.js", "404"),
            ("/?x", "to ./a/shop/?x"),
            ("/a/shop", "to ./../a/shop/"),
            ("/docs/", "to ./../a/shop/docs/"),
            ("/a%20b.txt", "to ./a/shop/a%20b.txt"),
            ("/old.js", "404"),
            ("/.well-known/a", "404"),
        ] {
            assert_eq!(get(&site, path, &[]), expected, "{path}");
        }
    }

    #[test]
    fn the_nearest_404_page_is_served() {
        let site = site(Some(AssetFallback::NotFoundPage));
        assert_eq!(get(&site, "/docs/a/b", &[]), "404 /docs/404.html");
        assert_eq!(get(&site, "/other/a", &[]), "404 /404.html");
    }

    #[test]
    fn a_single_page_application_serves_its_page_but_not_for_a_missing_script() {
        let site = site(Some(AssetFallback::SinglePageApplication));
        assert_eq!(get(&site, "/users/j.doe", &NAVIGATION), "/index.html");
        assert_eq!(get(&site, "/users/7", &[]), "/index.html");
        assert_eq!(get(&site, "/old.js", &[("accept", "*/*")]), "404");
        assert_eq!(get(&site, "/users/7", &[("accept", "application/json")]), "404");
    }

    #[test]
    fn a_handler_gets_all_but_files_and_navigations() {
        let single_page = Some(AssetFallback::SinglePageApplication);
        for (fallback, method, path, fields, expected) in [
            (single_page, Method::HEAD, "/about", &[][..], Some("/about.html")),
            (single_page, Method::POST, "/about", &NAVIGATION[..], None),
            (single_page, Method::GET, "/api", &NAVIGATION[..1], None),
            (single_page, Method::GET, "/api", &NAVIGATION[..], Some("/index.html")),
            (Some(AssetFallback::NotFoundPage), Method::GET, "/api", &NAVIGATION[..], None),
        ] {
            let found =
                site(fallback).resolve_before_handler(&method, &path.parse().unwrap(), &headers(fields));
            assert_eq!(found.map(text).as_deref(), expected, "{method} {path} {fields:?}");
        }
    }
}
