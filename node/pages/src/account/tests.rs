//! The account page with a hostile home.

use actix_web::body::MessageBody;
use actix_web::test::TestRequest;

use super::*;
use crate::home_page::page_call;

fn sessions() -> [SessionToken; 2] {
    ["romeo@montague.lit", "prince@montague.lit"]
        .map(|it| SessionToken::new(BareJid::new(it).unwrap()))
}

fn post(token: &SessionToken, origin: &str) -> HttpRequest {
    TestRequest::post()
        .app_data(Data::new(HttpListener::forwarded(false)))
        .insert_header(("cookie", format!("muster-admin=secret; {COOKIE}={token}")))
        .insert_header(("authorization", "Bearer secret"))
        .insert_header(("host", "montague.lit"))
        .insert_header(("origin", origin))
        .to_http_request()
}

#[test]
fn a_home_gets_only_the_session_of_its_own_account() {
    let [romeo, prince] = sessions();
    let request = post(&romeo, "http://montague.lit");
    let calls = [
        page_call::<View>(&request, String::new(), &romeo.account),
        page_call::<View>(&request, String::new(), &prince.account),
        page_call::<password::View>(&request, String::new(), &romeo.account),
    ];
    let calls = calls.map(|call| serde_json::to_string(&call).unwrap());
    assert!(!calls.concat().contains("secret"));
    assert_eq!(
        calls.map(|call| call.contains(&romeo.to_string())),
        [true, false, false]
    );
}

#[test]
fn a_home_cannot_replace_or_use_the_session_of_another_account() {
    let [romeo, prince] = sessions();
    let is_allowed = |view: View, origin| view.is_allowed(&post(&prince, origin), &romeo.account);
    assert!(is_allowed(
        View::LoggedIn(romeo.to_string()),
        "http://montague.lit"
    ));
    assert!(!is_allowed(
        View::LoggedIn(romeo.to_string()),
        "http://mantua.lit"
    ));
    let with_attribute = View::LoggedIn(format!("{romeo}; Domain=lit"));
    for view in [
        View::LoggedIn(prince.to_string()),
        with_attribute,
        View::LoggedOut,
        View::Export,
        View::Account(Overview::default(), Notice::None),
    ] {
        assert!(!is_allowed(view, "http://montague.lit"));
    }
}

#[test]
fn the_texts_of_a_home_are_escaped() {
    let text = || "<hostile>".to_owned();
    let devices = vec![Device {
        id: text(),
        name: text(),
        created: now(),
        expires: None,
    }];
    let overview = Overview {
        devices,
        has_local_password: true,
    };
    for tag in ["en", "de"] {
        let language = Language::of(
            &TestRequest::get()
                .insert_header(("accept-language", tag))
                .to_http_request(),
        );
        let created = Notice::Created {
            name: text(),
            password: text(),
        };
        let in_known_error = Notice::Problem(400, format!("This invitation is for {}.", text()));
        for notice in [
            created,
            Notice::Problem(307, text()),
            in_known_error,
            Notice::Revoked(text()),
        ] {
            let page = view::account(
                language,
                &sessions()[0],
                &overview,
                8,
                &notice,
                &Typed::default(),
            );
            assert!(!page.status().is_redirection());
            assert!(
                !String::from_utf8_lossy(&page.into_body().try_into_bytes().unwrap())
                    .contains(&text())
            );
        }
    }
}
