//! Administrative rights. [`Options::allows`] decides for the HTTP API, the dashboard, ad-hoc
//! commands, rooms and publish-subscribe.

use std::collections::BTreeSet;

use jid::{BareJid, Jid};

use crate::model::domains::DomainRef;
use crate::model::groups::{Group, GroupId, Role};
pub use crate::model::options::ClusterRoles;
use crate::model::options::{Access, Domain, Options, Rights};
use crate::model::sasl::device_passwords;
use crate::model::site::SiteId;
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
    /// Send messages, also in the name of a user.
    Messages,
    /// Read the content of messages. Each request is audited. The administrators of a
    /// domain lack this scope.
    Content,
    /// Drain and remove nodes, and kill nodes of a development cluster.
    Nodes,
    /// Add, limit, suspend and resume tenants, and read their usage. It gives no right over
    /// accounts or rooms.
    Domains,
    /// See the state, sessions and logins of accounts, trace their messages without text, and have
    /// a password link sent.
    Support,
    /// Check the passwords of accounts. This is a part of [`Scope::Accounts`].
    Logins,
    /// Send XMPP requests in the name of a user. They can read private data, so the administrators
    /// of a domain lack this scope.
    Requests,
}

impl Scope {
    /// A token with all these scopes is equal to an administrator of the cluster, and so has the
    /// other scopes too. Stored tokens list these names, so the list never grows.
    pub const ALL: [Self; 8] = [
        Self::Read,
        Self::Accounts,
        Self::Rooms,
        Self::Messages,
        Self::Content,
        Self::Nodes,
        Self::Domains,
        Self::Support,
    ];

    /// Each scope that a token can name.
    pub fn named() -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().chain([Self::Logins, Self::Requests])
    }

    /// The name in the file of tokens and in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Accounts => "accounts",
            Self::Rooms => "rooms",
            Self::Messages => "messages",
            Self::Content => "content",
            Self::Nodes => "nodes",
            Self::Domains => "domains",
            Self::Support => "support",
            Self::Logins => "logins",
            Self::Requests => "requests",
        }
    }

    /// Whether the administrators of a domain have this scope in their domain.
    pub fn is_for_domain_admins(self) -> bool {
        !matches!(
            self,
            Self::Content | Self::Nodes | Self::Domains | Self::Requests
        )
    }
}

/// The API token that has created a link. The link works only while this token exists.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct IssuingToken {
    /// A hash of the token's secret.
    pub id: String,
    /// The site that has the token.
    pub site: SiteId,
}

/// The authenticated sender of a request.
#[derive(Clone, Copy, Debug)]
pub enum Principal<'a> {
    /// A program whose token has these scopes, and the site that has checked the token.
    Token(&'a [Scope], SiteId),
    /// The same with a token that is limited to the domain of this name and its services.
    DomainToken(&'a [Scope], &'a str, SiteId),
    /// A user of the dashboard of this site.
    Account(&'a BareJid, SiteId),
    /// The sender of a stanza.
    Client(&'a Requester),
}

/// The account that has sent a stanza, and whether its credential carries the
/// roles of that account.
#[derive(Clone, Debug)]
pub struct Requester {
    /// The account.
    pub account: BareJid,
    has_main_login: bool,
}

impl Requester {
    /// The requester with this address. A bare address has no roles, because any client of the
    /// account can cause its stanzas.
    pub fn of(from: &Jid) -> Self {
        Self {
            account: from.to_bare(),
            has_main_login: from.is_full() && !device_passwords::is_session(Some(from)),
        }
    }
}

impl std::ops::Deref for Requester {
    type Target = BareJid;

    fn deref(&self) -> &BareJid {
        &self.account
    }
}

impl<'a> Principal<'a> {
    /// The site that has taken an HTTP request.
    pub fn site(self) -> Option<SiteId> {
        match self {
            Self::Token(_, site) | Self::DomainToken(_, _, site) | Self::Account(_, site) => {
                Some(site)
            }
            Self::Client(_) => None,
        }
    }

    fn account(self) -> Option<&'a BareJid> {
        match self {
            Self::Token(..) | Self::DomainToken(..) => None,
            Self::Account(account, _) => Some(account),
            Self::Client(requester) => Some(requester),
        }
    }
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
        self.component(from.domain().as_str())
            .map(|component| &component.rights)
    }

    /// Whether a principal may perform an operation of this scope on a target.
    pub fn allows(&self, principal: Principal<'_>, scope: Scope, target: Target<'_>) -> bool {
        self.role_allows(principal, scope, target)
            && self.site_limit(principal, scope, target).is_none()
    }

    /// Why the site of a principal may not perform an operation, and where to run it.
    /// `None`: the site may.
    ///
    /// A request has only the rights of the sites that could forge it: the one that has taken it,
    /// and the home of its account.
    pub fn site_limit(
        &self,
        principal: Principal<'_>,
        scope: Scope,
        target: Target<'_>,
    ) -> Option<String> {
        let sites = principal
            .site()
            .into_iter()
            .chain(principal.account().map(|it| self.authenticating_site(it)));
        let me = self.sites.me();
        let name = |site: SiteId| self.site_name(site);
        let limit = |site: SiteId| match target {
            Target::Address(address) if address.node().is_some() => {
                let home = self.home_record(address).map_or(me, |record| record.home);
                if home != site {
                    return Some(format!("{address} belongs to the site {}", name(home)));
                }
                if scope != Scope::Read && self.unavailability(address.domain().as_str()).is_some()
                {
                    return Some(format!("the domain of {address} is suspended"));
                }
                (scope != Scope::Read
                    && principal.account() != Some(address)
                    && self.has_role(address))
                .then(|| format!("{address} has an administrative role"))
            }
            // All sites see the lists and the state of the others, and write to their users.
            _ if site == me || scope == Scope::Read => None,
            Target::Domain(domain) if scope == Scope::Messages && self.domain(domain).is_some() => {
                None
            }
            _ => Some(format!(
                "the site {} does not administer the site {}",
                name(site),
                name(me)
            )),
        };
        let why = sites
            .filter(|site| *site != SiteId::PRIMARY)
            .find_map(limit)?;
        let primary = name(SiteId::PRIMARY);
        Some(format!(
            "{why}. Run this at the primary site {primary}, with a token or an administrator of that site"
        ))
    }

    /// The part of [`Options::allows`] that ignores sites. It only selects pages and
    /// the texts of errors.
    ///
    /// A principal can change an account only if it has every role of that account. Otherwise it
    /// could gain a role by setting the password.
    pub fn role_allows(&self, principal: Principal<'_>, scope: Scope, target: Target<'_>) -> bool {
        let (is_cluster_admin, has_scope) = match principal {
            Principal::Token(scopes, _) => (
                Scope::ALL.iter().all(|scope| scopes.contains(scope)),
                scopes.contains(&scope),
            ),
            Principal::DomainToken(scopes, own, _) => {
                let name = match target {
                    Target::Cluster => return false,
                    Target::Domain(name) => name,
                    Target::Address(address) => address.domain().as_str(),
                };
                let is_own = self
                    .domains
                    .find(name)
                    .is_some_and(|(domain, _)| domain.name == own);
                // A tenant must not raise its own quota.
                let is_for_operator = matches!(scope, Scope::Nodes | Scope::Domains);
                let is_usable = is_own && !is_for_operator && self.unavailability(own).is_none();
                (false, is_usable && scopes.contains(&scope))
            }
            Principal::Client(Requester {
                has_main_login: false,
                ..
            }) => return false,
            // A login by XMPP has no second factor.
            Principal::Client(_) if self.roles.totp_required => return false,
            Principal::Account(account, _) | Principal::Client(Requester { account, .. }) => (
                self.is_cluster_admin(account),
                scope == Scope::Read && self.is_viewer(account),
            ),
        };
        let account = principal.account();
        let is_admin_of =
            |domain: &Domain| account.is_some_and(|it| self.is_domain_admin(it, domain));
        let is_admin_at = |name| {
            self.domains
                .find(name)
                .is_some_and(|(domain, _)| is_admin_of(&domain))
        };
        let has_scope_in = |name| has_scope || (scope.is_for_domain_admins() && is_admin_at(name));
        let is_inactive =
            |account: &BareJid| self.unavailability(account.domain().as_str()).is_some();
        match target {
            _ if account.is_some_and(is_inactive) => false,
            _ if is_cluster_admin => true,
            _ if scope == Scope::Support
                && account.is_some_and(|it| self.is_helpdesk_for(it, target)) =>
            {
                true
            }
            Target::Cluster => has_scope,
            Target::Domain(name) => has_scope_in(name),
            Target::Address(address) if scope == Scope::Read => {
                has_scope_in(address.domain().as_str())
            }
            // The groups of an inactive domain are not in memory, so the roles of the
            // address are unknown.
            Target::Address(address)
                if self.unavailability(address.domain().as_str()).is_some() =>
            {
                false
            }
            Target::Address(address) => {
                let views_too = account.is_some_and(|it| self.is_viewer(it));
                has_scope_in(address.domain().as_str())
                    && !self.is_cluster_admin(address)
                    && (views_too || !self.is_viewer(address))
                    && !self.groups.has_role(address, Role::ClusterHelpdesk)
                    && (!self.groups.has_role(address, Role::DomainHelpdesk)
                        || is_admin_at(address.domain().as_str()))
                    && self
                        .administered_by(address)
                        .iter()
                        .all(|domain| is_admin_of(domain))
            }
        }
    }

    /// Whether a helpdesk role gives this account [`Scope::Support`] on a target. It never does on
    /// an account with a role.
    fn is_helpdesk_for(&self, account: &BareJid, target: Target<'_>) -> bool {
        let is_for_cluster = self.groups.has_role(account, Role::ClusterHelpdesk);
        let is_own = |name: &str| {
            self.domains
                .find(name)
                .is_some_and(|(domain, _)| domain.name == account.domain().as_str())
        };
        let serves = |name: &str| {
            is_for_cluster || (is_own(name) && self.groups.has_role(account, Role::DomainHelpdesk))
        };

        match target {
            Target::Cluster => is_for_cluster,
            Target::Domain(name) => serves(name),
            Target::Address(address) => {
                let name = address.domain().as_str();
                // The roles in an inactive domain are unknown.
                serves(name) && self.unavailability(name).is_none() && !self.has_role(address)
            }
        }
    }

    /// Whether the sender of a stanza administers a domain at this site. `name` is that of the
    /// domain or of one of its services.
    pub fn administers(&self, requester: &Requester, name: &str) -> bool {
        self.allows(
            Principal::Client(requester),
            Scope::Accounts,
            Target::Domain(name),
        )
    }

    /// Whether the roles of a stanza's sender permit reading the private rooms and
    /// nodes of a service.
    pub(crate) fn reads_content(&self, requester: &Requester, service: &str) -> bool {
        self.allows(
            Principal::Client(requester),
            Scope::Content,
            Target::Domain(service),
        )
    }

    /// Writes the audit log of an administrator's request to a private room or node that does not
    /// admit this account.
    pub(crate) fn audit_access(&self, requester: &Requester, owner: &BareJid, request: &str) {
        let may_read = self.reads_content(requester, owner.domain().as_str());
        let requester = &requester.account;
        crate::audit!(self, None, crate::model::audit::MAIN_LOGIN, %requester, subject = %owner, request, may_read, "access to content");
    }

    /// Whether an account would administer a domain with its main login. A request needs
    /// [`Options::administers`].
    pub fn is_administrator(&self, account: &BareJid, name: &str) -> bool {
        self.allows(
            Principal::Account(account, SiteId::PRIMARY),
            Scope::Accounts,
            Target::Domain(name),
        )
    }

    /// Whether only an administrator can create this account. Registrations, invitations and
    /// sources of accounts cannot.
    pub fn is_reserved(&self, account: &BareJid) -> bool {
        self.has_role(account) || self.is_named_in_settings(account)
    }

    /// Whether a setting gives this address a role or an exemption, or names it as a contact
    /// (XEP-0157), which receives reports of abuse. Only the contacts of its own domain and of
    /// configured domains count, so that a tenant reserves no name elsewhere.
    pub fn is_named_in_settings(&self, account: &BareJid) -> bool {
        let name = crate::model::names::Name::from(account);
        let mut domains = self
            .domains
            .configured()
            .chain(self.domain(account.domain().as_str()));
        self.roles.admins.contains(account)
            || self.roles.viewers.contains(account)
            || self.limits.exempt_accounts.contains(account)
            || !self.domains.administered_by(account).is_empty()
            || !self
                .runtime_settings
                .administered_by(account.as_str())
                .is_empty()
            || domains.any(|domain| name.is_contact_of(&domain))
    }

    /// Whether an address is that of an administrator, a viewer or a member of a helpdesk. The
    /// account need not exist.
    pub fn has_role(&self, account: &BareJid) -> bool {
        self.has_cluster_role(account)
            || self.groups.has_role(account, Role::DomainHelpdesk)
            || !self.administered_by(account).is_empty()
    }

    /// Whether an address has a role that covers all domains.
    pub fn has_cluster_role(&self, account: &BareJid) -> bool {
        self.is_cluster_admin(account)
            || self.is_viewer(account)
            || self.groups.has_role(account, Role::ClusterHelpdesk)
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
        let by_command = settings
            .admins
            .iter()
            .filter_map(|admin| BareJid::stored(admin).ok());
        let configured = self.roles.admins.iter().chain(&domain.admins).cloned();
        let named = configured
            .chain(by_command)
            .chain(self.groups.role_holders());
        named
            .filter(|it| self.is_cluster_admin(it) || self.is_domain_admin(it, domain))
            .collect()
    }

    /// Whether an address is that of an administrator of the cluster.
    pub fn is_cluster_admin(&self, account: &BareJid) -> bool {
        self.roles.admins.contains(account) || self.groups.has_role(account, Role::ClusterAdmin)
    }

    fn is_viewer(&self, account: &BareJid) -> bool {
        self.roles.viewers.contains(account) || self.groups.has_role(account, Role::Viewer)
    }

    fn is_domain_admin(&self, account: &BareJid, domain: &Domain) -> bool {
        domain.admins.contains(account)
            || self
                .runtime_settings
                .is_admin(&domain.name, account.as_str())
            || (account.domain().as_str() == domain.name
                && self.groups.has_role(account, Role::DomainAdmin))
    }

    /// Whether a principal may create, change or remove a group with these settings, change its
    /// members, or invite users to it.
    ///
    /// The principal must have everything that the group grants. For a change of settings, ask for
    /// the old and the new ones.
    pub fn may_change_group(&self, principal: Principal<'_>, id: &GroupId, group: &Group) -> bool {
        let has_all = |target| {
            let is_needed =
                |scope: &Scope| scope.is_for_domain_admins() || matches!(target, Target::Cluster);
            Scope::ALL
                .into_iter()
                .filter(is_needed)
                .all(|scope| self.allows(principal, scope, target))
        };
        let has_role = match group.role {
            None => true,
            Some(Role::DomainAdmin | Role::DomainHelpdesk) => has_all(Target::Domain(&id.domain)),
            Some(Role::Viewer | Role::ClusterAdmin | Role::ClusterHelpdesk) => {
                has_all(Target::Cluster)
            }
        };
        has_role
            && self.allows(principal, Scope::Accounts, Target::Domain(&id.domain))
            && group
                .rooms
                .iter()
                .all(|room| self.may_grant_room(principal, room))
    }

    /// Whether a principal may let a group grant the membership of this room.
    pub fn may_grant_room(&self, principal: Principal<'_>, room: &BareJid) -> bool {
        self.allows(
            principal,
            Scope::Rooms,
            Target::Domain(room.domain().as_str()),
        )
    }
}
