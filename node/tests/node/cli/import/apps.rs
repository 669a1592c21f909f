//! Installed apps keep their push registrations and their hats.

use muster_proto::accounts::references::REFERENCES;
use muster_proto::hooks::FEATURES;

use super::behaviour::{CONFLICT, HALL, dump, join, room};
use super::*;

/// The app server of `bob` in `tests/import/apps.tar.gz`.
const GATEWAY: &str = "gateway@capulet.lit/push";

impl Server {
    /// A server with the customer's domain, and with the account of the app server.
    pub(super) fn with_gateway() -> Self {
        let server = Self::new(Scene::new(&format!("[[domain]]\nname = '{DOMAIN}'\n")));
        let user = format!("gateway@capulet.lit {PASSWORD}\n");
        server.scene.says(&["user", "import", "-"], &user);
        server
    }

    pub(super) fn gateway(&self) -> Client {
        let mut client = Client::connect(self.xmpp);
        client.enter("gateway", "capulet.lit", PASSWORD, Some("push"));
        client
    }

    /// Imports what a real server has written.
    pub(super) fn import_real(&self, source: &str) -> String {
        let folder = self.scene.folder.path();
        let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/import/apps.tar.gz");
        let unpacked = Command::new("tar")
            .args(["-xf", archive, "-C", text(folder)])
            .status();
        assert!(unpacked.unwrap().success());

        let source = folder.join("apps").join(source);
        self.scene.says(&["import", text(&source)], "")
    }

    fn state(&self, owner: &str, name: &str) -> Value {
        let json = self.read(FEATURES.raw().get(owner, name));
        json.map_or(Value::Null, |json| serde_json::from_slice(&json).unwrap())
    }

    /// The nodes of the registrations of `bob`, sorted.
    fn push_nodes(&self) -> Vec<String> {
        let state = self.state(&format!("bob@{DOMAIN}"), "push");
        let all = state.as_array().into_iter().flatten();
        let mut nodes = Vec::from_iter(all.map(|it| it["node"].as_str().unwrap().to_owned()));
        nodes.sort();
        nodes
    }
}

/// The rows of registrations of `bob`, oldest first.
fn registrations(nodes: &[impl std::fmt::Display]) -> String {
    let row = |(time, node)| {
        format!(
            "INSERT INTO push_session (username, server_host, timestamp, service, node, xml) \
             VALUES ('bob', '{DOMAIN}', {time}, '{GATEWAY}', '{node}', '');\n"
        )
    };
    nodes.iter().enumerate().map(row).collect()
}

fn chat_to_bob(client: &mut Client) {
    client.say(&format!(
        "<message to='bob@{DOMAIN}' type='chat'><body>hello</body></message>"
    ));
}

fn change_push(client: &mut Client, verb: &str, node: &str) {
    let payload = format!("<{verb} xmlns='urn:xmpp:push:0' jid='{GATEWAY}' node='{node}'/>");
    client.request("", &payload);
}

#[test]
fn a_sleeping_phone_gets_its_push_and_a_hat_shows_in_presence() {
    for source in ["ejabberd.dump", "ejabberd.sql", "prosody"] {
        let server = Server::with_gateway();
        let report = server.import_real(source);
        assert!(report.contains("through push.example.net."), "{report}");
        let _node = server.start();
        let mut gateway = server.gateway();

        let mut ann = server.user("ann");
        chat_to_bob(&mut ann);
        let push = gateway.until("</iq>");
        assert!(
            push.contains("node='phone-of-bob'") && push.contains(">sésame &amp; co<"),
            "{source}: {push}"
        );

        join(&mut ann, "Ann");
        let mut cyd = server.user("cyd");
        join(&mut cyd, "Cyd");
        let presence = ann.until("</hats>");
        assert!(
            presence.contains("/Cyd'") && presence.contains("title='Gastgeberin für alle'"),
            "{source}: {presence}"
        );
    }
}

#[test]
fn a_later_run_merges_each_registration_with_the_changes_on_muster() {
    let server = Server::with_gateway();
    server.import_dump(&registrations(&["ended", "renewed", "stays", "turned-off"]));
    let _node = server.start();
    let mut bob = server.user("bob");
    change_push(&mut bob, "enable", "renewed");
    change_push(&mut bob, "enable", "native");
    change_push(&mut bob, "disable", "turned-off");

    // Only the times differ, so the session goes on.
    server.import_dump(&registrations(&["turned-off", "stays", "renewed", "ended"]));
    change_push(&mut bob, "enable", "native");

    for _ in 0..2 {
        let report = server.import_dump(&registrations(&["new", "stays", "turned-off"]));
        assert!(report.contains(CONFLICT), "{report}");
        assert_eq!(server.push_nodes(), ["native", "new", "renewed", "stays"]);
    }
}

#[test]
fn a_registration_from_a_later_run_works_and_ends_with_its_row() {
    let server = Server::with_gateway();
    server.import_dump("");
    let _node = server.start();
    let [mut ann, mut gateway] = [server.user("ann"), server.gateway()];
    chat_to_bob(&mut ann);
    wait_until(|| server.read(OFFLINE.count(format!("bob@{DOMAIN}"))) == 1);

    server.import_dump(&registrations(&["phone"]));
    chat_to_bob(&mut ann);
    gateway.until("node='phone'");

    server.import_dump("");
    assert_eq!(server.state(&format!("bob@{DOMAIN}"), "push"), Value::Null);
}

#[test]
fn no_registration_arrives_after_a_new_password_on_muster() {
    let server = Server::with_gateway();
    server.import_dump("");
    let _node = server.start();
    let change = "<query xmlns='jabber:iq:register'><username>bob</username><password>another-long-one-2</password></query>";
    server.user("bob").request("", change);

    let report = server.import_dump(&registrations(&["stolen"]));

    assert!(report.contains("lost its access"), "{report}");
    assert_eq!(server.push_nodes(), [""; 0]);
}

#[test]
fn the_oldest_registrations_beyond_the_limit_are_lost() {
    let server = Server::with_gateway();
    let nodes = Vec::from_iter((10..27).map(|number| number.to_string()));
    let file = server.scene.file("old.sql", &dump(&registrations(&nodes)));

    assert_eq!(server.scene.refuses(&["import", text(&file)], "").0, 1);

    assert_eq!(server.push_nodes(), nodes[1..]);
}

#[test]
fn a_later_run_merges_each_hat_with_the_changes_on_muster() {
    let server = Server::of_customer();
    let [ann, bob] = ["ann", "bob"].map(|name| format!("{name}@{DOMAIN}"));
    let hall = |uris: &[&str], of_bob: &str| {
        let hat = |uri: &&str| format!("{{<<\"{uri}\">>,{{<<\"Title\">>,<<>>}}}}");
        let hats = Vec::from_iter(uris.iter().map(hat)).join(",");
        let worn = format!("{{{{<<\"bob\">>,<<\"{DOMAIN}\">>,<<>>}},[{of_bob}]}}");
        let options = format!("{{hats_defs,[{hats}]}},{{hats_users,[{worn}]}}");
        room(&options, &[("ann", "owner")])
    };
    let is_indexed = || server.read(REFERENCES.contains(&bob, format!("{HALL}\nhat").as_str()));
    server.import_dump(&hall(&["urn:a", "urn:b"], "<<\"urn:a\">>"));
    assert!(is_indexed());

    let _node = server.start();
    let fields = format!(
        "<field var='hats#uri'><value>urn:b</value></field><field var='hats#jid'><value>{ann}</value></field>"
    );
    let command = format!(
        "<command xmlns='http://jabber.org/protocol/commands' node='urn:xmpp:hats:commands:assign'>\
         <x xmlns='jabber:x:data' type='submit'>{fields}</x></command>"
    );
    server
        .user("ann")
        .request(&format!("to='{HALL}'"), &command);
    let report = server.import_dump(&hall(&["urn:c"], ""));

    assert!(report.contains(CONFLICT), "{report}");
    let hat = |uri| json!({ "uri": uri, "title": "Title", "hue": null });
    assert_eq!(
        server.state(HALL, "hats"),
        json!({ "hats": [hat("urn:b"), hat("urn:c")], "worn": { ann: ["urn:b"] } })
    );
    assert!(!is_indexed());
}
