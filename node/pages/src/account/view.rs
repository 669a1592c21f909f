//! The HTML of the account page.

use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use muster_api::reply::allowed_status;
use muster_api::sessions::SessionToken;
use muster_proto::datetime;
use muster_proto::machine::Timestamp;
use muster_proto::sasl::device_passwords::NAME_CHARS_MAX;
use serde::{Deserialize, Serialize};

use crate::invite::APPS;
use crate::language::Language;
use crate::page::{alert, bold, escaped, private};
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
    fn respond(&self, language: Language, lead: &str, body: &str) -> HttpResponse {
        let report = |text: String| format!("<p role=\"status\">{text}</p>\n");
        let notice = match self {
            Self::None => String::new(),
            Self::Problem(_, text) => alert(language, text),
            Self::Revoked(name) => report(
                language.format("{name} is logged out, and its password no longer works.", &[("name", &device_name(language, name))]),
            ),
            Self::PasswordChanged => report(
                language.text("Your password is changed, and all devices are logged out. Log in with the new password."),
            ),
            Self::Created { name, password } => format!(
                "<h2>{}</h2>\n<pre id=\"new-password\" role=\"status\">{}</pre>\n<p>{}</p>\n",
                language.format("The password for {name}", &[("name", &escaped(name))]),
                escaped(password),
                language.text("Enter your address and this password in the app now. This page shows the password only once."),
            ),
        };
        let status = match self {
            Self::Problem(status, _) => allowed_status(*status),
            _ => StatusCode::OK,
        };

        let title = language.text("Your account");
        let start = language.text("Start page");
        let head = format!(
            "<nav><a href=\"/\">{start}</a></nav>\n<h1>{title}</h1>\n<p class=\"lead\">{lead}</p>\n"
        );
        private(language, &title, status, &format!("{head}{notice}{body}"))
    }
}

/// The login form, with a button for each domain that has an OpenID provider.
pub(super) fn login(
    language: Language,
    providers: &[String],
    notice: &Notice,
    typed: &Typed,
) -> HttpResponse {
    let button = |domain: &String| {
        let domain = escaped(domain);
        let text = language.format("Single sign-on for {domain}", &[("domain", &domain)]);
        format!(
            "<p><a class=\"button\" href=\"/sso/login?page=account&amp;domain={domain}\">{text}</a></p>\n"
        )
    };
    let body = format!(
        "{}<form method=\"post\">\n<input type=\"hidden\" name=\"action\" value=\"login\">\n\
         <label for=\"jid\">{}</label>\n\
         <input id=\"jid\" name=\"jid\" value=\"{}\" required autocomplete=\"username\" autocapitalize=\"none\" spellcheck=\"false\">\n\
         <label for=\"password\">{}</label>\n\
         <input id=\"password\" name=\"password\" type=\"password\" required autocomplete=\"current-password\">\n\
         <button>{}</button>\n</form>\n",
        providers.iter().map(button).collect::<String>(),
        language.text("Address"),
        escaped(&typed.jid),
        language.text("Password"),
        language.text("Log in"),
    );
    notice.respond(
        language,
        &language.text("Log in to manage your passwords, or to download your data."),
        &body,
    )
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
    let export = format!(
        "<h2>{}</h2>\n<p>{}</p>\n{}",
        language.text("Your data"),
        language.text(
            "The file has your contacts, messages, profile and settings. It lacks messages in group chats, and the content of uploaded files."
        ),
        form(token, "export", &button(&language.text("Download your data"))),
    );
    let body = [
        devices_section(language, token, &overview.devices, refused_name),
        password_section(
            language,
            token,
            overview.has_local_password,
            password_chars_min,
        ),
        export,
        form(token, "logout", &button(&language.text("Log out"))),
    ];
    let lead = language.format(
        "Your address is {address}.",
        &[("address", &bold(token.account.as_str()))],
    );
    notice.respond(language, &lead, &body.concat())
}

fn devices_section(
    language: Language,
    token: &SessionToken,
    devices: &[Device],
    refused_name: &str,
) -> String {
    let row = |device: &Device| {
        let name = device_name(language, &device.name);
        let id = escaped(&device.id);
        let button = format!(
            "<input type=\"hidden\" name=\"id\" value=\"{id}\"><button aria-label=\"{}\">{}</button>",
            language.format("Revoke {name}", &[("name", &name)]),
            language.text("Revoke"),
        );
        let time = |at| time(language, at);
        let created = time(device.created);
        let expires = device.expires.map_or_else(|| language.text("never"), time);
        let revoke = form(token, "revoke", &button);
        format!("<tr><td>{name}</td><td>{created}</td><td>{expires}</td><td>{revoke}</td></tr>\n")
    };
    let table = if devices.is_empty() {
        format!(
            "<p>{}</p>\n",
            language.text("You have no device passwords.")
        )
    } else {
        format!(
            "<table class=\"devices\">\n<tr><th>{}</th><th>{}</th><th>{}</th><td></td></tr>\n{}</table>\n",
            language.text("Device"),
            language.text("Created"),
            language.text("Expires"),
            devices.iter().map(row).collect::<String>(),
        )
    };

    let fields = format!(
        "<label for=\"name\">{}</label>\
         <input id=\"name\" name=\"name\" value=\"{}\" required maxlength=\"{NAME_CHARS_MAX}\" placeholder=\"{}\" autocomplete=\"off\">{}",
        language.text("Name of a new device"),
        escaped(refused_name),
        language.text("My phone"),
        button(&language.text("Create a password")),
    );
    format!(
        "<h2>{}</h2>\n<p>{}</p>\n{table}{}{APPS}",
        language.text("Device passwords"),
        language.text(
            "Give each chat app a password of its own. If you lose a device, revoke its password. The device is then logged out at once."
        ),
        form(token, "create", &fields),
    )
}

fn password_section(
    language: Language,
    token: &SessionToken,
    is_local: bool,
    chars_min: usize,
) -> String {
    let title = language.text("Main password");
    if !is_local {
        let text = language.text(
            "Another system, such as the company directory, manages your login. Change your password there.",
        );
        return format!("<h2>{title}</h2>\n<p>{text}</p>\n");
    }

    // The field without a name tells a password manager which account the new password belongs to.
    let fields = format!(
        "<input hidden value=\"{}\" autocomplete=\"username\"><label for=\"current\">{}</label>\
         <input id=\"current\" name=\"current\" type=\"password\" required autocomplete=\"current-password\">{}{}",
        escaped(token.account.as_str()),
        language.text("Current password"),
        new_password_field(language, chars_min, false),
        button(&language.text("Change the password")),
    );
    let text =
        language.text("A new password logs out all your devices, and revokes their passwords.");
    format!(
        "<h2>{title}</h2>\n<p>{text}</p>\n{}",
        form(token, "password", &fields)
    )
}

fn form(token: &SessionToken, action: &str, content: &str) -> String {
    format!(
        "<form method=\"post\" action=\"/account\" class=\"{action}\"><input type=\"hidden\" name=\"action\" value=\"{action}\">\
         <input type=\"hidden\" name=\"csrf\" value=\"{}\">{}{content}</form>\n",
        token.csrf(),
        submission::id_field(),
    )
}

fn button(label: &str) -> String {
    format!("<button>{label}</button>")
}

/// The name of a device, as HTML. The server has chosen the name of the web chat.
fn device_name(language: Language, name: &str) -> String {
    if name == chat_login::DEVICE_NAME {
        language.text("Web chat")
    } else {
        escaped(name)
    }
}

fn time(language: Language, at: Timestamp) -> String {
    let stamp = datetime::stamp(at);
    let parts = ["year", "month", "day", "hour", "minute"]
        .into_iter()
        .zip(stamp.split(['-', 'T', ':']));

    language.format(
        "{year}-{month}-{day} {hour}:{minute} UTC",
        &Vec::from_iter(parts),
    )
}
