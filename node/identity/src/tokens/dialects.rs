//! The differences between the standards and the default tokens of large OpenID providers.
//!
//! Each provider is recognised by its claims, so its users need no setting.

use super::claims::Claims;
use super::oidc::TokenAnswer;

/// The start of each opaque access token of Google.
pub(super) const GOOGLE_TOKEN_PREFIX: &str = "ya29.";
/// The errors of Entra ID that only ask for a new login: for a second factor, or after a time limit
/// ("Microsoft Entra authentication and authorization error codes").
const ENTRA_LOGIN_DEMANDS: [u64; 5] = [50_076, 50_078, 50_079, 70_043, 700_082];
/// The length of the random claim `uid` in an access token of Authentik.
const AUTHENTIK_UID_BYTES: usize = 40;

impl Claims {
    /// Writes the user's id and name into the standard claims, where a provider has them elsewhere.
    pub(super) fn standardize(&mut self) {
        // An access token of Okta has the login name in `sub`. Its ID token has the id there.
        let is_of_okta = |id: &&str| {
            self.0.contains_key("scp") && (self.0.contains_key("cid") || id.starts_with("00u"))
        };
        let okta_id = self.text("uid").filter(is_of_okta);
        if okta_id.is_some_and(|id| self.text("sub") != Some(id)) {
            self.fill("preferred_username", "sub");
            self.0.insert("sub".into(), self.0["uid"].clone());
        }

        if self.entra_id().is_some() {
            self.fill("preferred_username", "upn");
        }
        // Entra ID states by this optional claim that the owner of the mail domain is verified.
        self.fill("email_verified", "xms_edov");
    }

    fn fill(&mut self, missing: &str, source: &str) {
        if let Some(value) = self.0.get(source).cloned() {
            self.0.entry(missing).or_insert(value);
        }
    }

    /// The user's object id at Entra ID. Unlike `sub`, it is the same for each registered app.
    pub(super) fn entra_id(&self) -> Option<&str> {
        let tenant = self.text("tid")?;
        let is_of_tenant = self.text("iss")?.split('/').any(|part| part == tenant);
        self.text("oid").filter(|_| is_of_tenant)
    }

    /// For an access token of Entra ID in version 1: the URL with the discovery document of that
    /// version. Such a token has another issuer than `issuer`, which is that of ID tokens.
    pub(super) fn entra_version_1<'a>(&self, issuer: &'a str) -> Option<&'a str> {
        let url = issuer.strip_suffix("/v2.0")?;
        let is_version_1 = self.text("ver")? == "1.0" && self.text("iss")? != issuer;
        (is_version_1 && url.rsplit('/').next() == self.text("tid")).then_some(url)
    }

    /// The value of `aud` that addresses this access token to `audience`. `None`: no value.
    pub(super) fn spelling_of<'a>(&'a self, audience: &'a str) -> Option<&'a str> {
        // Keycloak names the client only in `azp`. `account` is Keycloak's own page for users.
        let is_for_client =
            self.text("typ") == Some("Bearer") && self.text("azp") == Some(audience);
        // Entra ID can name the default URI of the registered app.
        let is_uri = |uri: &str| uri.strip_prefix("api://") == Some(audience);

        match self.list("aud")[..] {
            [] if is_for_client => None,
            [own @ "account"] if is_for_client => Some(own),
            [uri] if is_uri(uri) && self.entra_id().is_some() => Some(uri),
            _ => Some(audience),
        }
    }

    /// Authentik marks each mail address as unverified, so that mark says nothing.
    pub(super) fn is_of_authentik(&self) -> bool {
        self.text("iss")
            .is_some_and(|issuer| issuer.contains("/application/o/"))
    }

    /// Authentik makes an access token from the ID token, with its nonce, and adds `azp` and `uid`.
    /// Not all versions add the scopes.
    pub(super) fn is_access_token_of_authentik(&self) -> bool {
        let is_added = |uid: &str| uid.len() == AUTHENTIK_UID_BYTES || self.0.contains_key("scope");
        self.0.contains_key("azp") && self.text("uid").is_some_and(is_added)
    }
}

impl TokenAnswer {
    /// Whether this error of the token endpoint asks for a new login, and says nothing against the user.
    pub(super) fn demands_login(&self) -> bool {
        let mut codes = self.error_codes.iter().flatten().filter_map(|code| code.0);

        self.error.as_deref() == Some("interaction_required")
            || codes.any(|code| ENTRA_LOGIN_DEMANDS.contains(&code))
    }
}
