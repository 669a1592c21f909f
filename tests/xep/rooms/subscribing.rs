//! MucSub: subscribers write and get the messages of a room without entering it.

use muster_proto::Element;
use muster_tests::setup::{configure, gather, listen_for};
use muster_tests::{Player, Stage, on_every_stage};

use super::HALL;

const EVENT: &str = "http://jabber.org/protocol/pubsub#event";
const MESSAGES: &str = "<event node='urn:xmpp:mucsub:nodes:messages'/>";

/// Juliet owns the room and is in it, and Romeo has subscribed.
fn hall(stage: &mut Stage) -> (Player, Player) {
    let juliet = stage.enter("juliet@capulet.lit/balcony");
    let romeo = stage.enter("romeo@montague.lit/orchard");
    gather(HALL, &[(&juliet, "Juliet")]);
    configure(&juliet, HALL, &[("allow_subscription", "1")]);

    let subscribe =
        format!("<subscribe xmlns='urn:xmpp:mucsub:0' nick='Romeo'>{MESSAGES}</subscribe>");
    romeo.asks(
        &format!("<iq to='{HALL}' type='set' id='s'>{subscribe}</iq>"),
        &format!("<iq from='{HALL}' type='result' id='s'>{subscribe}</iq>"),
    );
    (juliet, romeo)
}

fn writes(player: &Player, number: usize) {
    player.says(&format!(
        "<message to='{HALL}' type='groupchat' id='m{number}'><body>{number}</body></message>"
    ));
}

/// The number in a wrapped message, at any depth.
fn number(element: &Element) -> Option<usize> {
    if element.name() == "body" {
        return element.text().parse().ok();
    }
    element.children().find_map(number)
}

/// The next wrapped messages have these numbers.
fn gets(player: &Player, numbers: std::ops::Range<usize>) {
    for expected in numbers {
        let heard = listen_for(player, |heard| heard.has_child("event", EVENT));
        assert_eq!(number(&heard), Some(expected));
    }
}

on_every_stage! {
    essential:

    fn a_subscriber_writes_and_reads_without_entering(stage: &mut Stage) {
        let (juliet, romeo) = hall(stage);
        let content = "<body>Hist</body><data xmlns='example:app' kind='rose'/>";
        romeo.says(&format!("<message to='{HALL}' type='groupchat' id='m'>{content}</message>"));
        juliet.hears(&format!("<message from='{HALL}/Romeo' type='groupchat' id='m'>{content}{{any}}</message>"));
        romeo.hears(&format!(
            "<message from='{HALL}' to='romeo@montague.lit' id='{{any}}'><event xmlns='{EVENT}'>\
             <items node='urn:xmpp:mucsub:nodes:messages'><item id='{{any}}'>\
             <message xmlns='jabber:client' from='{HALL}/Romeo' to='romeo@montague.lit' type='groupchat' id='m' _='{{any}}'>\
             {content}{{any}}</message></item></items></event>{{any}}</message>"
        ));

        stage.scene("The service lists the subscription until it ends");
        let lists = |items: &str| romeo.asks(
            "<iq to='conference.capulet.lit' type='get' id='l'><subscriptions xmlns='urn:xmpp:mucsub:0'/></iq>",
            &format!("<iq from='conference.capulet.lit' type='result' id='l'><subscriptions xmlns='urn:xmpp:mucsub:0'>{items}</subscriptions></iq>"),
        );
        lists(&format!("<subscription jid='{HALL}' nick='Romeo'>{MESSAGES}</subscription>"));
        romeo.asks(
            &format!("<iq to='{HALL}' type='set' id='u'><unsubscribe xmlns='urn:xmpp:mucsub:0'/></iq>"),
            &format!("<iq from='{HALL}' type='result' id='u'/>"),
        );
        lists("");
        writes(&juliet, 0);
        juliet.hears_something();
        romeo.hears_nothing_more();
    }

    fn a_subscriber_gets_each_message_once_across_logins(stage: &mut Stage) {
        let (juliet, romeo) = hall(stage);
        let write_all = |numbers: std::ops::Range<usize>| {
            let last = format!("m{}", numbers.end - 1);
            numbers.for_each(|it| writes(&juliet, it));
            listen_for(&juliet, |heard| heard.attr("id") == Some(&last));
        };
        write_all(0..3);
        gets(&romeo, 0..3);
        romeo.leaves();
        // The room's memory has only the newest 50.
        write_all(3..60);

        stage.scene("New messages arrive while the account reads the missed ones");
        let romeo = stage.bind("romeo@montague.lit/street");
        romeo.says("<presence/>");
        write_all(60..70);
        gets(&romeo, 3..70);
        write_all(70..71);
        gets(&romeo, 70..71);

        stage.scene("The own archive has them all");
        romeo.says("<iq type='set' id='q'><query xmlns='urn:xmpp:mam:2'/></iq>");
        let mut found = vec![];
        listen_for(&romeo, |heard| {
            found.extend(number(heard));
            heard.attr("id") == Some("q")
        });
        assert_eq!(found, Vec::from_iter(0..71));
    }

    fn missed_messages_outlive_their_room(stage: &mut Stage) {
        let (juliet, romeo) = hall(stage);
        romeo.leaves();
        (0..60).for_each(|it| writes(&juliet, it));
        listen_for(&juliet, |heard| heard.attr("id") == Some("m59"));
        juliet.says(&format!(
            "<iq to='{HALL}' type='set' id='d'><query xmlns='http://jabber.org/protocol/muc#owner'><destroy/></query></iq>"
        ));
        listen_for(&juliet, |heard| heard.attr("id") == Some("d"));

        let romeo = stage.bind("romeo@montague.lit/street");
        romeo.says("<presence/>");
        gets(&romeo, 0..60);
    }
}
