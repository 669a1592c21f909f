//! Checks of URLs in the configuration.

use url::{Host, Url};

/// Whether requests to this URL are encrypted, or do not leave this machine.
pub fn is_confidential(text: &str) -> bool {
    // Parsers disagree about the host of a URL with these characters.
    let is_ambiguous = text.contains(|c: char| c == '\\' || c.is_whitespace() || c.is_control());
    let Some(url) = Url::parse(text).ok().filter(|_| !is_ambiguous) else {
        return false;
    };
    let is_local = url.host().is_some_and(|host| match host {
        Host::Domain(name) => name == "localhost",
        Host::Ipv4(address) => address.is_loopback(),
        Host::Ipv6(address) => address.is_loopback(),
    });
    // The host must be written in its normal form, and without a user name before it.
    let is_literal = url
        .host_str()
        .is_some_and(|host| text.starts_with(&format!("http://{host}")));
    text.starts_with("https://") || (is_local && is_literal && url.username().is_empty())
}

/// The host name of a URL, in lower case and without a final dot. `None`: the URL is malformed, or
/// has an IP address.
pub(super) fn host_of(url: &str) -> Option<String> {
    Some(
        Url::parse(url)
            .ok()?
            .domain()?
            .trim_end_matches('.')
            .to_owned(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loopback_host_needs_no_encryption() {
        for url in [
            "https://remote.example/a",
            "http://localhost",
            "http://127.0.0.1:80/a@b",
            "http://[::1]:8/",
        ] {
            assert!(is_confidential(url), "{url}");
        }
        for url in [
            "http://localhost:x@remote.example/",
            "http://127.0.0.1:80@remote.example/",
            "http://localhost\\@remote.example/",
            "http://localhost.remote.example/",
            "http://0177.0.0.1/",
            "ftp://localhost/",
            "https://",
        ] {
            assert!(!is_confidential(url), "{url}");
        }
    }
}
