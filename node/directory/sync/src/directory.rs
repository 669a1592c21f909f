//! The data that a pass reads from a directory.

use muster_ldap::{Error, Group, Malformed, User, UserQuery};
use muster_proto::sasl::{External, ExternalState, Source};

/// A connection to one server of a directory. A listing is complete only if its
/// method returns `Ok`.
pub trait Reader {
    /// The URL of the server.
    fn server(&self) -> &str;
    /// The URLs of subtrees on other servers, which the listings have left out.
    fn referrals(&self) -> &[String];
    /// Lists the users page by page, until `each` returns `false`.
    fn users(
        &mut self,
        profiles: bool,
        each: impl AsyncFnMut(Vec<Result<User, Malformed>>) -> bool,
    ) -> impl Future<Output = Result<(), Error>>;
    /// One user with the profile. `None`: the entry is gone or malformed.
    fn user(&mut self, dn: &str) -> impl Future<Output = Result<Option<User>, Error>>;
    /// Lists the groups.
    fn groups(
        &mut self,
        each: impl FnMut(Result<Group, Malformed>),
    ) -> impl Future<Output = Result<(), Error>>;
}

impl Reader for muster_ldap::Reader {
    fn server(&self) -> &str {
        self.server()
    }

    fn referrals(&self) -> &[String] {
        self.referrals()
    }

    async fn users(
        &mut self,
        profiles: bool,
        mut each: impl AsyncFnMut(Vec<Result<User, Malformed>>) -> bool,
    ) -> Result<(), Error> {
        let mut users = self.users(UserQuery {
            profiles,
            ..UserQuery::default()
        });
        while let Some(page) = users.next_page().await? {
            if !each(page).await {
                break;
            }
        }
        Ok(())
    }

    async fn user(&mut self, dn: &str) -> Result<Option<User>, Error> {
        Ok(self.user(dn).await?.and_then(Result::ok))
    }

    async fn groups(
        &mut self,
        mut each: impl FnMut(Result<Group, Malformed>),
    ) -> Result<(), Error> {
        let mut groups = self.groups();
        while let Some(page) = groups.next_page().await? {
            page.into_iter().for_each(&mut each);
        }
        Ok(())
    }
}

/// The facts about a user that the store mirrors.
pub fn external(user: &User) -> External {
    External {
        state: if user.is_disabled {
            ExternalState::Disabled
        } else {
            ExternalState::Active
        },
        password_changed: user.password_changed,
        modified: user.modified,
        ..External::new(Source::Ldap, &user.id)
    }
}
