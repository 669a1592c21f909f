//! Messages for a disconnected phone, and its resumption (XEP-0198).

use anyhow::{Context, ensure};
use muster_testbed::client::{BlockingClient, attribute};

use crate::wide::Feature;
use crate::wide::api::repeat;
use crate::wide::bench::Bench;
use crate::wide::data::{PASSWORD, User, chat};
use crate::wide::server::Kind;

const NAMESPACE: &str = "xmlns='urn:xmpp:sm:3'";

pub(super) const FEATURES: &[Feature] = &[Feature {
    name: "resumption",
    size: 90,
    unit: "waiting messages",
    runs_on: Kind::is_muster,
    run: resumption,
}];

fn resumption(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let [owner, sender] = ["owner", "sender"].map(|role| bench.address(role));
    bench.seed([&owner, &sender].map(User::new))?;
    let mut sender = bench.log_in(&sender)?;

    let mut phone = BlockingClient::log_in(bench.server.plain[0], &owner, PASSWORD)?;
    phone.send(&format!("<enable {NAMESPACE} resume='true'/>"))?;
    let enabled = phone.expect(|element| element.starts_with("<enabled"))?;
    let id = attribute(enabled.as_bytes(), "id").context("the session cannot be resumed")?;
    let to = phone.address.clone();
    phone.abort();

    // Each resumption is at the next node, and receives the messages that it has not counted.
    let mut nodes = bench.server.plain.iter().cycle().skip(1);
    let mut resume = |handled: usize| {
        let node = nodes.next().context("there is no node")?;
        let mut phone = BlockingClient::authenticate(*node, &owner, PASSWORD)?;
        phone.send(&format!(
            "<resume {NAMESPACE} previd='{id}' h='{handled}'/>"
        ))?;
        let answer = phone.expect(|element| !element.starts_with("<stream:features"))?;
        ensure!(answer.starts_with("<resumed"), "{answer}");

        for number in handled..size {
            phone.expect(|element| element.contains(&format!("word{number}<")))?;
        }
        phone.send(&format!("<a {NAMESPACE} h='{size}'/><r {NAMESPACE}/>"))?;
        phone.expect(|element| element.starts_with("<a "))?;
        phone.abort();
        Ok(())
    };

    bench.time("send to the disconnected phone", || {
        (0..size).try_for_each(|number| sender.send(&chat(&to, number)))?;
        sender.ping()
    });
    bench.time("resume and receive", || resume(0));
    bench.time("50 further resumptions", || repeat(50, || resume(size)));
    Ok(())
}
