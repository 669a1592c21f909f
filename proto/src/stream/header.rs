//! Checks the peer's stream header and writes the server's (RFC 6120 §4.7).

use jid::{BareJid, Jid};
use minidom::Element;

use super::framing::StreamStep;
use super::relay::RelayEffect;
use super::{
    Channel, ClaimedAccount, Effect, Peer, Profile, State, Stream, StreamCondition, StreamError,
};
use crate::entities::machine::Env;
use crate::model::sasl::{Credentials, Hash};
use crate::model::site::Location;
use crate::ns;
use crate::store::StoreError;
use crate::xml::reader::Header;
use crate::xml::writer;

/// The language of the server's texts.
const LANG: &str = "en";
/// The maximum length of the language of a stream, in bytes. Each stanza gets a copy.
const LANG_BYTES_MAX: usize = 64;

impl Stream {
    /// Checks the peer's header, and answers with a header and the stream features.
    pub(super) fn handle_header(
        &mut self,
        state: State,
        header: Header,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        check_names(&header, self.profile.content())?;
        match self.profile {
            Profile::Client => {}
            Profile::Component => return self.component_opened(&header, step),
            Profile::Server => return self.server_opened(state, &header, step),
        }

        let domain = domain(&header, step)?;
        if self
            .domain
            .as_ref()
            .is_some_and(|before| **before != *domain)
        {
            // The client would be logged in at a domain where its account does not exist.
            return Err(StreamCondition::ImproperAddressing.into());
        }

        self.domain = Some(domain.into());
        let from = header
            .from
            .as_deref()
            .and_then(|from| Jid::new(from).ok())
            .map(|from| from.to_bare());
        let from = from.map(|from| step.options.canonical(from));
        self.lang = header.lang.filter(|lang| is_language(lang)).map(Into::into);

        let next = match state {
            State::Opening if self.channel == Channel::Clear => State::AwaitingStartTls,
            State::Opening => State::Unauthenticated,
            // The login decides the account, so `from` is not checked. Net::XMPP writes
            // `localhost` there.
            State::Reopening => State::Unbound,
            // A reader yields one header.
            _ => return Err(StreamCondition::BadFormat.into()),
        };
        check_version(header.version.as_deref())?;

        let is_ours = |from: &BareJid| {
            from.node().is_some() && Some(from.domain().as_str()) == self.domain.as_deref()
        };
        if let (State::Unauthenticated, Some(account)) = (&next, from.clone().filter(is_ours)) {
            // The offered mechanisms depend on the account. The answer serves the login, too. The
            // header leaves together with the features, in one write.
            step.push(match step.options.location(&account) {
                Location::Here => Effect::Lookup(account.clone()),
                Location::At(home) => Effect::Relay(RelayEffect::FindHashes(home, account.clone())),
                Location::Moving => return Ok(self.handle_home_hashes(account, None, step)),
            });
            return Ok(State::LookingUpAccount(Box::new(account)));
        }

        let to = from.filter(|from| self.account().is_none_or(|account| account == from));
        self.write_header(to.as_ref(), step);
        Ok(self.send_features(next, step))
    }

    /// Continues after the lookup of the account that the client named in its header.
    pub(super) fn handle_header_lookup(
        &mut self,
        account: BareJid,
        found: Result<Option<Credentials>, StoreError>,
        step: &mut StreamStep<'_>,
    ) -> State {
        self.write_header(Some(&account), step);

        if let Ok(found) = found {
            let hashes = offered_hashes(found.as_ref());
            let credentials = Some(found);
            self.peer = Peer::Named(Box::new(ClaimedAccount {
                account,
                hashes,
                credentials,
                is_offer_guessed: false,
            }));
        }

        self.send_features(State::Unauthenticated, step)
    }

    /// Continues after the home of the named account was asked. Without an answer the offer is
    /// complete, because a client that remembers its mechanism would report a downgrade.
    pub(super) fn handle_home_hashes(
        &mut self,
        account: BareJid,
        hashes: Option<Vec<Hash>>,
        step: &mut StreamStep<'_>,
    ) -> State {
        self.write_header(Some(&account), step);

        let is_offer_guessed = hashes.is_none();
        let hashes = hashes.unwrap_or_else(|| Hash::ALL.into());
        self.peer = Peer::Named(Box::new(ClaimedAccount {
            account,
            hashes,
            credentials: None,
            is_offer_guessed,
        }));

        self.send_features(State::Unauthenticated, step)
    }

    /// Writes the stream features for this state.
    pub(super) fn send_features(&self, state: State, step: &mut StreamStep<'_>) -> State {
        write_features(&self.features(&state, step), step);
        state
    }

    /// Writes the server's header.
    pub(super) fn write_header(&mut self, to: Option<&BareJid>, step: &mut StreamStep<'_>) {
        let id = self.nonces.generate(step);
        let number = u128::from_str_radix(&id, 16).expect("32 hexadecimal digits are 128 bits");
        self.id = number.to_be_bytes();

        let first = step.options.domains.first();
        let first = first.as_ref().map(|domain| domain.name.as_str());
        // The header repeats the client's language only if the server has texts in it
        // (RFC 6120 §4.7.4).
        let lang = self
            .lang
            .as_deref()
            .filter(|lang| *lang == LANG || lang.starts_with("en-"))
            .unwrap_or(LANG);

        let attributes = [
            (
                "xmlns:db",
                (self.profile == Profile::Server).then_some(ns::DIALBACK),
            ),
            // The initiating side does not send an id.
            ("id", (!self.is_outgoing()).then_some(&*id)),
            ("from", self.domain.as_deref().or(first)),
            ("to", to.map(|to| to.as_str())),
            // XEP-0114 is older than versions and features.
            (
                "version",
                (self.profile != Profile::Component).then_some("1.0"),
            ),
            (
                "xml:lang",
                (self.profile != Profile::Component).then_some(lang),
            ),
        ];
        let attributes: Vec<_> = attributes
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
            .collect();

        step.write(|framing, bytes| framing.open(self.profile.content(), &attributes, bytes));
        self.is_header_sent = true;
    }
}

/// The hashes whose SCRAM mechanisms a client gets if it names this account in its header.
pub fn offered_hashes(found: Option<&Credentials>) -> Vec<Hash> {
    // An account that does not exist looks like a new one. So does an account whose keys
    // are in its source.
    let local = found.filter(|found| found.external.is_none());
    Hash::ALL
        .into_iter()
        .filter(|hash| local.is_none_or(|local| local.keys(*hash).is_some()))
        .collect()
}

/// Writes `<stream:features/>`.
pub(super) fn write_features(features: &[Element], step: &mut StreamStep<'_>) {
    step.write(|framing, bytes| {
        framing.stream_element("features", bytes, |bytes| {
            for feature in features.iter() {
                writer::element(feature, ns::CLIENT, bytes);
            }
        });
    });
}

/// Whether a text can be a language tag (RFC 5646) or the name of a locale. The stream
/// ignores other values.
pub(super) fn is_language(text: &str) -> bool {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte);
    (1..=LANG_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_legal)
}

/// Checks the name and the namespaces of a header. `content` is the namespace that
/// stanzas must have.
fn check_names(header: &Header, content: &str) -> Result<(), StreamError> {
    match (&*header.ns, &*header.name) {
        (ns::STREAM, "stream") => {}
        (ns::STREAM, _) => return Err(StreamCondition::BadFormat.into()),
        // The prefix of the root element is missing (RFC 6120 §4.9.3.2).
        (ns::CLIENT | ns::SERVER | ns::COMPONENT, "stream") => {
            return Err(StreamCondition::BadNamespacePrefix.into());
        }
        _ => return Err(StreamCondition::InvalidNamespace.into()),
    }

    if header.is_empty {
        return Err(StreamCondition::BadFormat.into());
    }

    // RFC 6120 §4.8.3 lets either the stream's or the content's namespace be the default.
    match &*header.content {
        ns::STREAM | "" => Ok(()),
        given if given == content => Ok(()),
        _ => Err(StreamCondition::InvalidNamespace.into()),
    }
}

/// The served domain that a client's header addresses.
fn domain(header: &Header, env: &Env<'_>) -> Result<String, StreamError> {
    let to = header
        .to
        .as_deref()
        .ok_or(StreamCondition::ImproperAddressing)?;
    let to = Jid::new(to).map_err(|_| StreamCondition::HostUnknown)?;
    if to.node().is_some() || to.resource().is_some() {
        return Err(StreamCondition::ImproperAddressing.into());
    }

    let domain = env
        .options
        .domain(to.domain().as_str())
        .ok_or(StreamCondition::HostUnknown)?;
    Ok(domain.name.clone())
}

/// RFC 6120 §4.7.5: a missing version means 0.9, which has neither SASL nor binding. A higher
/// version is answered with 1.0.
fn check_version(version: Option<&str>) -> Result<(), StreamError> {
    let (major, minor) = version
        .and_then(|version| version.split_once('.'))
        .unwrap_or(("0", "9"));

    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    if is_number(major) && is_number(minor) && major.bytes().any(|byte| byte != b'0') {
        Ok(())
    } else {
        Err(StreamCondition::UnsupportedVersion.into())
    }
}
