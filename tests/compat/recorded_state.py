"""Record what a release stores, as `state/VERSION.tar.xz`.

    python -m tests.compat.recorded_state 0.13.0

The archive has the state directories of a used rack, and `recording.json` with what the release's
agents served just before they stopped. From 0.4.0 to 0.11.0, the rack is in a row beside a *fixed*
rack, which trades no watts because its agent is too old. From 0.6.0 on, the archive also has
trainings that the release's hook has saved. Its keys were made for the recording, and protect
nothing. Recording 0.1.0 again would need the package `starlette`.

The hook recognizes a script by its bytecode. When the training environment gets another Python,
record each release's trainings again, with `_record_trainings`.
"""

import json
import sys
import tarfile
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

from esnode.base.clock import unix_seconds
from tests.compat.racks import ONE, THREE, TWO, UpgradingRack
from tests.compat.release import install, releases_since
from tests.support.harness.agent.agents import eventually, wait_until
from tests.support.harness.power.power_racks import NAMES, boottime_seconds
from tests.support.harness.training.hooked_jobs import HookedJob
from tests.support.harness.training.three_way import released_server
from tests.support.harness.training.training_programs import PROGRAMS

RECORDINGS = Path(__file__).with_name("state")
BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
FRAMEWORKS = ("trainer", "lightning")
SAVED_STEP = 5
_OLD_NODE = "gpu-04"
_JOB_KEYS = ("name", "epoch", "result", "exit_code", "submitted_at")


_RELEASES_WITH_FIXED_RACKS = releases_since("0.4.0")[: releases_since("0.4.0").index("0.11.0") + 1]


def training_command(framework):
    return PROGRAMS / f"{framework}_habits.py", "plain"


def stored_facts(agent, version):
    """Return what an agent serves from the stores that this release had, as sorted lists."""

    def get(path):
        answer = agent.get(path)
        assert answer.status == 200, (path, answer.text)
        return answer.json()

    cluster, control = get("/v1/cluster"), get("/v1/control/rules")
    node = next(node for node in cluster["nodes"] if node["id"] == cluster["asked"]["id"])
    domains = get("/v1/power")["currencies"]
    facts = {
        "node": [node["id"]],
        "records": [record["payload"] for record in get("/v1/cluster/operator-log")["records"]],
        "budgets": [[one["currency"], one["budget_watts"], one["epoch"]] for one in domains],
        "slots": [[slot["slot"], slot["floor_watts"]] for one in domains for slot in one["slots"]],
        "jobs": [[job["id"], *map(job.get, _JOB_KEYS)] for job in get("/v1/jobs")["jobs"]],
        "events": [event["id"] for event in get("/v1/events")["events"]],
        "pauses": [one["pause"]["reason"] for one in control["features"] if one["pause"]],
        "thermal limits": [held["gpu"] for held in control["held_limits"]],
        "usable GPUs": [node["gpus"]["healthy"]],
    }
    if version in releases_since("0.2.0"):
        facts["timeline"] = [
            [event["kind"], event["subject"], event["after"]]
            for event in get("/v1/cluster/timeline?since=0")["events"]
            if node["name"] in event["seen_by"]
        ]
        history = agent.get("/tsdb/export?metrics=esnode_gpu_power_limit_watts")
        facts["history"] = history.text.splitlines()
        facts["profiles"] = [profile["name"] for profile in get("/v1/policy")["profiles"]]
    if version in releases_since("0.3.0"):
        facts["limits"] = [limit["id"] for limit in get("/v1/power/limits")["limits"]]
        rows = get("/v1/report?since=0&by=node")["rows"]
        facts["usage"] = [
            row["energy_kilowatt_hours"] > 0 for row in rows if row["name"] == node["name"]
        ]
    return {name: sorted(map(json.dumps, values)) for name, values in facts.items()}


def _add_fixed_rack(rack, old_release):
    rack.environments[_OLD_NODE] = old_release.environment
    rack.start(_OLD_NODE)
    (rack.folder / "token").write_text(rack.run("cluster", "invite", "--rack", "r02"))
    rack.run("cluster", "join", "--name", _OLD_NODE, "--token-file=token", on=_OLD_NODE)
    (rack.folder / "site.toml").write_text(
        'domains.row-a = { budget = 9000, contains = ["r01", "r02"] }\n'
        f"racks.r01 = {{ budget = {rack.budget_watts} }}\n"
        "racks.r02 = { budget = 2600 }\n"
    )
    eventually(lambda: rack.run("power", "site", "apply", "site.toml", "--yes"))
    wait_until(
        lambda: all("rack:r02" in json.dumps(rack.power(name)) for name in NAMES),
        seconds=60,
        why="the row counts the fixed rack",
    )


def _record_rack(folder, release):
    with ExitStack() as stack:
        rack = UpgradingRack(folder, stack, release)
        jobs = rack.populate()
        if release.version in _RELEASES_WITH_FIXED_RACKS:
            (folder / "old").mkdir()
            _add_fixed_rack(rack, install(folder / "old", "0.3.0"))
        # No process outlives the recording.
        rack.run("job", "stop", jobs["counter"], on=ONE)
        rack.run("job", "stop", jobs["queued"], on=THREE)
        rack.run("job", "stop", jobs["running"], on=THREE)
        rack.run("simulated", "fault", "1", "xid", "79", on=TWO)
        time.sleep(20)  # until the stores that are written periodically have caught up
        facts = {name: stored_facts(rack.agents[name], release.version) for name in NAMES}
        assert facts[TWO]["usable GPUs"] == ["1"]
        for agent in rack.agents.values():
            agent.end()
    return {
        "facts": facts,
        "unix_seconds": unix_seconds(),
        "boottime_seconds": boottime_seconds(),
        "boot_id": BOOT_ID.read_text(),
    }


def _record_trainings(folder, version):
    (folder / "hooked").mkdir()
    with closing(released_server(folder / "hooked", version)) as server:
        for framework in FRAMEWORKS:
            (folder / framework).mkdir()
            with closing(HookedJob(server, folder / framework)) as job:
                job.first_arguments = []
                job.stopped_after(f"step {SAVED_STEP}", *training_command(framework))


def _record(folder, version):
    (folder / "release").mkdir()
    recording = _record_rack(folder, install(folder / "release", version))
    (folder / "recording.json").write_text(json.dumps(recording, indent=1))
    if version in releases_since("0.6.0"):
        _record_trainings(folder, version)
    patterns = ("recording.json", "gpu-0[123]-state", "gpu-0[123]-history", *FRAMEWORKS)
    RECORDINGS.mkdir(exist_ok=True)
    with tarfile.open(RECORDINGS / f"{version}.tar.xz", "w:xz") as archive:
        for path in sorted(path for pattern in patterns for path in folder.glob(pattern)):
            archive.add(path, path.name, filter=_without_logs_of_attempts)


def _without_logs_of_attempts(member):
    return None if Path(member.name).name.startswith("attempt-") else member


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        _record(Path(scratch), sys.argv[1])
