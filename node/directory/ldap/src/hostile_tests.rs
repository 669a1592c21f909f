//! The client against servers whose answers are malformed, deep, large or endless.

use futures_util::FutureExt;
use muster_mutation::{fuzz, within};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::ber::{
    self, Content, ENUMERATED, INTEGER, SEQUENCE, SET, STRING, constructed, element, integer,
};
use crate::connection::{Page, Search};
use crate::group::Range;
use crate::message::{
    LOGIN_BYTES_MAX, Request, SEARCH_DONE, SEARCH_ENTRY, SEARCH_REFERENCE, paging_controls,
};
use crate::reader::PAGES_MAX;
use crate::{Directory, Error, Group, Settings, User, UserQuery};

fn message(id: u16, content: Vec<u8>) -> Vec<u8> {
    constructed(SEQUENCE, &[integer(id), content])
}

/// An entry whose attributes have each value `count` times.
fn entry(dn: &str, attributes: &[(&str, &str)], count: usize) -> Vec<u8> {
    let attribute = |(name, value): &(&str, &str)| {
        constructed(
            SEQUENCE,
            &[
                element(STRING, name),
                element(SET, element(STRING, value).repeat(count)),
            ],
        )
    };
    let attributes = constructed(SEQUENCE, &Vec::from_iter(attributes.iter().map(attribute)));
    constructed(SEARCH_ENTRY, &[element(STRING, dn), attributes])
}

fn done(id: u16, controls: Vec<u8>) -> Vec<u8> {
    let result = constructed(
        SEARCH_DONE,
        &[element(ENUMERATED, [0]), element(STRING, "").repeat(2)],
    );
    message(id, [result, controls].concat())
}

/// 20,000 sequences inside each other.
fn nested() -> Vec<u8> {
    (0..20_000_u32)
        .rev()
        .flat_map(|level| [&[SEQUENCE, 0x84][..], &(6 * level).to_be_bytes()].concat())
        .collect()
}

fn read(mut answer: &[u8]) -> Result<Page, Error> {
    let request = Request::search(&Search::entry("dc=a", vec![]), None)?;
    Ok(request
        .read_answer(1, &mut answer)
        .now_or_never()
        .unwrap()?
        .1)
}

/// A directory whose server answers each request of one connection.
async fn directory(plaintext: bool, answer: fn(u16) -> Vec<u8>) -> Directory {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let urls = vec![format!("ldap://{}", listener.local_addr().unwrap())];
    tokio::spawn(async move {
        let (mut tcp, _) = listener.accept().await.unwrap();
        while let Ok(Some(length)) = ber::read_header(&mut tcp).await {
            let mut request = vec![0; length];
            tcp.read_exact(&mut request).await.unwrap();
            let id = Content(&request).take(INTEGER).unwrap().number().unwrap();
            let _ = tcp.write_all(&answer(id as u16)).await;
        }
    });
    let settings = Settings {
        urls,
        base: "dc=a".into(),
        plaintext,
        timeout_seconds: 20,
        ..Settings::default()
    };
    Directory::new("example.org", &settings).unwrap()
}

#[tokio::test]
async fn a_nested_answer_to_starttls_fails_only_the_directory() {
    let (_, result) = directory(false, |_| nested()).await.probe().await.remove(0);
    assert!(matches!(result, Err(Error::Tls(why)) if why.contains("not valid LDAP")));
}

#[test]
fn nesting_in_an_entry_or_a_control_is_malformed() {
    let page =
        read(&[message(1, element(SEARCH_ENTRY, nested())), done(1, vec![])].concat()).unwrap();
    assert_eq!(page.entries[0].dn, "");
    let control = constructed(
        SEQUENCE,
        &[
            element(STRING, "1.2.840.113556.1.4.319"),
            element(STRING, nested()),
        ],
    );
    assert!(matches!(
        read(&done(1, element(0xa0, control))),
        Err(Error::Connection(_))
    ));
}

#[test]
fn a_large_answer_is_refused_before_it_takes_memory() {
    for answer in [
        b"\x30\x84\x7f\xff\xff\xff".to_vec(),
        b"\x30\x83\x10\x00\x00".to_vec(),
        message(1, entry("cn=a", &[("uid", "")], 50_000)),
        message(1, element(SEARCH_REFERENCE, "")).repeat(10_000),
    ] {
        assert!(matches!(
            within(2 * LOGIN_BYTES_MAX, || read(&answer)),
            Err(Error::Limit(_, "bytes"))
        ));
    }
}

#[tokio::test]
async fn an_endless_listing_fails() {
    fn empty(id: u16) -> Vec<u8> {
        done(id, paging_controls((0, b"more")))
    }
    fn full(id: u16) -> Vec<u8> {
        [
            message(id, entry(&"a".repeat(4_000), &[], 0)).repeat(500),
            empty(id),
        ]
        .concat()
    }
    let error_of = async |answer: fn(u16) -> Vec<u8>| {
        let mut reader = directory(true, answer).await.reader().await.unwrap();
        let mut users = reader.users(UserQuery::default());
        while let Ok(Some(_)) = users.next_page().await {}
        users.next_page().await.err()
    };
    assert_eq!(
        error_of(empty).await,
        Some(Error::Limit(PAGES_MAX, "pages"))
    );
    assert_eq!(error_of(full).await, Some(Error::Limit(256 << 20, "bytes")));
}

#[test]
fn fuzz_answers_of_a_directory() {
    let attributes = [
        ("entryUUID", "1"),
        ("uid", "romeo"),
        ("cn", "Roméo"),
        ("modifyTimestamp", "20260101120000Z"),
        ("accountExpires", "130000000000000000"),
        ("uniqueMember", r"cn=a\2c b+sn=c#'01'B"),
        ("member;range=0-1", "cn=b"),
    ];
    let reference = message(1, element(SEARCH_REFERENCE, element(STRING, "ldap://a")));
    let samples = [message(1, entry("uid=romeo", &attributes, 1)), reference]
        .map(|first| [first, done(1, paging_controls((0, b"more")))].concat());
    let settings = Settings::default().completed();
    fuzz(&samples, 4 * LOGIN_BYTES_MAX, |_, answer| {
        let Ok(page) = read(answer) else { return false };
        for entry in &page.entries {
            let _ = (
                User::read(entry, &settings, true),
                Group::read(entry, &settings),
                Range::read(entry, 0),
            );
        }
        true
    });
}
