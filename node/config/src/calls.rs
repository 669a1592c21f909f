//! STUN and TURN servers for calls.

use muster_proto::stun_turn::{CallServer, CallServers};
use muster_secret::SecretSource;
use serde::{Deserialize, Serialize};

use super::error::ConfigErrors;
use super::sections::Sections;

/// TURN and STUN servers, which clients need for calls.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Calls {
    /// URIs of STUN and TURN servers.
    pub servers: Vec<String>,
    /// The file of the secret that the TURN servers share with this server.
    pub secret_file: Option<SecretSource>,
}

impl Calls {
    /// The servers that clients are offered, if there are any. The secret is read later.
    pub fn servers(&self) -> Option<CallServers> {
        let servers: Vec<_> = self
            .servers
            .iter()
            .filter_map(|uri| CallServer::parse(uri))
            .collect();
        (!servers.is_empty()).then_some(CallServers {
            servers,
            secret: None,
        })
    }
}

/// Checks conditions between several keys.
pub(super) fn check(sections: &Sections, errors: &mut ConfigErrors) {
    let calls = &sections.calls;
    for uri in calls
        .servers
        .iter()
        .filter(|uri| CallServer::parse(uri).is_none())
    {
        let fix = "for example \"turn:turn.example.org:3478?transport=udp\"";
        errors.at(
            "calls.servers",
            format!("{uri:?} is not the URI of a STUN or TURN server"),
            fix,
        );
    }
    super::check::secret_file("calls.secret_file", &calls.secret_file, 1, errors);
}
