//! The policy's `urls` list. Scheme, host, port, path segments and query are compared separately, so that a wildcard in
//! one part can never match another part.

use baton_model::{
    action::http::{ParsedHttpUrl, percent_decode},
    outcome::Fault,
};
use baton_platform::os;

use super::Policy;

/// One entry of `urls`.
#[derive(Debug, Clone)]
pub(super) struct UrlPattern {
    url: ParsedHttpUrl,
    /// The host was written as `*.DOMAIN`, and `url` holds only the domain.
    is_any_subdomain: bool,
    is_any_port: bool,
}

impl UrlPattern {
    /// Parses an entry. The error completes the sentence "the entry ...".
    pub(super) fn parse(entry: &str) -> Result<Self, String> {
        let (scheme, rest) = entry.split_once("://").ok_or("must begin with http:// or https://")?;
        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let domain = authority.strip_prefix("*.");
        let authority = domain.unwrap_or(authority);
        let without_port = authority.strip_suffix(":*");
        let authority = without_port.unwrap_or(authority);
        let misplaced_wildcard = "may have * before the path only as *.DOMAIN, or as the whole port";
        if authority.contains('*') {
            return Err(misplaced_wildcard.to_owned());
        }
        let url = ParsedHttpUrl::parse_strict(&format!("{scheme}://{authority}{path}"))
            .map_err(|fault| format!("is invalid: {}", fault.message.trim_end_matches('.')))?;
        let is_domain = !url.host.contains(':')
            && url.host.rsplit('.').next().is_some_and(|last| last.starts_with(|c: char| c.is_ascii_alphabetic()));
        if domain.is_some() && !is_domain {
            return Err(misplaced_wildcard.to_owned());
        }
        if url.path.strip_suffix("/**").unwrap_or(&url.path).contains("**") {
            return Err("may have ** only as its last path segment".to_owned());
        }
        Ok(Self { url, is_any_subdomain: domain.is_some(), is_any_port: without_port.is_some() })
    }

    fn matches(&self, url: &ParsedHttpUrl) -> bool {
        let host = match url.host.split_once('.') {
            _ if !self.is_any_subdomain => url.host.as_str(),
            Some((label, domain)) if !label.is_empty() => domain,
            _ => return false,
        };
        url.tls == self.url.tls
            && host.eq_ignore_ascii_case(&self.url.host)
            && (self.is_any_port || url.port == self.url.port)
            && self.matches_path_and_query(url)
    }

    fn matches_path_and_query(&self, url: &ParsedHttpUrl) -> bool {
        let ((path_pattern, query_pattern), (path, query)) = (self.url.split_query(), url.split_query());
        let mut segments = path.split('/');
        for pattern in path_pattern.split('/') {
            if pattern == "**" {
                return true;
            }
            if !segments.next().is_some_and(|segment| matches_segment(pattern, segment)) {
                return false;
            }
        }
        segments.next().is_none() && matches_wildcards(query_pattern.unwrap_or_default(), query.unwrap_or_default())
    }
}

fn matches_segment(pattern: &str, segment: &str) -> bool {
    // Servers merge empty segments, decode separators and drop what follows ";". A wildcard that matched any of these
    // would reach another level of the path.
    let is_one_level = !segment.is_empty() && !percent_decode(segment).contains(['/', '\\', ';', '?', '#', '\0']);
    pattern == segment || (is_one_level && matches_wildcards(pattern, segment))
}

/// Matches `*` against any text. `?` and `[` are literal, because URLs contain them.
fn matches_wildcards(pattern: &str, text: &str) -> bool {
    let mut parts = pattern.split('*');
    let Some(rest) = text.strip_prefix(parts.next().unwrap_or_default()) else { return false };
    let Some(last) = parts.next_back() else { return rest.is_empty() };
    let rest = parts.try_fold(rest, |rest, part| rest.split_once(part).map(|(_, after)| after));
    rest.is_some_and(|rest| rest.ends_with(last))
}

impl Policy {
    /// Checks that requests may be sent to this URL.
    pub fn check_url(&self, url: &str) -> Result<(), Fault> {
        let parsed = ParsedHttpUrl::parse_strict(url)?;
        if self.urls.iter().any(|pattern| pattern.matches(&parsed)) {
            return Ok(());
        }
        let remedy = format!(
            "To allow it, the host's administrator edits {} to add urls = [{url:?}] and {}.",
            self.file.display(),
            os::RELOAD_HINT
        );
        Err(Fault::new(btn::URL_DENIED, format!("this host's policy does not allow the URL {url:?}"), remedy))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn allows(entry: &str, url: &str) -> bool {
        Policy::parse(Path::new("policy.toml"), &format!("urls = ['{entry}']")).expect(entry).check_url(url).is_ok()
    }

    #[test]
    fn url_patterns_allow_matching_urls() {
        for (entry, url) in [
            ("https://lb.example/pools", "https://LB.example:443/pools"),
            ("https://lb.example/**", "https://lb.example"),
            ("https://lb.example/api/**", "https://lb.example/api/a%2Fb/c?path=../d"),
            ("https://*.example:*/pools/*/drain", "https://lb.example:8443/pools/web/drain"),
            ("http://[::1]:8080/db-*.json?state=*", "http://[::1]:8080/db-1.json?state=up"),
            ("http://mq.example/queues/%2F/*", "http://mq.example/queues/%2F/orders"),
        ] {
            assert!(allows(entry, url), "{entry} {url}");
        }
    }

    #[test]
    fn url_patterns_never_match_another_host() {
        for entry in ["https://lb.site.example/**", "https://*.site.example/**", "https://lb.site.example:*/**"] {
            for url in [
                "https://lb.site.example@other.example/",
                "https://lb.site.example:443@other.example/",
                "https://lb.site.example.other.example/",
                "https://other.example/.site.example/",
                "https://other.example/lb.site.example/",
                "https://other.example?.site.example/",
                "https://other.example#.site.example/",
                r"https://other\.site.example/",
                "https://other%2f.site.example/",
                "https://other:443.site.example/",
                "https://[lb.site.example]/",
                "https://lbsite.example/",
                "https://a.lb.site.example/",
                "https://site.example/",
                "http://lb.site.example/",
            ] {
                assert!(!allows(entry, url), "{entry} {url}");
            }
        }
        assert!(!allows("https://lb.example/**", "https://lb.example:8443/"));
    }

    #[test]
    fn url_patterns_never_match_another_path() {
        for path in ["../admin", "%2e%2E/admin", "%252e%252e/admin", "..;/admin", "a%2f..%2f..%2fadmin", r"..\admin"] {
            assert!(!allows("https://lb.example/api/**", &format!("https://lb.example/api/{path}")), "{path}");
        }
        for path in ["a/b/drain", "a%2Fb/drain", "/drain", ";/drain", "./drain", "a?/drain", "a/drain?all", "a/drain/"]
        {
            assert!(!allows("https://lb.example/*/drain", &format!("https://lb.example/{path}")), "{path}");
        }
        assert!(!allows("https://lb.example/api/**", "https://lb.example/api-admin/"));
    }

    #[test]
    fn ambiguous_url_patterns_make_the_policy_invalid() {
        for entry in [
            "*",
            "lb.example/**",
            "https://*/**",
            "https://lb.example*",
            "https://10.0.0.*/",
            "https://*.0.0.1/",
            "https://user@lb.example/",
            "https://lb.example/**/drain",
        ] {
            let error = Policy::parse(Path::new("policy.toml"), &format!("urls = ['{entry}']")).expect_err(entry);
            assert!(error.to_string().contains(&format!("urls: {entry:?} ")), "{error}");
        }
    }

    #[test]
    fn unlisted_url_is_a_permanent_refusal() {
        let fault = Policy::default().check_url("https://lb.example/").expect_err("nothing is allowed");
        assert!(fault.is_refusal() && fault.is_permanent_refusal(), "{fault}");
    }
}
