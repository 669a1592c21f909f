//! The permission of a route. The check of each request and the OpenAPI document both read it, so
//! they cannot differ.

use muster_proto::authorization::Scope;

/// The scopes with which a caller may use a route.
#[derive(Clone, Copy)]
pub struct Permission {
    /// An account of the dashboard needs one of these scopes.
    account: ScopeSet,
    /// A token needs one of these scopes.
    token: ScopeSet,
    /// Whether a token needs all scopes in addition.
    is_for_full_tokens: bool,
    pub(super) level: ScopeLevel,
}

/// The extent in which the caller needs the scope of an operation.
#[derive(Clone, Copy)]
pub(super) enum ScopeLevel {
    /// In the whole cluster.
    Cluster,
    /// For the address `{jid}` in the path.
    Path,
    /// In at least one domain. The handler authorises each address of the request, or
    /// filters its answer.
    Handler,
}

/// A set of scopes that a constant can build. Each scope has one bit.
#[derive(Clone, Copy)]
struct ScopeSet(u32);

impl ScopeSet {
    const EMPTY: Self = Self(0);

    const fn with(self, scope: Scope) -> Self {
        Self(self.0 | (1 << scope as u32))
    }

    fn contains(self, scope: Scope) -> bool {
        self.with(scope).0 == self.0
    }

    fn to_vec(self) -> Vec<Scope> {
        Scope::named()
            .filter(|scope| self.contains(*scope))
            .collect()
    }
}

/// No authentication is required.
pub const PUBLIC: Permission = Permission {
    account: ScopeSet::EMPTY,
    token: ScopeSet::EMPTY,
    is_for_full_tokens: false,
    level: ScopeLevel::Handler,
};
/// Each role has one of these scopes, and may log in to the dashboard.
pub const DASHBOARD: Permission = by_handler(Scope::Read).or(Scope::Support);
/// The scope `read` in the whole cluster.
pub const READ: Permission = in_cluster(Scope::Read);
/// The scope `nodes` in the whole cluster.
pub const NODES: Permission = in_cluster(Scope::Nodes);
/// The scope `domains` in the whole cluster.
pub const DOMAINS: Permission = in_cluster(Scope::Domains);
/// Administrators of the cluster, and tokens with all scopes.
pub const ALL: Permission = NODES.token_needs_all();

const fn in_cluster(scope: Scope) -> Permission {
    Permission {
        level: ScopeLevel::Cluster,
        ..PUBLIC.or(scope)
    }
}

/// A scope for the address `{jid}` in the path.
pub const fn by_path(scope: Scope) -> Permission {
    Permission {
        level: ScopeLevel::Path,
        ..PUBLIC.or(scope)
    }
}

/// A scope in at least one domain. The handler must authorise each address.
pub const fn by_handler(scope: Scope) -> Permission {
    Permission {
        level: ScopeLevel::Handler,
        ..PUBLIC.or(scope)
    }
}

impl Permission {
    /// Adds a scope that is also sufficient.
    pub const fn or(self, scope: Scope) -> Self {
        Self {
            account: self.account.with(scope),
            token: self.token.with(scope),
            ..self
        }
    }

    /// Requires another scope of tokens than of accounts.
    pub const fn token_needs(self, scope: Scope) -> Self {
        Self {
            token: ScopeSet::EMPTY.with(scope),
            ..self
        }
    }

    /// Requires all scopes of tokens. The token of an app must not change the rules or settings
    /// that bind that app.
    pub const fn token_needs_all(self) -> Self {
        Self {
            is_for_full_tokens: true,
            ..self
        }
    }

    /// Whether the route needs no authentication.
    pub fn is_public(self) -> bool {
        self.account.0 == ScopeSet::EMPTY.0
    }

    pub(super) fn is_for_full_tokens(self) -> bool {
        self.is_for_full_tokens
    }

    /// Whether this scope is sufficient for an account.
    pub(super) fn admits(self, scope: Scope) -> bool {
        self.account.contains(scope)
    }

    pub(super) fn account_scopes(self) -> Vec<Scope> {
        self.account.to_vec()
    }

    pub(super) fn token_scopes(self) -> Vec<Scope> {
        self.token.to_vec()
    }

    /// The values of `--scopes` of which each gives a sufficient token.
    pub fn token_scope_names(self) -> Vec<&'static str> {
        if self.is_for_full_tokens {
            return vec!["all"];
        }
        self.token_scopes().into_iter().map(Scope::name).collect()
    }
}
