use proptest::prelude::*;

use super::*;

#[track_caller]
fn kept(text: &str) {
    assert_eq!(
        Jid::new(text).map(|jid| jid.to_string()).as_deref(),
        Ok(text)
    );
    assert_eq!(Jid::new(text).unwrap().check_strict(), Ok(()));
}

#[track_caller]
fn mapped(text: &str, to: &str) {
    assert_eq!(Jid::new(text).map(|jid| jid.to_string()).as_deref(), Ok(to));
    kept(to);
}

#[track_caller]
fn refused(text: &str, why: Error) {
    assert_eq!(
        Jid::new(text).and_then(|jid| jid.check_strict()),
        Err(why),
        "{text:?}"
    );
}

const fn bad(kind: JidPart, c: char) -> Error {
    Error::Character(kind, c)
}

#[test]
fn the_examples_of_the_specification_hold() {
    // RFC 7622 §3.5, table 1.
    for text in [
        "juliet@example.com",
        "juliet@example.com/foo",
        "juliet@example.com/foo bar",
        "juliet@example.com/foo@bar",
        "foo\\20bar@example.com",
        "fussball@example.com",
        "fußball@example.com",
        "π@example.com",
        "σ@example.com",
        "ς@example.com",
        "king@example.com/♚",
        "example.com",
        "example.com/foobar",
        "a.example.com/b@example.net",
    ] {
        kept(text);
    }
    mapped("Σ@example.com", "σ@example.com");
    // Table 2.
    refused("\"juliet\"@example.com", bad(JidPart::Local, '"'));
    refused("foo bar@example.com", bad(JidPart::Local, ' '));
    kept("juliet@example.com/ foo"); // Erratum 4560.
    refused("@example.com/", Error::Empty(JidPart::Local));
    refused("henryⅣ@example.com", bad(JidPart::Local, 'ⅳ'));
    refused("♚@example.com", bad(JidPart::Local, '♚'));
    refused("juliet@", Error::Empty(JidPart::Domain));
    refused("/foobar", Error::Empty(JidPart::Domain));
}

#[test]
fn resources_and_nicknames_are_kept_as_people_write_them() {
    for resource in [
        "🐎",
        "mia🔫",
        "דוד 1",
        "ﬁsh",
        "Henry Ⅳ",
        "x²",
        "Jürgen",
        "سـلام",
        // A selector, a joiner, skin tones, flags of both kinds, a keycap.
        "I ❤️ U",
        "👩🏽‍💻",
        "🇩🇪 🏴󠁧󠁢󠁳󠁣󠁴󠁿",
        "1️⃣",
        // Joiners in Persian, also where they change nothing, and in Sinhala; a variant
        // of a Japanese name.
        "علی‌رضا",
        "محمد‌رضا",
        "ශ්‍රී",
        "葛\u{E0100}城",
        // Reserved for emoji that Unicode will add.
        "\u{1FAFF}\u{1F8FF}",
    ] {
        kept(&format!("room@chat.example/{resource}"));
    }
    mapped("a@b/e\u{301}", "a@b/é");
    mapped("a@b/one\u{A0}two\u{3000}three", "a@b/one two three");
    mapped("a@b/\u{2068}Mia\u{2069}\u{FEFF}\u{200B}\u{AD}", "a@b/Mia");
    refused("a@b/\u{7}", bad(JidPart::Resource, '\u{7}'));
    refused("a@b/\u{E000}", bad(JidPart::Resource, '\u{E000}'));
    mapped("a@b/\u{A0}x", "a@b/ x");
    refused("a@b/\u{3164}", Error::Empty(JidPart::Resource));
    refused(
        &format!("a@b/{}", "é".repeat(512)),
        Error::Long(JidPart::Resource),
    );
}

#[test]
fn names_of_accounts_have_one_form() {
    for name in ["علی123", "דוד", "иван", "paral·lel", "佐々木"] {
        kept(&format!("{name}@example.com"));
    }
    mapped("Juliet@example.com", "juliet@example.com");
    mapped("ＪÜＬＩＥＴ@example.com", "jüliet@example.com");
    mapped("ｶﾞ@example.com", "ガ@example.com");
    mapped("e\u{301}\u{212A}@example.com", "ék@example.com");
    mapped("علی‌رضا@example.com", "علیرضا@example.com");
    mapped(
        "jul\u{200B}i\u{202E}et\u{FE0F}@example.com",
        "juliet@example.com",
    );
    refused("\u{200B}@example.com", Error::Empty(JidPart::Local));
    refused("x²@example.com", bad(JidPart::Local, '²'));
    refused("ﬁsh@example.com", bad(JidPart::Local, 'ﬁ'));
    refused("a·b@example.com", bad(JidPart::Local, '·'));
    refused("٣۳@example.com", bad(JidPart::Local, '٣'));
    refused("aliعلی@example.com", Error::Direction);
    refused("12علی@example.com", Error::Direction);
}

#[test]
fn foreign_addresses_are_read_everywhere_and_never_issued() {
    for text in [
        "#☃%irc@b",
        "🎉@b",
        "x²@b",
        "#שלום%irc@b",
        "a@b/\u{F8FF}",
        "a@b/\u{6DD}",
        "a@b/\u{3164}",
    ] {
        let jid = Jid::new(text).unwrap();
        assert_eq!(untrusted(|| Jid::stored(text)).as_ref(), Ok(&jid));
        assert!(jid.check_strict().is_err(), "{text:?}");
    }
    assert_eq!(Jid::new("Snow☃@b").unwrap().as_str(), "snow☃@b");
    assert!(BareJid::of("☃", "b").is_err() && BareJid::strict("☃@b").is_err());
    for text in [
        "☃ a@b",
        "☃＠a@b",
        "☃＇@b",
        "\u{FFFF}@b",
        "\u{85}@b",
        "a@b/\u{2028}",
        "a@b/\u{378}",
    ] {
        assert!(Jid::new(text).is_err(), "{text:?}");
    }
}

#[test]
fn domains_have_one_form() {
    for domain in [
        "localhost",
        "my_host",
        "127.0.0.1",
        "[::1]",
        "bücher.example",
        "faß.example",
    ] {
        kept(domain);
    }
    let room = "room@conference.localhost/juliet";
    for text in [
        "room@conference.localhost./juliet",
        "Room@Conference.LocalHost/juliet",
        "room@conference。localhost｡/juliet",
        "room@ｃonference．localhost/juliet",
    ] {
        mapped(text, room);
    }
    mapped("xn--bcher-kva.example", "bücher.example");
    mapped("XN--BCHER-KVA.example.", "bücher.example");
    mapped("BÜCHER.example", "bücher.example");
    mapped("bu\u{308}cher.example", "bücher.example");
    mapped("a@[2001:DB8:0::1]", "a@[2001:db8::1]");
    for text in [
        "a..b",
        "localhost..",
        "-a",
        "a-",
        "ab--c",
        "a b",
        "a@b@c",
        "[::1",
        "[zz]",
        "xn--a",
        "a!b",
        "bü!b",
        "é/",
    ] {
        assert!(Jid::new(text).is_err(), "{text:?}");
    }
    kept(&"a.".repeat(127)[..253]);
    refused(&"a.".repeat(128)[..255], Error::Domain);
    refused(&"é".repeat(64), Error::Domain);
}

#[test]
fn dns_knows_domains_in_ascii() {
    assert_eq!(dns_name("bücher.example"), "xn--bcher-kva.example");
    assert_eq!(dns_name("capulet.lit"), "capulet.lit");
    assert_eq!(dns_name("[::1]"), "[::1]");
}

#[test]
fn normalising_any_character_is_idempotent() {
    // The planes in which Unicode has assigned anything but private use.
    for c in ('\u{1}'..'\u{40000}').chain('\u{E0000}'..'\u{E1000}') {
        for text in [
            format!("a{c}@b"),
            format!("{c}@b"),
            format!("a@b/{c}"),
            format!("a@b/a{c}\u{301}"),
        ] {
            let Ok(jid) = Jid::new(&text) else { continue };
            assert_eq!(Jid::new(jid.as_str()).as_ref(), Ok(&jid), "{text:?}");
        }
    }
}

proptest! {
    #[test]
    fn a_prepared_address_stays_as_it_is(text in "(\\PC{0,8}@)?(\\PC{1,8}|[a-z.ü。-]{1,8})(/\\PC{0,8})?") {
        if let Ok(jid) = Jid::new(&text) {
            prop_assert_eq!(&Jid::new(jid.as_str()).unwrap(), &jid);
            prop_assert_eq!(&Jid::stored(jid.as_str()).unwrap(), &jid);
            if jid.check_strict().is_err() {
                return Ok(());
            }
            let parts = (jid.node().map(Part::as_str), jid.resource().map(Part::as_str));
            let bare = match parts.0 {
                Some(name) => BareJid::of(name, jid.domain().as_str()).unwrap(),
                None => jid.to_domain(),
            };
            prop_assert_eq!(&bare, &jid.to_bare());
            let again = match parts.1 {
                Some(resource) => bare.with_resource_str(resource).unwrap().into(),
                None => Jid::from(bare),
            };
            prop_assert_eq!(again, jid);
        }
    }
}

#[test]
fn nicknames_that_people_take_for_each_other_are_alike() {
    let is_alike =
        |one: &str, other: &str| nickname::Nickname::new(one) == nickname::Nickname::new(other);
    for other in [
        "juliet c",
        "JULIET  C",
        "ｊuliet C ",
        "jul\u{200D}iet\u{FE0F} c",
        "Juliet\u{A0}C",
    ] {
        assert!(is_alike("Juliet C", other), "{other:?}");
    }
    assert!(!is_alike("Juliet C", "Juliet D") && !is_alike("Juliet C", "JulietC"));
    for (one, other) in [
        ("ﬁsh", "FISH"),
        ("Henry Ⅳ", "henry iv"),
        ("x²", "X2"),
        ("ΝΊΚΟΣ", "Νίκος"),
        ("Straße", "STRASSE"),
    ] {
        assert!(is_alike(one, other), "{one}");
    }
    assert!(nickname::Nickname::new("\u{200D}\u{FE0F}").is_empty());
}

#[test]
fn stored_records_remain_readable() {
    let read = |text: &str| {
        serde_json::from_value::<Jid>(text.into())
            .map(|jid| jid.to_string())
            .ok()
    };
    // Former versions allowed symbols in names.
    assert_eq!(read("♥@example.com/x").as_deref(), Some("♥@example.com/x"));
    assert_eq!(read("@example.com"), None);
    assert!(serde_json::from_str::<BareJid>("\"a@b/c\"").is_err());
    assert!(serde_json::from_str::<FullJid>("\"a@b\"").is_err());
}

#[test]
fn errors_are_for_people() {
    let why = |text: &str| BareJid::strict(text).unwrap_err().to_string();
    assert_eq!(
        why("foo bar@example.com"),
        "the name before the @ cannot contain spaces"
    );
    assert_eq!(
        why("x²@example.com"),
        "the name before the @ cannot contain ²"
    );
    assert_eq!(
        why("a@b/\u{7}"),
        "the name after the / cannot contain the character U+0007"
    );
    assert_eq!(why("juliet@"), "the domain is empty");
}

#[test]
fn the_range_of_an_address_holds_its_resources_only() {
    let user = BareJid::new("juliet@example.com").unwrap();
    let all = [
        "juliet@example.com/a",
        "juliet@example.com/\u{10ffff}x",
        "juliet@example.com.au/a",
        "juliet2@example.com/a",
    ];
    let held = |text: &&&str| user.resources().contains(&Jid::stored(text).unwrap());
    assert_eq!(all.iter().filter(held).count(), 2);
}

#[test]
fn a_clone_shares_the_text() {
    let address = Jid::new("juliet@capulet.lit").unwrap();
    for copy in [address.clone(), address.to_bare().into()] {
        assert!(std::ptr::eq(address.as_str(), copy.as_str()));
    }
}
