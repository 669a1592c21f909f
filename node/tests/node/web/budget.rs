//! The budget of HTTP clients, and the protective headers.

use super::*;

#[test]
#[ignore = "slow: make test-all"]
fn pipelined_requests_with_all_kinds_of_bodies_are_answered_in_order() {
    let folder = tempfile::tempdir().unwrap();
    let (running, clear, _) = node(folder.path());
    let body = "<body xmlns='http://jabber.org/protocol/httpbind'\n\nsid='0'/>";
    let chunks: String = body.chars().map(|it| format!("1;a\r\n{it}\r\n")).collect();
    let requests = format!(
        "POST /http-bind HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n{chunks}0\r\n\r\n\
         POST /none HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\nab\
         GET /live HTTP/1.1\r\nHost: localhost\r\n\r\n"
    );
    let mut stream = dial(clear);
    stream.write_all(requests.as_bytes()).unwrap();
    let answers = until(&mut stream, "\r\nlive\n");
    assert_eq!(
        Vec::from_iter(answers.split("HTTP/1.1 ").skip(1).map(|it| &it[..3])),
        ["200", "404", "200"]
    );
    assert!(answers.contains("item-not-found"), "{answers}");
    running.stop().unwrap();
}

#[test]
#[ignore = "slow: make test-all"]
fn each_listener_limits_heads_and_sends_protective_headers() {
    let folder = tempfile::tempdir().unwrap();
    let (running, clear, encrypted) = node(folder.path());
    for address in [clear, running.addresses(Kind::Upload)[0]] {
        let answer = |bytes| {
            head(
                dial(address),
                "GET /",
                &format!("Host: localhost\r\nA: {}", "a".repeat(bytes)),
            )
        };
        assert!(answer(33_000).starts_with("HTTP/1.1 431"));
        let answer = answer(32_000);
        assert!(
            answer.contains("referrer-policy") && !answer.contains("strict-transport"),
            "{answer}"
        );
    }
    let page = head(
        encrypt(encrypted, b"\x08http/1.1"),
        "GET /",
        "Host: capulet.lit",
    );
    for text in [
        "strict-transport-security",
        "nosniff",
        "frame-ancestors 'none'",
        "opener-policy",
    ] {
        assert!(page.contains(text), "{text}: {page}");
    }
    running.stop().unwrap();
}

#[test]
#[ignore = "slow: make test-all"]
fn bosh_reads_a_large_body_only_after_the_login() {
    let folder = tempfile::tempdir().unwrap();
    let (running, clear, _) = node(folder.path());
    let spaces = " ".repeat(70_000);
    let opened = post(clear, "to='capulet.lit' rid='1' wait='1'>");
    let sid = opened
        .split_once("sid='")
        .and_then(|(_, rest)| rest.split_once('\''))
        .unwrap()
        .0;
    for attributes in [
        "to='capulet.lit' rid='1'".to_owned(),
        format!("sid='{sid}' rid='2'"),
    ] {
        let answer = until(
            &mut start_post(clear, &format!("{attributes}>{spaces}")),
            "\r\n",
        );
        assert!(answer.starts_with("HTTP/1.1 413"), "{answer}");
    }
    let mut client = BoshClient::login(clear);
    let message = format!(
        "><message xmlns='jabber:client' to='{}'><body>{spaces}end</body></message>",
        client.jid
    );
    client.exchange(&message, "end</body>");
    running.stop().unwrap();
}

#[test]
#[ignore = "slow: make test-all"]
fn bosh_does_not_parse_the_payload_of_an_unknown_session() {
    let folder = tempfile::tempdir().unwrap();
    let (running, clear, _) = node(folder.path());
    let malformed = format!("{}</b>", "<a/>".repeat(4_000));

    let unknown = post(clear, &format!("sid='unknown' rid='2'>{malformed}"));
    assert!(unknown.contains("item-not-found"), "{unknown}");

    let new = post(clear, &format!("to='capulet.lit' rid='1'>{malformed}"));
    assert!(new.contains("bad-request"), "{new}");
    running.stop().unwrap();
}

#[test]
#[ignore = "slow: make test-all"]
fn unfinished_bodies_of_one_address_hold_only_its_share_of_the_memory() {
    let folder = tempfile::tempdir().unwrap();
    let (running, clear, _) = node(folder.path());
    let request = format!(
        "POST /http-bind HTTP/1.1\r\nHost: localhost\r\nContent-Length: 320000\r\n\r\n\
         <body xmlns='http://jabber.org/protocol/httpbind' sid='{}'>{}",
        BoshClient::login(clear).sid,
        " ".repeat(300_000)
    );
    let (sender, statuses) = std::sync::mpsc::channel();
    for _ in 0..60 {
        let mut stream = dial(clear);
        let sender = sender.clone();
        stream.write_all(request.as_bytes()).unwrap();
        std::thread::spawn(move || {
            let mut status = [0; 12];
            stream.read_exact(&mut status).map(|()| sender.send(status))
        });
    }
    drop(sender);
    assert_eq!(&statuses.recv().unwrap(), b"HTTP/1.1 429");
    // Small requests still work.
    BoshClient::login(clear);
    running.stop().unwrap();
}
