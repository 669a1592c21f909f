//! Commands that make invitations (XEP-0401 §4).

use jid::BareJid;
use muster_proto::accounts::{AccountQuery, Operation};
use muster_proto::authorization::Requester;
use muster_proto::datetime;
use muster_proto::form::{Field, Form, FormKind};
use muster_proto::hooks::{Cx, Responder};
use muster_proto::invitations::{
    INVITATIONS, Invitation, LIFETIME, OPEN_MAX, OPEN_OF_ADMIN_MAX, RESERVATIONS, Token,
};
use muster_proto::machine::{Env, Step};
use muster_proto::options::{Domain, Inviters};
use muster_proto::sasl::Hash;
use muster_proto::stanza::StanzaError;
use muster_proto::store::Write;

use super::call::Call;
use super::{Command, bad_request};

/// The node of [`CreateAccount`].
pub(super) const CREATE_ACCOUNT: &str = "urn:xmpp:invite#create-account";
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
    fn is_allowed_for(&self, account: &Requester, domain: &Domain, _: &Env<'_>) -> bool {
        account.domain().as_str() == domain.name
    }

    fn form(&self, _: &str, _: &Domain, _: &Env<'_>) -> Option<Form> {
        None
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, _: &Form) -> Result<(), StanzaError> {
        let domain = cx.step.options.domain(call.domain());
        let account = domain
            .zip(call.requester())
            .is_some_and(|(domain, requester)| {
                may_invite_to_register(&domain, &requester, cx.step)
            });
        create(
            cx.session.address(),
            cx.step,
            call,
            Invitation {
                account,
                contact: true,
                ..Invitation::default()
            },
        );
        Ok(())
    }
}

impl<M: Responder> Command<M> for CreateAccount {
    fn is_allowed_for(&self, account: &Requester, domain: &Domain, env: &Env<'_>) -> bool {
        account.domain().as_str() == domain.name && may_invite_to_register(domain, account, env)
    }

    fn form(&self, _: &str, _: &Domain, _: &Env<'_>) -> Option<Form> {
        let form =
            Form::new(FormKind::Form, CREATE_ACCOUNT).title("Inviting a User to Create an Account");
        let form = form.instructions(
            "The invited user chooses the password, and the user name if you leave it empty.",
        );
        let contact = Field::boolean("roster-subscription", true).label("Become contacts");
        Some(
            form.field(Field::text("username").label("User name"))
                .field(contact),
        )
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError> {
        let contact = form
            .boolean("roster-subscription")
            .map_err(|_| bad_request("bad-payload"))?
            .unwrap_or(false);
        let invitation = Invitation {
            account: true,
            contact,
            ..Invitation::default()
        };
        let Some(username) = form
            .value("username")
            .map(str::trim)
            .filter(|name| !name.is_empty())
        else {
            create(cx.session.address(), cx.step, call, invitation);
            return Ok(());
        };
        let refusal = |error| {
            bad_request("bad-payload").text(format!("This cannot be a user name: {error}."))
        };
        let name = BareJid::of(username, call.domain()).map_err(refusal)?;
        let invitation = Invitation {
            name: Some(name.to_string()),
            ..invitation
        };
        let reserved = RESERVATIONS.get(call.domain(), name.as_str());
        let generation = muster_proto::names::generation(&(&name).into());
        let is_administrator = call
            .requester()
            .is_some_and(|it| cx.step.options.administers(&it, call.domain()));
        cx.step.query(generation, move |_, generation, step| {
            let mut invitation = invitation;
            match generation {
                Err(error) => return call.store_failed(&error, step),
                Ok(Some(_)) if !is_administrator => {
                    return call.fail(&format!("{name} is taken."), step);
                }
                Ok(generation) => {
                    let generation = generation.map(|it| (name.to_string(), it));
                    invitation.generations.extend(generation);
                }
            }

            step.query(AccountQuery::exists(&name), move |_, found, step| {
                step.query(reserved, move |session, reserved, step| {
                    match (found, reserved) {
                        (Err(error), _) | (_, Err(error)) => call.store_failed(&error, step),
                        (Ok(true), _) => call.fail(&format!("{name} exists already."), step),
                        (_, Ok(Some(reservation)))
                            if reservation.expires > step.date && !step.is_repeating() =>
                        {
                            call.fail(&format!("{name} is reserved by another invitation."), step);
                        }
                        _ if step.options.sites.is_enabled() => {
                            step.operate(name, Operation::ClaimName, |session, claimed, step| {
                                match claimed {
                                    Ok(()) => create(session.address(), step, call, invitation),
                                    Err(error) => call.fail(&error.to_string(), step),
                                }
                            });
                        }
                        _ => create(session.address(), step, call, invitation),
                    }
                });
            });
        });
        Ok(())
    }
}

/// 96 unpredictable bits.
fn random(env: &Env<'_>, account: &BareJid) -> [u8; 12] {
    let input = format!("invitation {} {} {account}", env.random, env.date.0);
    let digest = Hash::Sha256.hmac(&env.options.server_secret.current(), input.as_bytes());
    std::array::from_fn(|at| digest[at])
}

/// Stores an invitation of this account and answers with its links.
fn create(
    owner: &BareJid,
    step: &mut Step<'_, impl Responder>,
    call: Call,
    invitation: Invitation,
) {
    let token = Token::new(owner.clone(), random(step, owner));
    let resource = call.resource().map(str::to_owned);
    let invitation = Invitation {
        expires: step.date.after(LIFETIME),
        resource,
        ..invitation
    };
    step.query(INVITATIONS.all(owner), move |session, reply, step| {
        let fields = match reply {
            Ok(fields) => fields,
            Err(error) => return call.store_failed(&error, step),
        };
        // The access of the client may have been revoked during the query.
        if call
            .resource()
            .and_then(|name| session.account()?.resources.named(name))
            .is_none()
        {
            return call.fail("Your session has ended. Please log in again.", step);
        }
        let (old, open): (Vec<_>, Vec<_>) = fields
            .into_iter()
            .partition(|(_, it)| it.expires <= step.date);
        let is_admin = call
            .requester()
            .is_some_and(|it| step.options.administers(&it, call.domain()));
        let max = if is_admin {
            OPEN_OF_ADMIN_MAX
        } else {
            OPEN_MAX
        };
        if open.len() >= max {
            let text = format!(
                "You have created {max} invitations in the last days. Please try again later."
            );
            return call.fail(&text, step);
        }
        let mut writes = invitation.creation_writes(&token);
        writes.extend(
            old.into_iter()
                .flat_map(|(id, it)| it.expiry_writes(&Token::stored(token.owner.clone(), id))),
        );
        store(call, token, invitation, writes, step);
    });
}

fn store(
    call: Call,
    token: Token,
    invitation: Invitation,
    writes: Vec<Write>,
    step: &mut Step<'_, impl Responder>,
) {
    step.store(writes, move |_, reply, step| {
        if let Err(error) = reply {
            return call.refuse(error, step);
        }
        let page = token.web_page(step.options);
        let field = |var, label, value: String| Field::text(var).label(label).value(value);
        let mut form = Form::new(FormKind::Result, INVITATION);
        form = form.field(field("uri", "Link for apps", invitation.uri(&token)));
        if let Some(page) = page {
            form = form.field(field("landing-url", "Link for browsers", page));
        }
        form = form.field(field(
            "expire",
            "Valid until",
            datetime::stamp(invitation.expires),
        ));
        call.report(form.to_element(), step);
    });
}
