//! The HTML of the account page.

use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use maud::{Html, ToHtml, html};
use muster_api::reply::allowed_status;
use muster_api::sessions::SessionToken;
use muster_proto::datetime;
use muster_proto::machine::Timestamp;
use muster_proto::sasl::device_passwords::NAME_CHARS_MAX;
use serde::{Deserialize, Serialize};

use crate::invite::apps;
use crate::language::Language;
use crate::page::{alert, bold, private};
use crate::password::new_password_field;
use crate::{chat_login, submission};

/// The data that the page shows of an account.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Overview {
    pub(super) devices: Vec<Device>,
    /// Whether this server has the main password, so that the user can change it here.
    pub(super) has_local_password: bool,
}

/// A device password without its keys.
#[derive(Serialize, Deserialize)]
pub(super) struct Device {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) created: Timestamp,
    pub(super) expires: Option<Timestamp>,
}

/// The names in the last form. The page shows them again after an error.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Typed {
    /// The address of a login.
    jid: String,
    /// The name of a new device.
    name: String,
}

/// The result of the last form.
#[derive(Serialize, Deserialize)]
pub(super) enum Notice {
    None,
    /// An HTTP status and an English text.
    Problem(u16, String),
    Created {
        name: String,
        password: String,
    },
    /// The name of the device.
    Revoked(String),
    PasswordChanged,
}

impl Notice {
    fn render(&self, language: Language) -> Html {
        match self {
            Self::None => Html::default(),
            Self::Problem(_, text) => alert(language, text),
            Self::Revoked(name) => html! {
                p role="status" {
                    (language.format(
                        "{name} is logged out, and its password no longer works.",
                        &[("name", &device_name(language, name))],
                    ))
                }
            },
            Self::PasswordChanged => html! {
                p role="status" {
                    (language.text(
                        "Your password is changed, and all devices are logged out. \
                         Log in with the new password."
                    ))
                }
            },
            Self::Created { name, password } => html! {
                h2 { (language.format("The password for {name}", &[("name", name)])) }
                pre id="new-password" role="status" { (password) }
                p {
                    (language.text(
                        "Enter your address and this password in the app now. \
                         This page shows the password only once."
                    ))
                }
            },
        }
    }

    fn respond(&self, language: Language, lead: impl ToHtml, content: &Html) -> HttpResponse {
        let status = match self {
            Self::Problem(status, _) => allowed_status(*status),
            _ => StatusCode::OK,
        };

        let title = language.text("Your account");
        let body = html! {
            nav { a href="/" { (language.text("Start page")) } }
            h1 { (title) }
            p class="lead" { (lead) }
            (self.render(language))
            (content)
        };
        private(language, title, status, &body)
    }
}

/// The login form, with a button for each domain that has an OpenID provider.
pub(super) fn login(
    language: Language,
    providers: &[String],
    notice: &Notice,
    typed: &Typed,
) -> HttpResponse {
    let content = html! {
        @for domain in providers {
            p {
                a class="button" href={ "/sso/login?page=account&domain=" (domain) } {
                    (language.format("Single sign-on for {domain}", &[("domain", domain)]))
                }
            }
        }
        form method="post" {
            input type="hidden" name="action" value="login";
            label for="jid" { (language.text("Address")) }
            input id="jid" name="jid" value=(typed.jid) required
                autocomplete="username" autocapitalize="none" spellcheck="false";
            label for="password" { (language.text("Password")) }
            input id="password" name="password" type="password" required
                autocomplete="current-password";
            button { (language.text("Log in")) }
        }
    };
    let lead = language.text("Log in to manage your passwords, or to download your data.");
    notice.respond(language, lead, &content)
}

/// The page of a user who is logged in. A new password needs `password_chars_min` characters.
pub(super) fn account(
    language: Language,
    token: &SessionToken,
    overview: &Overview,
    password_chars_min: usize,
    notice: &Notice,
    typed: &Typed,
) -> HttpResponse {
    let refused_name = match notice {
        Notice::Problem(..) => typed.name.as_str(),
        _ => "",
    };
    let content = html! {
        (devices_section(language, token, &overview.devices, refused_name))
        (password_section(language, token, overview.has_local_password, password_chars_min))

        h2 { (language.text("Your data")) }
        p {
            (language.text(
                "The file has your contacts, messages, profile and settings. \
                 It lacks messages in group chats, and the content of uploaded files."
            ))
        }
        (form(token, "export", &html! { button { (language.text("Download your data")) } }))
        (form(token, "logout", &html! { button { (language.text("Log out")) } }))
    };
    let lead = language.format(
        "Your address is {address}.",
        &[("address", &bold(token.account.as_str()))],
    );
    notice.respond(language, lead, &content)
}

fn devices_section(
    language: Language,
    token: &SessionToken,
    devices: &[Device],
    refused_name: &str,
) -> Html {
    let fields = html! {
        label for="name" { (language.text("Name of a new device")) }
        input id="name" name="name" value=(refused_name) required maxlength=(NAME_CHARS_MAX)
            placeholder=(language.text("My phone")) autocomplete="off";
        button { (language.text("Create a password")) }
    };
    html! {
        h2 { (language.text("Device passwords")) }
        p {
            (language.text(
                "Give each chat app a password of its own. \
                 If you lose a device, revoke its password. The device is then logged out at once."
            ))
        }
        @if devices.is_empty() {
            p { (language.text("You have no device passwords.")) }
        } @else {
            table class="devices" {
                tr {
                    th { (language.text("Device")) }
                    th { (language.text("Created")) }
                    th { (language.text("Expires")) }
                    td {}
                }
                @for device in devices { (device_row(language, token, device)) }
            }
        }
        (form(token, "create", &fields))
        (apps())
    }
}

fn device_row(language: Language, token: &SessionToken, device: &Device) -> Html {
    let name = device_name(language, &device.name);
    let fields = html! {
        input type="hidden" name="id" value=(device.id);
        button aria-label=(language.format("Revoke {name}", &[("name", &name)])) {
            (language.text("Revoke"))
        }
    };
    html! {
        tr {
            td { (name) }
            td { (time(language, device.created)) }
            @if let Some(expires) = device.expires {
                td { (time(language, expires)) }
            } @else {
                td { (language.text("never")) }
            }
            td { (form(token, "revoke", &fields)) }
        }
    }
}

fn password_section(
    language: Language,
    token: &SessionToken,
    is_local: bool,
    chars_min: usize,
) -> Html {
    let title = language.text("Main password");
    if !is_local {
        let text = language.text(
            "Another system, such as the company directory, manages your login. Change your password there.",
        );
        return html! { h2 { (title) } p { (text) } };
    }

    // The field without a name tells a password manager which account the new password belongs to.
    let fields = html! {
        input hidden value=(token.account.as_str()) autocomplete="username";
        label for="current" { (language.text("Current password")) }
        input id="current" name="current" type="password" required autocomplete="current-password";
        (new_password_field(language, chars_min, false))
        button { (language.text("Change the password")) }
    };
    let text =
        language.text("A new password logs out all your devices, and revokes their passwords.");
    html! {
        h2 { (title) }
        p { (text) }
        (form(token, "password", &fields))
    }
}

fn form(token: &SessionToken, action: &str, content: &Html) -> Html {
    html! {
        form method="post" action="/account" class=(action) {
            input type="hidden" name="action" value=(action);
            input type="hidden" name="csrf" value=(token.csrf());
            (submission::id_field())
            (content)
        }
    }
}

/// The name of a device. The server has chosen the name of the web chat.
fn device_name(language: Language, name: &str) -> &str {
    if name == chat_login::DEVICE_NAME {
        language.text("Web chat")
    } else {
        name
    }
}

fn time(language: Language, at: Timestamp) -> Html {
    let stamp = datetime::stamp(at);
    let numbers = Vec::from_iter(stamp.split(['-', 'T', ':']));
    let parts = ["year", "month", "day", "hour", "minute"]
        .into_iter()
        .zip(numbers.iter().map(|number| number as &dyn ToHtml));

    language.format(
        "{year}-{month}-{day} {hour}:{minute} UTC",
        &Vec::from_iter(parts),
    )
}
