//! Commands that make invitations (XEP-0401 §4).

use jid::BareJid;
use muster_proto::accounts::{AccountQuery, Operation};
use muster_proto::authorization::Requester;
use muster_proto::datetime;
use muster_proto::form::{Field, Form, FormKind};
use muster_proto::hooks::{Cx, Responder};
use muster_proto::invitations::{
    self, Invitation, LIFETIME, OPEN_MAX, OPEN_OF_ADMIN_MAX, Reservation, Token,
};
use muster_proto::machine::{Env, Out, Timestamp};
use muster_proto::options::{Domain, Inviters};
use muster_proto::sasl::Hash;
use muster_proto::stanza::StanzaError;
use muster_proto::store::{Query, Reply, Write};

use super::call::Call;
use super::{Command, bad_request};

/// The node of [`CreateAccount`].
const CREATE_ACCOUNT: &str = "urn:xmpp:invite#create-account";
/// The form type of invitations.
const INVITATION: &str = "urn:xmpp:invite#invitation";

/// Invites a person to become a contact and, where allowed, to register an account.
pub(super) struct Invite;

/// Invites a person to register an account. The inviting user may choose its name.
pub(super) struct CreateAccount;

/// Whether an account may invite people to register.
fn may_invite_to_register(domain: &Domain, account: &Requester, env: &Env<'_>) -> bool {
    match domain.invitations {
        Inviters::Nobody => false,
        Inviters::Admins => env.options.administers(account, &domain.name),
        Inviters::Users => true,
    }
}

impl<M: Responder> Command<M> for Invite {
    fn node(&self) -> &'static str {
        "urn:xmpp:invite#invite"
    }

    fn name(&self) -> &'static str {
        "Invite a User"
    }

    fn is_allowed_for(&self, account: &Requester, domain: &Domain, _: &Env<'_>) -> bool {
        account.domain().as_str() == domain.name
    }

    fn form(&self, _: &Domain, _: &Env<'_>) -> Option<Form> {
        None
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, _: &Form) -> Result<(), StanzaError> {
        let domain = cx.env.options.domain(call.domain());
        let account = domain
            .zip(call.requester())
            .is_some_and(|(domain, requester)| may_invite_to_register(&domain, &requester, cx.env));
        create(
            cx.session.address(),
            cx.env,
            cx.out,
            call,
            Invitation { account, contact: true, ..Invitation::default() },
        );
        Ok(())
    }
}

impl<M: Responder> Command<M> for CreateAccount {
    fn node(&self) -> &'static str {
        CREATE_ACCOUNT
    }

    fn name(&self) -> &'static str {
        "Invite a User to Create an Account"
    }

    fn is_allowed_for(&self, account: &Requester, domain: &Domain, env: &Env<'_>) -> bool {
        account.domain().as_str() == domain.name && may_invite_to_register(domain, account, env)
    }

    fn form(&self, _: &Domain, _: &Env<'_>) -> Option<Form> {
        let form =
            Form::new(FormKind::Form, Command::<M>::node(self)).title("Inviting a User to Create an Account");
        let form = form
            .instructions("The invited user chooses the password, and the user name if you leave it empty.");
        let contact = Field::boolean("roster-subscription", true).label("Become contacts");
        Some(form.field(Field::text("username").label("User name")).field(contact))
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError> {
        let contact =
            form.boolean("roster-subscription").map_err(|_| bad_request("bad-payload"))?.unwrap_or(false);
        let invitation = Invitation { account: true, contact, ..Invitation::default() };
        let Some(username) = form.value("username").map(str::trim).filter(|name| !name.is_empty()) else {
            create(cx.session.address(), cx.env, cx.out, call, invitation);
            return Ok(());
        };
        let refusal =
            |error| bad_request("bad-payload").text(format!("This cannot be a user name: {error}."));
        let name = BareJid::of(username, call.domain()).map_err(refusal)?;
        let invitation = Invitation { name: Some(name.to_string()), ..invitation };
        let reserved = Query::Field(invitations::reservations(call.domain()), name.to_string());
        cx.out.query(AccountQuery::Exists(name.clone()), move |_, found, _, out| {
            out.query(reserved, move |session, reserved, env, out| {
                let is_reserved = |json: &[u8]| {
                    serde_json::from_slice::<Reservation>(json).is_ok_and(|it| it.expires > env.now)
                };
                match (found, reserved) {
                    (Err(error), _) | (_, Err(error)) => call.store_failed(&error, out),
                    (Ok(Reply::Document(Some(_))), _) => call.fail(&format!("{name} exists already."), out),
                    (_, Ok(Reply::Document(Some(json)))) if is_reserved(&json) => {
                        call.fail(&format!("{name} is reserved by another invitation."), out);
                    }
                    _ if env.options.sites.is_enabled() => {
                        out.operate(name, Operation::ClaimName, |session, claimed, env, out| match claimed {
                            Ok(()) => create(session.address(), env, out, call, invitation),
                            Err(error) => call.fail(&error.to_string(), out),
                        });
                    }
                    _ => create(session.address(), env, out, call, invitation),
                }
            });
        });
        Ok(())
    }
}

/// 96 unpredictable bits.
fn random(env: &Env<'_>, account: &BareJid) -> [u8; 12] {
    let input = format!("invitation {} {} {account}", env.random, env.now.0);
    let digest = Hash::Sha256.hmac(&env.options.server_secret.current(), input.as_bytes());
    std::array::from_fn(|at| digest[at])
}

/// Stores an invitation of this account and answers with its links.
fn create(owner: &BareJid, env: &Env<'_>, out: &mut Out<impl Responder>, call: Call, invitation: Invitation) {
    let token = Token::new(owner.clone(), random(env, owner));
    let resource = call.resource().map(str::to_owned);
    let invitation = Invitation { expires: Timestamp(env.now.0 + LIFETIME), resource, ..invitation };
    out.query(Query::Map(token.key()), move |session, reply, env, out| {
        let fields = match reply {
            Ok(Reply::Map(fields)) => fields,
            Ok(_) => vec![],
            Err(error) => return call.store_failed(&error, out),
        };
        // The access of the client may have been revoked during the query.
        if call.resource().and_then(|name| session.account()?.resource_named(name)).is_none() {
            return call.fail("Your session has ended. Please log in again.", out);
        }
        let has_ended =
            |json: &[u8]| Invitation::read(json).is_none_or(|invitation| invitation.expires <= env.now);
        let (old, open): (Vec<_>, Vec<_>) = fields.into_iter().partition(|(_, json)| has_ended(json));
        let is_admin = call.requester().is_some_and(|it| env.options.administers(&it, call.domain()));
        let max = if is_admin { OPEN_OF_ADMIN_MAX } else { OPEN_MAX };
        if open.len() >= max {
            let text =
                format!("You have created {max} invitations in the last days. Please try again later.");
            return call.fail(&text, out);
        }
        let mut writes = invitation.creation_writes(&token);
        writes.extend(old.into_iter().map(|(id, _)| Write::RemoveField(token.key(), id)));
        store(call, token, invitation, writes, out);
    });
}

fn store(
    call: Call,
    token: Token,
    invitation: Invitation,
    writes: Vec<Write>,
    out: &mut Out<impl Responder>,
) {
    out.store(writes, move |_, reply, env, out| {
        if let Err(error) = reply {
            return call.store_failed(&error, out);
        }
        let page = env.options.domain(call.domain()).and_then(|domain| token.web_page(&domain));
        let field = |var, label, value: String| Field::text(var).label(label).value(value);
        let mut form = Form::new(FormKind::Result, INVITATION);
        form = form.field(field("uri", "Link for apps", invitation.uri(&token)));
        if let Some(page) = page {
            form = form.field(field("landing-url", "Link for browsers", page));
        }
        form = form.field(field("expire", "Valid until", datetime::stamp(invitation.expires)));
        call.report(form.to_element(), out);
    });
}
