#!/usr/bin/env python3
"""The alert rules and the Grafana dashboard, against a real Prometheus that scrapes the three nodes of one site.

Usage: monitoring.py MUSTER DIR   (the binary, and a directory that is deleted first; PORT= moves the ports)
"""
import json
import math
import os
import re
import shutil
import signal
import subprocess
import sys
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

from kit import HTTP, until

ROOT = Path(__file__).resolve().parents[2]
FILES = ROOT / "node/monitoring"
MUSTER, DIR = Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve()
PORT = int(os.environ.get("PORT", 17222))
NODES = [f"127.0.0.1:{PORT + 58 + 10 * number}" for number in range(3)]
PROMETHEUS = f"127.0.0.1:{PORT + 8}"
# The values that Grafana puts into a query.
VARIABLES = {"$job": "muster", "$instance": ".*", "$__rate_interval": "1m"}
# Only nodes that get their certificates by ACME, or that have a directory or a standby, have these gauges.
OPTIONAL = {"muster_certificate_renewal_failures", "muster_directory_server_up", "muster_site_standby_lag_seconds"}


def expect_none(what, missing):
    """Waits until `missing` returns nothing."""
    def is_complete():
        if left := missing():
            raise RuntimeError(left)
        return True

    until(what, is_complete, 180, 1)
    print(what)


def get(url):
    with HTTP.open(url, timeout=30) as answer:
        return answer.read()


def api(path, **parameters):
    return json.loads(get(f"http://{PROMETHEUS}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"))["data"]


def query(expression):
    """The values of an expression that are numbers."""
    for name, value in VARIABLES.items():
        expression = expression.replace(name, value)
    try:
        values = [float(series["value"][1]) for series in api("query", query=expression)["result"]]
    except urllib.error.HTTPError as error:
        if error.code == 503:
            raise
        sys.exit(f"{expression}: {error.read().decode()}")
    return [value for value in values if math.isfinite(value)]


def check_files():
    rules, tests = (FILES / "alerts.yml").read_text(), (FILES / "alerts.test.yml").read_text()
    subprocess.run(["promtool", "check", "rules", FILES / "alerts.yml"], check=True)
    subprocess.run(["promtool", "test", "rules", FILES / "alerts.test.yml"], check=True)
    for name in re.findall(r"- alert: (\w+)", rules):
        cases = re.findall(rf'alertname="{name}", alertstate="firing"}}\)\',\s+exp_samples: \[(.)', tests)
        assert {"]", "{"} <= set(cases), f"{name} needs a test in which it fires, and one in which it does not"
        assert f"`{name}`" in (ROOT / "docs/monitoring.md").read_text(), f"docs/monitoring.md lacks {name}"


def start_prometheus():
    job = {"job_name": "muster", "static_configs": [{"targets": NODES}]}
    intervals = {"scrape_interval": "2s", "evaluation_interval": "2s"}
    config = {"global": intervals, "rule_files": [str(FILES / "alerts.yml")], "scrape_configs": [job]}
    (DIR / "prometheus.yml").write_text(json.dumps(config))
    options = [f"--config.file={DIR}/prometheus.yml", f"--storage.tsdb.path={DIR}/tsdb", f"--web.listen-address={PROMETHEUS}"]
    return subprocess.Popen(["prometheus", *options], stderr=(DIR / "prometheus.log").open("w"))


def check_dashboard():
    dashboard = json.loads((FILES / "grafana.json").read_text())
    queries = [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", [])]
    queries = [one for one in queries if not any(name in one for name in OPTIONAL)]
    # Latencies exist only for requests that the store has served.
    add = [MUSTER, "user", "add", "nurse@localhost", "--config", DIR / "cluster/site-0/node-0/muster.toml"]
    subprocess.run(add, input=b"correct horse battery\n", check=True)
    expect_none(f"all {len(queries)} queries of the dashboard return data", lambda: [one for one in queries if not query(one)])
    for variable in dashboard["templating"]["list"][1:]:
        selector, label = re.fullmatch(r"label_values\((.*), (\w+)\)", variable["query"]).groups()
        assert query(f'count by ({label}) ({selector}) and on ({label}) {{{label}!=""}}'), variable["name"]


def change_link(action):
    token = (DIR / "cluster/site-0/node-0/data/admin-token").read_text().strip()
    url = f"http://{NODES[0]}/api/v1/network/site-0/site-1/{action}"
    get(urllib.request.Request(url, method="POST", headers={"Authorization": f"Bearer {token}"}))


def check_alerts():
    rules = lambda: [rule for group in api("rules")["groups"] for rule in group["rules"]]
    expect_none("Prometheus evaluates all rules", lambda: [rule for rule in rules() if rule["health"] != "ok"])
    selectors = set()
    for rule in rules():
        assert rule["annotations"].keys() == {"summary", "description"} and rule["labels"]["severity"], rule
        selectors.update(re.findall(r"\b(?:muster_|process_|up\b)\w*(?:{[^}]*})?", rule["query"]))
    expect_none(f"all {len(selectors)} selectors of the rules match series", lambda: [one for one in selectors - OPTIONAL if not query(one)])
    # A busy test machine stalls processes and slows the store.
    active = lambda: {alert["labels"]["alertname"] for alert in api("alerts")["alerts"]} - {"MusterNodeStalled", "MusterStoreSlow"}
    expect_none("a healthy cluster has no alert, not even a pending one", active)
    change_link("cut")
    expect_none("a cut makes MusterSiteLinkDown pending, and no other alert", lambda: active() ^ {"MusterSiteLinkDown"})
    change_link("heal")
    expect_none("the alert ends with the cut", active)
    os.kill(int((DIR / "cluster/site-0/node-2/pid").read_text()), signal.SIGKILL)
    expect_none("the death of a node makes its two alerts pending, and no other", lambda: active() ^ {"MusterNodeDown", "MusterMemberDown"})
    fired = lambda: [alert["annotations"]["summary"] for alert in api("alerts")["alerts"] if alert["state"] == "firing"]
    expect_none("MusterNodeDown fires and names the node", lambda: f"The node {NODES[2]} does not answer." not in fired())


check_files()
shutil.rmtree(DIR, ignore_errors=True)
DIR.mkdir(parents=True)
prometheus = start_prometheus()
try:
    subprocess.run([MUSTER, "up", "--sites", "2", "--nodes", "3", "--dir", DIR / "cluster", "--port", str(PORT), "--detach"], check=True, stdout=subprocess.DEVNULL)
    for node in NODES:
        subprocess.run(["promtool", "check", "metrics"], input=get(f"http://{node}/metrics"), check=True)
    print("promtool accepts the metrics of all nodes")
    expect_none("Prometheus scrapes three ready nodes", lambda: query("muster_ready") != [1, 1, 1])
    check_dashboard()
    check_alerts()
finally:
    prometheus.terminate()
    subprocess.run([MUSTER, "down", "--dir", DIR / "cluster"], stdout=subprocess.DEVNULL)
    prometheus.wait()
