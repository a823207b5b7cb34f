"""The power audit log, and the file that says whether jobs may start, are written in the background
and block nothing.
"""

import json
from pathlib import Path

import pytest
import trio

from esnode.power.gate import FILE, PowerGate, why_gate_closed
from esnode.power.report import audit as audit_module
from esnode.power.report.audit import PowerAudit, sync_gate_file
from tests.support.harness.cluster.hosts import until


def audit_in(folder: Path) -> PowerAudit:
    return PowerAudit(folder, lambda: 1_800_000_000.0)


def ends_with_a_line(path: Path) -> bool:
    try:
        return path.read_bytes().endswith(b"\n")
    except FileNotFoundError:
        return False


async def written(audit: PowerAudit) -> None:
    """Run the writer until its first batch is in the file, which is empty for a moment."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(audit.run)
        await until(lambda: ends_with_a_line(audit.path))
        nursery.cancel_scope.cancel()


async def test_audit_log_is_json_lines_readable_by_owner_only(tmp_path: Path) -> None:
    audit = audit_in(tmp_path / "power")
    audit.add("cap", asked_watts=3000, reason="shares of rack:r01")
    audit.add("gate", is_open=True)

    await written(audit)

    lines = [json.loads(line) for line in audit.path.read_text().splitlines()]
    assert lines == [
        {
            "at": "2027-01-15T08:00:00Z",
            "kind": "cap",
            "asked_watts": 3000,
            "reason": "shares of rack:r01",
        },
        {"at": "2027-01-15T08:00:00Z", "kind": "gate", "is_open": True},
    ]
    assert audit.path.stat().st_mode & 0o777 == 0o600


async def test_full_audit_log_is_rotated(tmp_path: Path) -> None:
    audit = audit_in(tmp_path)
    audit.path.write_bytes(b"x" * (audit_module.BYTES_MAX + 1))
    audit.add("cap")

    await written(audit)

    assert (tmp_path / "audit.jsonl.1").stat().st_size == audit_module.BYTES_MAX + 1
    assert len(audit.path.read_text().splitlines()) == 1


async def test_failed_audit_writes_are_counted_as_lost(tmp_path: Path) -> None:
    audit = audit_in(tmp_path)
    audit.path.mkdir()
    audit.add("cap")
    audit.add("cap")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(audit.run)
        await until(lambda: audit.lost_total == 2)
        nursery.cancel_scope.cancel()


def test_audit_backlog_is_bounded(tmp_path: Path) -> None:
    audit = audit_in(tmp_path)

    for _ in range(audit_module.WAITING_MAX + 5):
        audit.add("cap")

    assert audit.lost_total == 5


async def test_the_gate_file_follows_the_gate(tmp_path: Path) -> None:
    gate = PowerGate("not yet")
    file = tmp_path / "power" / FILE

    def says(is_open: bool) -> bool:
        try:
            return json.loads(file.read_text())["is_open"] is is_open
        except OSError, ValueError:
            return False

    async with trio.open_nursery() as nursery:
        nursery.start_soon(sync_gate_file, gate, file.parent, lambda: "boot-1")
        await until(lambda: says(False))
        gate.open(is_governed=True)
        await until(lambda: says(True))
        nursery.cancel_scope.cancel()

    assert file.stat().st_mode & 0o777 == 0o600
    assert json.loads(file.read_text())["boot_id"] == "boot-1"


async def test_failed_gate_file_write_is_retried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A failed write of the file that says whether jobs may start is retried.

    Otherwise the file would stay stale, because its content may not change for months.
    """
    monkeypatch.setattr(audit_module, "GATE_RETRY_SECONDS", 0.01)
    gate = PowerGate("shut")
    gate.open(is_governed=True)
    in_the_way = tmp_path / f".{FILE}.new"
    in_the_way.mkdir()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(sync_gate_file, gate, tmp_path, lambda: "boot-1")
        await until((tmp_path / FILE).exists)
        assert why_gate_closed(tmp_path / FILE, boot_id="boot-1") is not None
        in_the_way.rmdir()
        await until(lambda: why_gate_closed(tmp_path / FILE, boot_id="boot-1") is None)
        nursery.cancel_scope.cancel()
