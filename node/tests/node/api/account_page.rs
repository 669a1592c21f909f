//! The pages for users: their language, and the change of the password and the export
//! on the account page.

use muster_accounts::own_account;
use muster_accounts::users::Users;
use muster_proto::accounts::{AccountEnvironment, AccountError};
use ureq::Body;
use ureq::http::Response;

use super::roles::PASSWORD;
use super::*;

const JULIET: &str = "juliet@capulet.lit";
const NEW_PASSWORD: &str = "a rose by any other name";

/// A browser with the account page.
struct Browser<'a> {
    api: &'a Api,
    language: &'static str,
    cookie: String,
    csrf: String,
}

impl<'a> Browser<'a> {
    fn new(api: &'a Api, language: &'static str) -> Self {
        Self {
            api,
            language,
            cookie: String::new(),
            csrf: String::new(),
        }
    }

    fn logged_in(api: &'a Api, jid: &str, password: &str) -> Self {
        let mut browser = Self::new(api, "en");
        let response = browser.post(
            "/account",
            &[("action", "login"), ("jid", jid), ("password", password)],
        );
        browser.cookie = header(&response, "set-cookie")
            .split(';')
            .next()
            .unwrap()
            .to_owned();
        let page = text(browser.get("/account"));
        browser.csrf = page
            .split_once("name=\"csrf\" value=\"")
            .unwrap()
            .1
            .split('"')
            .next()
            .unwrap()
            .to_owned();
        browser
    }

    fn get(&self, path: &str) -> Response<Body> {
        let request = self
            .api
            .agent
            .get(format!("http://{}{path}", self.api.address));
        request
            .header("accept-language", self.language)
            .header("cookie", &self.cookie)
            .call()
            .unwrap()
    }

    fn post(&self, path: &str, fields: &[(&str, &str)]) -> Response<Body> {
        let request = self
            .api
            .agent
            .post(format!("http://{}{path}", self.api.address));
        let request = request
            .header("accept-language", self.language)
            .header("cookie", &self.cookie);
        request.send_form(fields.to_vec()).unwrap()
    }

    fn change_password(&self, current: &str, new: &str) -> Response<Body> {
        self.post(
            "/account",
            &[
                ("action", "password"),
                ("csrf", &self.csrf),
                ("current", current),
                ("password", new),
            ],
        )
    }

    fn export(&self) -> Response<Body> {
        self.post("/account", &[("action", "export"), ("csrf", &self.csrf)])
    }

    fn is_logged_in(&self) -> bool {
        text(self.get("/account")).contains("name=\"csrf\"")
    }
}

fn header<'a>(response: &'a Response<Body>, name: &str) -> &'a str {
    response
        .headers()
        .get(name)
        .map_or("", |value| value.to_str().unwrap())
}

fn text(mut response: Response<Body>) -> String {
    response.body_mut().read_to_string().unwrap()
}

#[track_caller]
fn expect(response: Response<Body>, status: u16, part: &str) {
    let found = response.status().as_u16();
    let page = text(response);
    assert!(
        found == status && page.contains(part),
        "{found} {}",
        page.split("<main>").last().unwrap()
    );
}

/// The id of the first form of a page.
fn submission(response: Response<Body>) -> String {
    let page = text(response);
    let (_, rest) = page.split_once("name=\"submission\" value=\"").unwrap();
    rest.split('"').next().unwrap().to_owned()
}

/// Sends a form twice at once, and then again. Returns the page that all requests must get.
#[track_caller]
fn submit_repeatedly(browser: &Browser<'_>, path: &str, fields: &[(&str, &str)]) -> String {
    let (agent, cookie) = (&browser.api.agent, &browser.cookie);
    let url = format!("http://{}{path}", browser.api.address);
    let send = || {
        let request = agent.post(&url).header("cookie", cookie);
        let response = request.send_form(fields.to_vec()).unwrap();
        let status = response.status().as_u16();
        // The forms of each page have new ids.
        let page = text(response);
        (status, page.split("<form").next().unwrap().to_owned())
    };

    let [first, second] = std::thread::scope(|scope| {
        [scope.spawn(send), scope.spawn(send)].map(|it| it.join().unwrap())
    });
    assert!(first.0 < 400, "{first:?}");
    assert_eq!(second, first);
    assert_eq!(send(), first);
    first.1
}

#[test]
fn a_repeated_form_of_a_link_succeeds_only_for_the_browser_that_has_used_the_link() {
    let api = Api::new();
    api.add(JULIET);
    let browser = Browser::new(&api, "en");
    let invitation = api.does("POST", "/invitations", "/invitations", json!({ "days": 1 }));
    let token = invitation["uri"].as_str().unwrap().rsplit('=').next();
    let route = "/accounts/{jid}/password-link";
    let reset = api.does("POST", route, &route.replace("{jid}", JULIET), Value::Null);

    for (path, success) in [
        (&*format!("/invite/{}", token.unwrap()), "<h1>Welcome"),
        (reset["url"].as_str().unwrap(), "Your password is set"),
    ] {
        expect(browser.get(path), 200, "(8 characters or more)");
        let [own, other] = [(); 2].map(|()| submission(browser.get(path)));
        let form = |id, password| {
            [
                ("username", "peter"),
                ("password", password),
                ("submission", id),
            ]
        };
        let page = submit_repeatedly(&browser, path, &form(own.as_str(), NEW_PASSWORD));
        assert!(page.contains(success), "{page}");

        expect(browser.get(path), 404, "not valid");
        for fields in [
            &form(other.as_str(), NEW_PASSWORD)[..],
            &form(own.as_str(), "another password"),
            &form(own.as_str(), NEW_PASSWORD)[..2],
        ] {
            expect(browser.post(path, fields), 404, "not valid");
        }
    }
}

#[test]
fn a_repeated_form_of_the_account_page_has_its_effect_once() {
    let api = Api::new();
    api.add(JULIET);
    let browser = Browser::logged_in(&api, JULIET, PASSWORD);
    let id = submission(browser.get("/account"));
    let submit = |fields: &[(&str, &str)]| {
        let hidden = [("csrf", browser.csrf.as_str()), ("submission", id.as_str())];
        submit_repeatedly(&browser, "/account", &[fields, &hidden[..]].concat())
    };

    assert!(submit(&[("action", "create"), ("name", "phone")]).contains(">device-"));
    let page = text(browser.get("/account"));
    let devices = Vec::from_iter(page.split("name=\"id\" value=\"").skip(1));
    assert_eq!(devices.len(), 1);
    let device = devices[0].split('"').next().unwrap();
    assert!(submit(&[("action", "revoke"), ("id", device)]).contains("phone is logged out"));

    let change = [
        ("action", "password"),
        ("current", PASSWORD),
        ("password", NEW_PASSWORD),
    ];
    assert!(submit(&change).contains("Your password is changed"));
    let creation = [
        ("action", "create"),
        ("name", "phone"),
        ("csrf", browser.csrf.as_str()),
        ("submission", id.as_str()),
    ];
    expect(
        browser.post("/account", &creation),
        401,
        "session has ended",
    );
}

#[test]
fn the_pages_have_the_language_that_the_browser_prefers() {
    let api = Api::new();
    for (accepted, expected) in [
        ("", "en"),
        ("DE", "de"),
        ("fr-CH, en;q=0.9", "fr"),
        ("en-GB, de", "en"),
        ("de;q=0.5, es-419;q=0.8", "es"),
        ("it, fr;q=0.1", "fr"),
        ("it", "en"),
        ("de;q=0", "en"),
        ("de-AT, de;q=0, fr;q=0.1", "fr"),
        ("*", "en"),
        ("*, en;q=0", "de"),
        ("<script>;q=x, , es", "es"),
    ] {
        let response = Browser::new(&api, accepted).get("/");
        assert_eq!(
            header(&response, "content-language"),
            expected,
            "{accepted}"
        );
        expect(response, 200, &format!("<html lang=\"{expected}\">"));
    }

    for (language, path, status, part) in [
        (
            "de",
            "/",
            200,
            "Ihre Adresse hat die Form <b>name@capulet.lit</b>.",
        ),
        ("fr", "/account", 200, "<button>Se connecter</button>"),
        ("es", "/invite/unknown", 404, "Esta invitación no es válida"),
        ("de", "/password/unknown", 404, "Dieser Link ist ungültig"),
        (
            "de",
            "/sso/callback/capulet.lit",
            400,
            "begonnen. Bitte melden Sie sich erneut an.",
        ),
        (
            "es",
            "/chat/settings.json",
            200,
            "\"Find a group\":\"Buscar un grupo\"",
        ),
        (
            "de",
            "/chat/settings.json",
            200,
            "\"Its data is kept.\":\"Seine Daten bleiben erhalten.\"",
        ),
    ] {
        let response = Browser::new(&api, language).get(path);
        assert_eq!(header(&response, "vary"), "accept-language", "{path}");
        expect(response, status, part);
    }
}

#[test]
fn errors_of_other_crates_are_translated_with_their_values() {
    let api = Api::new();
    api.add(JULIET);
    let browser = Browser::new(&api, "de");
    let login = [("action", "login"), ("jid", JULIET), ("password", "wrong")];
    expect(
        browser.post("/account", &login),
        401,
        ">Das Konto oder das Passwort ist falsch.<",
    );

    let invitation = api.does("POST", "/invitations", "/invitations", json!({ "days": 1 }));
    let path = format!(
        "/invite/{}",
        invitation["uri"]
            .as_str()
            .unwrap()
            .rsplit('=')
            .next()
            .unwrap()
    );
    let register =
        |name, password| browser.post(&path, &[("username", name), ("password", password)]);
    expect(
        register("peter", "short"),
        400,
        ">Ein Passwort muss mindestens 8 Zeichen haben.<",
    );
    expect(
        register("juliet", PASSWORD),
        400,
        ">Dieser Benutzername ist vergeben.<",
    );
    expect(
        register("peter", PASSWORD),
        200,
        "Ihre Adresse lautet <b>peter@capulet.lit</b>.",
    );
}

#[test]
fn a_new_password_needs_the_current_one_and_ends_all_access() {
    let api = Api::new();
    api.add(JULIET);
    let [browser, other] = [(); 2].map(|()| Browser::logged_in(&api, JULIET, PASSWORD));
    let create = [
        ("action", "create"),
        ("csrf", &browser.csrf),
        ("name", "phone"),
    ];
    expect(
        browser.post("/account", &create),
        200,
        "The password for phone",
    );

    let forged = Browser {
        csrf: other.csrf.clone(),
        cookie: browser.cookie.clone(),
        ..Browser::new(&api, "en")
    };
    expect(
        forged.change_password(PASSWORD, NEW_PASSWORD),
        403,
        "did not come from this page",
    );
    expect(
        browser.change_password("wrong", NEW_PASSWORD),
        403,
        "The current password is wrong.",
    );
    expect(
        browser.change_password(PASSWORD, "short"),
        400,
        "needs 8 characters",
    );
    assert!(other.is_logged_in());

    expect(
        browser.change_password(PASSWORD, NEW_PASSWORD),
        200,
        "Your password is changed",
    );
    assert!(!browser.is_logged_in() && !other.is_logged_in());
    let old = [("action", "login"), ("jid", JULIET), ("password", PASSWORD)];
    expect(browser.post("/account", &old), 401, "password is wrong");
    expect(
        Browser::logged_in(&api, JULIET, NEW_PASSWORD).get("/account"),
        200,
        "You have no device passwords.",
    );
}

#[test]
fn a_user_cannot_overwrite_a_reset_that_came_after_the_check_of_the_password() {
    let api = Api::new();
    api.add(JULIET);
    let users = Users::of_node(&api.running.as_ref().unwrap().system().unwrap());
    actix_rt::System::new().block_on(async {
        let juliet = users.existing(&JULIET.parse().unwrap()).await.unwrap();
        let seen = users.host.exists(&juliet).await.unwrap().unwrap();
        users.set_password(&juliet, NEW_PASSWORD).await.unwrap();
        let outcome =
            own_account::change_password(&users, &juliet, &seen, "the choice of a thief").await;
        assert_eq!(outcome, Err(AccountError::Busy));
    });
    assert!(Browser::logged_in(&api, JULIET, NEW_PASSWORD).is_logged_in());
}

#[test]
#[ignore = "slow: make test-all"]
fn wrong_current_passwords_count_as_failed_logins() {
    let api = Api::new();
    api.add(JULIET);
    let browser = Browser::logged_in(&api, JULIET, PASSWORD);
    let mut guesses =
        (0..200).map(|number| browser.change_password(&format!("guess {number}"), NEW_PASSWORD));
    expect(
        guesses.find(|response| response.status() != 403).unwrap(),
        429,
        "Too many logins have failed",
    );
}

#[test]
fn an_administrator_who_needs_a_one_time_code_cannot_change_the_password_here() {
    let api = Api::with(&format!(
        "[admin]\nadmins = ['{JULIET}']\ntotp_required = true\n[[domain]]\nname = 'capulet.lit'\n"
    ));
    api.add(JULIET);
    expect(
        Browser::logged_in(&api, JULIET, PASSWORD).change_password(PASSWORD, NEW_PASSWORD),
        403,
        "one-time code",
    );
}

#[test]
#[ignore = "slow: make test-all"]
fn a_user_downloads_all_of_their_own_data_a_few_times_a_day() {
    /// More than one page of an export.
    const MESSAGES: usize = 120;
    let mut api = Api::new();
    for name in ["juliet", "romeo", "tybalt"] {
        api.add(&format!("{name}@capulet.lit"));
    }
    let token = vec![("authorization", api.token.clone())];
    let send = |to: &str, body: String| {
        let message = json!({ "from": "romeo@capulet.lit", "to": to, "body": body });
        assert_eq!(
            api.send(&token, &format!("POST /messages {message}")).0,
            200
        );
    };
    send("tybalt@capulet.lit", "not for Juliet".into());
    for number in 0..MESSAGES {
        send(JULIET, format!("verse {number} {}", "la ".repeat(400)));
    }

    let browser = Browser::logged_in(&api, JULIET, PASSWORD);
    expect(
        Browser::new(&api, "en").export(),
        401,
        "Your session has ended.",
    );
    let response = browser.export();
    assert!(header(&response, "content-disposition").starts_with("attachment"));
    let file = text(response);
    let records = Vec::from_iter(
        file.lines()
            .map(|line| serde_json::from_str::<Value>(line).unwrap()),
    );
    let archived = Vec::from_iter(records.iter().filter(|record| record["kind"] == "archive"));
    assert_eq!(archived.len(), MESSAGES);
    for (number, record) in archived.into_iter().enumerate() {
        assert!(
            record["value"]
                .as_str()
                .unwrap()
                .contains(&format!("verse {number} "))
        );
    }
    assert!(!file.contains("not for Juliet") && !file.contains("stored_key"));

    // The store has the count, so another session at another node gets no further export.
    for _ in 1..6 {
        expect(browser.export(), 200, "verse 0");
    }
    api.restart();
    expect(
        Browser::logged_in(&api, JULIET, PASSWORD).export(),
        429,
        "too often",
    );
    expect(
        Browser::logged_in(&api, "tybalt@capulet.lit", PASSWORD).export(),
        200,
        "not for Juliet",
    );
}

#[test]
#[ignore = "slow: make test-all"]
fn a_download_fails_visibly_when_its_session_ends() {
    let api = Api::new();
    api.add(JULIET);
    let token = vec![("authorization", api.token.clone())];
    // The archive has 20 MB, which exceeds the buffers of the connection.
    let message = json!({ "to": JULIET, "from": JULIET, "body": "a".repeat(50_000) });
    for _ in 0..400 {
        assert_eq!(
            api.send(&token, &format!("POST /messages {message}")).0,
            200
        )
    }

    let browser = Browser::logged_in(&api, JULIET, PASSWORD);
    let download = browser.export();
    assert_eq!(download.status(), 200);
    assert_eq!(
        browser
            .post("/account", &[("action", "logout"), ("csrf", &browser.csrf)])
            .status(),
        303
    );
    let outcome = std::io::copy(
        &mut download.into_body().into_reader(),
        &mut std::io::sink(),
    );
    assert!(outcome.is_err(), "{outcome:?}");
}
