//! The push registrations of accounts (XEP-0357).

use jid::{BareJid, Jid};
use muster_features::account::push::ImportedRegistrations;
use muster_import::PushRegistration;
use muster_proto::accounts::{LAST_REVOCATION, references};

use super::accounts::Successor;
use super::entries::Wanted;
use super::report::Kind;
use super::{Import, Result, convert, ledger};

/// The number of app servers that the warning names.
const NAMED_MAX: usize = 10;

const REVOKED: &str = "The password has changed on Muster, or a device has lost its access. The registration could belong to that device.";

impl Import<'_> {
    /// Merges the registrations of an account. All accounts of the source must be known.
    pub(super) async fn push_registrations(
        &self,
        account: &BareJid,
        is_new: bool,
        source: &[PushRegistration],
    ) -> Result {
        let mut wanted = Wanted {
            owner: account,
            is_new,
            kind: Kind::Push,
            state: ImportedRegistrations::default(),
            is_incomplete: false,
        };
        for PushRegistration { time, xml } in source {
            let read = convert::element(xml)
                .map_err(str::to_owned)
                .and_then(|enable| {
                    let service = Jid::new(enable.attr("jid").unwrap_or_default());
                    Ok((service.map_err(convert::invalid_address)?, enable))
                });
            let (service, enable) = match read {
                Ok(read) => read,
                Err(reason) => {
                    wanted.is_incomplete = true;
                    self.report.lost(Kind::Push, account, &reason);
                    continue;
                }
            };

            let seen = time.map_or_else(muster_actors::now, convert::time);
            let request = (&enable, service.clone());
            let added = match self.app_server(&service).await? {
                Successor::Same => wanted.state.add(account, request, seen, rand::random()),
                other => Err(other.reason().to_owned()),
            };
            match added {
                Ok(()) => self.note_app_server(account, service.domain().as_str()),
                Err(reason) => {
                    let place = format_args!("{account}, at {service}");
                    self.report.lost(Kind::Push, place, &reason);
                }
            }
        }

        let veto = async || {
            let revocation = self.target.read(LAST_REVOCATION.get(account)).await?;
            Ok(revocation.map(|_| REVOKED))
        };
        let earlier = self.section(account, ledger::ENTRIES, is_new).await?;
        let writes = self.merge_entries(wanted, earlier, veto).await?;
        self.target.write(account.as_str(), writes);
        Ok(())
    }

    /// The holder of an app server's address. Another user of a local name would get the secret.
    async fn app_server(&self, service: &Jid) -> Result<Successor> {
        let address = service.to_bare();
        if references::is_local(&address, self.options()) {
            self.successor(&address).await
        } else {
            Ok(Successor::Same)
        }
    }

    /// Remembers an app server that Muster cannot reach, or that has probably been a component.
    fn note_app_server(&self, account: &BareJid, host: &str) {
        let options = self.options();
        let is_served = options.host(host).is_some() || options.component(host).is_some();
        let is_subdomain = host.ends_with(&format!(".{}", account.domain()));

        let mut unknown = self.unknown_app_servers.borrow_mut();
        if !is_served && (is_subdomain || options.remote(host).is_none()) {
            unknown.insert(host.to_owned());
        }
        if unknown.len() > NAMED_MAX {
            unknown.pop_last();
        }
    }

    /// Tells the operator about the app servers that need a setting.
    pub(super) fn warn_about_app_servers(&self) {
        let hosts = Vec::from_iter(self.unknown_app_servers.take());
        if !hosts.is_empty() {
            self.report.warn(format!(
                "Phones get their push notifications through {}. Muster must reach each of these \
                 app servers, as a [[component]] or by federation.",
                hosts.join(", ")
            ));
        }
    }
}
