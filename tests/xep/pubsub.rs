//! The publish-subscribe service of a domain (XEP-0060).

use muster_tests::setup::form;
use muster_tests::{Player, on_every_stage};

pub const PUBSUB: &str = "http://jabber.org/protocol/pubsub";
const OWNER: &str = "http://jabber.org/protocol/pubsub#owner";
/// Scenes share the service. The name has the form of an address, so the mask makes it unique.
const MUSINGS: Node = Node {
    service: "pubsub.capulet.lit",
    name: "musings@capulet.lit",
};

/// A node at a service or at an account.
pub struct Node {
    pub service: &'static str,
    pub name: &'static str,
}

/// An item whose payload contains its id.
pub fn item(id: &str) -> String {
    format!("<item id='{id}' _='{{any}}'><entry xmlns='urn:example:poem'>{id}</entry></item>")
}

impl Node {
    /// A request with the element `action` for this node, followed by `more`.
    fn request(
        &self,
        ns: &str,
        action: &str,
        attributes: &str,
        content: &str,
        more: &str,
    ) -> String {
        let Self { service, name } = self;
        let kind = if action == "items" { "get" } else { "set" };
        format!(
            "<iq to='{service}' id='p' type='{kind}'><pubsub xmlns='{ns}'>\
             <{action} node='{name}' {attributes}>{content}</{action}>{more}</pubsub></iq>"
        )
    }

    fn create(&self, config: &[(&str, &str)]) -> String {
        let config = format!(
            "<configure>{}</configure>",
            form(&format!("{PUBSUB}#node_config"), config)
        );
        self.request(PUBSUB, "create", "", "", &config)
    }

    /// A request that publishes [`item`], with these publish options (§7.1.5).
    pub fn publish(&self, id: &str, options: &[(&str, &str)]) -> String {
        let options = match options {
            [] => String::new(),
            _ => format!(
                "<publish-options>{}</publish-options>",
                form(&format!("{PUBSUB}#publish-options"), options)
            ),
        };
        self.request(
            PUBSUB,
            "publish",
            "",
            &item(id).replace(" _='{any}'", ""),
            &options,
        )
    }

    /// A request that retracts an item.
    pub fn retract(&self, id: &str) -> String {
        self.request(
            PUBSUB,
            "retract",
            "notify='true'",
            &format!("<item id='{id}'/>"),
            "",
        )
    }

    fn subscribe(&self, jid: &str) -> String {
        self.request(PUBSUB, "subscribe", &format!("jid='{jid}'"), "", "")
    }

    /// A request for all items.
    pub fn items(&self) -> String {
        self.request(PUBSUB, "items", "", "", "")
    }

    fn result(&self, content: &str) -> String {
        format!(
            "<iq from='{}' id='p' type='result'><pubsub xmlns='{PUBSUB}'>{content}</pubsub></iq>",
            self.service
        )
    }

    /// The pattern of any result.
    pub fn done(&self) -> String {
        format!(
            "<iq from='{}' id='p' type='result'>{{any}}</iq>",
            self.service
        )
    }

    fn subscription(&self, jid: &str, state: &str) -> String {
        format!(
            "<subscription node='{}' jid='{jid}' subscription='{state}' _='{{any}}'/>",
            self.name
        )
    }

    /// The pattern of an error. `error` is its type, its condition and optionally a
    /// condition of XEP-0060.
    pub fn refusal(&self, error: &str) -> String {
        let words: Vec<_> = error.split(' ').collect();
        let detail = words
            .get(2)
            .map(|name| format!("<{name} xmlns='{PUBSUB}#errors'/>"))
            .unwrap_or_default();
        format!(
            "<iq from='{}' id='p' type='error'><error type='{}' _='{{any}}'>\
             <{} xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/>{detail}{{any}}</error>{{any}}</iq>",
            self.service, words[0], words[1]
        )
    }

    fn event(&self, content: &str) -> String {
        let from = self.service;
        format!(
            "<message from='{from}' _='{{any}}'><event xmlns='{PUBSUB}#event'>{content}</event>{{any}}</message>"
        )
    }

    /// The pattern of a notification about items.
    pub fn items_event(&self, content: &str) -> String {
        self.event(&format!("<items node='{}'>{content}</items>", self.name))
    }

    /// Asserts that the player reads exactly these items (§6.5).
    pub fn has_items(&self, player: &Player, ids: &[&str]) {
        let items: String = ids.iter().map(|id| item(id)).collect();
        player.asks(
            &self.items(),
            &self.result(&format!("<items node='{}'>{items}</items>", self.name)),
        );
    }
}

fn subscribes(player: &Player, jid: &str) {
    player.asks(
        &MUSINGS.subscribe(jid),
        &MUSINGS.result(&MUSINGS.subscription(jid, "subscribed")),
    );
}

on_every_stage! {
    fn subscribers_get_items_until_they_unsubscribe(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let phone = stage.enter("romeo@montague.lit/phone");
        let nurse = stage.enter("nurse@capulet.lit/kitchen");
        juliet.asks(&MUSINGS.create(&[]), &MUSINGS.done());
        subscribes(&romeo, "romeo@montague.lit");
        subscribes(&nurse, "{nurse}");

        let published = format!("<publish node='{}'><item id='rose'/></publish>", MUSINGS.name);
        juliet.asks(&MUSINGS.publish("rose", &[]), &MUSINGS.result(&published));
        for player in [&romeo, &phone, &nurse] {
            player.hears(&MUSINGS.items_event(&item("rose")));
        }

        stage.scene("He unsubscribes (§6.2), and can still read the open node");
        romeo.asks(&MUSINGS.request(PUBSUB, "unsubscribe", "jid='romeo@montague.lit'", "", ""), &MUSINGS.done());
        juliet.asks(&MUSINGS.publish("moon", &[]), &MUSINGS.done());
        nurse.hears(&MUSINGS.items_event(&item("moon")));
        MUSINGS.has_items(&romeo, &["rose", "moon"]);
        phone.hears_nothing_more();
    }

    fn a_node_keeps_its_newest_items_and_sends_the_last_to_a_new_subscriber(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let config = [("pubsub#max_items", "2"), ("pubsub#send_last_published_item", "on_sub")];
        juliet.asks(&MUSINGS.create(&config), &MUSINGS.done());
        for id in ["rose", "moon", "lark"] {
            juliet.asks(&MUSINGS.publish(id, &[]), &MUSINGS.done());
        }
        MUSINGS.has_items(&romeo, &["moon", "lark"]);
        romeo.says(&MUSINGS.subscribe("{romeo}"));
        romeo.hears_all(&[&MUSINGS.done(), &MUSINGS.items_event(&item("lark"))]);
    }

    fn subscribers_learn_of_retraction_and_deletion(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let romeo = stage.enter("romeo@montague.lit/orchard");
        juliet.asks(&MUSINGS.create(&[]), &MUSINGS.done());
        subscribes(&romeo, "{romeo}");
        juliet.asks(&MUSINGS.publish("rose", &[]), &MUSINGS.done());
        romeo.hears(&MUSINGS.items_event(&item("rose")));

        juliet.asks(&MUSINGS.retract("rose"), &MUSINGS.done());
        romeo.hears(&MUSINGS.items_event("<retract id='rose'/>"));
        MUSINGS.has_items(&romeo, &[]);

        juliet.asks(&MUSINGS.request(OWNER, "delete", "", "", ""), &MUSINGS.done());
        romeo.hears(&MUSINGS.event(&format!("<delete node='{}'/>", MUSINGS.name)));
        romeo.asks(&MUSINGS.items(), &MUSINGS.refusal("cancel item-not-found"));
    }

    fn a_closed_node_needs_an_affiliation(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let romeo = stage.enter("romeo@montague.lit/orchard");
        juliet.asks(&MUSINGS.create(&[("pubsub#access_model", "whitelist")]), &MUSINGS.done());
        let promotion = "<affiliation jid='romeo@montague.lit' affiliation='publisher'/>";
        let promotion = MUSINGS.request(OWNER, "affiliations", "", promotion, "");
        for (request, error) in [
            (MUSINGS.create(&[]), "cancel conflict"),
            (MUSINGS.items(), "cancel not-allowed closed-node"),
            (MUSINGS.subscribe("{romeo}"), "cancel not-allowed closed-node"),
            (MUSINGS.subscribe("juliet@capulet.lit"), "modify bad-request invalid-jid"),
            (MUSINGS.request(PUBSUB, "unsubscribe", "jid='juliet@capulet.lit'", "", ""), "auth forbidden"),
            (MUSINGS.publish("rose", &[]), "auth forbidden"),
            (MUSINGS.request(OWNER, "delete", "", "", ""), "auth forbidden"),
            (promotion.clone(), "auth forbidden"),
        ] {
            romeo.asks(&request, &MUSINGS.refusal(error));
        }

        stage.scene("The owner makes him a publisher (§8.9.2)");
        juliet.asks(&promotion, &MUSINGS.done());
        romeo.asks(&MUSINGS.publish("rose", &[]), &MUSINGS.done());
        MUSINGS.has_items(&romeo, &["rose"]);
    }

    fn a_blog_has_the_options_of_social_clients(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let options = [
            ("pubsub#max_items", "max"),
            ("pubsub#itemreply", "publisher"),
            ("pubsub#notify_sub", "true"),
            ("pubsub#notification_type", "normal"),
            ("pubsub#purge_offline", "true"),
            ("pubsub#node_type", "leaf"),
            ("pubsub#send_last_published_item", "never"),
        ];
        juliet.asks(&MUSINGS.publish("rose", &options), &MUSINGS.done());
        juliet.asks(&MUSINGS.publish("moon", &options), &MUSINGS.done());
        subscribes(&romeo, "{romeo}");
        juliet.hears(&MUSINGS.event(&MUSINGS.subscription("{romeo}", "subscribed")));

        stage.scene("Her items are removed when she goes offline");
        juliet.leaves();
        romeo.hears(&MUSINGS.items_event("<retract id='rose'/>"));
        romeo.hears(&MUSINGS.items_event("<retract id='moon'/>"));
        MUSINGS.has_items(&romeo, &[]);
    }

    fn an_owner_transfers_a_node(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let change = |items: &str| MUSINGS.request(OWNER, "affiliations", "", items, "");
        let leaves = "<affiliation jid='juliet@capulet.lit' affiliation='none'/>";
        let delete = MUSINGS.request(OWNER, "delete", "", "", "");
        juliet.asks(&MUSINGS.create(&[]), &MUSINGS.done());
        juliet.asks(&change(leaves), &MUSINGS.refusal("modify not-acceptable"));
        juliet.asks(&change(&format!("{leaves}<affiliation jid='romeo@montague.lit' affiliation='owner'/>")), &MUSINGS.done());
        juliet.asks(&delete, &MUSINGS.refusal("auth forbidden"));
        romeo.asks(&delete, &MUSINGS.done());
    }

    fn the_owner_approves_a_subscription(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let romeo = stage.enter("romeo@montague.lit/orchard");
        juliet.asks(&MUSINGS.create(&[("pubsub#access_model", "authorize")]), &MUSINGS.done());
        romeo.asks(&MUSINGS.subscribe("{romeo}"), &MUSINGS.result(&MUSINGS.subscription("{romeo}", "pending")));
        romeo.asks(&MUSINGS.items(), &MUSINGS.refusal("auth not-authorized not-subscribed"));

        stage.scene("She answers the form (§8.6)");
        juliet.hears(
            "<message from='pubsub.capulet.lit' _='{any}'><x xmlns='jabber:x:data' type='form'>\
             <field var='pubsub#subscriber_jid' _='{any}'><value>{romeo}</value></field>{any}</x></message>",
        );
        let answer = [("pubsub#node", MUSINGS.name), ("pubsub#subscriber_jid", "{romeo}"), ("pubsub#allow", "true")];
        let answer = form(&format!("{PUBSUB}#subscribe_authorization"), &answer);
        juliet.says(&format!("<message to='pubsub.capulet.lit'>{answer}</message>"));
        romeo.hears(&MUSINGS.event(&MUSINGS.subscription("{romeo}", "subscribed")));
        juliet.asks(&MUSINGS.publish("rose", &[]), &MUSINGS.done());
        romeo.hears(&MUSINGS.items_event(&item("rose")));
    }

    fn only_its_author_or_the_owner_retracts_a_comment(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let nurse = stage.enter("nurse@capulet.lit/kitchen");
        let config = [("pubsub#publish_model", "open"), ("pubsub#max_items", "max")];
        juliet.asks(&MUSINGS.create(&config), &MUSINGS.done());
        for id in ["rose", "moon", "lark"] {
            romeo.asks(&MUSINGS.publish(id, &[]), &MUSINGS.done());
        }
        nurse.asks(&MUSINGS.retract("rose"), &MUSINGS.refusal("auth forbidden"));
        romeo.asks(&MUSINGS.retract("moon"), &MUSINGS.done());
        juliet.asks(&MUSINGS.retract("lark"), &MUSINGS.done());
        MUSINGS.has_items(&nurse, &["rose"]);
    }
}
