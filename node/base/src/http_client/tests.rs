//! The client against services whose answers are malformed, deep, large or endless.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc;

use futures_util::FutureExt;
use http1::Request;
use muster_mutation::{fuzz, within};
use muster_proto::federation::Rules;

use super::answer::HEAD_BYTES_MAX;
use super::*;

const LIMITS: Limits = Limits {
    time_max: Duration::from_secs(60),
    body_bytes_max: 64 * 1024,
    requests_max: 1,
};
const MEMORY_BYTES_MAX: usize = 2 << 20;
const OK: &str = "HTTP/1.1 200 OK\r\n";

/// Starts a service, and returns its URL.
fn serve(answer: impl Fn(&mut TcpStream) -> io::Result<()> + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut tcp in listener.incoming().flatten() {
            BufReader::new(&tcp)
                .lines()
                .map_while(Result::ok)
                .find(String::is_empty);
            let _ = answer(&mut tcp);
        }
    });
    url
}

/// The client of a service, without the proxies of the environment.
fn pooled(url: &str, limits: Limits) -> HttpClient {
    HttpClient::with_settings(url, Settings::new(limits))
}

#[test]
fn a_plain_local_request_reads_no_certificate_authority_and_keeps_the_limits() {
    let fetch = |answer: String| {
        let url = serve(move |tcp| write!(tcp, "{answer}"));
        let client = HttpClient::local(&url, None, LIMITS);
        let response = client.fetch(Request::get(&url), &[]);
        assert!(!client.pool.settings.tls.initialized());
        response.map(Response::into_body)
    };

    assert_eq!(fetch(format!("{OK}\r\nhello")).unwrap(), b"hello");
    let large = "a".repeat(LIMITS.body_bytes_max + 1);
    for answer in [
        format!("{OK}\r\n{large}"),
        format!("{OK}a: {large}\r\n\r\n"),
    ] {
        let error = fetch(answer).unwrap_err();
        assert!(error.to_string().contains("more than"), "{error}");
    }
    assert!(errors::is_closed(&fetch(String::new()).unwrap_err()));
}

/// It runs on this thread, whose memory [`within`] counts.
fn get(url: &str, limits: Limits) -> io::Result<Response<Vec<u8>>> {
    let call = pooled(url, limits).call(Request::get(url))?;
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime
        .enable_all()
        .build()?
        .block_on(call.fetch(Bytes::new()))
}

#[test]
fn a_large_or_deep_answer_is_refused() {
    for (answer, expected) in [
        (
            format!("a: {}\r\n\r\n", "a".repeat(HEAD_BYTES_MAX)),
            "more than 32768 bytes",
        ),
        (
            format!("a: {}\r\n\r\n", "a".repeat(2 * MEMORY_BYTES_MAX)),
            "head is too large",
        ),
        (
            format!("\r\n{}", "a".repeat(2 * MEMORY_BYTES_MAX)),
            "more than 65536 bytes",
        ),
        (format!("\r\n {}", "[".repeat(200)), "levels"),
        (format!("\r\n[{}0]", r#"{"":0},"#.repeat(9_000)), "memory"),
    ] {
        let url = serve(move |tcp| write!(tcp, "{OK}{answer}"));
        let error = within(MEMORY_BYTES_MAX, || get(&url, LIMITS))
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn an_endless_answer_without_content_fails() {
    let trailers = format!("{OK}transfer-encoding: chunked\r\n\r\n0\r\n");
    for (start, repeated) in [
        (String::new(), "HTTP/1.1 102 -\r\n\r\n"),
        (trailers, "a: b\r\n"),
    ] {
        let url = serve(move |tcp| {
            tcp.write_all(start.as_bytes())?;
            loop {
                tcp.write_all(repeated.as_bytes())?;
            }
        });
        let limits = Limits {
            time_max: Duration::from_millis(300),
            ..LIMITS
        };
        assert!(within(MEMORY_BYTES_MAX, || get(&url, limits)).is_err());
    }
}

#[test]
fn trailers_are_limited_and_streamed_content_is_not() {
    let read = |chunks: String| {
        let url =
            serve(move |tcp| write!(tcp, "{OK}transfer-encoding: chunked\r\n\r\n{chunks}\r\n"));
        let answer = pooled(&url, LIMITS).open(Request::get(&url), &[])?;
        io::copy(&mut answer.into_body(), &mut io::sink())
    };
    let error = read(format!("0\r\n{}", "a: b\r\n".repeat(300_000))).unwrap_err();
    assert!(error.to_string().contains("trailer"), "{error}");
    assert_eq!(
        read("1\r\na\r\n".repeat(300_000) + "0\r\na: b\r\n").unwrap(),
        300_000
    );
}

#[test]
fn another_host_needs_an_allowed_address_and_a_redirect_is_not_followed() {
    let url = serve(|tcp| {
        write!(
            tcp,
            "HTTP/1.1 302 -\r\nlocation: /next\r\nconnection: close\r\n\r\n"
        )
    });
    let client = HttpClient::new("https://127.0.0.1", None, LIMITS);
    let rules = Federation::default();
    assert!(client.fetch(Request::get(&url), &[]).is_err());
    let client = client.with_other_hosts(&rules);
    for host in [
        "127.0.0.1",
        "localhost",
        "2130706433",
        "0.0.0.0",
        "[::ffff:127.0.0.1]",
        "login.example@127.0.0.1",
    ] {
        let error = client
            .fetch(Request::get(url.replace("127.0.0.1", host)), &[])
            .unwrap_err();
        assert!(
            error.to_string().contains("private_networks"),
            "{host}: {error}"
        );
    }
    rules.replace(Rules {
        private_networks: vec!["127.0.0.0/8".parse().unwrap()],
        ..Rules::default()
    });
    assert_eq!(client.fetch(Request::get(&url), &[]).unwrap().status(), 302);
}

#[test]
fn large_bodies_are_streamed_and_a_password_in_the_url_is_sent_but_never_shown() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://u:secret@{}/secret", listener.local_addr().unwrap());
    let content = Vec::from_iter((0..3 * PART_BYTES + 1).map(|it| (it % 251) as u8));
    let bytes = content.len();
    let service = std::thread::spawn(move || {
        let (mut tcp, _) = listener.accept().unwrap();
        let mut reader = BufReader::new(&tcp);
        let lines = reader.by_ref().lines().map(Result::unwrap);
        let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
        let mut body = vec![0; bytes];
        reader.read_exact(&mut body).unwrap();

        write!(tcp, "{OK}connection: close\r\n\r\n").unwrap();
        tcp.write_all(&body).unwrap();
        tcp.shutdown(std::net::Shutdown::Both).unwrap();
        drop(listener.accept());
        head
    });

    let client = pooled(&url, LIMITS);
    let request = Request::put(&url).header("content-length", bytes);
    let mut answer = client.upload(request, &mut &content[..]).unwrap();
    let mut echo = vec![];
    answer.body_mut().read_to_end(&mut echo).unwrap();
    assert!(echo == content);

    let error = client.fetch(Request::get(&url), &[]).unwrap_err();
    assert!(
        is_temporary(&error) && !format!("{error:?}").contains("secret"),
        "{error:?}"
    );
    let head = service.join().unwrap();
    assert!(
        head.contains(&"authorization: Basic dTpzZWNyZXQ=".into()),
        "{head:?}"
    );
}

#[tokio::test]
async fn blocking_work_counts_until_it_ends_even_without_its_caller() {
    let client = HttpClient::new("http://a", None, LIMITS);
    let (finish, finished) = mpsc::channel::<()>();
    let work = client.spawn_blocking(move || Ok(finished.recv()));
    assert!(work.now_or_never().is_none());
    assert!(client.try_run(|_| Ok(())).is_err());
    drop(finish);
    client.spawn_blocking(|| Ok(())).await.unwrap();
}

#[test]
fn fuzz_answers_of_a_web_service() {
    let samples = [
        format!("{OK}content-length: 4\r\n\r\ntrue"),
        format!(
            "HTTP/1.1 100 -\r\n\r\n{OK}transfer-encoding: chunked\r\n\r\n2;a\r\n[]\r\n0\r\na: b\r\n\r\n"
        ),
        format!(
            "{OK}\r\n{}",
            r#"{"keys":[{"a":1},{"a":1},[[0]],"\"\u00e9"]}"#
        ),
        "HTTP/1.0 302 -\r\nlocation: /a\r\n\r\n".to_owned(),
    ];
    let (answers, next) = mpsc::channel::<Vec<u8>>();
    let url = serve(move |tcp| tcp.write_all(&next.recv().unwrap()));
    fuzz(&samples, MEMORY_BYTES_MAX, |_, answer| {
        answers.send(answer.to_vec()).unwrap();
        get(&url, LIMITS)
            .is_ok_and(|it| serde_json::from_slice::<serde_json::Value>(it.body()).is_ok())
    });
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_a_turn_does_not_shorten_the_time_of_a_request() {
    let client = HttpClient::new("http://a", None, LIMITS);
    let (finish, finished) = mpsc::channel::<()>();
    let busy = client.permits.try_acquire(ShareKey::default());
    let almost = LIMITS.time_max * 9 / 10;
    let mut request = Box::pin(client.spawn_blocking(move || Ok(finished.recv())));
    assert!(timeout(almost, &mut request).await.is_err());
    drop(busy);
    assert!(
        timeout(almost, &mut request).await.is_err(),
        "the request is still open"
    );
    assert_eq!(
        client
            .spawn_blocking(|| Ok(()))
            .await
            .unwrap_err()
            .to_string(),
        "too many requests wait"
    );
    drop(finish);
}

#[tokio::test]
async fn waiting_networks_take_turns() {
    let url = serve(|tcp| write!(tcp, "{OK}\r\n"));
    let client = pooled(&url, LIMITS);
    let busy = client.permits.try_acquire(ShareKey::default());

    let mut requests = [1_u8, 1, 2].map(|network| {
        let share =
            ShareKey::of_network("capulet.lit", std::net::IpAddr::from([10, 0, network, 1]));
        Box::pin(client.exchange_for(share, Request::get(&url), vec![]))
    });
    assert!(
        requests
            .iter_mut()
            .all(|request| request.now_or_never().is_none())
    );

    // The second request is not polled again, so it would keep the only permit.
    drop(busy);
    (&mut requests[0]).await.unwrap();
    (&mut requests[2]).await.unwrap();
}
