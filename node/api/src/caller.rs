//! The authenticated sender of a request: its rights, and the audit log of its changes.

use std::cell::RefCell;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use actix_web::http::{Method, StatusCode};
use jid::BareJid;
use muster_base::author::NODE_TOKEN;
use muster_proto::audit;
use muster_proto::authorization::{IssuingToken, Principal, Scope, Target};
use muster_proto::domains::DomainRef;
use muster_proto::options::Options;
use muster_proto::revisions::Revision;
use muster_proto::site::SiteId;

use super::Permission;
use super::addresses::GivenAddress;
use super::error::ApiError;
use crate::sessions::SessionToken;
use crate::site_calls::KnownCaller;

/// The number of addresses in one line of the audit log. A larger change has several lines.
const SUBJECTS_PER_LINE: usize = 100;

/// The verified credential of a request.
#[derive(Clone)]
pub enum Credential {
    /// The token of a program or of the node, and the domain to which it is limited. The node's
    /// token has no `id`.
    Token {
        /// The name for the audit log.
        name: String,
        /// The scopes that the token has.
        scopes: Vec<Scope>,
        /// The domain to which the token is limited.
        domain: Option<String>,
        /// The id of the token, with which its links end.
        id: Option<String>,
    },
    /// A session of the dashboard.
    Session(SessionToken),
}

impl From<KnownCaller> for Credential {
    fn from(caller: KnownCaller) -> Self {
        match caller {
            KnownCaller::Token(name, names, domain, id) => {
                let is_named = |scope: &Scope| names.iter().any(|name| name == scope.name());
                Self::Token {
                    name,
                    scopes: Scope::named().filter(is_named).collect(),
                    domain,
                    id,
                }
            }
            KnownCaller::Account(account) => Self::Session(SessionToken::new(account)),
        }
    }
}

/// The sender of one request.
#[derive(Clone)]
pub struct Caller {
    pub(super) credential: Credential,
    /// The site that has verified the credential.
    pub site: SiteId,
    /// The other site that has passed the request on. The audit log needs it, because a join
    /// changes the id of this site.
    from: Option<SiteId>,
    /// The scopes of the requested operation. Each of them is sufficient.
    scopes: Vec<Scope>,
    options: Arc<Options>,
    /// The addresses that the request acts on. Clones share them.
    subjects: Rc<RefCell<Vec<String>>>,
    /// A description of the change, for a request whose path does not name it.
    change: Rc<RefCell<Option<String>>>,
}

impl Caller {
    /// `from` has passed the request on. `None`: this site has taken it.
    pub fn new(
        credential: Credential,
        from: Option<SiteId>,
        permission: Permission,
        options: Arc<Options>,
    ) -> Self {
        let site = from.unwrap_or(options.sites.me());
        let scopes = match credential {
            Credential::Token { .. } => permission.token_scopes(),
            Credential::Session(_) => permission.account_scopes(),
        };
        Self {
            credential,
            site,
            from,
            scopes,
            options,
            subjects: Rc::default(),
            change: Rc::default(),
        }
    }

    /// The account or the token, for the audit log.
    pub fn name(&self) -> &str {
        match &self.credential {
            Credential::Token { name, .. } => name,
            Credential::Session(session) => session.account.as_str(),
        }
    }

    /// The name without the user that the command line has claimed.
    pub fn verified_name(&self) -> &str {
        if matches!(self.credential, Credential::Token { id: None, .. }) {
            NODE_TOKEN
        } else {
            self.name()
        }
    }

    /// The credential, for the audit log.
    pub fn credential_name(&self) -> &str {
        if self.session().is_some() {
            "dashboard session"
        } else {
            self.verified_name()
        }
    }

    /// The session of the dashboard. `None`: the caller is a program.
    pub fn session(&self) -> Option<&SessionToken> {
        match &self.credential {
            Credential::Token { .. } => None,
            Credential::Session(session) => Some(session),
        }
    }

    /// The domain to which the caller's token is limited.
    pub fn token_domain(&self) -> Option<&str> {
        match &self.credential {
            Credential::Token { domain, .. } => domain.as_deref(),
            Credential::Session(_) => None,
        }
    }

    /// The token with which the caller's links end.
    pub fn issuing_token(&self) -> Option<IssuingToken> {
        let Credential::Token { id, .. } = &self.credential else {
            return None;
        };
        Some(IssuingToken {
            id: id.clone()?,
            site: self.site,
        })
    }

    /// Whether an operation of another scope may reveal content of this domain. The
    /// request is then audited.
    pub fn reads_content(&self, domain: &str) -> bool {
        let may = self.has_scope_on(Scope::Content, Target::Domain(domain));
        if may {
            self.record_change("access to content".into());
        }
        may
    }

    /// Whether the handler has described the request for the audit log.
    pub(super) fn has_record(&self) -> bool {
        self.change.borrow().is_some()
    }

    /// The caller without its secret, for another site.
    pub fn known(&self) -> KnownCaller {
        match &self.credential {
            Credential::Token {
                name,
                scopes,
                domain,
                id,
            } => KnownCaller::Token(
                name.clone(),
                scopes.iter().map(|scope| scope.name().to_owned()).collect(),
                domain.clone(),
                id.clone(),
            ),
            Credential::Session(session) => KnownCaller::Account(session.account.clone()),
        }
    }

    /// The caller as the rules of authorisation see it.
    pub fn principal(&self) -> Principal<'_> {
        match &self.credential {
            Credential::Token {
                scopes,
                domain: Some(domain),
                ..
            } => Principal::DomainToken(scopes, domain, self.site),
            Credential::Token { scopes, .. } => Principal::Token(scopes, self.site),
            Credential::Session(session) => Principal::Account(&session.account, self.site),
        }
    }

    /// Whether the caller has a scope in at least one domain, at any site.
    pub fn has_scope(&self, scope: Scope) -> bool {
        let options = &self.options;
        let principal = self.principal();
        let own = self
            .session()
            .map(|session| options.administered_by(&session.account))
            .unwrap_or_default();
        options.role_allows(principal, scope, Target::Cluster)
            || own
                .iter()
                .map(|domain| domain.name.as_str())
                .chain(
                    self.session()
                        .map(|session| session.account.domain().as_str()),
                )
                .chain(self.token_domain())
                .any(|name| options.role_allows(principal, scope, Target::Domain(name)))
    }

    /// Whether the caller has a scope of the requested operation in at least one
    /// domain, at any site.
    pub fn has_required_scope(&self) -> bool {
        self.scopes.iter().any(|scope| self.has_scope(*scope))
    }

    /// Whether the caller has a scope on a target, whichever operation it has requested.
    pub fn has_scope_on(&self, scope: Scope, target: Target<'_>) -> bool {
        self.options.allows(self.principal(), scope, target)
    }

    /// Whether the caller may perform the requested operation on a target.
    pub fn may(&self, target: Target<'_>) -> bool {
        self.scopes
            .iter()
            .any(|scope| self.has_scope_on(*scope, target))
    }

    /// A scope of the requested operation that the caller's role or token has on a
    /// target. It ignores sites.
    fn granted_scope(&self, target: Target<'_>) -> Option<Scope> {
        self.scopes
            .iter()
            .copied()
            .find(|scope| self.options.role_allows(self.principal(), *scope, target))
    }

    /// The domain for whose limits the request counts. `None`: the caller has the needed rights in
    /// the whole cluster.
    pub fn tenant(&self) -> Option<&str> {
        self.session()
            .filter(|_| self.granted_scope(Target::Cluster).is_none())
            .map(|session| session.account.domain().as_str())
            .or(self.token_domain())
    }

    /// The draft of a revision by this caller.
    pub fn draft(&self) -> Revision {
        let is_tenant = self.tenant().is_some() && self.permitted().any(|domain| domain.is_stored);
        Revision {
            is_tenant,
            ..Revision::by(self.name())
        }
    }

    /// Why the domain of the caller's account or token is inactive. Such a caller has no rights.
    pub(super) fn own_suspension(&self) -> Option<String> {
        let domain = self
            .session()
            .map(|session| session.account.domain().as_str())
            .or(self.token_domain())?;
        self.options.explanation(domain)
    }

    /// Whether the caller is a token that lacks a scope.
    pub(super) fn is_limited_token(&self) -> bool {
        matches!(&self.credential, Credential::Token { scopes, .. } if Scope::ALL.iter().any(|it| !scopes.contains(it)))
    }

    /// Refuses a token that lacks a scope. The token of an app must not remove the rules
    /// that bind that app.
    pub fn require_administrator(&self) -> Result<(), ApiError> {
        (!self.is_limited_token()).then_some(()).ok_or_else(|| {
            self.forbidden("it changes rules or settings, which needs the scope \"all\"")
        })
    }

    /// Names a revision and its keys in the audit log.
    pub fn record_revision<'a>(&self, number: u64, keys: impl Iterator<Item = &'a String>) {
        let keys = Vec::from_iter(keys.take(32).map(String::as_str)).join(" ");
        self.record_change(if keys.is_empty() {
            "none".into()
        } else {
            format!("revision {number}: {keys}")
        });
    }

    /// Whether a list for the caller may contain this account.
    pub fn may_list(&self, account: &str) -> bool {
        account
            .split_once('@')
            .is_some_and(|(_, domain)| self.may(Target::Domain(domain)))
    }

    /// The domains in which the caller may perform the requested operation.
    pub fn permitted(&self) -> impl Iterator<Item = DomainRef> {
        self.options
            .domains
            .iter()
            .filter(|domain| self.may(Target::Domain(&domain.name)))
    }

    /// The names of these domains.
    pub fn domains(&self) -> Vec<String> {
        self.permitted().map(|domain| domain.name.clone()).collect()
    }

    /// The names of their conference services.
    pub fn conferences(&self) -> Vec<String> {
        self.permitted()
            .map(|domain| domain.conference.clone())
            .collect()
    }

    /// Refuses the request with status 403 unless the caller may perform it on this target.
    pub fn require(&self, target: Target<'_>) -> Result<(), ApiError> {
        if self.may(target) {
            return Ok(());
        }
        if let Some(scope) = self.granted_scope(target) {
            let why = self
                .options
                .site_limit(self.principal(), scope, target)
                .unwrap_or_default();
            return Err(self.forbidden(&why));
        }

        let why = match target {
            Target::Cluster | Target::Domain(_) if self.token_domain().is_some() => {
                format!(
                    "it is limited to {}",
                    self.token_domain().unwrap_or_default()
                )
            }
            Target::Cluster => {
                "it is for administrators of the cluster ([admin] admins)".to_owned()
            }
            Target::Domain(name) => format!("it is for administrators of {name}"),
            Target::Address(address) => {
                self.require(Target::Domain(address.domain().as_str()))?;
                let suspension = self.options.explanation(address.domain().as_str());
                suspension.unwrap_or_else(|| {
                    format!("{address} has more rights; ask an administrator of the cluster")
                })
            }
        };
        Err(self.forbidden(&why))
    }

    /// The refusal with status 403 for this reason.
    pub fn forbidden(&self, why: &str) -> ApiError {
        ApiError::new(
            StatusCode::FORBIDDEN,
            format!("{} may not do this: {why}", self.name()),
        )
    }

    /// Checks that the caller may act on an account, a room or a domain, and names the
    /// address in the audit log.
    pub fn authorize(&self, address: &BareJid) -> Result<(), ApiError> {
        self.record(address.clone());
        self.require(Target::Address(address))
    }

    /// As [`Caller::authorize`], for the name of a domain, or an address that is stored as text.
    pub fn authorize_name(&self, name: &str) -> Result<(), ApiError> {
        self.authorize(&GivenAddress::from(name).bare()?)
    }

    /// As [`Caller::authorize`], for an address that the request creates. A name of another
    /// site is a conflict.
    pub fn authorize_new(&self, address: &BareJid) -> Result<(), ApiError> {
        self.authorize(address).map_err(|refusal| {
            let home = self.options.foreign_home(address);
            let Some(home) = home.filter(|_| self.may_list(address.as_str())) else {
                return refusal;
            };
            let why = format!(
                "{address} exists already, and belongs to the site {}",
                self.options.site_name(home)
            );
            ApiError::new(StatusCode::CONFLICT, why)
        })
    }

    /// Names an address in the audit log.
    pub fn record(&self, address: BareJid) {
        self.subjects.borrow_mut().push(address.to_string());
    }

    /// Names an address in the audit log together with the value that it gets, as `address=value`.
    pub fn record_with(&self, address: &BareJid, value: &str) {
        self.subjects
            .borrow_mut()
            .push(format!("{address}={value}"));
    }

    /// Names the kind of change in the audit log. The text must contain no secret.
    pub fn record_change(&self, change: String) {
        self.change.replace(Some(change));
    }

    /// Writes the audit log of the request. A request on the Unix socket has no `peer`.
    pub(super) fn audit(
        &self,
        peer: Option<IpAddr>,
        method: &Method,
        path: &str,
        status: StatusCode,
    ) {
        let peer = peer.map(tracing::field::display);
        let change = self.change.take();
        let log = |subject: Option<String>| {
            let who = self.name();
            let status = status.as_u16();
            let token_domain = self.token_domain();
            audit!(self.options, self.from, self.credential_name(), who, token_domain, %method, path, subject, change, status, peer, "administration");
        };
        let subjects = self.subjects.take();
        if subjects.is_empty() {
            log(None);
        }
        for line in subjects.chunks(SUBJECTS_PER_LINE) {
            log(Some(line.join(" ")));
        }
    }
}
