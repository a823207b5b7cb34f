"""Records the peer RPCs and the positional messages of 0.12.0, which `calls.txt` holds.

Run it with that release's Python, in that release's source tree:

    PYTHONPATH=. python PATH/record_calls.py PATH/calls.txt

Most cases are the traffic of four simulated agents. The release's own encoders supply the messages
that a short run does not send.
"""

import random
import sys
from collections import defaultdict
from pathlib import Path
from types import SimpleNamespace

import msgspec
from esnode.agent.api.minute_history import Options

from cluster.base.codec import encode_document
from cluster.migration import messages as migration
from cluster.migration.ownership import OwnershipToken
from esnode.agent.alerts.sender import SenderState
from esnode.control.schedulers.rack import NodeReport
from esnode.federation.peers import PeerRequestFailed
from esnode.federation.service import ClusterService
from esnode.insights.history.timeline_log import EventFilter
from esnode.jobs.cluster.evacuation import room
from esnode.jobs.cluster.evacuation.blocked import BlockedJobs
from esnode.jobs.cluster.queries import listing_wire
from esnode.jobs.cluster.queue import checkpoint_users
from esnode.jobs.cluster.recovery.backups import JobBackup
from esnode.jobs.inventory.pace import Training
from esnode.jobs.migration import preflight
from esnode.jobs.migration.checkpoints import requests as checkpoint
from esnode.jobs.migration.job_wire import encode_job, encode_owner
from esnode.jobs.model.job import Owner
from esnode.model.readings import limits
from esnode.model.readings.clock_causes import SlowestGpu
from esnode.model.readings.host import Absence
from esnode.power.enforce.setter import messages as setter
from simulations.life.server import CURRENT
from tests.compat.golden.stream_cases import CHAIN
from tests.simulation.entry_point import run_and_exit
from tests.simulation.row_life import Row

TRAFFIC = defaultdict(set)
ENCODED = defaultdict(list)
JOB = "01jd0000000000000000000000"
PROFILE = next(Path().glob("**/inference.yaml")).read_bytes()
COMMANDS = (
    "jobs --all", "gpus", "job show last", "job cancel last", "cluster status", "report",
    "cluster events", "cluster drain n4 --dry-run", "aiops risk --cluster",
)  # fmt: skip
json = msgspec.json.encode


def tap_handlers():
    handlers_of = ClusterService._all_rpc_handlers

    def tapped(kind, answer):
        async def tap(peer, body):
            TRAFFIC[f"{kind} request"].add(body)
            parts = list(await answer(peer, body))
            TRAFFIC[f"{kind} reply"].add(parts[0] if kind in ("rack", "view") else b"".join(parts))
            return parts

        return tap

    ClusterService._all_rpc_handlers = lambda self: {
        kind: tapped(kind, answer) for kind, answer in handlers_of(self).items()
    }


def record_traffic(row):
    for number in range(3):
        row.run("n1", f"job submit --name run-{number} --gpus 1 --idempotent -- true")
    row.run("n4", "job submit --name last --gpus 1 --node n4 -- true")
    row.wait(20)
    for command in COMMANDS:
        row.run("n1", command)
    agent, other = row.life.servers["n1"].agent, row.life.servers["n4"]
    job = next(iter(other.agent.work.job_table)).id
    ids = tuple(job.id for job in other.agent.work.job_table)
    closed = JobBackup(job=JOB, node=row.life.servers["n1"].node_id.hex(), epoch=1).closed()
    requests = [
        *((kind, b"") for kind in ("clock/1", "policy", "aiops", "view", "renewal")),
        ("agent-stopping/1", b""),
        ("node-leaving/1", b"alice"),
        ("power-gate", b"the disk is full"),
        ("policy-plan/1", PROFILE),
        ("minute-history/1", json(Options(seconds=120, points=2))),
        ("highest-draws/1", b"all"),
        ("node-read/1", b"/v1/control/rules"),
        ("job-staying", encode_document((1,))),
        ("job-serving", encode_document((1, job))),
        ("job-serving", encode_document((1, JOB))),
        ("job-standing", encode_document((1, ids))),
        ("job-list", encode_document((1, True, job))),
        ("arrival", encode_document((1, 1, 800))),
        ("timeline", json(EventFilter(limit=3))),
        ("job-checkpoint-user/1", json(checkpoint_users._Request("/out", 1000))),
        ("job-check/1", encode_job(next(iter(other.agent.work.job_table)), 0.0)),
        ("machine", encode_owner(Owner(uid=1000, gid=1000, user="alice"))),
        ("job-stranded/1", json(["n2"])),
        ("job-closings/1", json([closed])),
        ("job-room/1", json(room._Request(JOB))),
        ("job-preflight/1", json(preflight.Request(""))),
    ]

    async def ask():
        CURRENT.set(agent)
        for kind, body in requests:
            try:
                await agent._components.condition_monitor.peers.ask(other.node_id, kind, body)
            except PeerRequestFailed as failure:
                print(kind, failure, file=sys.__stdout__)

    agent.tasks.start_soon(ask)
    row.wait(10)
    peers = agent._components.condition_monitor.peers
    token = OwnershipToken(
        job=job,
        epoch=2,
        source=peers.own().node_id,
        destination=other.node_id,
        decision="d1",
        work_digest=bytes(32),
    )
    commit = migration.Commit(job=job, epoch=1, signed_token=peers.sign(token), work=b"{}")
    ENCODED["job request"].append(migration.encode_message(commit))
    held = [SimpleNamespace(job=job, reason="it is pinned")]
    blocked = BlockedJobs(work=other.agent.work, held=lambda: held, peers=None)
    ENCODED["job-staying reply"].append(blocked.answer(encode_document((1,))))


def listed_job(rng):
    def maybe(value):
        return value if rng.random() < 0.2 else None

    scheduler = maybe("slurm") or ""
    attempt = maybe(2)
    position = maybe(3)
    unused_seconds = maybe(900)
    return listing_wire.ListedJob(
        job=JOB, epoch=1, phase="running", state="running", name="n", user="u", why="",
        priority=maybe(4), gpu_count=1, submitted_unix_seconds=1_700_000_000,
        started_unix_seconds=maybe(1_700_000_001), ended_unix_seconds=None, scheduler=scheduler,
        energy_joules=(scheduler and 7) or None, power_watts=maybe(600), speed_percent=maybe(80),
        is_cancelled=bool(maybe(True)), has_own_limit=None if scheduler else bool(maybe(True)),
        slowest_gpu=maybe(SlowestGpu(1, 900, "thermal")), is_demand_assumed=bool(maybe(True)),
        is_speed_measured=bool(maybe(True)), training=maybe(Training(5, 10, 1.5, None, 4)),
        limited_by=maybe("rack") or "", unused_gpu_count=unused_seconds and 1,
        unused_seconds=unused_seconds, queue_position=position,
        expected_start_unix_seconds=position and maybe(1_700_000_900), time_left_seconds=maybe(60),
        has_oom_kill=bool(maybe(True)), mean_gpu_percent=maybe(50), attempt=attempt,
        run_seconds=attempt and 99,
    )  # fmt: skip


def record_encoders():
    rng = random.Random(1)
    jobs = [listed_job(rng) for _ in range(60)]
    ENCODED["job-list reply"].append(listing_wire.encode_job_list(jobs, 7))
    ENCODED["alert-sender/1 request"].append(json(SenderState(proof="ab", is_sender=True)))
    ENCODED["alert-sender/1 reply"].append(json(SenderState()))
    ENCODED["scheduler-node/1 request"].append(b"")
    report = NodeReport(name="s1", counts_as_drained=False, has_spare_power=True)
    ENCODED["scheduler-node/1 reply"].append(json(report))

    ENCODED["renewal reply"].append(encode_document((CHAIN.node_der, CHAIN.issuer_der)))
    about = {"job": JOB, "epoch": 3}
    stage = {"digest": b"d" * 32, "manifest_bytes": 1, "data_bytes": 2, "entries_count": 3}
    for message in (
        migration.Reserve(**about, decision="d1", work=b"{}"), migration.Cancel(**about),
        migration.Stage(**about, **stage, token=b"t" * 32), migration.Settle(**about),
    ):  # fmt: skip
        ENCODED["job request"].append(migration.encode_message(message))
    for message in (
        migration.Refused(**about, reason="no room"), migration.Staging(**about, verified_bytes=5),
        migration.Staged(**about), migration.Declined(**about, reason="no user"),
        migration.Superseded(**about, later_epoch=9), migration.Reserved(**about, ttl_seconds=30),
        migration.Accepted(**about), migration.Done(**about),
    ):  # fmt: skip
        ENCODED["job reply"].append(migration.encode_message(message))

    transfer = checkpoint.TransferId(**about, digest=b"d" * 32)
    piece = checkpoint.Piece(entry=1, chunk=2, offset_bytes=3, size_bytes=4)
    manifest = checkpoint.ManifestRange(offset_bytes=0, size_bytes=9)
    for wanted in manifest, checkpoint.Pieces(pieces=(piece, piece)):
        request = checkpoint.CheckpointRequest(passage=transfer, token=b"t" * 32, wanted=wanted)
        ENCODED["checkpoint request"].append(checkpoint.encode_checkpoint_request(request))
    ENCODED["checkpoint reply"].append(b"the bytes of the file")


def record_setter():
    gpu = {"device": "GPU-a"}
    change = {"limits": (limits.Limit(**gpu, watts=300),), "reason": "budget", "source": "rack"}
    requests = (
        setter.ListRanges(), setter.ReadLimits(), setter.ReadLimits(**gpu),
        setter.SetLimits(**change), setter.SetLimits(**change, is_optional=True),
        setter.SetClockLimit(**gpu, megahertz=900), setter.SetClockLimit(**gpu, megahertz=None),
        setter.SetPersistence(**gpu, is_on=False),
    )  # fmt: skip
    ENCODED["setter request"] += map(setter.encode_request, requests)
    ranges = tuple(
        limits.LimitRange(**gpu, kind="gpu", minimum_watts=200, maximum_watts=700, **more)
        for more in ({}, {"is_workstation_card": True}, {"is_set_by_firmware": True})
    )
    later = ({}, {"module": "m"}, {"clock_megahertz": 900}, {"mean_draw_watts": 250})
    enforced = tuple(
        limits.EnforcedLimit(**gpu, enforced_watts=300, requested_watts=None, **more)
        for more in later
    )
    absent = (Absence(what="GPU-b", reason="lost"), Absence(what="cpu", reason="no", code="c"))
    outcome = {**gpu, "asked_watts": 300, "enforced_watts": None}
    outcomes = (
        limits.LimitWritten(**outcome, before_watts=700),
        limits.LimitRefused(**outcome, reason="busy"),
    )
    replies = (
        setter.RangesListed(ranges=ranges, absent=absent), setter.LimitsRead(limits=enforced),
        setter.LimitsRead(limits=(), absent=absent, driver_calls=(4, 9)),
        setter.LimitsSet(outcomes=outcomes), setter.LimitsSet(outcomes=(), journal_fault="full"),
        setter.ClockLimitResult(), setter.PersistenceSet(), setter.Refused(reason="no"),
    )  # fmt: skip
    ENCODED["setter reply"] += map(setter.encode_reply, replies)


def record(folder, path):
    tap_handlers()
    record_traffic(Row(folder))
    record_encoders()
    record_setter()
    lines = ["# Bytes that 0.12.0 sends: the RPC's kind, its direction, and hexadecimal.\n"]
    for name in sorted(TRAFFIC.keys() | ENCODED.keys()):
        seen = sorted(TRAFFIC[name], key=lambda data: (len(data), data))
        # The shortest and the longest of each form, which the first bytes tell apart.
        forms = defaultdict(list)
        for data in seen:
            forms[data[:3] if data[:1] >= b"\x90" else b""].append(data)
        cases = [data for form in forms.values() for data in (form[0], form[-1])] + ENCODED[name]
        lines += [f"{name} {data.hex() or '-'}\n" for data in dict.fromkeys(cases)]
    Path(path).write_text("".join(lines))


if __name__ == "__main__":
    run_and_exit(record)
