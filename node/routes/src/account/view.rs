//! The HTML of the account page.

use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use muster_proto::datetime;
use muster_proto::machine::Timestamp;
use muster_proto::sasl::device_passwords::NAME_CHARS_MAX;
use serde::{Deserialize, Serialize};

use crate::invite::APPS;
use crate::page::{escaped, private};
use crate::reply::allowed_status;
use muster_admin::sessions::SessionToken;

/// A device password without its keys.
#[derive(Serialize, Deserialize)]
pub(super) struct Device {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) created: Timestamp,
    pub(super) expires: Option<Timestamp>,
}

/// The result of the last form.
#[derive(Serialize, Deserialize)]
pub(super) enum Notice {
    None,
    /// An HTTP status and a text.
    Problem(u16, String),
    Created {
        name: String,
        password: String,
    },
    /// The name of the device.
    Revoked(String),
}

impl Notice {
    fn respond(&self, head: &str, body: &str) -> HttpResponse {
        let (status, notice) = match self {
            Self::None => (StatusCode::OK, String::new()),
            Self::Problem(status, text) => (
                allowed_status(*status),
                format!("<p class=\"problem\" role=\"alert\">{}</p>\n", escaped(text)),
            ),
            Self::Revoked(name) => {
                let name = escaped(name);
                (
                    StatusCode::OK,
                    format!(
                        "<p role=\"status\">{name} is logged out, and its password no longer works.</p>\n"
                    ),
                )
            }
            Self::Created { name, password } => {
                let password = escaped(password);
                let text = format!(
                    "<h2>The password for {}</h2>\n<pre id=\"new-password\" role=\"status\">{password}</pre>\n\
                     <p>Enter your address and this password in the app now. This page shows the password only once.</p>\n",
                    escaped(name)
                );
                (StatusCode::OK, text)
            }
        };
        private(
            "Your account",
            status,
            &format!("<nav><a href=\"/\">Start page</a></nav>\n<h1>Your account</h1>\n{head}{notice}{body}"),
        )
    }
}

/// The login form, with a button for each domain that has an OpenID provider.
pub(super) fn login(providers: &[String], notice: &Notice) -> HttpResponse {
    let button = |domain: &String| {
        let domain = escaped(domain);
        format!(
            "<p><a class=\"button\" href=\"/sso/login?page=account&amp;domain={domain}\">Single sign-on for {domain}</a></p>\n"
        )
    };
    let body = format!(
        "{}<form method=\"post\">\n<input type=\"hidden\" name=\"action\" value=\"login\">\n\
         <label for=\"jid\">Address</label>\n\
         <input id=\"jid\" name=\"jid\" required autocomplete=\"username\" autocapitalize=\"none\" spellcheck=\"false\">\n\
         <label for=\"password\">Password</label>\n\
         <input id=\"password\" name=\"password\" type=\"password\" required autocomplete=\"current-password\">\n\
         <button>Log in</button>\n</form>\n",
        providers.iter().map(button).collect::<String>()
    );
    notice.respond("<p class=\"lead\">Log in to manage the passwords of your devices.</p>\n", &body)
}

/// The device passwords of a user.
pub(super) fn devices(token: &SessionToken, devices: &[Device], notice: &Notice) -> HttpResponse {
    let csrf = token.csrf();
    let form = |action: &str, content: &str| {
        format!(
            "<form method=\"post\" action=\"/account\" class=\"{action}\"><input type=\"hidden\" name=\"action\" value=\"{action}\">\
             <input type=\"hidden\" name=\"csrf\" value=\"{csrf}\">{content}</form>\n"
        )
    };
    let row = |device: &Device| {
        let (name, id) = (escaped(&device.name), escaped(&device.id));
        let button = format!(
            "<input type=\"hidden\" name=\"id\" value=\"{id}\"><button aria-label=\"Revoke {name}\">Revoke</button>"
        );
        let (created, expires) = (time(device.created), device.expires.map_or("never".into(), time));
        format!(
            "<tr><td>{name}</td><td>{created}</td><td>{expires}</td><td>{}</td></tr>\n",
            form("revoke", &button)
        )
    };
    let rows: String = devices.iter().map(row).collect();
    let table = match rows.is_empty() {
        true => "<p>You have no device passwords.</p>\n".to_owned(),
        false => format!(
            "<table>\n<tr><th>Device</th><th>Created</th><th>Expires</th><td></td></tr>\n{rows}</table>\n"
        ),
    };
    let fields = format!(
        "<label for=\"name\">Name of a new device</label>\
         <input id=\"name\" name=\"name\" required maxlength=\"{NAME_CHARS_MAX}\" placeholder=\"My phone\" autocomplete=\"off\">\
         <button>Create a password</button>"
    );
    let body = format!(
        "<h2>Device passwords</h2>\n<p>Give each chat app a password of its own. If you lose a device, revoke its password. \
         The device is then logged out at once.</p>\n{table}{}{APPS}{}",
        form("create", &fields),
        form("logout", "<button>Log out</button>")
    );
    notice.respond(
        &format!("<p class=\"lead\">Your address is <b>{}</b>.</p>\n", escaped(token.account.as_str())),
        &body,
    )
}

fn time(at: Timestamp) -> String {
    let stamp = datetime::stamp(at);
    format!("{} UTC", stamp.get(.."2000-01-01T00:00".len()).unwrap_or(&stamp).replace('T', " "))
}
