//! The steps of a login at each server, for `muster directory test`.

use jid::BareJid;

use crate::server::Server;
use crate::{Directory, Error, Lookup, User};

/// One step of a login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// Its short name.
    pub name: &'static str,
    /// The result of the step, or the reason for its failure.
    pub result: Result<String, String>,
}

/// The steps at one server. They end at the first failure.
pub struct Diagnosis {
    /// The URL of the server.
    pub url: String,
    /// The steps in order.
    pub steps: Vec<Step>,
    /// The user, and the values of `keys_attribute`, if the search has found them.
    pub found: Option<(User, Vec<String>)>,
}

impl Diagnosis {
    /// Records a step. `None`: it failed.
    fn step<T>(
        &mut self,
        name: &'static str,
        result: Result<T, impl ToString>,
        text: impl FnOnce(&T) -> String,
    ) -> Option<T> {
        self.steps.push(Step {
            name,
            result: result.as_ref().map(text).map_err(ToString::to_string),
        });
        result.ok()
    }
}

impl Directory {
    /// Runs a login at each server over a new connection. Without a password, the bind as
    /// the user is left out.
    ///
    /// A refused password goes to no further server, because each refusal counts towards a lockout.
    pub async fn diagnose(&self, address: &BareJid, mut password: Option<&str>) -> Vec<Diagnosis> {
        let mut all = Vec::new();
        for server in &self.servers {
            let mut diagnosis = Diagnosis {
                url: server.url.to_string(),
                steps: Vec::new(),
                found: None,
            };
            self.run_steps(server, address, &mut password, &mut diagnosis)
                .await;
            all.push(diagnosis);
        }
        all
    }

    async fn run_steps(
        &self,
        server: &Server,
        address: &BareJid,
        password: &mut Option<&str>,
        report: &mut Diagnosis,
    ) -> Option<()> {
        let settings = self.settings();
        let opened = server.timed(server.open()).await;
        let encryption = match (server.url.scheme(), settings.plaintext) {
            ("ldaps", _) => "TLS with a verified certificate",
            (_, false) => "StartTLS with a verified certificate",
            (_, true) => "none, because plaintext is set: passwords are not encrypted",
        };
        let connected = opened
            .as_ref()
            .err()
            .filter(|error| !matches!(error, Error::Tls(_)))
            .map_or(Ok(()), Err);
        report.step("connection", connected, |()| "established".into())?;
        let mut connection = report.step("encryption", opened, |_| encryption.into())?;
        let bound = server
            .timed(connection.bind_service_account(settings))
            .await;
        report.step("service account", bound, |()| {
            match settings.bind_dn.as_str() {
                "" => "none, so the search is anonymous".into(),
                name => format!("bound as {name}"),
            }
        })?;
        let search = self.search_for(address);
        let found = self.lookup(
            address,
            server.timed(connection.search(&search, None)).await,
        );
        let found = report.step("search", found, |_| {
            format!("{} below {}", search.filter, search.base)
        })?;
        let (user, keys) = report.step("entry", usable(found), |(user, _)| {
            format!("{:?}, id {}", user.dn, user.id)
        })?;
        report.found = Some((user.clone(), keys));
        let state = if user.is_disabled {
            Err("the user is disabled, or has expired")
        } else {
            Ok(())
        };
        report.step("state", state, |()| "active".into())?;
        let bound = server.timed(connection.bind(&user.dn, (*password)?)).await;
        if let Ok(Err(_)) = bound {
            *password = None;
        }
        let bound = bound
            .map_err(|error| error.to_string())
            .and_then(|it| it.map_err(|why| why.to_string()));
        report.step("password", bound, |()| "accepted".into())
    }
}

/// The user of a lookup, or the reason why there is none.
fn usable(found: Lookup) -> Result<(User, Vec<String>), String> {
    const ADVICE: &str = "check the name, user_base, user_filter, name_attribute, and the rights of the service account";
    match found {
        Lookup::Found { user, keys } => Ok((user, keys)),
        Lookup::Unusable(why) => Err(why.to_string()),
        Lookup::Absent(referrals) if referrals.is_empty() => {
            Err(format!("no entry matches; {ADVICE}"))
        }
        Lookup::Absent(referrals) => Err(format!(
            "no entry matches; {ADVICE}. The server also refers to {}, and referrals are not followed",
            referrals.join(" ")
        )),
    }
}
