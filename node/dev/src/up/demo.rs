//! The first conversation of a development cluster: romeo and juliet become contacts, and share a
//! private room with some history.
//!
//! Both log in as clients do, because only its owner can change the bookmarks of an account.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use muster_demo::processes::DEMO_USERS;
use openssl::ssl::{SslConnector, SslMethod, SslStream};

use super::plan::Plan;

/// How long the node may take to answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(20);
const BIND: &str = "urn:ietf:params:xml:ns:xmpp-bind";
const SASL: &str = "urn:ietf:params:xml:ns:xmpp-sasl";
const MUC: &str = "http://jabber.org/protocol/muc";
/// The room is members-only and not anonymous, as OMEMO requires.
const ROOM_SETTINGS: [(&str, &str); 6] = [
    ("roomname", "Verona"),
    ("persistentroom", "1"),
    ("membersonly", "1"),
    ("publicroom", "0"),
    ("allowinvites", "1"),
    ("whois", "anyone"),
];

/// The address of the room.
pub(super) fn room(plan: &Plan) -> String {
    format!("verona@conference.{}", plan.domain)
}

/// Creates the contacts, the room, its messages and the bookmarks. `accounts` has the addresses
/// and the passwords.
pub(super) fn create(plans: &[Plan], accounts: &[(String, String)]) -> Result<()> {
    let plan = &plans[0];
    let home = |name| {
        plans
            .iter()
            .find(|plan| plan.is_home_of(name))
            .unwrap_or(plan)
    };
    let [romeo, juliet] = DEMO_USERS.map(|name| Client::log_in(home(name), name, accounts));
    let mut romeo = romeo?;
    let mut juliet = juliet?;
    let room = room(plan);
    // A directory supplies the names, and its group makes them contacts.
    if plan.ldap.is_none() {
        romeo.set_name("Romeo")?;
        juliet.set_name("Juliet")?;
        romeo.add_contact(&juliet.jid, "Juliet")?;
        juliet.add_contact(&romeo.jid, "Romeo")?;
    }

    romeo.join(&room, "Romeo")?;
    let field = |(name, value)| {
        format!("<field var='muc#roomconfig_{name}'><value>{value}</value></field>")
    };
    let fields = ROOM_SETTINGS.map(field).concat();
    let form = format!("<x xmlns='jabber:x:data' type='submit'>{fields}</x>");
    romeo.set(&room, &format!("<query xmlns='{MUC}#owner'>{form}</query>"))?;
    let owner = |jid: &str, nick| format!("<item jid='{jid}' affiliation='owner' nick='{nick}'/>");
    let owners = owner(&romeo.jid, "Romeo") + &owner(&juliet.jid, "Juliet");
    romeo.set(
        &room,
        &format!("<query xmlns='{MUC}#admin'>{owners}</query>"),
    )?;
    juliet.join(&room, "Juliet")?;

    romeo.say(&room, "But, soft! What light through yonder window breaks?")?;
    juliet.say(&room, "O Romeo, Romeo! Wherefore art thou Romeo?")?;
    romeo.say(&room, "Shall I hear more, or shall I speak at this?")?;
    romeo.log_out()?;
    juliet.log_out()
}

/// A client that waits for the answer to each request.
struct Client {
    jid: String,
    stream: SslStream<TcpStream>,
    requests: usize,
}

impl Client {
    fn log_in(plan: &Plan, name: &str, accounts: &[(String, String)]) -> Result<Self> {
        let jid = format!("{name}@{}", plan.domain);
        let (_, password) = accounts
            .iter()
            .find(|(known, _)| *known == jid)
            .context("an account is missing")?;
        let mut connector = SslConnector::builder(SslMethod::tls_client())?;
        connector.set_ca_file(plan.root.join("ca.pem"))?;
        let tcp = TcpStream::connect(plan.first().direct)?;
        tcp.set_read_timeout(Some(ANSWER_TIME_MAX))?;
        tcp.set_nodelay(true)?;
        let stream = connector
            .build()
            .connect(&jid::dns_name(&plan.domain), tcp)?;
        let mut client = Self {
            jid,
            stream,
            requests: 0,
        };
        let header = format!(
            "<stream:stream to='{}' version='1.0' xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams'>",
            plan.domain
        );
        let plain = STANDARD.encode(format!("\0{name}\0{password}"));
        client.send(&header, "</stream:features>")?;
        client.send(
            &format!("<auth xmlns='{SASL}' mechanism='PLAIN'>{plain}</auth>"),
            "<success",
        )?;
        client.send(&header, "</stream:features>")?;
        client.send(
            &format!("<iq type='set' id='bind'><bind xmlns='{BIND}'/></iq>"),
            "</iq>",
        )?;
        Ok(client)
    }

    fn set_name(&mut self, name: &str) -> Result<()> {
        let vcard =
            format!("<vCard xmlns='vcard-temp'><FN>{name}</FN><NICKNAME>{name}</NICKNAME></vCard>");
        self.set(&self.jid.clone(), &vcard)
    }

    /// Asks for the contact's presence, and approves the contact's request in
    /// advance (RFC 6121 §3.4).
    fn add_contact(&mut self, contact: &str, name: &str) -> Result<()> {
        let presence = |kind| format!("<presence to='{contact}' type='{kind}'/>");
        self.stream.write_all(
            ["subscribed", "subscribe"]
                .map(presence)
                .concat()
                .as_bytes(),
        )?;
        let item = format!("<item jid='{contact}' name='{name}'/>");
        self.set(
            &self.jid.clone(),
            &format!("<query xmlns='jabber:iq:roster'>{item}</query>"),
        )
    }

    /// Joins the room, and adds a bookmark with which all clients of the account join
    /// it (XEP-0402 §3.3).
    fn join(&mut self, room: &str, nick: &str) -> Result<()> {
        self.send(
            &format!("<presence to='{room}/{nick}'><x xmlns='{MUC}'/></presence>"),
            "code='110'",
        )?;
        let bookmark = format!(
            "<pubsub xmlns='{pubsub}'><publish node='urn:xmpp:bookmarks:1'><item id='{room}'>\
             <conference xmlns='urn:xmpp:bookmarks:1' name='Verona' autojoin='true'><nick>{nick}</nick></conference>\
             </item></publish><publish-options><x xmlns='jabber:x:data' type='submit'>\
             <field var='FORM_TYPE' type='hidden'><value>{pubsub}#publish-options</value></field>\
             <field var='pubsub#persist_items'><value>true</value></field>\
             <field var='pubsub#max_items'><value>max</value></field>\
             <field var='pubsub#send_last_published_item'><value>never</value></field>\
             <field var='pubsub#access_model'><value>whitelist</value></field>\
             </x></publish-options></pubsub>",
            pubsub = "http://jabber.org/protocol/pubsub"
        );
        self.set(&self.jid.clone(), &bookmark)
    }

    fn say(&mut self, room: &str, text: &str) -> Result<()> {
        self.send(
            &format!("<message to='{room}' type='groupchat'><body>{text}</body></message>"),
            text,
        )
    }

    fn log_out(mut self) -> Result<()> {
        self.send("</stream:stream>", "</stream:stream>")
    }

    fn set(&mut self, to: &str, payload: &str) -> Result<()> {
        self.requests += 1;
        let id = format!("id='request-{}'", self.requests);
        self.send(
            &format!("<iq to='{to}' type='set' {id}>{payload}</iq>"),
            &id,
        )
    }

    /// Sends XML, and reads until `expected` has arrived in a complete tag.
    fn send(&mut self, xml: &str, expected: &str) -> Result<()> {
        self.stream.write_all(xml.as_bytes())?;
        let mut received = String::new();
        while !(received.contains(expected) && received.ends_with('>')) {
            let mut bytes = [0; 4096];
            let count = self.stream.read(&mut bytes)?;
            received.push_str(&String::from_utf8_lossy(&bytes[..count]));
            let is_error = ["type='error'", "<failure", "<stream:error"]
                .iter()
                .any(|text| received.contains(text));
            ensure!(
                count > 0 && !is_error,
                "{} was refused: {received}",
                self.jid
            );
        }
        Ok(())
    }
}
