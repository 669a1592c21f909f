//! `/invite/TOKEN`: the landing page of an invitation (XEP-0379 §3.3, XEP-0401 §4.1.2). A new user
//! registers here, or opens the invitation in an app.

use std::net::IpAddr;

use actix_web::http::StatusCode;
use actix_web::web::{Data, Form, Path};
use actix_web::{HttpRequest, HttpResponse};
use jid::BareJid;
use maud::{Html, html};
use muster_actors::System;
use muster_api::qr_code;
use muster_api::state::Shared;
use muster_http::HttpListener;
use muster_proto::invitations::{Invitation, Token};
use muster_proto::stream::Registrant;
use serde::{Deserialize, Serialize};

use super::language::Language;
use super::page::{alert, bold, organisation, private, starting, translated};
use super::password::{self, new_password_field};
use super::submission::{self, Submission, Submitted};

/// Links to apps that understand invitations.
pub(super) fn apps() -> Html {
    html! {
        div class="cards apps" {
            a href="https://conversations.im" { b { "Conversations" } "Android" }
            a href="https://monal-im.org" { b { "Monal" } "iPhone, iPad, Mac" }
            a href="https://gajim.org" { b { "Gajim" } "Windows, Linux" }
            a href="https://dino.im" { b { "Dino" } "Linux" }
        }
    }
}

/// The form that an invited user submits.
#[derive(Serialize, Deserialize)]
pub(super) struct RegistrationForm {
    /// Empty if the invitation prescribes the name.
    #[serde(default)]
    username: String,
    password: String,
}

/// The result of a registration.
#[derive(Serialize, Deserialize)]
struct Registered {
    account: BareJid,
    /// The inviting user, who has become a contact.
    contact: Option<BareJid>,
}

/// A refused registration.
struct Refusal<'a> {
    /// The user name as it was typed.
    username: &'a str,
    /// An English text.
    problem: &'a str,
}

/// Finds the invitation at the domain after the `@`, or else at a domain of the configuration file.
async fn find(
    language: Language,
    system: &System,
    text: &str,
) -> Result<(Token, Invitation), HttpResponse> {
    let options = &*system.options();
    let (text, name) = text.split_once('@').unwrap_or((text, ""));
    let named = jid::BareJid::new(name)
        .ok()
        .and_then(|name| options.domain(name.as_str()));
    for domain in named
        .into_iter()
        .chain(options.domains.configured().filter(|_| name.is_empty()))
    {
        if let Some(token) = Token::parse(text, &domain.name)
            && let Ok(invitation) = system.invitation(&token).await
        {
            return Ok((token, invitation));
        }
    }
    let body = html! {
        h1 { (language.text("This invitation is not valid")) }
        p { (language.text("It was used, or it is too old. Please ask for a new one.")) }
    };
    let mut response = translated(language, language.text("Invitation"), &body);
    *response.status_mut() = StatusCode::NOT_FOUND;
    Err(response)
}

/// The page of an invitation.
pub(super) async fn page(
    request: HttpRequest,
    shared: Data<Shared>,
    text: Path<String>,
) -> HttpResponse {
    let Some(system) = shared.system() else {
        return starting(&request);
    };
    let language = Language::of(&request);
    match find(language, &system, &text).await {
        Ok((token, invitation)) => show(language, &system, &token, &invitation, None),
        Err(response) => response,
    }
}

fn show(
    language: Language,
    system: &System,
    token: &Token,
    invitation: &Invitation,
    refusal: Option<&Refusal<'_>>,
) -> HttpResponse {
    let domain = token.owner.domain().as_str();
    let domain_options = system.options().domain(domain);
    let title = domain_options.as_deref().map_or(domain, organisation);
    let lead = match token.owner.node() {
        Some(_) if invitation.contact => language.format(
            "{address} invites you to chat.",
            &[("address", &token.owner.as_str())],
        ),
        _ => language.format(
            "You are invited to chat at {domain}.",
            &[("domain", &domain)],
        ),
    };
    let link = token
        .web_page(&system.options())
        .unwrap_or_else(|| invitation.uri(token));
    let code = qr_code::svg(&link, language.text("QR code of this invitation"));

    let body = html! {
        h1 { (title) }
        p class="lead" { (lead) }
        @if let Some(code) = code {
            figure {
                (code)
                figcaption { (language.text("Scan to continue on a phone")) }
            }
        }
        @if let Some(refusal) = refusal { (alert(language, refusal.problem)) }
        @if invitation.account {
            @let typed = refusal.map_or("", |it| it.username);
            @let chars_min = password::chars_min(system, &token.owner);
            (registration_form(language, domain, invitation.name.as_deref(), typed, chars_min))
        }

        h2 { (language.text("Use an app")) }
        p {
            (language.text(
                "Install one of these apps. Then return to this page, and open the invitation."
            ))
        }
        (apps())
        p {
            a class="button" href=(invitation.uri(token)) {
                (language.text("Open the invitation in the app"))
            }
        }
    };
    let status = refusal.map_or(StatusCode::OK, |_| StatusCode::BAD_REQUEST);
    private(language, language.text("Invitation"), status, &body)
}

/// The form for a new account. `reserved` is the address that the invitation prescribes.
/// `typed` is the user name of a refused attempt.
fn registration_form(
    language: Language,
    domain: &str,
    reserved: Option<&str>,
    typed: &str,
    chars_min: usize,
) -> Html {
    let example = html! { i { (language.text("name")) } "@" (domain) };
    html! {
        h2 { (language.text("Make an account")) }
        form method="post" {
            (submission::id_field())
            @if let Some(address) = reserved.map(bold) {
                p { (language.format("Your address will be {address}.", &[("address", &address)])) }
            } @else {
                label for="username" {
                    (language.format(
                        "User name (your address will be {address})",
                        &[("address", &example)],
                    ))
                }
                input id="username" name="username" value=(typed) required
                    autocomplete="username" autocapitalize="none";
            }
            (new_password_field(language, chars_min, false))
            button { (language.text("Make the account")) }
        }
    }
}

/// Creates the account of the invited user.
pub(super) async fn register(
    request: HttpRequest,
    shared: Data<Shared>,
    listener: Data<HttpListener>,
    text: Path<String>,
    form: Form<Submitted<RegistrationForm>>,
) -> HttpResponse {
    let Some(system) = shared.system() else {
        return starting(&request);
    };

    // The registration has its own task. Otherwise a client that disconnects could stop it halfway.
    let response = actix_rt::spawn(async move {
        let language = Language::of(&request);
        let submission = Submission::of(&request, &system, &form);
        let fields = &form.fields;
        let from = request
            .peer_addr()
            .filter(|_| listener.sockets.rate_limited)
            .map(|peer| peer.ip());

        let outcome = match find(language, &system, &text).await {
            Ok((token, invitation)) => {
                let creation = create_account(&system, &token, &invitation, fields, from);
                submission.once(creation).await.map_err(|problem| {
                    let refusal = Refusal {
                        username: &fields.username,
                        problem: &problem,
                    };
                    show(language, &system, &token, &invitation, Some(&refusal))
                })
            }
            Err(invalid) => submission.earlier_result().await.ok_or(invalid),
        };

        // Another web site must not log the browser in to an account of its choice.
        let password = listener
            .allows_origin(request.head())
            .then_some(fields.password.as_str());
        match outcome {
            Ok(new) => welcome(language, &new.account, password, new.contact.as_ref()),
            Err(response) => response,
        }
    });
    response
        .await
        .unwrap_or_else(|_| HttpResponse::InternalServerError().finish())
}

/// `from` is the address of the client, if a rate limit applies. The error is an English text.
async fn create_account(
    system: &System,
    token: &Token,
    invitation: &Invitation,
    form: &RegistrationForm,
    from: Option<IpAddr>,
) -> Result<Registered, String> {
    let account = match &invitation.name {
        Some(name) => BareJid::new(name),
        None => BareJid::of(form.username.trim(), token.owner.domain().as_str()),
    };
    let account = account.map_err(|_| {
        "This cannot be a user name. Please use letters and digits, without spaces.".to_owned()
    })?;
    if system.options().is_reserved(&account) {
        return Err("This user name is taken.".into());
    }
    password::check(system, &account, &form.password)?;

    let registrant = Registrant {
        account: account.clone(),
        password: form.password.clone(),
        invitation: Some(token.clone()),
    };
    if let Err(error) = system.register(registrant, from).await {
        let text = error.text.as_deref();
        return Err(text.unwrap_or("The account could not be created.").into());
    }

    let has_contact = invitation.contact && token.owner.node().is_some();
    let contact = has_contact.then(|| token.owner.clone());
    Ok(Registered { account, contact })
}

/// The page after the registration. With a password, its script logs the new user in to the chat.
fn welcome(
    language: Language,
    account: &BareJid,
    password: Option<&str>,
    contact: Option<&BareJid>,
) -> HttpResponse {
    let lead = language.format(
        "Your address is {address}.",
        &[("address", &bold(account.as_str()))],
    );
    let chat = super::chat::path_for(account);
    let title = language.text("Welcome");

    let body = html! {
        h1 { (title) }
        p class="lead" { (lead) }
        p { a class="button" href=(chat) { (language.text("Chat in this browser")) } }
        p { (language.text("Or log in with an app: it asks for this address and your password.")) }
        (apps())
        @if let Some(password) = password {
            script src="/chat/welcome.js" data-jid=(account.as_str()) data-password=(password)
                data-contact=(contact.map_or("", |jid| jid.as_str())) {}
        }
    };
    private(language, title, StatusCode::OK, &body)
}
