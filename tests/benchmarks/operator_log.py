"""Measures the CPU time of one `power budget set` as the log of operator commands grows.

It compares a new cluster with one that has had hourly changes for years. Run `python -m
tests.benchmarks.operator_log`.
"""

import resource
import statistics
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import psutil

from cluster.base.structs import replace
from cluster.identity.credentials import load_operator
from cluster.identity.operator_records import OpaqueCommand, SignedRecord, sign_record
from cluster.node.state_store import ClusterStateStore
from cluster.power.ledger.commands import BudgetSet, encode_power_command
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.power.power_racks import NAMES, PowerRack, boottime_seconds

ROUNDS, WINDOW_SECONDS = 5, 4


def extend_log(rack, length):
    """Extend the log of operator commands to this length, and restart the agent with it."""
    (name,) = rack.names
    rack.agents[name].process.terminate()
    rack.agents[name].process.wait()
    store = ClusterStateStore(next(rack.state_dir(name).rglob("operator.log")).parent)
    signer = load_operator(next(rack.folder.rglob("operator.key")).parent).operator_keys.signer
    records = [one for one in store.read_records() if isinstance(one, SignedRecord)][-1:]
    while (last := records[-1]).record.sequence < length:
        sequence = last.record.sequence + 1
        command = BudgetSet(domain_id="rack:r01", budget_watts=rack.budget_watts + sequence % 500)
        kind, body = encode_power_command(command)
        statement = OpaqueCommand(kind=kind, body=body)
        record = replace(last.record, sequence=sequence, previous=last.hash, statement=statement)
        records.append(sign_record(record, signer))
    store.persist_records(records[1:])
    rack.start(name)
    wait_until(lambda: rack.grade(name) == "A", seconds=120, why="the budget is enforced")


def measure_change(rack, watts):
    """Change the budget.

    Return the CPU seconds that the agent used in a fixed window, and those of the command.
    """
    agent = psutil.Process(rack.agents[rack.names[0]].process.pid)

    def used():
        return sum(agent.cpu_times()[:2]), sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])

    before, end = used(), boottime_seconds() + WINDOW_SECONDS
    rack.run("power", "budget", "set", "r01", str(watts), "--yes", "--wait=0s")
    time.sleep(max(0, end - boottime_seconds()))
    return [after - start for start, after in zip(before, used(), strict=True)]


def main():
    with ExitStack() as stack:
        rack = PowerRack(
            Path(stack.enter_context(tempfile.TemporaryDirectory())), stack, names=NAMES[:1]
        )
        rack.form()
        rack.create_budget()
        for length in (24, 8760, 5 * 8760):
            extend_log(rack, length)
            rounds = [measure_change(rack, rack.budget_watts - step) for step in range(ROUNDS)]
            agent, command = map(statistics.median, zip(*rounds, strict=True))
            print(f"{length:6,} records: agent {agent:.2f} s, command {command:.2f} s", flush=True)


if __name__ == "__main__":
    main()
