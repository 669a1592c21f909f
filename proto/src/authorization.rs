//! Administrative rights. [`Options::allows`] decides for the HTTP API, the dashboard, ad-hoc commands, rooms and
//! publish-subscribe.

use std::collections::BTreeSet;

use jid::{BareJid, Jid};

use crate::domains::DomainRef;
use crate::groups::Role;
use crate::options::{Access, Domain, Options, Rights};
use crate::sasl::Source;
use crate::stanza::{IqType, Kind};

/// A kind of administrative operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Read everything except secrets and the content of messages.
    Read,
    /// Create, change and delete accounts and their contacts.
    Accounts,
    /// Create and delete rooms.
    Rooms,
    /// Send messages.
    Messages,
    /// Drain and remove nodes, and kill nodes of a development cluster.
    Nodes,
}

impl Scope {
    /// All scopes. A token that has them all is equal to an administrator of the cluster.
    pub const ALL: [Self; 5] = [Self::Read, Self::Accounts, Self::Rooms, Self::Messages, Self::Nodes];

    /// The name in the file of tokens and in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Accounts => "accounts",
            Self::Rooms => "rooms",
            Self::Messages => "messages",
            Self::Nodes => "nodes",
        }
    }
}

/// The authenticated sender of a request.
#[derive(Clone, Copy, Debug)]
pub enum Principal<'a> {
    /// A program whose token has these scopes, in all domains.
    Token(&'a [Scope]),
    /// A user.
    Account(&'a BareJid),
}

/// The object of an operation.
#[derive(Clone, Copy, Debug)]
pub enum Target<'a> {
    /// The nodes, and data of all domains together.
    Cluster,
    /// A domain, by its name or the name of one of its services.
    Domain(&'a str),
    /// An account, a room or a domain. The address need not exist.
    Address(&'a BareJid),
}

/// Accounts with rights in the whole cluster.
#[derive(Clone, Debug, Default)]
pub struct ClusterRoles {
    /// Administrators of the nodes and of all domains.
    pub admins: Vec<BareJid>,
    /// Accounts that have only [`Scope::Read`].
    pub viewers: Vec<BareJid>,
    /// Whether a password alone gives no administrative rights, in any domain.
    pub totp_required: bool,
}

impl Access {
    /// Whether a component with this access may send a request of this kind (XEP-0356 §4.1).
    pub fn allows(self, kind: Kind) -> bool {
        match kind {
            Kind::Iq(IqType::Get) => matches!(self, Self::Get | Self::Both),
            Kind::Iq(IqType::Set) => matches!(self, Self::Set | Self::Both),
            _ => false,
        }
    }
}

impl Options {
    /// The rights of a sender, if it is the domain of a component.
    pub fn component_rights(&self, from: Option<&Jid>) -> Option<&Rights> {
        let from = from.filter(|from| from.node().is_none())?;
        self.component(from.domain().as_str()).map(|component| &component.rights)
    }

    /// Whether a principal may perform an operation of this scope on a target.
    ///
    /// A principal can change an account only if it has every role of that account. Otherwise it could gain a role by
    /// setting the password.
    pub fn allows(&self, principal: Principal<'_>, scope: Scope, target: Target<'_>) -> bool {
        let (is_cluster_admin, has_scope) = match principal {
            Principal::Token(scopes) => {
                (Scope::ALL.iter().all(|scope| scopes.contains(scope)), scopes.contains(&scope))
            }
            Principal::Account(account) => {
                (self.is_cluster_admin(account), scope == Scope::Read && self.is_viewer(account))
            }
        };
        let is_admin_of = |domain: &Domain| match principal {
            Principal::Token(_) => false,
            Principal::Account(account) => self.is_domain_admin(account, domain),
        };
        let is_admin_at = |name| self.domains.find(name).is_some_and(|(domain, _)| is_admin_of(&domain));
        let has_scope_in = |name| has_scope || (scope != Scope::Nodes && is_admin_at(name));
        let is_inactive = |account: &BareJid| self.unavailability(account.domain().as_str()).is_some();
        match target {
            _ if matches!(principal, Principal::Account(account) if is_inactive(account)) => false,
            _ if is_cluster_admin => true,
            Target::Cluster => has_scope,
            Target::Domain(name) => has_scope_in(name),
            Target::Address(address) if scope == Scope::Read => has_scope_in(address.domain().as_str()),
            Target::Address(address) => {
                let views_too = matches!(principal, Principal::Account(account) if self.is_viewer(account));
                has_scope_in(address.domain().as_str())
                    && !self.is_cluster_admin(address)
                    && (views_too || !self.is_viewer(address))
                    && self.administered_by(address).iter().all(|domain| is_admin_of(domain))
            }
        }
    }

    /// Whether an account administers a domain. `name` is the name of the domain or of one of its services.
    pub fn administers(&self, account: &BareJid, name: &str) -> bool {
        // A login by XMPP has no second factor.
        !self.roles.totp_required
            && self.allows(Principal::Account(account), Scope::Accounts, Target::Domain(name))
    }

    /// Whether users cannot register this address, not even with an invitation. It has a role, or is a contact address
    /// (XEP-0157) of its own domain or of a configured one, and so receives reports of abuse.
    pub fn is_reserved(&self, account: &BareJid) -> bool {
        let names_account = |uri: &String| {
            let address = uri.strip_prefix("xmpp:").and_then(|rest| rest.split('?').next());
            address.and_then(|address| Jid::new(address).ok()).is_some_and(|jid| jid.to_bare() == *account)
        };
        let mut domains = self.domains.configured().chain(self.domain(account.domain().as_str()));
        self.has_role(account)
            || domains.any(|domain| domain.contacts.iter().flat_map(|(_, uris)| uris).any(names_account))
    }

    /// Whether an address is that of an administrator or a viewer. The account need not exist.
    pub fn has_role(&self, account: &BareJid) -> bool {
        self.is_cluster_admin(account) || self.is_viewer(account) || !self.administered_by(account).is_empty()
    }

    /// Whether a source may create this account, and so give the roles of its address to a user of its choice.
    ///
    /// The directory and the OpenID provider of the configuration file may. Those of a domain that was added at run time may give
    /// only the roles of that domain. Customers choose the names in the other sources, which therefore give no role.
    pub fn source_may_create(&self, source: Source, account: &BareJid) -> bool {
        let (own, administered) = (account.domain().as_str(), self.administered_by(account));
        let has_cluster_role = self.roles.admins.contains(account) || self.roles.viewers.contains(account);
        match source {
            Source::Jwt | Source::Http => !self.has_role(account),
            Source::Ldap | Source::Oidc if self.domain(own).is_some_and(|domain| domain.is_stored) => {
                !has_cluster_role && administered.iter().all(|domain| domain.name == own)
            }
            Source::Ldap | Source::Oidc => true,
        }
    }

    /// The domains that name this account as an administrator. A domain can appear twice.
    pub fn administered_by(&self, account: &BareJid) -> Vec<DomainRef> {
        let mut domains = self.domains.administered_by(account);
        let by_command = self.runtime_settings.administered_by(account.as_str());
        domains.extend(by_command.iter().filter_map(|name| self.domain(name)));
        if self.groups.has_role(account, Role::DomainAdmin) {
            domains.extend(self.domain(account.domain().as_str()));
        }
        domains
    }

    /// All accounts that administer a domain, including the administrators of the cluster.
    pub fn administrators(&self, domain: &Domain) -> BTreeSet<BareJid> {
        let settings = self.runtime_settings.for_domain(&domain.name);
        let by_command = settings.admins.iter().filter_map(|admin| BareJid::stored(admin).ok());
        let configured = self.roles.admins.iter().chain(&domain.admins).cloned();
        let named = configured.chain(by_command).chain(self.groups.role_holders());
        named.filter(|it| self.is_cluster_admin(it) || self.is_domain_admin(it, domain)).collect()
    }

    fn is_cluster_admin(&self, account: &BareJid) -> bool {
        self.roles.admins.contains(account) || self.groups.has_role(account, Role::ClusterAdmin)
    }

    fn is_viewer(&self, account: &BareJid) -> bool {
        self.roles.viewers.contains(account) || self.groups.has_role(account, Role::Viewer)
    }

    fn is_domain_admin(&self, account: &BareJid, domain: &Domain) -> bool {
        domain.admins.contains(account)
            || self.runtime_settings.is_admin(&domain.name, account.as_str())
            || (account.domain().as_str() == domain.name && self.groups.has_role(account, Role::DomainAdmin))
    }
}
