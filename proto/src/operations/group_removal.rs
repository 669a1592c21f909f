//! The removal of a [group](crate::groups). It retires the group's [name](crate::names), which
//! changes other groups, the rules and the settings.

use crate::model::accounts::AccountEnvironment;
use crate::model::groups::{GroupError, GroupId};
use crate::model::names::Name;
use crate::operations::groups::{erase, get, require_primary};
use crate::operations::names;

/// Removes a group with its members and its rights. Returns whether it existed.
///
/// # Errors
/// [`GroupError::Busy`], or the store failed.
pub async fn remove(host: &impl AccountEnvironment, id: &GroupId) -> Result<bool, GroupError> {
    require_primary(host)?;
    if get(host, id).await?.is_some() {
        names::retire(host, &Name::Group(id.clone())).await?;
    }
    erase(host, id).await
}
