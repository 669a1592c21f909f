//! The profile (XEP-0054, XEP-0292) of an account.

use actix_web::web::{Data, Json};
use data_encoding::BASE64;
use muster_api::addresses::PathAddress;
use muster_api::error::{ApiError, check_stanza};
use muster_api::state::Shared;
use muster_api::{ApiResult, Done};
use muster_features::account::managed_profile::{self, CHARS_MAX, PhotoChange, media_type};
use muster_proto::ns;
use muster_proto::stanza::{IqType, Stanza};
use muster_proto::xml::el;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::accounts::users;

/// A profile. Each name and the mail address can have 256 characters.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Profile {
    /// The name that other users see. It is also the nickname.
    name: Option<String>,
    /// The given name.
    given_name: Option<String>,
    /// The family name.
    family_name: Option<String>,
    /// The mail address.
    mail: Option<String>,
    /// A PNG, JPEG, GIF or WebP image in base64. An empty text removes the avatar.
    /// Default: the avatar stays.
    avatar: Option<String>,
}

pub(super) async fn show(
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
) -> ApiResult<Profile> {
    let (system, users) = users(&shared)?;
    let request = Stanza::iq(IqType::Get, "", Some(&el("vCard", ns::VCARD)));
    let answer = system
        .request(request.with_to(users.existing(&jid).await?))
        .await?;
    let vcard = check_stanza(answer)?.child("vCard", ns::VCARD);
    let text = |path: &[&str]| {
        let field = path.iter().try_fold(vcard.as_ref()?, |parent, name| {
            parent.get_child(name, ns::VCARD)
        })?;
        Some(field.text()).filter(|text| !text.is_empty())
    };
    Ok(Json(Profile {
        name: text(&["FN"]).or_else(|| text(&["NICKNAME"])),
        given_name: text(&["N", "GIVEN"]),
        family_name: text(&["N", "FAMILY"]),
        mail: text(&["EMAIL", "USERID"]),
        avatar: text(&["PHOTO", "BINVAL"]).map(|lines| lines.split_whitespace().collect()),
    }))
}

pub(super) async fn set(
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    new: Json<Profile>,
) -> ApiResult {
    let (system, users) = users(&shared)?;
    let Profile {
        name,
        given_name,
        family_name,
        mail,
        avatar,
    } = new.into_inner();
    let texts = [name, given_name, family_name, mail].map(Option::unwrap_or_default);
    if texts.iter().any(|text| text.chars().count() > CHARS_MAX) {
        return Err(ApiError::bad_request(format!(
            "a field of a profile can have {CHARS_MAX} characters"
        )));
    }
    let avatar = avatar.map(|text| BASE64.decode(text.as_bytes()));
    let photo = match &avatar {
        None => PhotoChange::Keep,
        Some(Ok(bytes)) if bytes.is_empty() => PhotoChange::Remove,
        Some(Ok(bytes)) if media_type(bytes).is_some() => PhotoChange::Set(bytes),
        Some(_) => {
            return Err(ApiError::bad_request(
                "the avatar is no PNG, JPEG, GIF or WebP image in base64",
            ));
        }
    };
    let [name, given_name, family_name, mail] = texts;
    let profile = managed_profile::Profile {
        name,
        given_name,
        family_name,
        mail,
    };
    check_stanza(
        system
            .request(profile.request(&users.existing(&jid).await?, photo))
            .await?,
    )?;
    Ok(Json(Done {}))
}
