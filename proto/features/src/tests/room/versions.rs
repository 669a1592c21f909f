//! XEP-0463.

use super::*;

fn enter(scene: &mut Scene, who: &str, nick: &str, since: &str) -> Vec<Stanza> {
    let mav = format!("<mav xmlns='{}'{since}/>", ns::MUC_AFFILIATIONS);
    scene.forget();
    scene.says(
        who,
        &format!(
            "<presence to='{{room}}/{nick}'><x xmlns='{}'>{mav}</x></presence>",
            ns::MUC
        ),
    );
    scene.unread.remove(who).unwrap_or_default()
}

/// The versions that a stanza names.
fn versions(stanza: &Stanza) -> Option<(Option<String>, String)> {
    let x = stanza.child("x", ns::MUC_USER)?;
    let mav = x.get_child("mav", ns::MUC_AFFILIATIONS)?;
    Some((
        mav.attr("since").map(ToOwned::to_owned),
        mav.attr("until")?.to_owned(),
    ))
}

#[test]
fn a_client_reads_the_lists_only_when_they_have_changed() {
    let mut scene = Scene::open(&[]);
    assert_eq!(
        scene.sets(
            CRONE,
            "<item affiliation='member' jid='hag66@shakespeare.lit'/>"
        ),
        "result q"
    );
    let heard = enter(&mut scene, CRONE, "first", "");
    assert_eq!(heard[0].kind.name(), "message", "before all presence");
    let lists = heard[0].child("x", ns::MUC_USER).unwrap();
    assert_eq!(
        lists
            .children()
            .filter(|child| child.name() == "item")
            .count(),
        2
    );
    let (since, version) = versions(&heard[0]).unwrap();
    assert_eq!(since, None);
    let own = heard
        .iter()
        .find(|stanza| stanza.kind.name() == "presence")
        .unwrap();
    assert_eq!(versions(own), Some((None, version.clone())));

    let heard = enter(&mut scene, CRONE, "first", &format!(" since='{version}'"));
    assert_eq!(heard[0].kind.name(), "presence", "nothing has changed");

    scene.forget();
    scene.says(CRONE, &format!("<iq to='{{room}}' id='a' type='set'><query xmlns='{}'><item affiliation='admin' jid='hag66@shakespeare.lit'/></query></iq>", ns::MUC_ADMIN));
    let news = scene.unread.remove(CRONE).unwrap();
    let (since, until) = news
        .iter()
        .find_map(versions)
        .expect("a word on the absent member");
    assert_eq!(since, Some(version));
    assert_eq!(
        versions(&enter(&mut scene, CRONE, "first", &format!(" since='{until}'"))[0]),
        Some((None, until))
    );
}

#[test]
fn occupants_without_permission_do_not_get_the_lists() {
    let mut scene = Scene::open(&[]);
    let heard = enter(&mut scene, HAG, "third", "");
    assert_eq!(brief(&heard[0]), "message error forbidden");
    assert!(heard.iter().all(|stanza| versions(stanza).is_none()));
    assert!(
        heard
            .iter()
            .any(|stanza| brief(stanza) == "+third none/participant 110")
    );
}
