"""Tests the power gate, which lets jobs start only once the cap is in force: in the agent, and in
the file that scripts read.
"""

import json
from pathlib import Path

import pytest
import trio
import trio.testing

from esnode.power.gate import FILE, PowerGate, gate_document, why_gate_closed


def test_gate_starts_closed() -> None:
    gate = PowerGate()

    assert not gate.is_open
    assert gate.reason == "the agent is starting"


async def test_gate_notifies_only_on_change() -> None:
    gate = PowerGate("shut")
    changes: list[str] = []

    async def watch() -> None:
        while True:
            await gate.wait_change()
            changes.append(gate.reason)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        for reason in ("shut", "hot", "hot"):
            await trio.testing.wait_all_tasks_blocked()
            gate.close(reason)
        await trio.testing.wait_all_tasks_blocked()
        gate.open(is_governed=True)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()

    assert changes == ["hot", ""]
    assert gate.is_governed


def written(folder: Path, gate: PowerGate, boot_id: str = "boot-1") -> Path:
    file = folder / FILE
    file.write_text(gate_document(gate, boot_id=boot_id))
    return file


def governed(reason: str) -> PowerGate:
    gate = PowerGate()
    if reason:
        gate.close(reason, is_governed=True)
    else:
        gate.open(is_governed=True)
    return gate


@pytest.mark.parametrize(
    ("reason", "boot_id", "expected"),
    [
        pytest.param("", "boot-1", None, id="open"),
        pytest.param("not settled", "boot-1", "the power gate is closed: not settled", id="shut"),
        pytest.param(
            "",
            "boot-2",
            "the node rebooted and its power cap is not set yet",
            id="open in another boot",
        ),
    ],
)
def test_gate_file_is_valid_only_for_its_boot(
    tmp_path: Path, reason: str, boot_id: str, expected: str | None
) -> None:
    file = written(tmp_path, governed(reason))

    assert why_gate_closed(file, boot_id=boot_id) == expected


def test_gate_file_allows_work_on_a_node_without_budget(tmp_path: Path) -> None:
    gate = PowerGate()
    gate.open()

    assert why_gate_closed(tmp_path / "absent", boot_id="boot-1") is None
    assert why_gate_closed(written(tmp_path, gate), boot_id="boot-2") is None


@pytest.mark.parametrize("content", ["", "[]", '{"is_open": true}', "\xff"])
def test_unreadable_gate_file_counts_as_closed(tmp_path: Path, content: str) -> None:
    file = tmp_path / FILE
    file.write_bytes(content.encode("latin-1"))

    assert why_gate_closed(file, boot_id="boot-1") == f"{file} cannot be read"


def test_gate_stays_governed_until_the_budget_is_removed() -> None:
    gate = PowerGate()
    gate.open(is_governed=True)

    gate.close("the cap is not set")
    assert gate.is_governed
    gate.update("", is_governed=False)

    assert gate.is_open
    assert not gate.is_governed


def test_gate_file_says_that_its_agent_records_original_limits() -> None:
    assert json.loads(gate_document(PowerGate(), boot_id="b"))["has_originals"] is True
