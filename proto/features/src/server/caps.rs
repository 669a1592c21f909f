//! Entity Capabilities (XEP-0115). A client that knows the server's `<c/>` does not need to ask for
//! the server's features.

use minidom::Element;
use muster_proto::disco::Info;
use muster_proto::hooks::{AddressKind, Feature, Hooks, Spec};
use muster_proto::machine::Env;
use muster_proto::ns;
use muster_proto::options::Domain;
use muster_proto::rules;
use muster_proto::xml::{Build, el};

use super::interests;

/// Identifies the software. Clients treat it as opaque.
const NODE: &str = "urn:muster:server";

/// XEP-0115.
pub struct Caps;

impl Feature for Caps {
    fn spec(&self) -> Spec {
        Spec {
            name: "XEP-0115",
            version: "1.6.0",
            title: "Entity Capabilities",
        }
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(AddressKind::Host, &[ns::CAPS]);
        interests::register(hooks);
        hooks.stream_feature(|domain, env| Some(stream_feature(domain, env)));
    }
}

fn stream_feature(domain: &Domain, env: &Env<'_>) -> Element {
    el("c", ns::CAPS)
        .with("hash", "sha-1")
        .with("node", NODE)
        .with("ver", host(domain, env).ver())
}

/// The identities and features of a domain.
pub fn host(domain: &Domain, env: &Env<'_>) -> Info {
    let search = domain.search.then_some(ns::SEARCH);
    let info = Info::new("server", "im", "Muster")
        .with_features(env.features.announced(AddressKind::Host))
        .with_features(search)
        .with_missing(rules::announced(&domain.name, env.options));
    env.features
        .disco_forms(domain)
        .into_iter()
        .fold(info, Info::with_form)
}

/// The disco node of the current capabilities of the server (§6.2).
pub fn node(domain: &Domain, env: &Env<'_>) -> String {
    format!("{NODE}#{}", host(domain, env).ver())
}
