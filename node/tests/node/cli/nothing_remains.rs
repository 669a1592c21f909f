//! Nothing remains: after each documented way of removal, no interface, no export and no record of
//! the store has the removed text.
//!
//! Romeo writes to Juliet, to the nurse and to a room. The nurse is offline. Juliet's phone is in
//! the room, and has lost its connection. Paris is a user of a component that has lost its own.

use std::collections::BTreeSet;
use std::fs;
use std::ops::ControlFlow;

use muster_actors::storage::{self, Record, decompress_frame};
use muster_config::Kind;
use muster_kit::client::Client;
use muster_kit::poll_until;
use muster_proto::ns;
use muster_server::node::Running;
use serde_json::{Value, json};

use super::*;

const USERS: [&str; 3] = ["romeo", "juliet", "nurse"];
const PASSWORD: &str = "correct horse";
/// The domain of the configuration file, and one that is added at run time.
const CAPULET: &str = "capulet.lit";
const VERONA: &str = "verona.example";
const GATEWAY: &str = "gateway.capulet.lit";
const PARIS: &str = "paris@gateway.capulet.lit";
/// The text of the direct messages, and that of the messages in the room.
const DIRECT: &str = "nightingale";
const IN_ROOM: &str = "pomegranate";

struct Server {
    node: Option<Running>,
    scene: Scene,
    domain: &'static str,
    hall: String,
    /// The id by which Juliet's phone resumes its session.
    phone: String,
}

impl Server {
    fn start(domain: &'static str) -> Self {
        let scene = Scene::new(&format!(
            "[[listener]]\nkind = 'client'\naddress = '{}'\ntls = 'none'\n[auth]\niterations = 4096\n\
             [upload]\nstore = 'directory'\ndirectory = 'files'\nurl = 'http://{1}'\n\
             [[listener]]\nkind = 'upload'\naddress = '{1}'\ntls = 'none'\n\
             [[listener]]\nkind = 'component'\naddress = '{2}'\ntls = 'none'\n\
             [[component]]\nname = '{GATEWAY}'\nsecret_file = 'secret'\n",
            free_address(),
            free_address(),
            free_address()
        ));
        crate::make_private(scene.file("secret", PASSWORD));
        let server = Self {
            node: Some(scene.run()),
            scene,
            domain,
            hall: format!("hall@conference.{domain}"),
            phone: String::new(),
        };
        server.add_missing();
        server
    }

    /// A server with both texts in all places.
    fn planted(domain: &'static str) -> Self {
        let mut server = Self::start(domain);
        let hall = server.hall.clone();
        let mut phone = server.new_phone();
        phone.say("<presence/>");
        phone.join(&hall, "juliet");
        phone.until("<subject");
        phone.hang_up();

        let mut romeo = server.in_hall("romeo");
        for user in ["juliet", "nurse"] {
            let to = server.jid(user);
            romeo.say(&message(&to, "chat", user, &body(DIRECT)));
        }
        romeo.say(&message(&hall, "groupchat", "hall", &body(IN_ROOM)));
        romeo.until(IN_ROOM);

        server.await_tables(DIRECT, &["archive", "features", "offline"]);
        server.await_tables(IN_ROOM, &["history"]);
        server
    }

    /// Starts the session that Juliet's phone resumes later.
    fn new_phone(&mut self) -> Client {
        let mut phone = self.bind("juliet");
        phone.say(&format!("<enable xmlns='{}' resume='true'/>", ns::SM));
        phone.until("<enabled");
        phone.until(" id='");
        self.phone = phone.until("'");
        phone
    }

    /// A new phone of Juliet is in no room. It queries an archive, and acknowledges nothing.
    fn lose_answer_of(&mut self, archive: &str, text: &str) {
        let mut phone = self.new_phone();
        let query = format!("<query xmlns='{}'/>", ns::MAM);
        phone.say(&format!(
            "<iq type='set' id='lost' to='{archive}'>{query}</iq>"
        ));
        assert!(phone.until("<fin ").contains(text));
        phone.hang_up();
    }

    /// A server where both texts wait for Paris, and then a message of the nurse.
    fn waiting_for_paris() -> Self {
        let server = Self::start(CAPULET);
        let hall = &server.hall;
        let mut romeo = server.in_hall("romeo");
        let mut nurse = server.bind("nurse");
        let mut gateway = server.gateway();
        gateway.say(&format!(
            "<presence from='{PARIS}/a' to='{hall}/paris'><x xmlns='{}'/></presence>",
            ns::MUC
        ));
        gateway.until("<subject");
        gateway.hang_up();

        romeo.say(&message(PARIS, "chat", "paris", &body(DIRECT)));
        romeo.say(&message(hall, "groupchat", "hall", &body(IN_ROOM)));
        server.await_tables(DIRECT, &["archive", "unconfirmed"]);
        server.await_tables(IN_ROOM, &["history", "unconfirmed"]);
        nurse.say(&message(PARIS, "chat", "last", &body("Anon, good nurse")));
        server.await_tables("Anon, good nurse", &["archive", "unconfirmed"]);
        server
    }

    fn gateway(&self) -> Client {
        let address = self.node.as_ref().unwrap().addresses(Kind::Component)[0];
        let mut gateway = Client::component(address, GATEWAY, PASSWORD);
        gateway.until("<handshake/>");
        gateway
    }

    /// Asserts that the store lacks a text, and that Paris gets only the other waiting messages.
    #[track_caller]
    fn assert_gone_for_paris(mut self, text: &str) {
        self.await_tables(text, &[]);
        if self.node.is_none() {
            self.node = Some(self.scene.run());
        }

        let heard = self.gateway().until("Anon, good nurse");
        for planted in [DIRECT, IN_ROOM] {
            assert_eq!(heard.contains(planted), planted != text, "{heard}");
        }
        assert!(!heard.contains("headline"), "{heard}");
        self.stop();
    }

    fn set_subject(&self) {
        let subject = format!("<subject>{IN_ROOM}</subject>");
        let change = message(&self.hall, "groupchat", "subject", &subject);
        self.in_hall("romeo").ask(&change, &["id='subject'"]);
        self.await_tables(IN_ROOM, &["history", "room"]);
    }

    /// Creates the domain, the accounts and the room, unless they exist. Each removed name so gets
    /// its next holder.
    fn add_missing(&self) {
        if self.domain != CAPULET {
            self.call("POST", "/domains", json!({ "name": self.domain }));
        }
        for jid in USERS.map(|user| self.jid(user)) {
            let account = json!({ "jid": jid, "password": PASSWORD });
            self.call("POST", "/accounts", account);
        }
        let room = json!({ "jid": self.hall, "owner": self.jid("romeo") });
        self.call("POST", "/rooms", room);

        let mut romeo = self.bind("romeo");
        for jid in ["juliet", "nurse"].map(|user| self.jid(user)) {
            let item = format!("<item jid='{jid}' affiliation='member'/>");
            let query = format!("<query xmlns='{}'>{item}</query>", ns::MUC_ADMIN);
            romeo.request(&format!("to='{}'", self.hall), &query);
        }
    }

    fn jid(&self, user: &str) -> String {
        format!("{user}@{}", self.domain)
    }

    fn stop(&mut self) {
        if let Some(node) = self.node.take() {
            node.stop().unwrap();
        }
    }

    fn run(&self, command: &str) -> String {
        self.scene.says(&Vec::from_iter(command.split(' ')), "")
    }

    fn call(&self, method: &str, path: &str, body: Value) -> (u16, String) {
        let config = self.scene.config();
        let token = fs::read_to_string(config.admin_token_file()).unwrap();
        let address = config.admin_listener().unwrap().address;
        let request = ureq::http::Request::builder()
            .method(method)
            .uri(format!("http://{address}/api/v1{path}"))
            .header("authorization", format!("Bearer {token}"))
            .header("content-type", "application/json")
            .body(if body.is_null() {
                String::new()
            } else {
                body.to_string()
            });
        let mut answer = http_client().run(request.unwrap()).unwrap();
        let text = answer.body_mut().read_to_string().unwrap();
        (answer.status().as_u16(), text)
    }

    fn does(&self, method: &str, path: &str) -> String {
        let (status, text) = self.call(method, path, Value::Null);
        assert_eq!(status, 200, "{method} {path}: {text}");
        text
    }

    fn authenticate(&self, user: &str) -> Client {
        let to = format!("to='{}'", self.domain);
        let mut client = Client::connect(self.node.as_ref().unwrap().addresses(Kind::Client)[0]);
        client.features(&to);
        let answer = client.sasl("PLAIN", &format!("\0{user}\0{PASSWORD}"));
        assert!(answer.contains("<success"), "{user}: {answer}");
        client.features(&to);
        client
    }

    fn bind(&self, user: &str) -> Client {
        let mut client = self.authenticate(user);
        client.request("", &format!("<bind xmlns='{}'/>", ns::BIND));
        client
    }

    fn in_hall(&self, user: &str) -> Client {
        let mut client = self.bind(user);
        client.join(&self.hall, user);
        client.until("<subject");
        client
    }

    /// Uploads a file with the direct text as its name and its content. Returns its link.
    fn upload(&self, client: &mut Client) -> String {
        client.say(&format!(
            "<iq type='get' id='slot' to='upload.{}'>\
             <request xmlns='urn:xmpp:http:upload:0' filename='{DIRECT}' size='{}'/></iq>",
            self.domain,
            DIRECT.len()
        ));
        let slot = client.until("</slot>").replace("&amp;", "&");
        let [put, get] = ["<put url='", "<get url='"].map(|start| {
            let (_, rest) = slot.split_once(start).unwrap();
            rest.split('\'').next().unwrap().to_owned()
        });
        assert_eq!(http_client().put(put).send(DIRECT).unwrap().status(), 201);
        assert_eq!((download(&get), self.file_count()), (200, 1));
        get
    }

    fn file_count(&self) -> usize {
        let entries = |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten();
        let files = entries(self.scene.config().upload.directory).flat_map(|it| entries(it.path()));
        files
            .filter(|it| fs::read(it.path()).is_ok_and(|it| it == DIRECT.as_bytes()))
            .count()
    }

    /// The tables with a record that has this text. A backup consists of the same records.
    fn tables_with(&self, text: &str) -> BTreeSet<String> {
        let has_text = |bytes: &[u8]| String::from_utf8_lossy(bytes).contains(text);
        let mut tables = BTreeSet::new();
        // The scan unpacks archives. A snapshot is compressed after its first line.
        let mut visit = |record: Record<'_>| {
            let body = record.value.splitn(2, |byte| *byte == b'\n').nth(1);
            let snapshot = body.and_then(|it| decompress_frame(it).ok());
            if has_text(record.value)
                || snapshot.is_some_and(|it| has_text(&it))
                || format!("{:?}", record.position).contains(text)
            {
                tables.insert(record.collection.to_owned());
            }
            ControlFlow::Continue(())
        };
        actix_rt::System::new()
            .block_on(storage::scan(&self.scene.config().storage, &mut visit))
            .unwrap();
        tables
    }

    #[track_caller]
    fn await_tables(&self, text: &str, tables: &[&str]) {
        let what = format!("exactly {tables:?} have {text:?}");
        poll_until(&what, || self.tables_with(text), |it| it.iter().eq(tables));
    }

    /// Stops the node, and asserts that the store lacks these texts, also in its snapshots. Then
    /// asks each interface of a new node. Returns what Juliet's phone gets when it resumes.
    #[track_caller]
    fn assert_gone(mut self, texts: &[&str]) -> String {
        for text in texts {
            self.await_tables(text, &[]);
        }
        self.stop();
        for text in texts {
            assert_eq!(self.tables_with(text), BTreeSet::new(), "{text}");
        }

        self.node = Some(self.scene.run());
        self.add_missing();
        let at_phone = self.resume();
        let mut answers = vec![at_phone.clone(), self.read_as("nurse")];
        answers.push(self.does("GET", &format!("/rooms/{}/archive", self.hall)));
        for jid in USERS.map(|user| self.jid(user)) {
            for part in ["archive", "export"] {
                answers.push(self.does("GET", &format!("/accounts/{jid}/{part}")));
            }
            answers.push(self.run(&format!("archive export {jid} --format xep-0227")));
        }

        for answer in answers {
            assert!(!texts.iter().any(|it| answer.contains(it)), "{answer}");
        }
        self.stop();
        at_phone
    }

    /// Resumes the session of Juliet's phone, or else logs in. Returns all that the phone gets.
    fn resume(&self) -> String {
        let mut phone = self.authenticate("juliet");
        let resume = format!("<resume xmlns='{}' previd='{}' h='0'/>", ns::SM, self.phone);
        let answer = phone.ask(&resume, &["<resumed", "<failed"]);
        if answer.contains("<resumed") {
            answer + &self.read_waiting(&mut phone, "juliet")
        } else {
            self.read_as("juliet")
        }
    }

    /// All that a new client gets: waiting messages, the room's history, and both archives.
    fn read_as(&self, user: &str) -> String {
        let mut client = self.bind(user);
        client.say("<presence/>");
        let mut heard = self.read_waiting(&mut client, user);
        client.join(&self.hall, user);
        for owner in [self.jid(user), self.hall.clone()] {
            let query = format!("<query xmlns='{}'/>", ns::MAM);
            client.say(&format!(
                "<iq type='set' id='all' to='{owner}'>{query}</iq>"
            ));
            heard += &client.until("<fin ");
        }
        heard
    }

    /// Reads up to a new message, which follows all waiting ones.
    fn read_waiting(&self, client: &mut Client, user: &str) -> String {
        let last = json!({ "to": self.jid(user), "body": "It was the lark" });
        assert_eq!(self.call("POST", "/messages", last).0, 200);
        client.until("It was the lark")
    }

    fn erase_accounts(&self) {
        for user in USERS {
            self.run(&format!("archive erase {} --yes", self.jid(user)));
        }
    }

    fn remove_accounts(&self) {
        for user in USERS {
            self.run(&format!("user remove {} --yes", self.jid(user)));
        }
    }

    fn remove_domain(&self) {
        self.run(&format!("domain remove {} --yes", self.domain));
        let path = format!("/domains/{}", self.domain);
        wait_until(|| self.call("GET", &path, Value::Null).0 == 404);
    }

    /// Puts the direct text into the other data of Juliet's account. Returns the link of her file.
    fn fill_account(&self) -> String {
        let note = format!("<note xmlns='urn:example:note'>{DIRECT}</note>");
        let mut juliet = self.bind("juliet");
        for payload in [
            format!("<vCard xmlns='vcard-temp'><FN>{DIRECT}</FN></vCard>"),
            format!("<query xmlns='jabber:iq:private'>{note}</query>"),
            format!(
                "<query xmlns='jabber:iq:roster'><item jid='a@b.lit' name='{DIRECT}'/></query>"
            ),
            format!(
                "<pubsub xmlns='{}'><publish node='notes'><item>{note}</item></publish></pubsub>",
                ns::PUBSUB
            ),
        ] {
            juliet.request("", &payload);
        }
        let link = self.upload(&mut juliet);

        let tables = self.tables_with(DIRECT);
        for table in ["vcard", "private", "roster", "pubsub", "uploads"] {
            assert!(tables.contains(table), "{table}: {tables:?}");
        }
        link
    }
}

fn message(to: &str, kind: &str, id: &str, content: &str) -> String {
    format!("<message to='{to}' type='{kind}' id='{id}'>{content}</message>")
}

fn body(text: &str) -> String {
    format!("<body>{text}</body>")
}

fn download(link: &str) -> u16 {
    http_client().get(link).call().unwrap().status().as_u16()
}

#[test]
fn after_the_erasure_of_accounts() {
    let server = Server::planted(CAPULET);
    server.erase_accounts();
    let at_phone = server.assert_gone(&[DIRECT]);
    assert!(at_phone.contains("<resumed") && at_phone.contains(IN_ROOM));
    assert!(!at_phone.contains("headline"), "{at_phone}");
}

#[test]
fn after_the_erasure_of_a_room() {
    let server = Server::planted(CAPULET);
    server.set_subject();
    server.run(&format!("archive erase {} --yes", server.hall));
    let history = server.read_as("nurse");
    assert!(!history.contains(IN_ROOM), "{history}");
    let at_phone = server.assert_gone(&[IN_ROOM]);
    assert!(at_phone.contains("<resumed") && at_phone.contains(DIRECT));
}

#[test]
#[ignore = "slow: make test-all"]
fn after_the_erasure_of_accounts_without_a_node() {
    let mut server = Server::planted(CAPULET);
    server.stop();
    assert!(server.tables_with(DIRECT).contains("stop-snapshots"));
    server.erase_accounts();
    server.assert_gone(&[DIRECT]);
}

#[test]
#[ignore = "slow: make test-all"]
fn after_the_erasure_of_a_room_without_a_node() {
    let mut server = Server::planted(CAPULET);
    server.set_subject();
    server.stop();
    assert!(server.tables_with(IN_ROOM).contains("stop-snapshots"));
    server.run(&format!("archive erase {} --yes", server.hall));
    assert!(server.assert_gone(&[IN_ROOM]).contains(DIRECT));
}

#[test]
fn after_the_removal_of_accounts() {
    let server = Server::planted(CAPULET);
    let link = server.fill_account();
    server.remove_accounts();
    assert_eq!(download(&link), 404);
    wait_until(|| server.file_count() == 0);
    server.assert_gone(&[DIRECT]);
}

#[test]
#[ignore = "slow: make test-all"]
fn after_the_removal_of_accounts_without_a_node() {
    let mut server = Server::planted(CAPULET);
    server.stop();
    server.remove_accounts();
    assert_eq!(server.tables_with(DIRECT), BTreeSet::new());
}

#[test]
fn after_the_removal_of_a_room() {
    let server = Server::planted(CAPULET);
    server.set_subject();
    server.does("DELETE", &format!("/rooms/{}", server.hall));
    server.assert_gone(&[IN_ROOM]);
}

#[test]
#[ignore = "slow: make test-all"]
fn after_the_removal_of_a_domain() {
    let server = Server::planted(VERONA);
    server.set_subject();
    let link = server.fill_account();
    server.remove_domain();
    assert_eq!((download(&link), server.file_count()), (404, 0));
    server.assert_gone(&[DIRECT, IN_ROOM]);
}

#[test]
fn after_retractions() {
    let server = Server::planted(CAPULET);
    let retract = |id: &str| format!("<retract xmlns='{}' id='{id}'/>", ns::RETRACT);
    let mut romeo = server.in_hall("romeo");
    for user in ["juliet", "nurse"] {
        romeo.say(&message(&server.jid(user), "chat", "undo", &retract(user)));
    }
    let page = server.does("GET", &format!("/rooms/{}/archive", server.hall));
    let page: Value = serde_json::from_str(&page).unwrap();
    let id = page["messages"][0]["archive_id"].as_str().unwrap();
    romeo.say(&message(&server.hall, "groupchat", "undo", &retract(id)));
    romeo.until("<retract ");
    server.assert_gone(&[DIRECT, IN_ROOM]);
}

/// The API removes a message of a room by moderation (XEP-0425).
#[test]
fn after_moderation_and_the_removal_of_single_messages() {
    let server = Server::planted(CAPULET);
    server.does("DELETE", &format!("/rooms/{}/archive/hall", server.hall));
    for user in ["juliet", "nurse"] {
        let path = format!("/accounts/{}/archive/{user}", server.jid(user));
        server.does("DELETE", &path);
    }
    server.assert_gone(&[DIRECT, IN_ROOM]);
}

#[test]
fn at_a_phone_that_was_kicked_before_the_removal() {
    for path in ["archive/hall", "archive"] {
        let server = Server::planted(CAPULET);
        server.run(&format!("room kick {} juliet", server.hall));
        server.does("DELETE", &format!("/rooms/{}/{path}", server.hall));
        let at_phone = server.assert_gone(&[IN_ROOM]);
        assert!(at_phone.contains("code='307'") && at_phone.contains(DIRECT));
    }
}

#[test]
fn in_a_waiting_answer_of_an_archive() {
    for (archive, text) in [
        ("juliet@capulet.lit", DIRECT),
        ("hall@conference.capulet.lit", IN_ROOM),
    ] {
        let mut server = Server::planted(CAPULET);
        server.lose_answer_of(archive, text);
        if text == DIRECT {
            server.does("DELETE", &format!("/accounts/{archive}/archive/juliet"));
        } else {
            server.run(&format!("archive erase {archive} --yes"));
        }

        let mut phone = server.authenticate("juliet");
        let id = &server.phone;
        phone.say(&format!("<resume xmlns='{}' previd='{id}' h='0'/>", ns::SM));
        let heard = phone.until("</iq>");
        assert!(heard.contains("<resource-constraint"), "{heard}");
        assert!(!heard.contains(text), "{heard}");
        server.stop();
    }
}

#[test]
fn in_the_queue_of_a_component_after_a_removal_through_the_api() {
    for (path, text) in [
        ("/accounts/romeo@capulet.lit/archive", DIRECT),
        ("/accounts/romeo@capulet.lit", DIRECT),
        ("/rooms/hall@conference.capulet.lit/archive/hall", IN_ROOM),
        ("/rooms/hall@conference.capulet.lit/archive", IN_ROOM),
        ("/rooms/hall@conference.capulet.lit", IN_ROOM),
    ] {
        let server = Server::waiting_for_paris();
        server.does("DELETE", path);
        server.assert_gone_for_paris(text);
    }
}

#[test]
fn in_the_queue_of_a_component_after_a_retraction() {
    for (kind, id, text) in [("chat", "paris", DIRECT), ("groupchat", "hall", IN_ROOM)] {
        let server = Server::waiting_for_paris();
        let to = if text == DIRECT { PARIS } else { &server.hall };
        let retract = format!("<retract xmlns='{}' id='{id}'/>", ns::RETRACT);
        let mut romeo = server.in_hall("romeo");
        romeo.say(&message(to, kind, "undo", &retract));
        server.assert_gone_for_paris(text);
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn in_the_queue_of_a_component_after_an_erasure_without_a_node() {
    for (command, text) in [
        ("archive erase romeo@capulet.lit --yes", DIRECT),
        ("user remove romeo@capulet.lit --yes", DIRECT),
        ("archive erase hall@conference.capulet.lit --yes", IN_ROOM),
    ] {
        let mut server = Server::waiting_for_paris();
        server.stop();
        server.run(command);
        server.assert_gone_for_paris(text);
    }
}

#[test]
fn except_under_a_hold_which_keeps_a_file_without_its_link() {
    let server = Server::start(VERONA);
    let link = server.upload(&mut server.bind("juliet"));
    let held = server.jid("romeo");
    server.run(&format!("config add archive.legal_hold={held}"));
    let (_, refusal) = server
        .scene
        .refuses(&["archive", "erase", &held, "--yes"], "");
    assert!(refusal.contains("legal hold"), "{refusal}");

    server.run(&format!("user remove {} --yes", server.jid("juliet")));
    assert_eq!((download(&link), server.file_count()), (404, 1));
    server.run(&format!("config remove archive.legal_hold={held}"));
    assert_eq!(download(&link), 404);
    wait_until(|| server.file_count() == 0);
}

#[test]
#[ignore = "slow: make test-all"]
fn a_command_that_cannot_reach_the_running_node_erases_nothing() {
    let server = Server::planted(CAPULET);
    let listener = server.scene.config().admin_listener().unwrap().address;
    let address = format!("address = \"{listener}\"");
    // The changed file names no API, like that of a machine whose own node is down.
    server.scene.edit(
        &format!("kind = \"http\"\n{address}"),
        &format!("kind = 'health'\n{address}"),
    );
    let (_, refusal) = server
        .scene
        .refuses(&["archive", "erase", &server.hall, "--yes"], "");
    assert!(refusal.contains("is running"), "{refusal}");
    server.await_tables(IN_ROOM, &["history"]);
}
