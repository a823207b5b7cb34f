"""Starts the agent and its stand-ins, and measures the agent and commands."""

import base64
import contextlib
import functools
import json
import os
import random
import resource
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from pathlib import Path
from types import SimpleNamespace

import httpx
import trio

from cluster.identity import credentials, enrolment, operator_records
from cluster.identity.admission import sign_admissions
from cluster.identity.batch_admission import record_admission
from cluster.membership.records import decode_membership_records
from cluster.node.factory import chain_of
from cluster.node.state_store import ClusterStateStore
from cluster.power.declarations import Declaration, encode_declaration
from cluster.power.ledger import commands
from cluster.power.units import SHARES_TOTAL
from esnode.base.clock import monotonic_seconds, unix_seconds
from tests.benchmarks.large_site.stand_ins import FLOOR_WATTS, RACK_WATTS, ROW_WATTS, StandIns

TIMED_AGENT = """
import functools, os, runpy, time, trio
class Steps(trio.abc.Instrument):
    def before_task_step(self, task): self.began = time.thread_time()
    def after_task_step(self, task):
        if (spent := time.thread_time() - self.began) > 0.005:
            print(time.time(), spent, task.name.split()[0], file=stalls, flush=True)
stalls = open(os.environ["STALLS"], "a")
trio.run = functools.partial(trio.run, instruments=[Steps()])
runpy.run_module("esnode", run_name="__main__")
"""


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


class Site(contextlib.AbstractContextManager):
    """A large site. With `has_budgets`, every rack and row has its budget from the start."""

    agent_program = TIMED_AGENT
    stand_ins_class = StandIns

    def __init__(self, nodes, rack_nodes=8, row_nodes=144, has_budgets=True, has_summaries=True):
        self.count, self.rack_nodes = nodes // rack_nodes * rack_nodes, rack_nodes
        self._agents = []
        self.has_budgets, self.has_summaries = has_budgets, has_summaries
        self.racks = [f"dc1-r{number:04}" for number in range(nodes // rack_nodes)]
        step = row_nodes // rack_nodes
        self.rows = [self.racks[at : at + step] for at in range(0, len(self.racks), step)]
        self.root = Path(tempfile.mkdtemp(prefix="site-"))
        self.state, self.gossip_port, http = (
            self.root / "state",
            free_port(),
            f"127.0.0.1:{free_port()}",
        )
        self.url, self.agent, self.stand_ins = f"http://{http}", None, None
        (self.root / "sys/class").mkdir(parents=True)
        (self.root / "kmsg").touch()
        settings = {
            "state_dir": self.state,
            "agent": self.url,
            "listen_address": http,
            "cluster_bind": f"127.0.0.1:{self.gossip_port}",
            "hardware": "simulated:h100x8",
            "sysfs_path": self.root / "sys",
            "kernel_log_path": self.root / "kmsg",
            "kubelet_socket": "none",
            "enable_ipmi": "false",
            "enable_units": "false",
            "enable_clock": "false",
        }
        self.env = {f"ESNODE_{key.upper()}": str(value) for key, value in settings.items()}
        self.env.update(HOME=str(self.root), STALLS=str(self.root / "stalls"))
        self.env.update(
            {key: os.environ[key] for key in ("PATH", "PYTHONPATH") if key in os.environ}
        )

    def name(self, number):
        return f"gpu-h100-{number:05}.dc1.example.org"  # 30 characters

    def start(self):
        signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
        resource.setrlimit(
            resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2
        )
        made = self.run("cluster", "init", "big", "--rack", self.racks[0], "--name", self.name(0))
        assert made.exit == 0, made.text
        self.founder = credentials.load_node(self.state / "identity")
        self.operator = credentials.load_operator(self.root / ".config/esnode/big")
        self._enrol()
        if self.has_budgets:
            self._sign_budgets()
        if not (pid := os.fork()):
            try:
                trio.run(self.stand_ins_class(self).run)
            except Exception:
                sys.excepthook(*sys.exc_info())
            finally:
                os._exit(1)
        self.stand_ins = pid
        self.wait((self.root / "ready").exists)
        seed = next(one for one in self.members if one.tcp.fileno() >= 0)
        self.env["ESNODE_CLUSTER_SEEDS"] = seed.address
        self._start_agent()
        time.sleep(4)
        if self.has_budgets:
            self._post_own_budgets()
        return self

    def _start_agent(self):
        with open(self.root / "log", "a") as log:
            command = [sys.executable, "-P", "-c", self.agent_program, "agent"]
            self.agent = subprocess.Popen(command, env=self.env, stdout=log, stderr=log)
        self._agents.append(self.agent)
        self.wait(Path(self.env["ESNODE_STATE_DIR"], "agent.sock").exists)
        self.wait(lambda: self.metric("esnode_cluster_members{") >= self.count)

    def fail_members(self, count):
        """Silence members outside the agent's rack, and wait until the agent knows."""
        (self.root / "down").write_text(str(count))
        self.wait(lambda: self.metric('esnode_cluster_members{state="failed"}') >= count)

    def join(self):
        """Add a real agent in a new rack, and return the seconds until it knows every member."""
        invite = self.run("cluster", "invite", "--rack", "dc1-new")
        assert invite.exit == 0, invite.text
        (self.root / "token").write_text(max(invite.text.split(), key=len))
        http, began = f"127.0.0.1:{free_port()}", monotonic_seconds()
        self.url, self.count = f"http://{http}", self.count + 1
        self.env |= {
            "ESNODE_STATE_DIR": str(self.root / "joined"),
            "ESNODE_AGENT": self.url,
            "ESNODE_LISTEN_ADDRESS": http,
            "ESNODE_CLUSTER_BIND": "127.0.0.1:0",
            "ESNODE_CLUSTER_SEEDS": f"127.0.0.1:{self.gossip_port}",
        }
        joined = self.run("cluster", "join", "--name=new", f"--token-file={self.root}/token")
        assert joined.exit == 0, joined.text
        self.env["STALLS"] = str(self.root / "joined-stalls")
        self._start_agent()
        threading.Thread(target=self._relay_records, daemon=True).start()
        return round(monotonic_seconds() - began)

    def _relay_records(self):
        """Copy the operator commands that the second real agent stores to the first agent.

        The imitated nodes between them do not pass on such commands.
        """
        store = ClusterStateStore(self.root / "joined")
        logs = {"operator.log": store._operators, "limits.log": store._limits}
        known, sizes = {one.hash for one in self.log}, {}
        while self.root.exists():
            for name, log in logs.items():
                path = self.root / "joined" / name
                if path.exists() and sizes.get(name) != (size := path.stat().st_size):
                    new = [
                        one
                        for one in decode_membership_records(log.peek())
                        if one.hash not in known
                    ]
                    self._post(new)
                    known, sizes[name] = known | {one.hash for one in new}, size
            time.sleep(0.5)

    def _enrol(self):
        now = {"now_unix_seconds": int(unix_seconds())}
        fresh, founder = {**now, "random_bytes": secrets.token_bytes}, self.founder.identity
        admit = functools.partial(record_admission, admitted_by=founder.node_id, **now)
        membership = [
            chain_of(self.founder),
            *sign_admissions([admit(founder, 1)], self.founder.signer),
        ]
        self.members, port, network = [], 0, random.randrange(64, 250)
        for index, rack in enumerate(self.racks):
            options = enrolment.InviteOptions(rack=rack, ttl_seconds=86400)
            invite = enrolment.open_invite(
                enrolment.issue_invite(self.operator.authority_keys, options, **fresh)
            )
            admissions = []
            for number in range(index * self.rack_nodes or 1, (index + 1) * self.rack_nodes):
                keys = enrolment.join(invite, self.name(number), **fresh)
                host = f"127.{network}.{number // 250}.{number % 250 + 1}"
                tcp, udp = socket.create_server((host, port)), socket.socket(type=socket.SOCK_DGRAM)
                udp.bind((host, port := tcp.getsockname()[1]))
                self.members.append(
                    SimpleNamespace(
                        keys=keys,
                        id=keys.identity.node_id,
                        rack=rack,
                        address=f"{host}:{port}",
                        tcp=tcp,
                        udp=udp,
                        statements_count=0,
                        sent=0,
                        credits={},
                        report=(None, b""),
                        summary=b"",
                        is_down=False,
                    )
                )
                membership.append(chain_of(keys))
                admissions.append(admit(keys.identity, len(admissions) + 1))
            if 2 * self.count + 500 > resource.getrlimit(resource.RLIMIT_NOFILE)[0]:
                max(self.members[-len(admissions) :], key=lambda one: one.id).tcp.close()
            membership += sign_admissions(admissions, self.founder.signer)
        self.by_id = {one.id: one for one in self.members}
        self.store = ClusterStateStore(self.state)
        self.log = [
            one
            for one in self.store.read_records()
            if isinstance(one, operator_records.SignedRecord)
        ]
        self.store.persist_records(membership)

    def sign(self, statement):
        keys, cluster = self.operator.operator_keys, self.founder.identity.cluster_id
        record = operator_records.OperatorRecord(
            cluster_id=cluster,
            sequence=len(self.log) + 1,
            statement=statement,
            previous=self.log[-1].hash if self.log else operator_records.log_root(cluster),
            signed_by=keys.operator.operator_id,
            written_unix_seconds=int(unix_seconds()),
        )
        self.log.append(operator_records.sign_record(record, keys.signer))

    def _sign_budgets(self):
        """Create the power budgets that do not include the real agent, by writing them to its
        files.

        The agent's own budgets are set only once it runs, so that it joins them as usual.
        """
        stored, nodes = len(self.log), {self.racks[0]: [self.founder.identity.node_id]}
        if not stored:
            self.sign(
                operator_records.OperatorAdded(
                    certificate_der=self.operator.operator_keys.certificate.der
                )
            )
        for one in self.members:
            nodes.setdefault(one.rack, []).append(one.id)
        domains = [(f"rack:{rack}", [rack], RACK_WATTS) for rack in self.racks]
        domains += [(f"row:n{at}", racks, ROW_WATTS) for at, racks in enumerate(self.rows)]
        if self.count > 256:
            parts = tuple(f"row:n{at}" for at in range(len(self.rows)))
            whole = Declaration(
                domain_id="site:main", budget_watts=ROW_WATTS * self.count, parts=parts
            )
            self.sign(encode_declaration(whole))
        for domain, racks, watts in sorted(domains, key=lambda one: self.racks[0] in one[1]):
            slots = tuple(
                commands.Slot(
                    name=f"{rack}/" * (watts == ROW_WATTS) + f"u{at:02}",
                    floor_watts=FLOOR_WATTS,
                    node_id=node,
                )
                for rack in racks
                for at, node in enumerate(nodes[rack], 1)
            )
            each, rest = divmod(SHARES_TOTAL, len(slots))
            kind, body = commands.encode_power_command(
                commands.GenesisCommand(
                    domain_id=domain,
                    budget_watts=watts * len(slots),
                    margin_ppm=30_000,
                    slots=slots,
                    shares=tuple(
                        (slot.node_id, each + (at < rest)) for at, slot in enumerate(slots)
                    ),
                )
            )
            self.sign(operator_records.OpaqueCommand(kind=kind, body=body))
        self.store.persist_records(self.log[stored:-2])

    def _post(self, records):
        with httpx.Client(
            transport=httpx.HTTPTransport(uds=str(self.state / "agent.sock")), timeout=300
        ) as client:
            for signed in records:
                body = {
                    key: base64.b64encode(getattr(signed, key)).decode()
                    for key in ("payload", "signature")
                }
                client.post(
                    "http://localhost/v1/control/cluster/records", json=body
                ).raise_for_status()

    def _post_own_budgets(self):
        self._post(self.log[-2:])
        self.wait(
            lambda: (
                [one["grade"] for one in json.loads(self.get("/v1/power"))["currencies"]]
                == ["A", "A"]
            )
        )

    def site_file(self, rack_watts=RACK_WATTS):
        rows = {f"row-n{at}": racks for at, racks in enumerate(self.rows)}
        domains = {
            name: {"budget": ROW_WATTS * self.rack_nodes * len(racks), "contains": racks}
            for name, racks in rows.items()
        }
        if self.count > 256:
            domains["site"] = {"budget": ROW_WATTS * self.count, "contains": list(rows)}
        racks = {rack: {"budget": rack_watts * self.rack_nodes} for rack in self.racks}
        (path := self.root / f"site-{rack_watts}.json").write_text(
            json.dumps({"domains": domains, "racks": racks})
        )
        return str(path)

    def wait(self, is_done):
        deadline = monotonic_seconds() + 60 + self.count / 20
        while not is_done():
            if monotonic_seconds() > deadline:
                sys.exit("the site did not start in time")
            time.sleep(1 + self.count / 2000)

    def get(self, path):
        if self.agent.poll() is not None:
            sys.exit("the agent has ended: " + (self.root / "log").read_text()[-500:])
        with urllib.request.urlopen(self.url + path, timeout=300) as response:
            return response.read().decode()

    def metric(self, prefix, label=""):
        return sum(
            float(line.split()[-1])
            for line in self.get("/metrics").splitlines()
            if line.startswith(prefix) and label in line
        )

    def usage(self):
        """Return the agent's CPU seconds and resident MiB."""
        if self.agent is None:
            return 0, 0
        fields = Path(f"/proc/{self.agent.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / 100, int(
            fields[21]
        ) * resource.getpagesize() >> 20

    def stall(self, since):
        lines = (
            map(str.split, Path(self.env["STALLS"]).read_text().splitlines()) if self.agent else ()
        )
        return max(
            ((round(float(spent), 3), task) for at, spent, task in lines if float(at) > since),
            default=(0, ""),
        )

    def steady(self, seconds):
        """Measure the cost of an agent that gets no commands, and is only scraped every 15 s."""
        names = "esnode_cluster_datagrams_total", "esnode_cluster_datagram_bytes_total"
        sent = [self.metric(name, '"sent"') for name in names]
        began, before = unix_seconds(), self.usage()[0]
        for _ in range(max(1, seconds // 15)):
            series = sum(not line.startswith("#") for line in self.get("/metrics").splitlines())
            time.sleep(15)
        cpu, mib = self.usage()
        percent = round(100 * (cpu - before) / (unix_seconds() - began), 1)
        rates = [
            round((self.metric(name, '"sent"') - earlier) / (unix_seconds() - began))
            for name, earlier in zip(names, sent, strict=True)
        ]
        return SimpleNamespace(
            core_percent=percent,
            datagrams_and_bytes_per_second=rates,
            rss_mib=mib,
            series=series,
            stall=self.stall(began),
        )

    def run(self, *words, seconds=300):
        """Run a command. The agent's CPU time includes its steady work meanwhile."""
        began, before = unix_seconds(), self.usage()[0]
        command = ["timeout", str(seconds), sys.executable, "-P", "-m", "esnode", *words]
        child = subprocess.Popen(
            command,
            env=self.env,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        text, (_, status, used) = child.stdout.read(), os.wait4(child.pid, 0)
        return SimpleNamespace(
            exit=os.waitstatus_to_exitcode(status),
            cpu=round(used.ru_utime + used.ru_stime, 2),
            agent_cpu=round(self.usage()[0] - before, 2),
            stall=self.stall(began)[0],
            wall=round(unix_seconds() - began, 1),
            lines=text.count("\n"),
            text=text,
        )

    def open_page(self, query=""):
        """Fetch a page of the web view as a browser does, after its cached copy has expired."""
        time.sleep(20)
        began, before = unix_seconds(), self.usage()[0]
        request = urllib.request.Request(f"{self.url}/?{query}", headers={"Accept": "text/html"})
        with urllib.request.urlopen(request, timeout=300) as response:
            size = len(response.read())
        return SimpleNamespace(
            kilobytes=round(size / 1000),
            agent_cpu=round(self.usage()[0] - before, 2),
            stall=self.stall(began)[0],
            wall=round(unix_seconds() - began, 1),
        )

    def __exit__(self, *_):
        for agent in self._agents:
            agent.kill()
            agent.wait()
        if self.stand_ins:
            os.kill(self.stand_ins, signal.SIGKILL)
            os.waitpid(self.stand_ins, 0)
        shutil.rmtree(self.root, ignore_errors=True)
