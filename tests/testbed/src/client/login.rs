//! The steps of a client from the first byte to a bound resource (RFC 6120 §§4–7,
//! XEP-0198 §3, XEP-0077 §3).

use anyhow::{Context, bail};
use memchr::memmem::find;
use muster_kit::protocol::sasl::{self, KeyCache, Scram};
use muster_kit::protocol::xml;

use super::{Account, Accounts, Frame, Loss, Security};

/// The SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Mechanism {
    /// PLAIN
    Plain,
    /// SCRAM-SHA-1
    #[value(name = "scram-sha-1")]
    ScramSha1,
    /// SCRAM-SHA-256
    #[value(name = "scram-sha-256")]
    ScramSha256,
}

impl Mechanism {
    fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::ScramSha1 => "SCRAM-SHA-1",
            Self::ScramSha256 => "SCRAM-SHA-256",
        }
    }
}

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// To log in.
    Session,
    /// To make the account (XEP-0077).
    Register,
    /// To send frames without XMPP to the baseline relay.
    Bare,
}

/// Settings that all clients of a run share.
#[derive(Clone, Debug)]
pub struct ClientSettings {
    /// The accounts of the clients.
    pub accounts: Accounts,
    /// The transport and its encryption.
    pub security: Security,
    /// The SASL mechanism.
    pub mechanism: Mechanism,
    /// Whether they ask for stream management.
    pub managed: bool,
    /// Whether they ask for sessions that outlive their connection.
    pub resumes: bool,
    /// After how many stanzas they ask for an acknowledgement, where streams are managed.
    pub ack_request_interval: u32,
    /// The purpose of the connection.
    pub purpose: Purpose,
    /// Whether a client sends requests before it has the answers to earlier ones
    /// (XEP-0305). A managed client then waits for the server three times instead of seven,
    /// including the connection.
    pub pipelines: bool,
}

/// The next step.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NextStep {
    Wait,
    Secure,
    Restart,
    Done,
}

/// The session that a connection resumes (XEP-0198 §5).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResumeState {
    /// The resumption id that the server gave.
    pub previd: String,
    /// The number of stanzas that the client has received.
    pub h: u32,
}

/// The result of a managed login.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoginResult {
    /// The server resumed the session and has handled this number of its stanzas.
    pub resumed: Option<u32>,
    /// The server did not resume the session, for this reason.
    pub refused: Option<String>,
    /// The resumption id of a new session, if it can be resumed.
    pub id: Option<String>,
    /// The messages that arrived between the binding and `<enabled/>`. Stream management
    /// does not count them.
    pub early_messages: Vec<Vec<u8>>,
}

enum Step {
    Features,
    Proceed,
    Registered,
    Challenge(Box<Scram>),
    Success(Option<Box<Scram>>),
    Resumed,
    Bound,
    Enabled,
}

/// A login in progress.
pub(super) struct Login {
    account: Account,
    step: Step,
    secure: bool,
    is_authenticated: bool,
    /// The expected step, if its request was sent already.
    pipelined_step: Option<Step>,
    resume_state: Option<ResumeState>,
    login_result: LoginResult,
}

impl Login {
    pub(super) fn new(account: Account, secure: bool, resume_state: Option<ResumeState>) -> Self {
        Self {
            account,
            step: Step::Features,
            secure,
            is_authenticated: false,
            pipelined_step: None,
            resume_state,
            login_result: LoginResult::default(),
        }
    }

    /// The result of the login, once it is complete.
    pub(super) fn login_result(&self) -> &LoginResult {
        &self.login_result
    }

    /// Opens the stream.
    pub(super) fn open(&mut self, settings: &ClientSettings, out: &mut Vec<u8>) {
        header(settings, &self.account, out);
        self.step = Step::Features;
        let is_clear = settings.security.is_starttls() && !self.secure;
        if settings.pipelines && !self.is_authenticated && !is_clear {
            self.authenticate(settings, out);
        }
    }

    /// The stream is encrypted now.
    pub(super) fn secured(&mut self) {
        self.secure = true;
    }

    /// Handles a frame, and returns the next step.
    pub(super) fn handle_frame(
        &mut self,
        frame: Frame<'_>,
        settings: &ClientSettings,
        keys: &mut KeyCache,
        out: &mut Vec<u8>,
    ) -> anyhow::Result<NextStep> {
        let stanza = match frame {
            Frame::Header(_) => return Ok(NextStep::Wait),
            Frame::Stanza(stanza) => stanza,
            Frame::End => bail!("the stream was closed"),
        };
        if starts(stanza, "<stream:error") {
            return Err(Loss::of_element(stanza).into());
        }
        match std::mem::replace(&mut self.step, Step::Features) {
            Step::Features if starts(stanza, "<stream:features") => {
                return self.features(stanza, settings, out);
            }
            Step::Proceed if starts(stanza, "<proceed") => return Ok(NextStep::Secure),
            Step::Registered if has(stanza, "result") || has(stanza, "conflict") => {
                return Ok(NextStep::Done);
            }
            Step::Challenge(mut scram) if starts(stanza, "<challenge") => {
                let answer = scram.try_answer(&sasl::decode(text(stanza))?, keys)?;
                self.respond(&answer, settings, out);
                self.step = Step::Success(Some(scram));
            }
            Step::Success(scram) if starts(stanza, "<success") => {
                if let Some(scram) = scram
                    && !sasl::decode(text(stanza)).is_ok_and(|last| scram.accepts(&last))
                {
                    bail!("the server does not know the password");
                }
                self.is_authenticated = true;
                if self.pipelined_step.is_none() {
                    return Ok(NextStep::Restart);
                }
            }
            Step::Bound if starts(stanza, "<iq") && has(stanza, "result") => {
                if !settings.managed {
                    return Ok(NextStep::Done);
                }
                if !settings.pipelines {
                    enable(settings, out);
                }
                self.step = Step::Enabled;
            }
            Step::Enabled if starts(stanza, "<enabled") => {
                self.login_result.id = attribute(stanza, "id");
                return Ok(NextStep::Done);
            }
            Step::Resumed if starts(stanza, "<resumed") => {
                let h = attribute(stanza, "h").and_then(|h| h.parse().ok());
                self.login_result.resumed = Some(h.context("resumed without a count")?);
                return Ok(NextStep::Done);
            }
            Step::Resumed if starts(stanza, "<failed") => {
                self.login_result.refused = Some(String::from_utf8_lossy(stanza).into_owned());
                self.step = bind(settings, &self.account, out);
            }
            // A client that sends requests early assumes that their features are offered. Some
            // servers send more than was requested.
            step @ Step::Challenge(_)
                if settings.pipelines && starts(stanza, "<stream:features") =>
            {
                self.step = step
            }
            step @ (Step::Bound | Step::Enabled) if is_unsolicited(stanza) => {
                self.login_result
                    .early_messages
                    .extend(starts(stanza, "<message").then(|| stanza.to_vec()));
                self.step = step;
            }
            _ => {
                let mut loss = Loss::of_element(stanza);
                loss.text.insert_str(0, "unexpected: ");
                return Err(loss.into());
            }
        }
        Ok(NextStep::Wait)
    }

    fn features(
        &mut self,
        offered: &[u8],
        settings: &ClientSettings,
        out: &mut Vec<u8>,
    ) -> anyhow::Result<NextStep> {
        let name = &self.account.name;
        if settings.security.is_starttls() && !self.secure {
            write_text(out, "<starttls xmlns='urn:ietf:params:xml:ns:xmpp-tls'/>");
            self.step = Step::Proceed;
        } else if self.is_authenticated {
            if settings.managed && !has(offered, "urn:xmpp:sm:3") {
                bail!("stream management is not offered");
            }
            self.step = match self.pipelined_step.take() {
                Some(step) => step,
                None => self.resume_or_bind(settings, out),
            };
        } else if settings.purpose == Purpose::Register {
            let password = &settings.accounts.password;
            write_text(
                out,
                &format!(
                    "<iq type='set' id='register'><query xmlns='jabber:iq:register'><username>{name}</username>\
                     <password>{password}</password></query></iq>"
                ),
            );
            self.step = Step::Registered;
        } else {
            let mechanism = settings.mechanism;
            if !has(
                offered,
                &format!("<mechanism>{}</mechanism>", mechanism.name()),
            ) {
                bail!(
                    "{} is not offered: {}",
                    mechanism.name(),
                    String::from_utf8_lossy(offered)
                );
            }
            self.authenticate(settings, out);
        }
        Ok(NextStep::Wait)
    }

    fn authenticate(&mut self, settings: &ClientSettings, out: &mut Vec<u8>) {
        let (name, password) = (&self.account.name, &settings.accounts.password);
        let mechanism = settings.mechanism.name();
        let (first, step) = match settings.mechanism {
            Mechanism::Plain => (sasl::plain(name, password), Step::Success(None)),
            Mechanism::ScramSha1 | Mechanism::ScramSha256 => {
                let scram = Box::new(Scram::new(mechanism, name, password, None));
                (scram.first(), Step::Challenge(scram))
            }
        };
        write_text(out, &xml::auth(mechanism, Some(&first)));
        self.step = step;
    }

    fn respond(&mut self, answer: &str, settings: &ClientSettings, out: &mut Vec<u8>) {
        write_text(out, &xml::response(answer));
        if settings.pipelines {
            header(settings, &self.account, out);
            self.pipelined_step = Some(self.resume_or_bind(settings, out));
        }
    }

    /// Resumes a session, or binds a new one.
    fn resume_or_bind(&mut self, settings: &ClientSettings, out: &mut Vec<u8>) -> Step {
        let Some(ResumeState { previd, h }) = self.resume_state.take() else {
            return bind(settings, &self.account, out);
        };
        write_text(out, &xml::resume(&previd, h));
        Step::Resumed
    }
}

fn header(settings: &ClientSettings, account: &Account, out: &mut Vec<u8>) {
    let domain = settings
        .accounts
        .domain_of(account.number - settings.accounts.first);
    write_text(out, xml::DECLARATION);
    write_text(out, &xml::header(domain));
}

fn bind(settings: &ClientSettings, Account { resource, .. }: &Account, out: &mut Vec<u8>) -> Step {
    write_text(out, &xml::bind("bind", Some(resource)));
    if settings.pipelines && settings.managed {
        enable(settings, out);
    }
    Step::Bound
}

fn enable(settings: &ClientSettings, out: &mut Vec<u8>) {
    let request = if settings.resumes {
        xml::ENABLE_RESUMPTION
    } else {
        xml::ENABLE
    };
    write_text(out, request);
}

/// The value of an attribute of an element's first tag.
pub fn attribute(stanza: &[u8], name: &str) -> Option<String> {
    muster_xml::framer::attribute(stanza, name).map(str::to_owned)
}

/// Whether a server may send this element without a request.
fn is_unsolicited(stanza: &[u8]) -> bool {
    ["<r", "<presence", "<message"]
        .iter()
        .any(|some| starts(stanza, some))
}

fn write_text(out: &mut Vec<u8>, text: &str) {
    out.extend_from_slice(text.as_bytes());
}

fn starts(stanza: &[u8], with: &str) -> bool {
    stanza.starts_with(with.as_bytes())
}

fn has(stanza: &[u8], what: &str) -> bool {
    find(stanza, what.as_bytes()).is_some()
}

/// The text of an element without children.
fn text(stanza: &[u8]) -> &str {
    let text = std::str::from_utf8(stanza).unwrap_or_default();
    let inner = text
        .split_once('>')
        .and_then(|(_, rest)| rest.split_once('<'));
    inner.map_or("", |(inner, _)| inner)
}

#[cfg(test)]
pub(super) mod tests {
    use base64::{Engine, engine::general_purpose::STANDARD};

    use super::*;

    pub(in crate::client) fn settings() -> ClientSettings {
        ClientSettings {
            accounts: Accounts {
                domain: "d".into(),
                password: "p".into(),
                resource: "r".into(),
                ..Accounts::default()
            },
            security: Security::Starttls,
            mechanism: Mechanism::Plain,
            managed: true,
            resumes: true,
            ack_request_interval: 5,
            purpose: Purpose::Session,
            pipelines: false,
        }
    }

    #[test]
    fn a_log_in_goes_through_tls_sasl_bind_and_stream_management() {
        let settings = settings();
        let mut keys = KeyCache::default();
        let mut login = Login::new(settings.accounts.account(7), false, None);
        let mut take = |login: &mut Login, stanza: &str, says: &str| {
            let mut out = Vec::new();
            let next = login
                .handle_frame(
                    Frame::Stanza(stanza.as_bytes()),
                    &settings,
                    &mut keys,
                    &mut out,
                )
                .unwrap();
            assert!(String::from_utf8(out).unwrap().contains(says), "{says}");
            next
        };
        let offer = "<stream:features><mechanisms><mechanism>PLAIN</mechanism></mechanisms></stream:features>";
        assert_eq!(take(&mut login, offer, "<starttls"), NextStep::Wait);
        assert_eq!(take(&mut login, "<proceed/>", ""), NextStep::Secure);
        login.secured();
        assert_eq!(take(&mut login, offer, "mechanism='PLAIN'"), NextStep::Wait);
        assert_eq!(take(&mut login, "<success/>", ""), NextStep::Restart);
        assert_eq!(
            take(
                &mut login,
                "<stream:features><bind/><sm xmlns='urn:xmpp:sm:3'/></stream:features>",
                "<resource>r<"
            ),
            NextStep::Wait
        );
        assert_eq!(
            take(&mut login, "<iq type='result' id='bind'/>", "<enable"),
            NextStep::Wait
        );
        assert_eq!(
            take(&mut login, "<message id='early'/>", ""),
            NextStep::Wait
        );
        assert_eq!(take(&mut login, "<enabled/>", ""), NextStep::Done);
        assert_eq!(
            login.login_result().early_messages,
            [b"<message id='early'/>".to_vec()]
        );
    }

    #[test]
    fn a_session_is_resumed_or_else_another_one_is_bound() {
        let settings = settings();
        let mut keys = KeyCache::default();
        let mut begin = || {
            let ticket = ResumeState {
                previd: "abc".into(),
                h: 3,
            };
            let mut login = Login::new(settings.accounts.account(7), true, Some(ticket));
            login.is_authenticated = true;
            let mut out = Vec::new();
            let offer = b"<stream:features><sm xmlns='urn:xmpp:sm:3'/></stream:features>";
            login
                .handle_frame(Frame::Stanza(offer), &settings, &mut keys, &mut out)
                .unwrap();
            assert!(out.ends_with(b"previd='abc' h='3'/>"));
            login
        };
        let mut first = begin();
        let mut second = begin();
        let mut take = |login: &mut Login, stanza: &str| {
            login
                .handle_frame(
                    Frame::Stanza(stanza.as_bytes()),
                    &settings,
                    &mut keys,
                    &mut Vec::new(),
                )
                .unwrap()
        };
        assert_eq!(
            take(
                &mut first,
                "<resumed xmlns='urn:xmpp:sm:3' previd='abc' h='12'/>"
            ),
            NextStep::Done
        );
        assert_eq!(first.login_result().resumed, Some(12));
        assert_eq!(
            take(
                &mut second,
                "<failed xmlns='urn:xmpp:sm:3'><item-not-found/></failed>"
            ),
            NextStep::Wait
        );
        assert_eq!(
            take(&mut second, "<iq type='result' id='bind'/>"),
            NextStep::Wait
        );
        assert_eq!(
            take(
                &mut second,
                "<enabled xmlns='urn:xmpp:sm:3' resume=\"true\" id=\"xy\" max='9'/>"
            ),
            NextStep::Done
        );
        assert_eq!(second.login_result().id.as_deref(), Some("xy"));
        assert!(second.login_result().refused.is_some() && second.login_result().resumed.is_none());
    }

    #[test]
    fn eager_clients_pipeline_their_requests() {
        let mut settings = settings();
        let mut keys = KeyCache::default();
        settings.security = Security::Plain;
        settings.mechanism = Mechanism::ScramSha1;
        settings.pipelines = true;
        let mut login = Login::new(settings.accounts.account(7), false, None);
        let mut out = Vec::new();
        login.open(&settings, &mut out);
        let said = String::from_utf8(out).unwrap();
        let first = said
            .split_once("mechanism='SCRAM-SHA-1'>")
            .unwrap()
            .1
            .split_once('<')
            .unwrap()
            .0;
        let nonce = String::from_utf8(STANDARD.decode(first).unwrap()).unwrap();
        let nonce = nonce.split_once("r=").unwrap().1;
        let mut take = |login: &mut Login, stanza: &str| {
            let mut out = Vec::new();
            let next = login
                .handle_frame(
                    Frame::Stanza(stanza.as_bytes()),
                    &settings,
                    &mut keys,
                    &mut out,
                )
                .unwrap();
            assert_eq!(
                next == NextStep::Done,
                stanza.starts_with("<enabled"),
                "{stanza}"
            );
            String::from_utf8(out).unwrap()
        };
        let offer = "<stream:features><mechanisms><mechanism>SCRAM-SHA-1</mechanism></mechanisms></stream:features>";
        assert_eq!(take(&mut login, offer), "");
        let challenge = STANDARD.encode(format!("r={nonce}x,s=c2FsdA==,i=4096"));
        let said = take(&mut login, &format!("<challenge>{challenge}</challenge>"));
        let places = ["<response", "<stream:stream", "<resource>r<", "<enable"]
            .map(|element| said.find(element).unwrap());
        assert!(places.is_sorted(), "{said}");
        let Step::Success(Some(scram)) = &login.step else {
            panic!("it waits for the server's proof")
        };
        let proof = STANDARD.encode(scram.server_proof().unwrap());
        assert_eq!(take(&mut login, &format!("<success>{proof}</success>")), "");
        assert_eq!(
            take(
                &mut login,
                "<stream:features><bind/><sm xmlns='urn:xmpp:sm:3'/></stream:features>"
            ),
            ""
        );
        assert_eq!(take(&mut login, "<iq type='result' id='bind'/>"), "");
        assert_eq!(take(&mut login, "<enabled/>"), "");
    }

    #[test]
    fn features_that_are_not_offered_are_not_used() {
        let mut settings = settings();
        settings.security = Security::Plain;
        settings.mechanism = Mechanism::ScramSha256;
        let mut login = Login::new(settings.accounts.account(7), false, None);
        let offer =
            Frame::Stanza(b"<stream:features><mechanism>PLAIN</mechanism></stream:features>");
        let taken = login.handle_frame(offer, &settings, &mut KeyCache::default(), &mut Vec::new());
        assert!(
            taken
                .unwrap_err()
                .to_string()
                .contains("SCRAM-SHA-256 is not offered")
        );
    }
}
