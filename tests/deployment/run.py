"""Starts the reference deployment (node/deploy) in namespaces, and breaks each part in turn while users chat, log in and change contacts.

Usage, as root: run.py MUSTER MUSTER_CHAOS DEBIAN OUT. DEBIAN is the result of ./debian. FAULTS=name,name selects faults and can repeat them.
UPGRADE_TO names the program of the upgrade.
The run fails if anything acknowledged is lost, or if the service does not return while the part is still broken.
OUT/availability.md lists the seconds of service that users have lost. docs/availability.md explains them.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

from machines import DOMAIN, SITE, USER_ADDRESS, Deployment, supervise_until
from probes import ACCOUNTS, INTERVAL, PASSWORD, Probes

# A message that takes longer to arrive, or to be acknowledged, counts as an outage for its whole delay.
DELAY_MAX = 1
# The service has returned when all probes of so many seconds have succeeded.
STABLE_SECONDS = 4
PATRONICTL = "patronictl -c /etc/patroni/config.yml"


def killed(service, find):
    def fault(site):
        find(site).kill(service)

    return fault


def lost(find):
    return lambda site: find(site).lose()


def cut(find, network):
    return lambda site: find(site).cut(network)


def cut_from_nodes(site):
    old = site.balancer()
    old.cut("private")
    supervise_until("only the other load balancer to be active", lambda: site.active_balancers() == [lb for lb in site.all("lb") if lb is not old])


def named(name):
    return lambda site: site.machines[name]


def primary(site):
    return site.database("leader")


def standby(site):
    return site.database("quorum_standby")


def upgrade(site):
    """Replaces the program of one node at a time, as docs/deployment.md says."""
    for node in site.all("core", "edge"):
        node.stop("muster")
        if program := os.environ.get("UPGRADE_TO"):
            (node.root / "bin/muster").unlink()
            shutil.copy(program, node.root / "bin/muster")
        node.start()
        supervise_until(f"{node.name} to be ready", lambda: site.is_ready(node))
        if node.role == "edge":
            uses = "curl -s --unix-socket /run/haproxy.sock telnet://haproxy <<E\nshow servers state edges\nE"
            supervise_until(f"HAProxy to use {node.name}", lambda: f"{node.address} 2 " in site.balancer().run(uses))


def switchover(site):
    old, new = primary(site), standby(site)
    old.run(f"{PATRONICTL} switchover --force --leader {old.name} --candidate {new.name}", "postgres", check=True)
    supervise_until("the new primary", lambda: site.has_database() and primary(site) is new)


# The name, the line in the report, and the action. The part stays broken until the service has returned.
FAULTS = [
    ("none", "no fault", lambda site: None),
    ("haproxy", "HAProxy of the active load balancer is killed", killed("haproxy", Deployment.balancer)),
    ("keepalived", "keepalived of the active load balancer is killed", killed("keepalived", Deployment.balancer)),
    ("lb-lost", "the active load balancer is lost", lost(Deployment.balancer)),
    ("lb-cut", "the active load balancer reaches no node", cut_from_nodes),
    ("lb-public-cut", "the active load balancer is cut from the public network", cut(Deployment.balancer, "public")),
    ("edge", "an edge node is killed", killed("muster", named("edge1"))),
    ("edge-lost", "an edge machine is lost", lost(named("edge2"))),
    ("core", "a core node is killed", killed("muster", named("core1"))),
    ("core-lost", "a core machine is lost", lost(named("core2"))),
    ("etcd", "the leader of etcd is killed", killed("etcd", Deployment.etcd_leader)),
    ("postgres", "the primary of PostgreSQL is killed", lambda site: primary(site).kill_processes("postgres")),
    ("patroni", "Patroni of the primary is killed, and systemd restarts it", lambda site: restart_patroni(primary(site))),
    ("standby-lost", "the machine of a standby is lost", lost(standby)),
    ("primary-lost", "the machine of the primary is lost", lost(primary)),
    ("primary-cut", "the machine of the primary is cut off, and returns", cut(primary, "private")),
    ("primary-paused", "the machine of the primary hangs, and continues", lambda site: primary(site).kill_processes(number=signal.SIGSTOP)),
    ("upgrade", "planned: rolling upgrade of all five nodes", upgrade),
    ("switchover", "planned: switchover of PostgreSQL", switchover),
    ("lb-stop", "planned: the active load balancer hands over", lambda site: site.balancer().stop("keepalived")),
]


def restart_patroni(machine):
    machine.kill("patroni")
    machine.start()


def wait_for_service(probes):
    moment = time.time()
    supervise_until("logins and changes", lambda: probes.have_succeeded_since(moment, STABLE_SECONDS), 300)


def inject(site, probes, name, action):
    """Breaks a part, waits for the service, and repairs the part. Returns the beginning and the end."""
    began = time.time()
    print(f"{time.strftime('%X')} {name}", flush=True)
    action(site)
    wait_for_service(probes)
    for machine in site.machines.values():
        machine.repair()
    site.wait_until_whole()
    wait_for_service(probes)
    errors = [probe.error for probe in probes.finished if probe.began >= began and not probe.change]
    print(f"    {len(errors)} probes failed or were late", *{error[:110] for error in errors if error}, sep="; ", flush=True)
    return began, time.time()


def check_addresses(site, probes):
    """A failed login through the load balancer must be logged with the address of the user."""

    def count():
        logs = "".join(log.read_text() for log in (site.out / "logs").glob("edge*"))
        return sum("login failed" in line and f"peer={USER_ADDRESS} " in line for line in logs.splitlines())

    before = count()
    try:
        probes.log_in("probe0", "wrong").close()
    except ConnectionError:
        pass
    supervise_until("the address of the user in the log", lambda: count() > before, 20)
    assert probes.get(DOMAIN, "/.well-known/host-meta").status == 200
    probes.check_uploads()


def check_wrong_files(site):
    """The script `install` refuses a wrong file, and leaves the present one in place."""
    for name, file in {"core1": "muster/muster.toml", "lb1": "haproxy/haproxy.cfg", "lb2": "keepalived/keepalived.conf"}.items():
        script = f"echo mistake >>/mnt/etc/{file} && ! /mnt/install && ! grep -qx mistake /etc/{file}"
        site.machines[name].run(script, check=True)


def chat_outages(out):
    """For each sender, the intervals in which a message waited for its delivery or its acknowledgement."""
    record = json.loads((out / "messages.json").read_text())
    seconds = lambda duration: duration["secs"] + duration["nanos"] / 1e9
    outages = {"arrived_at": {}, "acked_at": {}}
    for message in (message for message in record["messages"] if message["kind"] in ("Pair", "Room")):
        for event, senders in outages.items():
            intervals = senders.setdefault(message["from"], [])
            # A refused message has no arrival. Its sender has no service at least until the next message.
            start = seconds(record["began"]) + seconds(message["composed_at"])
            delay = seconds(message[event]) - seconds(message["composed_at"]) if message[event] else 2 * DELAY_MAX
            if delay > DELAY_MAX:
                if intervals and start <= intervals[-1][1]:
                    intervals[-1][1] = max(intervals[-1][1], start + delay)
                else:
                    intervals.append([start, start + delay])
    return outages


def report(out, periods, probes):
    outages = chat_outages(out)
    lines = ["| event | chat, mean | chat, worst user | acknowledgement, worst user | new login | change |", "|---|--:|--:|--:|--:|--:|"]
    for title, began, ended in periods:
        within = lambda intervals: sum(max(0, min(end, ended) - max(start, began)) for start, end in intervals)
        chat, acks = ([within(intervals) for intervals in senders.values()] for senders in outages.values())
        # A probe that was under way at the fault belongs to it.
        ours = [probe for probe in probes.finished if began - INTERVAL <= probe.began < ended - INTERVAL]
        failed = [INTERVAL * sum(not getattr(probe, step) for probe in ours) for step in ("login", "change")]
        figures = [sum(chat) / len(chat), max(chat), max(acks), *failed]
        lines.append(f"| {title} | {' | '.join(f'{figure:.1f}' for figure in figures)} |")
    text = "\n".join(["Seconds of service that users have lost:", "", *lines, ""])
    (out / "availability.md").write_text(text)
    (out / "probes.json").write_text(json.dumps({"periods": periods, "probes": [vars(probe) for probe in probes.finished]}))
    print(text)


def main(muster, chaos, debian, out):
    wanted = [name for name in os.environ.get("FAULTS", "").split(",") if name]
    if unknown := set(wanted) - {name for name, *_ in FAULTS}:
        sys.exit(f"no such fault: {', '.join(unknown)}. Use: {', '.join(name for name, *_ in FAULTS)}")
    site = Deployment(out, muster, debian)
    site.start()
    options = ["--nodes=2", "--seed=1", "--load=pairs,rooms,offline,rosters", "--factor=0.5", "--latency=10000", f"--out={out}"]
    command = [chaos, "attach", f"{SITE['PUBLIC_ADDRESS']}:5222", DOMAIN, *options]
    users = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)

    def reach(step):
        assert users.stdout.readline().strip() == step, f"muster-chaos has not reached the step {step}"

    reach("import")
    core = site.machines["core1"]
    accounts = (out / "accounts").read_text() + "".join(f"probe{number}@{DOMAIN} {PASSWORD}\n" for number in range(ACCOUNTS))
    (core.root / "files/accounts").write_text(accounts)
    core.run("muster user import /mnt/accounts --config /etc/muster/muster.toml", check=True)
    probes = Probes(site.certificates)
    supervise_until("the first login", lambda: probes.probe().change)
    check_addresses(site, probes)
    print(file=users.stdin)

    reach("faults")
    probes.start()
    wait_for_service(probes)
    faults = [fault for name in wanted for fault in FAULTS if fault[0] == name] or FAULTS
    periods = [(title, *inject(site, probes, name, action)) for name, title, action in faults]
    probes.stopped.set()
    print(file=users.stdin)

    # After a restart of all nodes, everything that the users read comes from PostgreSQL.
    reach("restart")
    for node in site.all("edge", "core"):
        node.kill("muster")
    for node in site.all("core", "edge"):
        node.start()
    site.wait_until_whole()
    supervise_until("a login after the restart", lambda: probes.probe().change)
    print(file=users.stdin)
    has_held = users.wait() == 0
    report(out, periods, probes)
    check_wrong_files(site)
    print("Wrong files are refused.")
    return has_held


if __name__ == "__main__":
    if sys.argv[-1] != "inside":
        # In new namespaces the run reaches no other machine, and all its processes end with it. The shell reaps orphans.
        namespaces = ["unshare", "--net", "--pid", "--mount", "--fork", "--kill-child", "--mount-proc"]
        os.execvp("unshare", [*namespaces, "sh", "-c", '"$@"; exit', "init", sys.executable, "-B", *sys.argv, "inside"])
    *paths, _ = (Path(argument).resolve() for argument in sys.argv[1:])
    for old in ("machines", "programs", "site", "logs"):
        shutil.rmtree(paths[3] / old, ignore_errors=True)
    sys.exit(0 if main(*paths) else 1)
