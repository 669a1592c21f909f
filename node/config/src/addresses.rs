//! Reads addresses and lists of addresses as people type or paste them. An input gives the same
//! result as its clean form, or an error that names the cause.

use std::collections::{BTreeSet, HashSet};
use std::net::Ipv6Addr;

use jid::{BareJid, Jid};
use muster_proto::domains::Domains;
use muster_proto::options::{Domain, Options};
use muster_proto::uri;
use serde::Deserialize;
use serde_json::Value;

/// The separators of entries, besides white space. Some keyboards have wide forms.
const SEPARATORS: [char; 5] = [',', ';', '，', '；', '、'];
/// The characters that can enclose an entry.
const QUOTES: [char; 12] = ['"', '\'', '“', '”', '„', '‘', '’', '‚', '«', '»', '<', '>'];
/// The beginning of a URI (RFC 5122).
const SCHEME: &str = "xmpp:";

/// The kind of address that the entries of a list name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entries<'a> {
    /// Accounts. A short name belongs to this domain. `None`: to the server's only domain.
    Accounts(Option<&'a str>),
    /// Domains of any server.
    Domains,
    /// Accounts, rooms and domains of this server.
    Hosted,
    /// As [`Self::Hosted`], or `*` for all of them.
    HostedOrAll,
}

impl Entries<'_> {
    /// The normal forms of the addresses in these texts, without repetitions. An entry of `known`
    /// passes unchecked, so that a stored entry can always be repeated or removed.
    ///
    /// # Errors
    /// An entry is no address of this kind, or is ambiguous.
    pub fn parse(
        self,
        texts: &[String],
        known: &[String],
        options: &Options,
    ) -> Result<Vec<String>, String> {
        let known = HashSet::<&str>::from_iter(known.iter().map(String::as_str));
        let words = Vec::from_iter(texts.iter().flat_map(|text| {
            if known.contains(&**text) {
                vec![&**text]
            } else {
                words(text).collect()
            }
        }));
        // Beside a whole address, a short name can be a display name or the first part of that
        // address, as in `ann smith@example.org`.
        let may_complete = !words.iter().any(|word| word.contains('@'));

        let parse = |word: &str| match address(word) {
            _ if known.contains(word) => Ok(word.to_owned()),
            Ok(jid) if known.contains(jid.as_str()) => Ok(jid.to_string()),
            _ if word == "*" && self == Self::HostedOrAll => Ok(word.to_owned()),
            parsed => self
                .entry(word, parsed, may_complete, &options.domains)
                .map(|jid| jid.to_string()),
        };
        let mut entries = words
            .into_iter()
            .map(|word| parse(word).map_err(|why| format!("{word:?} {why}")))
            .collect::<Result<Vec<_>, _>>()?;
        let mut seen = HashSet::new();
        entries.retain(|entry| seen.insert(entry.clone()));
        Ok(entries)
    }

    /// As [`Self::parse`], for a text or a list of texts in JSON.
    ///
    /// # Errors
    /// The value has another type, or [`Self::parse`] fails.
    pub fn parse_value(
        self,
        value: &Value,
        known: &[String],
        options: &Options,
    ) -> Result<Value, String> {
        let texts = match value {
            Value::String(text) => vec![text.clone()],
            list => Vec::deserialize(list).map_err(|_| "must be a list of addresses")?,
        };
        self.parse(&texts, known, options).map(Value::from)
    }

    /// Checks one entry. The error continues a sentence that begins with the entry.
    fn entry(
        self,
        word: &str,
        parsed: Result<BareJid, String>,
        may_complete: bool,
        domains: &Domains,
    ) -> Result<BareJid, String> {
        refuse_wildcard(word)?;

        let first = domains.first().map(|domain| domain.name.clone());
        let first = first.unwrap_or_default();
        let is_hosted = |jid: &BareJid| domains.find(jid.domain().as_str()).is_some();
        let is_short = is_short(word, domains);
        let jid = match self {
            Self::Accounts(home) if is_short => {
                let only = (domains.count() == 1).then_some(&*first);
                let example = home.unwrap_or(&first);
                let home = home.or(only).filter(|_| may_complete).ok_or_else(|| {
                    format!("has no domain (write the whole address, such as {word}@{example})")
                })?;
                address(&format!("{word}@{home}"))?
            }
            _ => parsed?,
        };

        match self {
            Self::Accounts(_) if jid.node().is_none() => {
                Err("is a domain, and the list has only accounts".into())
            }
            Self::Domains if jid.node().is_some() => {
                Err("is an account, and the list has only domains".into())
            }
            Self::Hosted | Self::HostedOrAll if is_short => Err(format!(
                "is no domain of this server (write an account or a room with its domain, such as {jid}@{first})"
            )),
            Self::Hosted | Self::HostedOrAll if !is_hosted(&jid) => Err(format!(
                "belongs to {}, which is no domain of this server (see `muster domain list`)",
                jid.domain()
            )),
            _ => Ok(jid),
        }
    }
}

/// One address or domain, with its resource. A short name counts as a domain.
///
/// # Errors
/// The text is not exactly one address, or has a wildcard.
pub fn one(text: &str) -> Result<Jid, String> {
    let word = only_word(text)?;
    refuse_wildcard(word)
        .and_then(|()| full_address(word))
        .map_err(|why| format!("{text:?} {why}"))
}

/// The normal form of the name of a domain (RFC 7622 §3.2).
///
/// # Errors
/// The text is not the name of one domain.
pub fn domain(text: &str) -> Result<String, String> {
    let name = one(text)
        .ok()
        .filter(|it| it.node().is_none() && it.resource().is_none());
    name.map(|name| name.to_string())
        .ok_or_else(|| format!("{text:?} is not the name of a domain, such as example.org"))
}

/// As [`one`], but a short name is an account of `home`, or else of the only domain.
///
/// # Errors
/// The text is not exactly one address, or several domains are possible.
pub fn account(text: &str, home: Option<&str>, domains: &Domains) -> Result<Jid, String> {
    let word = only_word(text)?;
    if !is_short(word, domains) {
        return one(word);
    }
    let entry = Entries::Accounts(home).entry(word, address(word), true, domains);
    entry
        .map(Jid::from)
        .map_err(|why| format!("{word:?} {why}"))
}

/// As [`account`], but a short name is a room. If `home` is no domain of this server, the name
/// stays short.
///
/// # Errors
/// The text is not exactly one address.
pub fn room(text: &str, home: Option<&str>, domains: &Domains) -> Result<Jid, String> {
    match home.and_then(|home| domains.find(home)) {
        Some((home, _)) => account(text, Some(home.conference.as_str()), domains),
        None => one(text),
    }
}

/// Whether a text can be a short name in a place that also takes the domains of other servers. A
/// final dot and a URI always mean a domain.
pub fn can_be_short_name(text: &str, domains: &Domains) -> bool {
    only_word(text)
        .is_ok_and(|word| is_short(word, domains) && !word.contains(':') && !word.ends_with('.'))
}

/// Whether a word is neither a whole address nor a host of this server.
fn is_short(word: &str, domains: &Domains) -> bool {
    let is_hosted = |jid: Jid| domains.find(jid.domain().as_str()).is_some();
    !word.contains('@') && !full_address(word).is_ok_and(is_hosted)
}

/// The entries of a list of addresses or other words. A valid address is one entry, although its
/// name can have a comma.
pub fn split(text: &str) -> Vec<&str> {
    if text.contains(['@', '/']) && Jid::new(text).is_ok() {
        vec![text]
    } else {
        words(text).collect()
    }
}

/// As [`split`], for a list whose short names are completed.
///
/// # Errors
/// Only a space separates a name from an address, as in `Ann Smith <ann@example.org>`.
pub fn split_short_names(text: &str) -> Result<Vec<&str>, String> {
    let entries = split(text);
    let is_mixed = |part: &&str| part.contains('@') && words(part).any(|it| !it.contains('@'));
    let mut parts = text.lines().flat_map(|line| line.split(SEPARATORS));

    match parts.find(is_mixed).filter(|_| entries.len() > 1) {
        Some(part) => Err(not_one_address(part.trim())),
        None => Ok(entries),
    }
}

/// The entries of a list of names that can contain spaces, such as those of groups.
pub fn names(text: &str) -> impl Iterator<Item = &str> {
    let parts = text.split([',', '\n']).map(str::trim);
    parts.filter(|name| !name.is_empty())
}

fn only_word(text: &str) -> Result<&str, String> {
    match split(text)[..] {
        [word] => Ok(word),
        _ => Err(not_one_address(text)),
    }
}

fn not_one_address(text: &str) -> String {
    format!("{text:?} is not one address (write it without spaces and without a display name)")
}

/// The entries of a list, without the quotes and the invisible characters around them.
pub(super) fn words(text: &str) -> impl Iterator<Item = &str> {
    let is_padding = |char: char| {
        char.is_whitespace()
            || QUOTES.contains(&char)
            || !char.is_ascii() && jid::fold_text(char.encode_utf8(&mut [0; 4])).is_empty()
    };
    let text = text.trim_matches(is_padding);
    let inner = text.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
    let is_ipv6 = |inner: &str| {
        let first = inner.split(']').next().unwrap_or_default();
        first.parse::<Ipv6Addr>().is_ok()
    };

    inner
        .filter(|inner| !is_ipv6(inner))
        .unwrap_or(text)
        .split(|char: char| char.is_whitespace() || SEPARATORS.contains(&char))
        .map(move |word| word.trim_matches(is_padding))
        .filter(|word| !word.is_empty())
}

/// A name can have a star, but one at its beginning or end is almost always meant as a pattern. A
/// URI can still name such an address, with `%2A`. The error continues a sentence that begins with
/// the address.
fn refuse_wildcard(word: &str) -> Result<(), String> {
    let bare = word.split('/').next().unwrap_or_default();
    let (name, domain) = bare.split_once('@').unwrap_or(("", bare));
    let name = name.rsplit(':').next().unwrap_or_default();

    if name.starts_with('*') || name.ends_with('*') || domain.contains('*') {
        return Err("has a wildcard, which matches nothing (name each entry)".into());
    }
    Ok(())
}

/// Reads an address or its URI. The error continues a sentence that begins with the address.
fn full_address(word: &str) -> Result<Jid, String> {
    let text = match word.split_at_checked(SCHEME.len()) {
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case(SCHEME) => {
            let path = rest.split('?').next().unwrap_or_default();
            uri::decode(path).ok_or("is no valid URI")?
        }
        _ => word.to_owned(),
    };
    Jid::new(&text).map_err(|error| format!("is no address: {error}"))
}

/// As [`full_address`], without the resource.
fn address(word: &str) -> Result<BareJid, String> {
    let jid = full_address(word)?;

    match jid.resource() {
        Some(resource) if jid.node().is_none() || resource.as_str().contains('@') => {
            Err("can be several addresses (separate them with a comma, and not with /)".into())
        }
        _ => Ok(jid.into_bare()),
    }
}

/// The addresses that an entry of a file or of the store stands for. Such an entry cannot be
/// refused, because its whole list would then be unused. So an unreadable part stays as it is.
pub fn of_stored(entry: &str) -> Vec<String> {
    if let Ok(jid) = BareJid::new(entry) {
        return vec![jid.to_string()];
    }
    words(entry)
        .map(|word| address(word).map_or_else(|_| word.to_owned(), |jid| jid.to_string()))
        .collect()
}

/// The addresses that these legal holds protect. If an entry of a file or of the store is
/// ambiguous, it protects each address that it can mean.
pub(super) fn held(entries: &[BareJid], domains: &[Domain]) -> BTreeSet<String> {
    let hosts = || domains.iter().flat_map(|it| [&it.name, &it.conference]);
    let meanings = entries.iter().flat_map(|entry| {
        let parts = words(entry.as_str()).flat_map(of_stored);
        of_stored(entry.as_str()).into_iter().chain(parts)
    });
    let mut held = BTreeSet::from_iter(meanings);

    let is_short = |name: &&String| !name.contains('@') && hosts().all(|host| host != *name);
    let completed = held.iter().filter(is_short).flat_map(|name| {
        hosts().filter_map(move |host| BareJid::new(&format!("{name}@{host}")).ok())
    });
    let completed = Vec::from_iter(completed.map(|jid| jid.to_string()));
    held.extend(completed);
    held
}

#[cfg(test)]
mod tests {
    use super::Entries::{Accounts, Domains, Hosted, HostedOrAll};
    use super::*;
    use crate::Config;

    fn options(keys: &str) -> Options {
        let text = format!("[[domain]]\nname = 'a.lit'\n{keys}");
        Config::parse("muster.toml".as_ref(), &text, &[])
            .unwrap()
            .options
    }

    fn parse(entries: Entries<'_>, text: &str) -> Result<String, String> {
        let parsed = entries.parse(&[text.to_owned()], &[], &options(""))?;
        Ok(parsed.join(" "))
    }

    #[test]
    fn a_typed_list_equals_the_clean_one() {
        for text in [
            "ann@a.lit;bob@a.lit;",
            "ann@a.lit bob@a.lit",
            " ann@a.lit,\r\n\tbob@a.lit\n",
            "Ann@A.LIT\u{a0}BOB@a.lit. ann@a.lit",
            "ann@a.lit/phone，bob@a.lit",
            "xmpp:ann@a.lit?message XMPP:b%6Fb@a.lit",
            "\"ann@a.lit\"; “bob@a.lit”",
            "'ann@a.lit, <bob@a.lit>'",
            "[ann@a.lit, 'bob@a.lit']",
            "\u{feff}xmpp:ann@a.lit\u{200e},\u{200b} \u{202a}b\u{ad}ob@a.lit\u{202c}",
        ] {
            for entries in [Hosted, Accounts(None)] {
                assert_eq!(parse(entries, text).unwrap(), "ann@a.lit bob@a.lit");
            }
        }
        for (entries, text, clean) in [
            (Accounts(None), "Ann; b.ob", "ann@a.lit b.ob@a.lit"),
            (Accounts(Some("b.lit")), "ann", "ann@b.lit"),
            (Domains, "B.lit;xn--bcher-kva.lit", "b.lit bücher.lit"),
            (Domains, "[::1],[::2]", "[::1] [::2]"),
            (Hosted, "a.lit,xmpp:a%3Bb@a.lit", "a.lit a;b@a.lit"),
            (HostedOrAll, "'*'", "*"),
        ] {
            assert_eq!(parse(entries, text).unwrap(), clean);
        }
    }

    #[test]
    fn an_ambiguous_entry_is_refused_with_its_cause() {
        for (entries, text, cause) in [
            (Hosted, "ann", "such as ann@a.lit"),
            (Hosted, "john.smith", "such as john.smith@a.lit"),
            (Hosted, "ann@a.lot", "a.lot, which is no domain"),
            (Hosted, "ann@a.lit/bob@a.lit", "several addresses"),
            (Hosted, "ann@a.lit\u{200b}bob@a.lit", "is no address"),
            (Hosted, "*", "wildcard"),
            (HostedOrAll, "*@a.lit", "wildcard"),
            (Accounts(None), "Ann <ann@a.lit>", "\"Ann\" has no domain"),
            (Accounts(None), "a.lit", "only accounts"),
            (Domains, "ann@b.lit", "only domains"),
            (Domains, "b.lit/c.lit", "several addresses"),
        ] {
            let error = parse(entries, text).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }

        let two = options("[[domain]]\nname = 'b.lit'");
        assert!(Accounts(None).parse(&["ann".into()], &[], &two).is_err());
    }

    #[test]
    fn one_typed_address_equals_the_clean_one() {
        let domains = options("").domains.clone();

        for (text, clean) in [
            (" \"Ann\" ", Some("ann@a.lit")),
            ("john.smith", Some("john.smith@a.lit")),
            ("<xmpp:Ann@B.lit?message>,", Some("ann@b.lit")),
            ("a,b@b.lit", Some("a,b@b.lit")),
            ("ann@b.lit/my phone", Some("ann@b.lit/my phone")),
            ("A.lit", Some("a.lit")),
            ("a*b@b.lit/*", Some("a*b@b.lit/*")),
            ("xmpp:%2A@b.lit", Some("*@b.lit")),
            ("*@b.lit", None),
            ("XMPP:*bot@b.lit", None),
            ("Ann <ann@a.lit>", None),
            (" ", None),
        ] {
            let account = account(text, None, &domains).ok();
            assert_eq!(account.as_ref().map(Jid::as_str), clean);
        }
        assert_eq!(
            split_short_names("ann, bob@a.lit").unwrap(),
            ["ann", "bob@a.lit"]
        );
        assert!(split_short_names("bob@a.lit, Ann <ann@a.lit>").is_err());
    }

    #[test]
    fn an_unchecked_hold_protects_each_address_that_it_can_mean() {
        let options =
            options("[archive]\nlegal_hold = ['Ann@a.lit;bob@a.lit', 'cat', 'd;eve@a.lit']");
        let is_held = |name| options.is_held(&BareJid::new(name).unwrap());

        for name in [
            "ann@a.lit",
            "bob@a.lit",
            "cat@a.lit",
            "cat@conference.a.lit",
            "d;eve@a.lit",
            "eve@a.lit",
        ] {
            assert!(is_held(name), "{name}");
        }
        assert!(!is_held("fay@a.lit"));
    }
}
