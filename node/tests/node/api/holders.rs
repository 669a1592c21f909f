//! A right ends with its holder. The next account, room, group or domain of a name inherits none.

use muster_config::cluster_keys;
use muster_proto::ns;
use muster_proto::store::catalogue::{self, Shape};
use muster_proto::store::{CLUSTER, Page};

use super::domains::ask;
use super::roles::PASSWORD;
use super::*;

const ANN: &str = "ann@capulet.lit";
const CHRIS: &str = "chris@capulet.lit";
const BOARD: &str = "board@conference.capulet.lit";
const VERONA: &str = "verona.example";

/// The tables whose names a removal deletes: with the holder's records, by a notice to the record
/// owner, or by `names::revoke`.
const REVOKED: &str = "access-revoked account-groups accounts affiliations certificates choices \
    credentials dashboard-sessions directory disabled domains familiar-addresses features group-domains \
    group-members group-revisions groups imported issued-invitations last-revocation memberships \
    orders own-exports persistent-rooms private pubsub pubsub-memberships pubsub-nodes pubsub-usage \
    references refresh-token requests reservations room room-occupants rooms roster rule-revisions rules \
    sent-password-links settings sleeping sleeping-by-slot sync-groups sync-state sync-users tokens \
    given-up-tokens invitation-index totp uploads vcard waiting";
/// The tables with names whose readers compare a generation or a date with the tombstone.
const COMPARED: &str = "abuse-reports cluster-settings invitations revisions";
/// The tables in which a name gives no right: messages, logs, indexes and records of work.
const WITHOUT_RIGHTS: &str = "accepted-date announced-by-slot archive archive-ids archive-size \
    archive-store archive-sweep audit-log backup-runs block-list block-list-revisions \
    conversation-order conversation-totals conversation-updates conversations crashes \
    discarded-files domain-changes ended-rights erased-domains event-errors events file-store \
    finished-uploads foreign-subscriptions form-submissions former-account group-changes history home home-changes home-checks \
    home-progress home-writers \
    homes idempotency-keys import-checkpoints \
    import-heartbeat import-jobs import-lock import-request imports \
    join-tokens journal-backlogs journal-facts journal-heads last-revisions left-uploads \
    list-entries list-state list-terms lock maintained maintenance-requests missed-messages move-held moved-room \
    offline read-positions removals revision-number rooms-destroyed sent-events site-archived site-attempts \
    site-compared site-inbox site-log site-outbox site-received site-unreadable site-versions sites \
    stop-snapshots stops sync-changes tombstone unconfirmed unconfirmed-index usage-active \
    usage-messages usage-months usage-pass usage-summary usage-tenants webhook-pauses";
/// The lists among the settings that keep their entries. They restrict a name, or have no names
/// of this server.
const KEPT_LISTS: &str = "archive.legal_hold calls.servers component.rights.delegated \
    domain.accounts.http.scram domain.accounts.ldap.admin_groups \
    domain.accounts.ldap.cluster_admin_groups domain.accounts.ldap.cluster_helpdesk_groups \
    domain.accounts.ldap.helpdesk_groups domain.accounts.ldap.scram domain.accounts.ldap.urls \
    domain.accounts.ldap.viewer_groups domain.accounts.oidc.scopes domain.push.apns.topics \
    domain.push.trusted_gateways \
    federation.allow federation.deny federation.private_networks filter.domains \
    limits.shared_networks redis_stream.events webhook.events";

fn has(list: &str, name: &str) -> bool {
    list.split(' ').any(|it| it == name)
}

#[test]
fn each_table_and_each_list_says_how_its_names_end() {
    let lists = [REVOKED, COMPARED, WITHOUT_RIGHTS];
    let tables = catalogue::all().map(|table| table.name.to_owned());
    let tables = tables.filter(|name| !lists.iter().any(|list| has(list, name)));

    let settings = cluster_keys::definitions().filter(|it| it.default.is_array());
    let settings = settings.filter(|it| !it.is_revoked());
    let settings = settings.map(|it| format!("{}.{}", it.section, it.field));

    let open = Vec::from_iter(tables.chain(settings.filter(|key| !has(KEPT_LISTS, key))));
    assert!(
        open.is_empty(),
        "end their names as `muster_proto::names` says, and list them in this file: {open:?}"
    );
}

impl Api {
    /// A node with a tenant, two users, and these further sections.
    fn with_holders(sections: &str) -> Self {
        let api = Self::with(&format!(
            "[[listener]]\nkind = 'client'\naddress = '{}'\ntls = 'none'\n[auth]\niterations = 4096\n\
             [[domain]]\nname = 'capulet.lit'\n{sections}",
            free_address()
        ));
        api.must("POST /domains", &json!({ "name": VERONA }));
        api.add(ANN);
        api.add(CHRIS);
        api
    }

    /// The answer to a request of the operator that must succeed.
    fn must(&self, request: &str, body: &Value) -> Value {
        let request = match body {
            Value::Null => request.to_owned(),
            body => format!("{request} {body}"),
        };
        let Answer(status, answer, _) = self.send(&self.operator(), &request);
        assert!(status < 300, "{request}: {status} {answer}");
        answer
    }

    fn runs(&self, request: &str) -> Value {
        self.must(request, &Value::Null)
    }

    /// The settings of the cluster whose values contain a text.
    fn settings_with(&self, text: &str) -> Vec<Value> {
        let all = self.runs("GET /settings");
        let all = all["settings"].as_array().unwrap().iter();
        let found = all.filter(|it| it["value"].to_string().contains(text));
        found.map(|it| it["key"].clone()).collect()
    }

    /// The tables of [`REVOKED`] whose records of this test contain a text.
    fn tables_with(&self, text: &str) -> Vec<&'static str> {
        let hosts = [CLUSTER, "capulet.lit", "conference.capulet.lit", VERONA];
        let owners = [&hosts[..], &[ANN, CHRIS, BOARD, "capulet.lit/staff"]].concat();
        let content = |table: &'static catalogue::Table, owner: &str| match table.shape {
            Shape::Document => self.stored(table.document().get(owner)).unwrap_or_default(),
            Shape::Map => {
                let fields = self.stored(table.map().all(owner)).into_iter();
                fields
                    .flat_map(|(name, value)| [name.into_bytes(), value].concat())
                    .collect()
            }
            Shape::Log => {
                let page = Page {
                    limit: 100,
                    ..Page::default()
                };
                let entries = self.stored(table.log().page(owner, page)).into_iter();
                entries.flat_map(|(_, value)| value).collect()
            }
        };

        let tables = catalogue::all().filter(|table| has(REVOKED, table.name));
        let found = tables.filter(|table| {
            let mut records = owners.iter().map(|owner| content(table, owner));
            records.any(|it| String::from_utf8_lossy(&it).contains(text))
        });
        found.map(|table| table.name).collect()
    }

    /// Exempts a name alone, and together with Ann.
    fn exempt(&self, name: &str) {
        let rules = json!([
            { "name": "alone", "from": [name], "action": "pass" },
            { "name": "both", "to": [name, ANN], "action": "pass" },
        ]);
        self.must("PUT /rules", &json!({ "rules": rules }));
    }

    fn assert_only_ann_is_exempt(&self) {
        let list = self.runs("GET /rules");
        let rules = list["rules"].as_array().unwrap().iter();
        let rules = Value::from_iter(rules.map(|it| json!([it["name"], it["to"]])));
        assert_eq!(rules, json!([["both", [ANN]]]));
    }
}

#[test]
fn the_next_account_of_a_name_has_no_right_of_the_removed_one() {
    let api = Api::with_holders("");
    let mut changes = json!({ "webhook.shop": {
        "url": format!("http://{}/", free_address()), "secret": "a".repeat(32), "events": ["joined"],
    } });
    for list in cluster_keys::definitions().filter(|it| it.is_revoked()) {
        let scheme = if list.field.starts_with("contacts") {
            "xmpp:"
        } else {
            ""
        };
        let entries = json!([ANN, CHRIS].map(|it| format!("{scheme}{it}")));
        match &*list.section {
            "redis_stream" => {}
            "webhook" => changes["webhook.shop"]["addresses"] = entries,
            _ => changes[list.key("capulet.lit")] = entries,
        }
    }
    api.configure(changes);
    let contacts = json!({ "abuse": [format!("xmpp:{CHRIS}")] });
    let tenant = json!({ "admins": [CHRIS], "contacts": contacts });
    api.must(&format!("PATCH /domains/{VERONA}"), &tenant);
    api.must("POST /rooms", &json!({ "jid": BOARD, "owner": CHRIS }));
    api.must("POST /groups/capulet.lit", &json!({ "id": "staff" }));
    let member = json!({ "add": [{ "jid": CHRIS }] });
    api.must("POST /groups/capulet.lit/staff/members", &member);
    api.must(&format!("PUT /accounts/{ANN}/roster/{CHRIS}"), &json!({}));
    api.exempt(CHRIS);
    let granted = api.settings_with(CHRIS);
    assert!(granted.len() > 5 && api.tables_with(CHRIS).len() > 5);

    api.runs(&format!("DELETE /accounts/{CHRIS}"));
    assert_eq!(api.tables_with(CHRIS), [""; 0]);
    assert_eq!(json!(api.settings_with(CHRIS)), json!([]));
    assert_eq!(api.settings_with(ANN), granted);
    api.assert_only_ann_is_exempt();

    api.add(CHRIS);
    let login = json!({ "jid": CHRIS, "password": PASSWORD });
    assert_ne!(api.call("POST", "/session", &[], &login).0, 200);
    api.is_refused("POST /settings/undo {}", 409, "which was removed");
}

#[test]
fn a_token_from_the_dashboard_ends_with_the_role_and_the_account_of_its_owner() {
    let api = Api::with_holders("");
    let admins = |edit: &str| {
        let patch = json!({ edit: { "admin.admins": [CHRIS] } });
        api.must("PATCH /settings", &patch)["warnings"].to_string()
    };
    let create = |caller, name: &str| {
        let request = format!(
            "POST /tokens {}",
            json!({ "name": name, "scopes": ["read"] })
        );
        let token = api.send(&caller, &request).1;
        let secret = token["secret"].as_str().unwrap();
        vec![("authorization", format!("Bearer {secret}"))]
    };
    api.configure(json!({ "admin.admins": [ANN, CHRIS] }));
    let tokens = [
        create(api.log_in(CHRIS), "of-chris"),
        create(api.log_in(ANN), "of-ann"),
        create(api.operator(), "of-command"),
    ];
    let statuses = || tokens.each_ref().map(|it| api.send(it, "GET /tokens").0);
    assert_eq!(statuses(), [200; 3]);

    for (enabled, status) in [(false, 401), (true, 200)] {
        let change = json!({ "enabled": enabled });
        api.must(&format!("PATCH /accounts/{CHRIS}"), &change);
        assert_eq!(statuses(), [status, 200, 200]);
    }

    assert!(admins("remove").contains("of-chris"));
    assert_eq!(statuses(), [401, 200, 200]);
    let listed = &api.runs("GET /tokens")["tokens"][1];
    assert!(listed["owner"] == CHRIS && listed["suspension"].is_string());

    // Only the token still names the account.
    let removed = api.runs(&format!("DELETE /accounts/{CHRIS}"));
    let warning = "the API token of-chris was removed with its owner";
    assert_eq!(removed["warnings"], json!([warning]));
    api.add(CHRIS);
    admins("add");
    assert_eq!(statuses(), [401, 200, 200]);
}

#[test]
fn a_token_follows_the_domain_of_its_owner_and_ends_with_a_revocation() {
    let api = Api::with_holders("");
    let prince = format!("prince@{VERONA}");
    api.add(&prince);
    api.configure(json!({ "admin.admins": [ANN, prince] }));
    let tokens = [("of-prince", prince.as_str()), ("of-ann", ANN)].map(|(name, owner)| {
        let request = format!(r#"POST /tokens {{"name":"{name}","scopes":["read"]}}"#);
        let token = api.send(&api.log_in(owner), &request).1;
        let secret = token["secret"].as_str().unwrap();
        vec![("authorization", format!("Bearer {secret}"))]
    });
    let statuses = || tokens.each_ref().map(|it| api.send(it, "GET /tokens").0);

    for (action, status) in [("suspend", 401), ("resume", 200)] {
        api.runs(&format!("POST /domains/{VERONA}/{action}"));
        assert_eq!(statuses(), [status, 200]);
    }

    api.runs(&format!("DELETE /accounts/{prince}/access"));
    assert_eq!(statuses(), [401, 200]);
}

#[test]
fn a_removed_account_or_room_leaves_the_contacts_of_each_domain() {
    let api = Api::with_holders("");
    api.must("POST /rooms", &json!({ "jid": BOARD }));
    let [ann, chris, board] = [ANN, CHRIS, BOARD].map(|it| format!("xmpp:{it}?message"));
    let tenant = json!({ "contacts": { "abuse": [ann, chris, board] } });
    api.must(&format!("PATCH /domains/{VERONA}"), &tenant);
    api.configure(json!({ "domain.capulet.lit.contacts.support": [board] }));
    let names = |name| api.tables_with(name).contains(&"domains");
    assert!(names(CHRIS) && names(BOARD) && !api.settings_with(BOARD).is_empty());

    api.runs(&format!("DELETE /accounts/{CHRIS}"));
    api.runs(&format!("DELETE /rooms/{BOARD}"));
    assert_eq!([ANN, CHRIS, BOARD].map(names), [true, false, false]);
    assert_eq!(json!(api.settings_with(BOARD)), json!([]));
}

#[test]
fn a_name_in_the_file_of_a_node_gets_no_next_holder() {
    let api = Api::with_holders(&format!("[admin]\nadmins = ['{CHRIS}']\n"));
    api.runs(&format!("DELETE /accounts/{CHRIS}"));

    let account = json!({ "jid": CHRIS, "password": PASSWORD });
    api.is_refused(&format!("POST /accounts {account}"), 409, "admin.admins");
    let removal = json!({ "remove": { "admin.admins": [CHRIS] } });
    api.must("PATCH /settings", &removal);
    api.add(CHRIS);
}

#[test]
fn the_next_group_of_an_id_has_no_invitation_and_no_right_of_the_removed_one() {
    let api = Api::with_holders("");
    let create = |group: Value| api.must("POST /groups/capulet.lit", &group);
    let invite = || {
        let request = json!({ "domain": "capulet.lit", "days": 7, "groups": ["project"] });
        let links = api.must("POST /invitations", &request);
        let uri = links["uri"].as_str().unwrap();
        uri.split_once("preauth=").unwrap().1.to_owned()
    };
    create(json!({ "id": "project" }));
    create(json!({ "id": "staff", "sees": ["project"] }));
    api.exempt("group:capulet.lit/project");
    let old = invite();

    api.runs("DELETE /groups/capulet.lit/project");
    assert_eq!(api.tables_with("project"), [""; 0]);
    api.assert_only_ann_is_exempt();

    create(json!({ "id": "project" }));
    for (user, token) in [("intern", old), ("manager", invite())] {
        let mut client = api.connect("capulet.lit");
        let preauth = format!("<preauth xmlns='{}' token='{token}'/>", ns::PARS);
        let account = format!("<username>{user}</username><password>{PASSWORD}</password>");
        let query = format!("<query xmlns='{}'>{account}</query>", ns::REGISTER);
        for payload in [preauth, query] {
            assert!(ask(&mut client, "set", "capulet.lit", &payload).contains("result"));
        }
    }
    let members = api
        .runs("GET /groups/capulet.lit/project/members")
        .to_string();
    assert!(members.contains("manager") && !members.contains("intern"));
}

#[test]
fn a_destroyed_room_leaves_its_groups_and_rules() {
    let api = Api::with_holders("");
    api.must("POST /rooms", &json!({ "jid": BOARD }));
    let group = json!({ "id": "staff", "rooms": [BOARD] });
    api.must("POST /groups/capulet.lit", &group);
    api.exempt(BOARD);

    api.runs(&format!("DELETE /rooms/{BOARD}"));
    assert_eq!(
        api.runs("GET /groups/capulet.lit/staff")["rooms"],
        json!([])
    );
    api.assert_only_ann_is_exempt();
}

#[test]
fn the_next_tenant_of_a_domain_has_no_right_and_no_webhook_of_the_removed_one() {
    let api = Api::with_holders("");
    api.configure(json!({
        "admin.viewers": [format!("prince@{VERONA}")],
        "webhook.shop": {
            "url": format!("http://{}/", free_address()), "secret": "a".repeat(32),
            "events": ["joined"], "addresses": [VERONA],
        },
    }));
    let group = json!({ "id": "staff", "rooms": [format!("square@conference.{VERONA}")] });
    api.must("POST /groups/capulet.lit", &group);
    api.exempt(VERONA);

    api.runs(&format!("DELETE /domains/{VERONA}?confirm={VERONA}"));
    let status = || {
        api.send(&api.operator(), &format!("GET /domains/{VERONA}"))
            .0
    };
    muster_kit::poll_until("the domain is erased", status, |it| *it == 404);
    assert_eq!(api.tables_with(VERONA), [""; 0]);
    assert_eq!(api.settings_with(VERONA), ["webhook.shop.addresses"]);
    api.assert_only_ann_is_exempt();

    let tenant = json!({ "name": VERONA });
    api.is_refused(&format!("POST /domains {tenant}"), 409, "shop");
    api.runs("DELETE /webhooks/shop");
    api.must("POST /domains", &tenant);
}

#[test]
fn a_report_does_not_point_at_the_next_holder_of_a_name() {
    let api = Api::with_holders("");
    let mut ann = api.bind(ANN, "desk");
    let reported = || {
        let page = api.runs("GET /reports/capulet.lit");
        let reports = page["reports"].as_array().unwrap().iter();
        Vec::from_iter(reports.map(|it| it["reported"].as_str().unwrap().to_owned()))
    };
    let mut report = |count| {
        let item = format!(
            "<item jid='{CHRIS}'><report xmlns='{}'/></item>",
            ns::REPORTING
        );
        let block = format!("<block xmlns='{}'>{item}</block>", ns::BLOCKING);
        ask(&mut ann, "set", ANN, &block);
        muster_kit::poll_until("the report is stored", reported, |it| it.len() == count);
    };

    report(1);
    assert_eq!(reported(), [CHRIS]);
    api.runs(&format!("DELETE /accounts/{CHRIS}"));
    report(2);
    api.add(CHRIS);
    assert!(reported().iter().all(|it| it.starts_with("chris~former-")));
}

#[test]
fn the_next_holder_of_a_name_retracts_only_its_own_messages() {
    let api = Api::with_holders("");
    let archive = || {
        api.runs(&format!("GET /accounts/{ANN}/archive"))
            .to_string()
    };
    let say = |client: &mut Client, id: &str, content: &str| {
        client.say(&format!(
            "<message to='{ANN}' type='chat' id='{id}'>{content}</message>"
        ));
    };
    let write = |text: &str| {
        let mut chris = api.bind(CHRIS, "desk");
        say(&mut chris, text, &format!("<body>the {text} text</body>"));
        let is_stored = |it: &String| it.contains(&format!("the {text} text"));
        muster_kit::poll_until("the message is archived", archive, is_stored);
        chris
    };

    drop(write("former"));
    api.runs(&format!("DELETE /accounts/{CHRIS}"));
    api.add(CHRIS);
    let mut chris = write("next");
    for id in ["former", "next"] {
        let retract = format!("<retract xmlns='{}' id='{id}'/>", ns::RETRACT);
        say(&mut chris, &format!("undo-{id}"), &retract);
    }

    let is_retracted = |it: &String| !it.contains("the next text");
    muster_kit::poll_until("the own message is retracted", archive, is_retracted);
    assert!(archive().contains("the former text"), "{}", archive());
}

#[test]
fn a_list_of_accounts_replaces_a_password_only_on_request() {
    let api = Api::with_holders("");
    let lines =
        format!("{ANN} {PASSWORD}\n{CHRIS} of-another-person\nnew@capulet.lit {PASSWORD}\n");

    let refusal = format!("unchanged: 1, such as {CHRIS}");
    api.is_refused(&format!("POST /accounts/import {lines}"), 409, &refusal);
    api.bind(CHRIS, "desk");
    api.bind("new@capulet.lit", "desk");

    let replacement = format!("POST /accounts/import?replace=true {lines}");
    assert_eq!(api.send(&api.operator(), &replacement).0, 200);
    api.is_refused(
        &format!("POST /accounts/import {CHRIS} {PASSWORD}"),
        409,
        &refusal,
    );
}

#[test]
fn a_login_that_gave_up_its_token_gets_no_session_after_a_revocation() {
    let api = Api::with_holders("");
    let agent = "<user-agent id='phone'/>";
    let bind = format!("<iq type='set' id='b'><bind xmlns='{}'/></iq>", ns::BIND);

    for (is_revoked, end) in [(false, "<jid>"), (true, "<not-authorized")] {
        let request = format!(
            "{agent}<request-token xmlns='{}' mechanism='HT-SHA-256-NONE'/>",
            ns::FAST
        );
        let heard = api
            .authenticate(ANN, "PLAIN", PASSWORD, &request)
            .until("</success>");
        let token = heard
            .split_once(" token='")
            .unwrap()
            .1
            .split('\'')
            .next()
            .unwrap();
        let proof = muster_proto::sasl::Hash::Sha256.hmac(token.as_bytes(), b"Initiator");

        let mut client = api.connect("capulet.lit");
        let request = format!("{agent}<fast xmlns='{}' invalidate='true'/>", ns::FAST);
        client.say_sasl2(
            "HT-SHA-256-NONE",
            &[b"ann\0", &proof[..]].concat(),
            &request,
        );
        client.until("</success>");
        if is_revoked {
            api.runs(&format!("DELETE /accounts/{ANN}/access"));
        }
        client.say(&bind);
        client.until(end);
    }
}

#[test]
fn the_export_of_a_suspended_domain_has_no_password() {
    let api = Api::with_holders("");
    api.add(&format!("prince@{VERONA}"));
    let system = api.running.as_ref().unwrap().system().unwrap();
    let locked = || {
        let archives = muster_messages::archives::Archives {
            storage: system.storage(),
            providers: system.providers().clone(),
            domains: system.options().domains.clone(),
        };
        let mut export = muster_transfer::export::Export {
            archives: &archives,
            domains: &[VERONA.to_owned()],
            encoding: muster_proto::export::KeyEncoding::Standard,
            report: Default::default(),
            on_progress: &|_, _| {},
        };
        let mut document = vec![];
        let runtime = actix_rt::Runtime::new().unwrap();
        runtime
            .block_on(export.write_document(&mut document))
            .unwrap();
        (export.report.disabled.count, document)
    };

    let (count, active) = locked();
    assert_eq!((count, &locked().1), (0, &active));
    api.must(&format!("POST /domains/{VERONA}/suspend"), &json!({}));
    let (count, suspended) = locked();
    assert!(count == 1 && suspended != active);
}

#[test]
fn a_disabled_user_cannot_upload_with_an_earlier_url() {
    let api = Api::with_holders(&format!(
        "[upload]\nstore = 'directory'\ndirectory = 'files'\nurl = 'http://{0}'\n\
         [[listener]]\nkind = 'upload'\naddress = '{0}'\ntls = 'none'\n",
        free_address()
    ));
    let request = format!(
        "<iq type='get' id='slot' to='upload.capulet.lit'>\
         <request xmlns='{}' filename='a.txt' size='4'/></iq>",
        ns::HTTP_UPLOAD
    );
    let slot = api.bind(CHRIS, "desk").ask(&request, &["</slot>"]);
    let (_, url) = slot.split_once("<put url='").unwrap();
    let url = url.split_once('\'').unwrap().0.replace("&amp;", "&");
    let put = |url: &str| api.agent.put(url).send("rose").unwrap().status().as_u16();
    let enable = |enabled: bool| {
        let change = json!({ "enabled": enabled });
        api.must(&format!("PATCH /accounts/{CHRIS}"), &change);
    };

    enable(false);
    assert_eq!(put(&url), 403);
    assert_eq!(put(&url.replace("=chris", "=ann")), 403);
    assert_eq!(put(&url.replace("&account=", "&other=")), 403);

    enable(true);
    assert_eq!(put(&url), 201);
}
