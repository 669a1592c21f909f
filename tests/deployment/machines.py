"""Machines as network and mount namespaces, and the reference deployment on them.

Each machine has its own copy of a Debian root, and runs the `install` script of node/deploy. No systemd runs there:
this file starts the programs with the command lines of their units.
"""

import json
import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

from kit import until

DEPLOY = Path(__file__).resolve().parents[2] / "node/deploy"
SITE = dict(re.findall(r"^(\w+)=(.*)$", (DEPLOY / "site.env").read_text(), re.M))
DOMAIN = SITE["DOMAIN"]
HOSTS = [DOMAIN, f"upload.{DOMAIN}"]
# Nothing answers there. The nodes only sign its URLs.
BUCKET = "https://bucket.example.net"
# The address of all users. It is in the public network, so they reach nothing but the load balancers.
USER_ADDRESS = "203.0.113.200"
ROLES = {
    "lb": (2, ["haproxy", "keepalived"]),
    "db": (3, ["etcd", "patroni"]),
    "core": (3, ["muster"]),
    "edge": (2, ["muster"]),
}
# The user and the command line of the units that packages bring.
PACKAGED = {
    "haproxy": ("root", "exec haproxy -W -db -f /etc/haproxy/haproxy.cfg"),
    "keepalived": ("root", "exec keepalived --dont-fork --log-console"),
    "etcd": ("etcd", "exec etcd"),
    "patroni": ("postgres", "exec patroni /etc/patroni/config.yml"),
    "muster": ("muster", "exec muster serve --config /etc/muster/muster.toml"),
}
BOOT = """
mount -t overlay overlay -o lowerdir=$1,upperdir=$0/changes,workdir=$0/work $0/root
cd $0/root
mount --bind $0/bin usr/local/bin; mount --bind $0/files mnt; mount --rbind /dev dev; mount -t proc proc proc
mount -t tmpfs tmpfs run; mount -t tmpfs tmpfs dev/shm
ip link set lo up
exec chroot . sh -ec '
    echo 127.0.0.1 localhost >/etc/hosts; useradd --system muster
    install -d -o muster /var/lib/muster; install -d -o postgres /run/postgresql
    echo booted; exec sleep infinity'
"""
ENVIRONMENT = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LANG": "C.UTF-8"}


def shell(command):
    return subprocess.run(command, shell=True, check=True, stdout=subprocess.PIPE, text=True).stdout


def supervise_until(what, condition, seconds=180):
    """Waits for a condition and returns its value. No program may end by itself meanwhile."""
    def supervise():
        for machine in Machine.booted:
            for service, process in machine.running.items():
                assert process.poll() is None, f"{service} on {machine.name} has ended by itself: see {machine.logs}"

    return until(what, lambda: condition() or supervise(), seconds, 0.5)


class Machine:
    booted = []

    def __init__(self, name, out, programs, debian):
        self.name, self.role, self.address = name, name[:-1], SITE[name.upper()]
        self.root, self.logs, self.running = out / "machines" / name, out / "logs", {}
        self.services = ROLES[self.role][1]
        for directory in ("root", "changes", "work", "bin"):
            (self.root / directory).mkdir(parents=True)
        shutil.copytree(out / "site" / name, self.root / "files")
        for program in programs.iterdir():
            os.link(program, self.root / "bin" / program.name)
        boot = ["unshare", "--net", "--mount", "sh", "-ec", BOOT, self.root, debian]
        self.init = subprocess.Popen(boot, stdout=subprocess.PIPE, env=ENVIRONMENT)
        assert self.init.stdout.readline() == b"booted\n", f"{name} has not booted"
        self.networks = {"private": ("eth0", self.address)}
        if self.role == "lb":
            self.networks["public"] = SITE["PUBLIC_INTERFACE"], f"203.0.113.{name[-1]}"
        for network, (interface, address) in self.networks.items():
            shell(f"ip link add {name}-{network} type veth peer name {interface} netns {self.init.pid}")
            self.run(f"ip address add {address}/24 dev {interface} && ip link set {interface} up", check=True)
        self.connect()
        self.booted.append(self)

    def connect(self):
        for network in self.networks:
            shell(f"ip link set {self.name}-{network} master {network} up")

    def cut(self, network):
        """The network drops all packets of this machine. Its link stays up, and its programs keep running."""
        shell(f"ip link set {self.name}-{network} nomaster")

    def install(self):
        self.run("/mnt/install", check=True)
        self.start()

    def enter(self, user):
        as_user = ["setpriv", "--reuid", user, "--regid", user, "--clear-groups"]
        return ["nsenter", "--target", str(self.init.pid), "--net", "--mount", "--root", "--wd", *as_user, "sh", "-c"]

    def run(self, command, user="root", check=False):
        """Runs a command on this machine. Returns its output, or nothing if it fails."""
        done = subprocess.run([*self.enter(user), command], capture_output=True, text=True, env=ENVIRONMENT, timeout=120)
        assert done.returncode == 0 or not check, f"{self.name}: {command}: {done.stdout}{done.stderr}"
        return done.stdout if done.returncode == 0 else ""

    def get(self, url):
        """The JSON answer to a request from this machine, or an empty one."""
        certificates = "--cacert /etc/patroni/ca.crt --cert /etc/patroni/node.crt --key /etc/patroni/node.key"
        return json.loads(self.run(f"curl -sf -m 2 {certificates} {url}") or "{}")

    def start(self, *services):
        """Starts these services, or all that do not run."""
        for service in services or [name for name in self.services if name not in self.running]:
            environment = dict(ENVIRONMENT)
            user, command = PACKAGED[service]
            if service == "etcd":
                environment.update(re.findall(r"^(\w+)=(.*)$", self.run("cat /etc/default/etcd"), re.M))
            with open(self.logs / f"{self.name}-{service}.log", "a") as log:
                self.running[service] = subprocess.Popen(
                    [*self.enter(user), command], stdout=log, stderr=log, env=environment, start_new_session=True
                )

    def kill(self, service):
        """Kills a service and its workers. PostgreSQL has its own process group, so it survives Patroni."""
        process = self.running.pop(service)
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def stop(self, service):
        process = self.running.pop(service)
        process.terminate()
        status = process.wait(120)
        assert status == 0 or service != "muster", f"{self.name} has ended with status {status}"

    def kill_processes(self, name=None, number=signal.SIGKILL):
        """Signals the processes of this machine: all of them, or those of one program."""
        own = os.readlink(f"/proc/{self.init.pid}/ns/net")
        for process in Path("/proc").glob("[0-9]*"):
            try:
                is_here = os.readlink(process / "ns/net") == own and int(process.name) != self.init.pid
                if is_here and name in (None, (process / "comm").read_text().strip()):
                    os.kill(int(process.name), number)
            except OSError:
                pass  # The process has ended meanwhile.

    def lose(self):
        """The machine is gone: the links go down first, so that no peer sees a connection close."""
        for network in self.networks:
            shell(f"ip link set {self.name}-{network} down")
        self.kill_processes()
        for process in self.running.values():
            process.wait()
        self.running.clear()

    def repair(self):
        self.kill_processes(number=signal.SIGCONT)
        if not self.running:
            # After a restart, a machine has neither the moving address nor the files in /run.
            self.run(f"ip address flush to {SITE['PUBLIC_ADDRESS']}/32")
            self.run("find /run ! -type d -delete")
        self.connect()
        self.start()


class Deployment:
    def __init__(self, out, muster, debian):
        self.out, programs = out, out / "programs"
        for directory in (programs, out / "logs", out / "site/secrets"):
            directory.mkdir(parents=True)
        for name, program in {"muster": muster, "systemctl": "/bin/true"}.items():
            shutil.copy(program, programs / name)
        self.certificates = out / "public.pem"
        self.certificates.write_text(self.certify([*HOSTS, f"conference.{DOMAIN}", f"pubsub.{DOMAIN}"]))
        deploy = shutil.copytree(DEPLOY, out / "site/deploy")
        with open(deploy / "site.env", "a") as file:
            file.write(f"BUCKET_URL={BUCKET}\nBUCKET_ACCESS_KEY=muster\n")
        (out / "site/secrets/s3_secret").write_text("secret of the bucket")
        shell(f"{deploy}/configure {out}/site")
        (out / "hosts").write_text(f"127.0.0.1 localhost\n{SITE['PUBLIC_ADDRESS']} {' '.join(HOSTS)}\n")
        shell("ip link set lo up; for name in private public; do ip link add $name up type bridge; done")
        shell(f"ip address add {USER_ADDRESS}/24 dev public && mount --bind {out}/hosts /etc/hosts")
        names = [f"{role}{number + 1}" for role, (count, _) in ROLES.items() for number in range(count)]
        self.machines = {name: Machine(name, out, programs, debian) for name in names}

    def certify(self, names):
        path, alternatives = self.out / "site/secrets/tls", ",".join(f"DNS:{name}" for name in names)
        shell(
            f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30 -subj /CN={names[0]} "
            f"-addext subjectAltName={alternatives} -keyout {path}.key -out {path}.crt 2>/dev/null"
        )
        return path.with_suffix(".crt").read_text()

    def all(self, *roles):
        return [machine for machine in self.machines.values() if machine.role in roles]

    def start(self):
        for machine in self.all("lb", "db"):
            machine.install()
        supervise_until("a primary and two standbys", self.has_database)
        for machine in self.all("core", "edge"):
            machine.install()
        self.wait_until_whole()

    def active_balancers(self):
        return [lb for lb in self.all("lb") if f"{SITE['PUBLIC_ADDRESS']}/" in lb.run("ip address")]

    def balancer(self):
        (active,) = self.active_balancers()
        return active

    def database_members(self):
        return self.machines["db1"].get(f"https://{SITE['DB1']}:8008/cluster").get("members", [])

    def database(self, role):
        """A machine with this role of Patroni: leader or quorum_standby."""
        return self.machines[next(member["name"] for member in self.database_members() if member["role"] == role)]

    def has_database(self):
        members = [member for member in self.database_members() if member["state"] in ("running", "streaming")]
        if sorted(member["role"] for member in members) != ["leader", "quorum_standby", "quorum_standby"]:
            return False
        streaming = "psql -tAc \"SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = 'quorum'\""
        leader = next(member["name"] for member in members if member["role"] == "leader")
        return self.machines[leader].run(streaming, "postgres").strip() == "2"

    def etcd_leader(self):
        def leads(db):
            status = db.get(f"https://{db.address}:2379/v3/maintenance/status -d {{}}")
            return status and status["leader"] == status["header"]["member_id"]

        return next(filter(leads, self.all("db")))

    def is_ready(self, node):
        metrics = node.run(f"curl -sf -m 2 {node.address}:5282/ready {node.address}:5280/metrics --fail-early")
        return metrics and not re.search(r"^muster_under_replicated_slots [1-9]", metrics, re.M)

    def wait_until_whole(self):
        """Waits until every part has its redundancy again."""
        supervise_until("a primary and two standbys", self.has_database)
        for node in self.all("core", "edge"):
            supervise_until(f"{node.name} to be ready", lambda: self.is_ready(node))
        supervise_until("one active load balancer", lambda: len(self.active_balancers()) == 1)
