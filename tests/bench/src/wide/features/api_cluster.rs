//! The API for the cluster: tokens, settings, invitations, domains, and the dashboard's requests.

use anyhow::ensure;
use serde_json::{Value, json};

use crate::wide::Feature;
use crate::wide::api::{Api, ensure_length, ensure_member, repeat, text};
use crate::wide::bench::Bench;
use crate::wide::data::User;
use crate::wide::server::Kind;

/// The requests with which the pages of the dashboard refresh themselves.
const DASHBOARD: [&str; 14] = [
    "/session",
    "/cluster",
    "/cluster/events",
    "/cluster/health",
    "/cluster/top",
    "/cluster/traffic",
    "/cluster/waiting",
    "/accounts",
    "/online",
    "/rooms",
    "/domains",
    "/servers",
    "/webhooks",
    "/backups",
];

pub(super) const FEATURES: &[Feature] = &[
    Feature {
        name: "api-settings",
        size: 20,
        unit: "changes of each kind",
        runs_on: Kind::is_muster,
        run: settings,
    },
    Feature {
        name: "api-domains",
        size: 10,
        unit: "domains",
        runs_on: Kind::is_muster,
        run: domains,
    },
    Feature {
        name: "dashboard",
        size: 300,
        unit: "accounts, a tenth online",
        runs_on: Kind::is_muster,
        run: dashboard,
    },
];

fn settings(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let host = bench.address("host");
    bench.seed([User::new(&host)])?;
    let api = Api::open(bench)?;
    let prefix = bench.name("token");
    let tokens: Vec<_> = (0..size).map(|it| format!("{prefix}{it}")).collect();

    bench.time("create tokens", || {
        tokens
            .iter()
            .try_for_each(|it| api.create_token(it).map(drop))
    });
    let ensure_tokens = |count: usize| {
        let list = api.get("/tokens")?.to_string();
        ensure!(list.matches(&prefix).count() == count, "wrong tokens");
        Ok(())
    };
    bench.time("list them 10 times", || repeat(10, || ensure_tokens(size)));
    bench.time("remove them", || {
        for name in &tokens {
            api.delete(&format!("/tokens/{name}"))?;
        }
        ensure_tokens(0)
    });

    let set = |value: Value| api.configure(json!({"limits.resources_max": value}));
    bench.time("change a setting", || {
        (0..size).try_for_each(|number| set((100 + number).into()))
    });
    bench.time("read settings and revisions 10 times", || {
        repeat(10, || {
            let revision = &api.get("/settings")?["revision"];
            let newest = &api.get("/settings/revisions")?["revisions"][0];
            ensure_member(newest, "number", revision.clone())
        })
    });
    set(Value::Null)?;

    bench.time("create invitations, and list them", || {
        let invitation = json!({"days": 1, "from": host});
        repeat(size, || {
            api.post("/invitations", invitation.clone()).map(drop)
        })?;
        api.list(&format!("/invitations?owner={host}"), "invitations", size)
    });
    bench.time("10 pages of the audit log", || {
        let path = format!("/audit?limit={}", size.min(20));
        repeat(10, || {
            ensure_length(&api.get(&path)?, "entries", size.min(20))
        })
    });
    bench.time("search the audit log", || {
        let page = api.get(&format!("/audit?search=DELETE+{prefix}0&limit=1"))?;
        ensure_length(&page, "entries", 1)
    });
    Ok(())
}

fn domains(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let api = Api::open(bench)?;
    let prefix = bench.name("tenant");
    let domains: Vec<_> = (0..size)
        .map(|it| format!("{prefix}{it}.localhost"))
        .collect();

    bench.time("add each", || {
        domains.iter().try_for_each(|it| api.add_domain(it))
    });
    bench.time("list all 10 times", || {
        let path = format!("/domains?prefix={prefix}");
        repeat(10, || api.list(&path, "domains", size))
    });
    bench.time("change and read each", || {
        domains.iter().try_for_each(|name| {
            let path = format!("/domains/{name}");
            api.patch(&path, json!({"title": "Verona"}))?;
            ensure_member(&api.get(&path)?, "title", "Verona")
        })
    });
    bench.time("read the usage 10 times", || {
        repeat(10, || {
            text(&api.get("/usage?limit=1000")?, "month").map(drop)
        })
    });
    bench.time("remove each", || api.remove_domains(&domains));
    Ok(())
}

fn dashboard(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    bench.seed(
        bench
            .addresses("offline", size - size / 10)
            .iter()
            .map(User::new),
    )?;
    let clients = bench.clients("online", size.div_ceil(10))?;
    let api = Api::open(bench)?;

    bench.time("each page 5 times", || {
        repeat(5, || {
            DASHBOARD
                .iter()
                .try_for_each(|path| api.get(path).map(drop))
        })
    });
    bench.time("list the online accounts", || {
        let path = format!("/online?prefix={}", bench.name("online"));
        api.list(&path, "accounts", clients.len())
    });
    bench.time("read the metrics 10 times", || {
        let url = format!("http://{}/metrics", bench.server.http[0]);
        let agent = bench.http();
        repeat(10, || {
            let metrics = agent.get(&url).call()?.body_mut().read_to_string()?;
            ensure!(metrics.contains("muster_"), "there is no metric");
            Ok(())
        })
    });
    bench.time("support bundle", || {
        let bundle = api.get("/cluster/support-bundle")?;
        ensure_length(&bundle, "nodes", bench.server.http.len())
    });
    Ok(())
}
