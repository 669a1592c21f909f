//! Invitations (XEP-0401).

use super::*;

const INVITE: &str = "urn:xmpp:invite#invite";
const CREATE: &str = "urn:xmpp:invite#create-account";

/// The link that a command answers with.
fn link(answer: &Stanza) -> String {
    let form = Form::inside(&command(answer)).unwrap().expect("a form");
    assert!(form.value("expire").is_some());
    form.value("uri").expect("a link").to_owned()
}

#[test]
fn an_invitation_adds_one_contact() {
    let mut office = AdminFixture::new();
    let juliet = office.world.enter("juliet@capulet.lit/balcony");
    let uri = link(&office.says(juliet, &format!("node='{INVITE}'"), ""));
    let token = uri
        .strip_prefix("xmpp:juliet@capulet.lit?roster;preauth=")
        .expect("no account comes with it");
    let asks = |office: &mut AdminFixture, name: &str| {
        let client = office.world.enter(&format!("{name}@montague.lit/x"));
        let preauth = format!("<preauth xmlns='urn:xmpp:pars:0' token='{token}'/>");
        office.world.says(
            client,
            &format!("<presence type='subscribe' to='juliet@capulet.lit'>{preauth}</presence>"),
        );
        let session = office
            .world
            .session("juliet@capulet.lit")
            .expect("she is online");
        session.subscription_state(&jid::BareJid::new(&format!("{name}@montague.lit")).unwrap())
    };
    let romeo = asks(&mut office, "romeo");
    assert!(
        romeo.from && (romeo.to || romeo.ask) && !romeo.pending_in,
        "{romeo:?}"
    );
    let paris = asks(&mut office, "paris");
    assert!(
        !paris.from && paris.pending_in,
        "a second person has to wait for her answer: {paris:?}"
    );
    let again = asks(&mut office, "romeo");
    assert!(again.from);
    office.world.says(
        juliet,
        "<presence type='unsubscribed' to='romeo@montague.lit'/>",
    );
    let ended = asks(&mut office, "romeo");
    assert!(!ended.from && ended.pending_in, "{ended:?}");
}

#[test]
fn an_account_makes_a_limited_number_of_invitations() {
    let mut office = AdminFixture::new();
    let juliet = office.world.enter("juliet@capulet.lit/balcony");
    for _ in 0..muster_proto::invitations::OPEN_MAX {
        link(&office.says(juliet, &format!("node='{INVITE}'"), ""));
    }
    assert_eq!(
        note(&office.says(juliet, &format!("node='{INVITE}'"), "")).0,
        "error"
    );
    let expires = office.world.now.after(muster_proto::invitations::LIFETIME);
    office.world.now = Timestamp(expires.0 + 1);
    link(&office.says(juliet, &format!("node='{INVITE}'"), ""));
}

#[test]
fn administrators_invite_newcomers_and_reserve_names() {
    let mut office = AdminFixture::new();
    let invite = |office: &mut AdminFixture| {
        let asked = command(&office.says(office.admin, &format!("node='{CREATE}'"), ""));
        let session = asked.attr("sessionid").expect("a session id").to_owned();
        let form = "<x xmlns='jabber:x:data' type='submit'><field var='username'><value>tybalt</value></field></x>";
        office.says(
            office.admin,
            &format!("node='{CREATE}' sessionid='{session}'"),
            form,
        )
    };
    let asked =
        |office: &mut AdminFixture| office.says(office.admin, &format!("node='{CREATE}'"), "");
    assert_eq!(
        conditions(&asked(&mut office)),
        ["forbidden"],
        "the domain does not allow it"
    );
    office
        .world
        .options
        .domains
        .update("capulet.lit", |domain| {
            domain.invitations = muster_proto::options::Inviters::Admins
        });
    let uri = link(&invite(&mut office));
    assert!(
        uri.starts_with("xmpp:tybalt@capulet.lit?register;preauth="),
        "{uri}"
    );
    assert_eq!(
        note(&invite(&mut office)).0,
        "error",
        "the name is reserved"
    );
    let juliet = office.world.enter("juliet@capulet.lit/balcony");
    assert_eq!(
        conditions(&office.says(juliet, &format!("node='{CREATE}'"), "")),
        ["forbidden"]
    );
    let uri = link(&office.says(office.admin, &format!("node='{INVITE}'"), ""));
    assert!(uri.ends_with(";ibr=y"), "{uri}");
}

#[test]
fn a_device_password_invites_to_register_only_where_all_users_may() {
    use muster_proto::options::Inviters;
    for (inviters, is_allowed) in [(Inviters::Admins, false), (Inviters::Users, true)] {
        let mut office = AdminFixture::new();
        office
            .world
            .options
            .domains
            .update("capulet.lit", |domain| domain.invitations = inviters);
        let phone = office.world.enter("admin@capulet.lit/phone/~k3j9x2ab");
        let uri = link(&office.says(phone, &format!("node='{INVITE}'"), ""));
        assert_eq!(uri.ends_with(";ibr=y"), is_allowed, "{uri}");
        let answer = office.says(phone, &format!("node='{CREATE}'"), "");
        if is_allowed {
            assert_eq!(command(&answer).attr("status"), Some("executing"));
        } else {
            assert!(
                format!("{answer:?}").contains("device password"),
                "{answer:?}"
            );
        }
    }
}
