//! Stream features (RFC 6120 §4.3.2): what a peer can negotiate in each state of the stream.

use minidom::Element;

use super::{Channel, Peer, State, Stream, register, tasks};
use crate::entities::machine::Env;
use crate::model::options::Domain;
use crate::model::sasl::bearer::BearerSupport;
use crate::model::sasl::{Hash, Mechanism};
use crate::ns;
use crate::xml::{Build, el};

impl Stream {
    /// The features that can be negotiated in the present state.
    pub(super) fn features(&self, state: &State, env: &Env<'_>) -> Vec<Element> {
        let domain = self
            .domain
            .as_deref()
            .and_then(|name| env.options.domain(name));

        match (state, domain.as_deref()) {
            (State::AwaitingStartTls, _) => {
                vec![el("starttls", ns::TLS).child(el("required", ns::TLS))]
            }
            (State::Unauthenticated, Some(domain)) => self.login_features(domain, env),
            (State::Unbound, Some(domain)) => {
                let bind = [
                    el("bind", ns::BIND).child(el("required", ns::BIND)),
                    // Clients of RFC 3921 request a session. It has no effect, and is
                    // announced as optional.
                    el("session", ns::SESSION).child(el("optional", ns::SESSION)),
                ];
                bind.into_iter()
                    .chain(authenticated_features(domain, env))
                    .collect()
            }
            (State::Open(_), Some(domain)) => {
                let mut features = authenticated_features(domain, env);
                // Clients such as xmpp.js enable whatever is offered, but it was
                // enabled with the login.
                features.retain(|feature| !(self.is_managed() && feature.is("sm", ns::SM)));
                features
            }
            _ => vec![],
        }
    }

    /// The mechanisms that are offered.
    pub(super) fn mechanisms(&self, domain: &Domain, env: &Env<'_>) -> Vec<Mechanism> {
        // A client chooses the strongest mechanism on offer, so every imported account
        // must have its keys.
        let settings = env.options.runtime_settings.for_domain(&domain.name);
        let common = settings.imported.scram.as_deref();
        let is_common = |hash: &Hash| common.map(|common| common.contains(hash));

        let has_keys = |mechanism: &Mechanism| match (mechanism, &self.peer) {
            // A guest stays at the visited site.
            (Mechanism::Anonymous, Peer::Relayed(_)) => false,
            (_, Peer::Relayed(login)) => {
                login.mechanisms.iter().any(|name| name == mechanism.name())
            }
            (Mechanism::Scram { hash, .. }, _) if !domain.provider.scram.contains(hash) => false,
            (Mechanism::Scram { hash, .. }, Peer::Named(named)) => {
                // An account with more keys gets the same offer. Otherwise the offer would show
                // which accounts exist.
                named.hashes.contains(hash)
                    && (is_common(hash) != Some(false) || common == Some(&[]))
            }
            // Older passwords lack these keys. So the mechanism is offered only if the header names
            // the account (XEP-0388 §2.1).
            (Mechanism::Scram { hash, .. }, _) => is_common(hash).unwrap_or(*hash != Hash::Sha512),
            _ => true,
        };
        let is_offered = |mechanism: &Mechanism| is_offered_on(*mechanism, &self.channel, domain);

        Mechanism::ALL
            .into_iter()
            .filter(is_offered)
            .filter(has_keys)
            .collect()
    }

    /// The channel bindings that are offered (XEP-0440).
    fn bindings(&self) -> Vec<&'static str> {
        match &self.channel {
            Channel::Tls(Some(tls_info)) => tls_info.bindings().map(|(name, _)| name).collect(),
            Channel::Clear | Channel::Plain | Channel::Tls(None) => vec![],
        }
    }

    /// The offered mechanisms, in the form that client and server hash to detect a
    /// manipulation (XEP-0474 §5.1).
    pub(super) fn downgrade_protection_input(&self, domain: &Domain, env: &Env<'_>) -> String {
        let mut mechanisms: Vec<&str> = match &self.peer {
            // The visited site can know mechanisms that this one does not.
            Peer::Relayed(login) => login.mechanisms.iter().map(String::as_str).collect(),
            _ => self
                .mechanisms(domain, env)
                .into_iter()
                .map(Mechanism::name)
                .collect(),
        };
        let mut bindings = self.bindings();

        mechanisms.sort_unstable();
        bindings.sort_unstable();
        let mechanisms = mechanisms.join("\u{1e}");
        if bindings.is_empty() {
            mechanisms
        } else {
            format!("{mechanisms}\u{1f}{}", bindings.join("\u{1e}"))
        }
    }

    /// The mechanisms that take a token.
    pub(super) fn token_mechanisms(&self, domain: &Domain, env: &Env<'_>) -> Vec<Mechanism> {
        let is_offered = |mechanism: &Mechanism| is_offered_on(*mechanism, &self.channel, domain);
        Mechanism::TOKENS
            .into_iter()
            .filter(|_| env.options.token_days_max > 0)
            .filter(is_offered)
            .collect()
    }

    /// Features that a client can negotiate together with its login (XEP-0388 §2.1).
    fn inline(&self, domain: &Domain, env: &Env<'_>) -> Element {
        let feature = |name: &str| el("feature", ns::BIND2).with("var", name);
        let with_bind = env
            .features
            .inline_bind_namespaces()
            .into_iter()
            .map(feature);
        let bind = el("bind", ns::BIND2).child(el("inline", ns::BIND2).children_of(with_bind));

        let tokens = self.token_mechanisms(domain, env);
        let name = |mechanism: &Mechanism| el("mechanism", ns::FAST).text_of(mechanism.name());
        let fast =
            (!tokens.is_empty()).then(|| el("fast", ns::FAST).children_of(tokens.iter().map(name)));

        el("inline", ns::SASL2)
            .child(bind)
            .child(el("sm", ns::SM))
            .children_of(fast)
    }

    /// The features for a client that has not logged in: the mechanisms of SASL and SASL2, the
    /// channel bindings, and registration.
    fn login_features(&self, domain: &Domain, env: &Env<'_>) -> Vec<Element> {
        let mechanisms = self.mechanisms(domain, env);
        let names = |ns: &'static str| {
            mechanisms
                .iter()
                .map(move |mechanism| el("mechanism", ns).text_of(mechanism.name()))
        };

        // The account exists and lacks keys (XEP-0480 §2.1).
        // After an import every name gets this offer, so that it reveals no account.
        let is_imported = || {
            env.options
                .runtime_settings
                .for_domain(&domain.name)
                .imported
                .scram
                .is_some()
        };
        let is_weak = matches!(&self.peer, Peer::Named(named) if !named.hashes.contains(&Hash::Sha512) || is_imported());
        let upgrade = (is_weak && !domain.provider.is_read_only).then(tasks::offer);

        let authentication = el("authentication", ns::SASL2)
            .children_of(names(ns::SASL2))
            .child(self.inline(domain, env));
        let mut features = vec![
            el("mechanisms", ns::SASL).children_of(names(ns::SASL)),
            authentication.children_of(upgrade),
        ];

        let bindings = self.bindings();
        if !bindings.is_empty() {
            // XEP-0440 §2.
            let binding = |name: &str| el("channel-binding", ns::SASL_CB).with("type", name);
            let bindings = bindings.into_iter().map(binding);
            features.push(el("sasl-channel-binding", ns::SASL_CB).children_of(bindings));
        }

        features.extend(register::features(domain));
        features
    }
}

/// Features for logged-in clients.
fn authenticated_features(domain: &Domain, env: &Env<'_>) -> Vec<Element> {
    let mut features = vec![el("ver", ns::ROSTER_VER), el("sub", ns::PRE_APPROVAL)];
    features.extend(env.features.stream_features(domain, env));
    features
}

/// Whether clients can use a mechanism on this channel at this domain.
fn is_offered_on(mechanism: Mechanism, channel: &Channel, domain: &Domain) -> bool {
    let tls = match channel {
        // No mechanism is offered before STARTTLS (RFC 6120 §5.3.1).
        Channel::Clear => return false,
        Channel::Plain => None,
        Channel::Tls(tls_info) => tls_info.as_deref(),
    };
    match mechanism {
        _ if domain.anonymous_only => mechanism == Mechanism::Anonymous,
        Mechanism::External => {
            tls.is_some_and(|tls_info| !tls_info.identities_at(&domain.name).is_empty())
        }
        Mechanism::Scram { bound: true, .. } => {
            tls.is_some_and(|tls_info| tls_info.bindings().next().is_some())
        }
        Mechanism::Token(Some(binding)) => {
            tls.is_some_and(|tls_info| tls_info.bindings().any(|(name, _)| name == binding))
        }
        Mechanism::Scram { bound: false, .. } | Mechanism::Plain | Mechanism::Token(None) => true,
        Mechanism::OAuthBearer => domain.provider.bearer != BearerSupport::None,
        Mechanism::Anonymous => domain.anonymous,
    }
}
