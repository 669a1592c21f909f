//! Disabled accounts and suspended domains at two sites, with passwords and with
//! certificates (SASL EXTERNAL).

use muster_kit::client::Client;
use muster_kit::poll_until;
use muster_proto::ns;
use muster_tests::stage::{ListenerKind, Nodes, PASSWORD};
use serde_json::{Value, json};

const REASON: &str = "Unpaid invoice";

#[derive(Clone, Copy, Debug)]
enum Proof {
    Password(&'static str),
    Certificate,
}

/// One way in which a user logs in.
struct Login<'a> {
    site: &'a Nodes,
    user: &'static str,
    domain: &'static str,
    proof: Proof,
}

impl Login<'_> {
    fn account(&self) -> String {
        format!("{}@{}", self.user, self.domain)
    }

    /// Returns the client and the answer to its authentication.
    fn authenticate(&self) -> (Client, String) {
        let authority = self.site.authority();
        let (certificate, mechanism, response) = match self.proof {
            Proof::Password(password) => (None, "PLAIN", format!("\0{}\0{password}", self.user)),
            Proof::Certificate => (
                Some(authority.sign_client(&self.account())),
                "EXTERNAL",
                String::new(),
            ),
        };

        let mut client = Client::connect(self.site.address(0, ListenerKind::Direct));
        // The certificate of the nodes names only the domains of their configuration file.
        client.secure(&authority.connector(certificate.as_ref()), "capulet.lit");
        client.features(&format!("to='{}'", self.domain));
        let answer = client.sasl(mechanism, &response);
        (client, answer)
    }

    /// Logs in and binds a resource.
    fn enter(&self) -> Client {
        let (mut client, answer) = self.authenticate();
        assert!(
            answer.contains("<success"),
            "{} with {:?}: {answer}",
            self.account(),
            self.proof
        );

        client.features(&format!("to='{}'", self.domain));
        let bind = format!("<iq type='set' id='bind'><bind xmlns='{}'/></iq>", ns::BIND);
        client.ask(&bind, &["</jid>"]);
        client
    }
}

#[track_caller]
fn call(site: &Nodes, method: &str, path: &str, body: &Value) {
    let (status, answer) = site.api(method, path, body);
    assert!(status < 300, "{method} {path}: {status} {answer}");
}

/// Creates Juliet at Verona and Romeo at Mantua. Returns their logins at both sites.
fn add_users<'a>(verona: &'a Nodes, mantua: &'a Nodes, domain: &'static str) -> Vec<Login<'a>> {
    for (user, home) in [("juliet", "verona"), ("romeo", "mantua")] {
        let account =
            json!({ "jid": format!("{user}@{domain}"), "password": PASSWORD, "site": home });
        call(verona, "POST", "accounts", &account);
    }

    // A home accepts no certificate that a branch has seen, so Juliet cannot use hers at Mantua.
    let logins = [
        (verona, "juliet", Proof::Certificate),
        (mantua, "juliet", Proof::Password(PASSWORD)),
        (mantua, "romeo", Proof::Certificate),
        (verona, "romeo", Proof::Certificate),
        (verona, "romeo", Proof::Password(PASSWORD)),
    ];
    logins
        .map(|(site, user, proof)| Login {
            site,
            user,
            domain,
            proof,
        })
        .into()
}

/// Checks that `suspend` ends the sessions and refuses the logins with the reason. A wrong password
/// does not reveal the reason.
fn assert_suspends(logins: &[Login<'_>], suspend: impl FnOnce()) {
    let sessions = Vec::from_iter(logins.iter().map(Login::enter));
    suspend();

    for mut session in sessions {
        let end = session.until("</stream:error>");
        assert!(
            end.contains("<policy-violation") && end.contains(REASON),
            "{end}"
        );
    }
    for login in logins {
        let (_, answer) = login.authenticate();
        let is_explained = answer.contains("<account-disabled") && answer.contains(REASON);
        assert!(
            is_explained,
            "{} with {:?}: {answer}",
            login.account(),
            login.proof
        );

        let (_, answer) = Login {
            proof: Proof::Password("a guess"),
            ..*login
        }
        .authenticate();
        assert!(
            answer.contains("<failure") && !answer.contains(REASON),
            "{answer}"
        );
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn a_disabled_account_learns_the_reason_at_each_site_and_with_a_certificate() {
    let sites = Nodes::sites(&[1, 1], "");
    let verona = &**sites.site(0);
    let mantua = &**sites.site(1);
    let logins = add_users(verona, mantua, "capulet.lit");
    let change = |body: Value| {
        for user in ["juliet", "romeo"] {
            call(
                verona,
                "PATCH",
                &format!("accounts/{user}@capulet.lit"),
                &body,
            );
        }
    };

    assert_suspends(&logins, || {
        change(json!({ "enabled": false, "reason": REASON }))
    });

    change(json!({ "enabled": true }));
    for login in &logins {
        login.enter();
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn the_users_of_a_suspended_domain_learn_the_reason_at_each_site_and_with_a_certificate() {
    let sites = Nodes::sites(&[1, 1], "");
    let verona = &**sites.site(0);
    let mantua = &**sites.site(1);
    call(
        verona,
        "POST",
        "domains",
        &json!({ "name": "friars.example" }),
    );
    let logins = add_users(verona, mantua, "friars.example");
    let act = |action: &str| {
        call(
            verona,
            "POST",
            &format!("domains/friars.example/{action}"),
            &Value::Null,
        )
    };

    assert_suspends(&logins, || act("suspend?reason=Unpaid%20invoice"));

    act("resume");
    let copy = || mantua.api("GET", "domains/friars.example", &Value::Null).1;
    poll_until(
        "the branch knows that the domain is active",
        copy,
        |domain| domain["state"] == "active",
    );
    for login in &logins {
        login.enter();
    }
}
