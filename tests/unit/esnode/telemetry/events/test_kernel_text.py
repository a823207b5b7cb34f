"""Parsing GPU faults from the kernel log, in single lines and in logs of real machines."""

from collections import Counter
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.telemetry.events.kernel_lines import read_line
from esnode.telemetry.events.kernel_text import read_message
from esnode.telemetry.events.reports import (
    NODE_EVENT_KINDS,
    DriverLoaded,
    EventReport,
    Finding,
    GpuAddressMapping,
)
from esnode.telemetry.events.state import EventTracker
from tests.conftest import SHARED_FIXTURES

OWN = Path(__file__).resolve().parents[4] / "support/kernel_logs" / "lost-gpu.log"
RECORDED = SHARED_FIXTURES / "kernel-log"


def findings_of(path: Path) -> list[Finding]:
    found = []
    for data in path.read_bytes().split(b"\n"):
        line = read_line(data)
        finding = None if line is None else read_message(line.text, line.uptime_seconds or 0.0)
        if finding is not None:
            found.append(finding)
    return found


def report_of(text: str) -> EventReport:
    finding = read_message(text, 1.0)
    assert isinstance(finding, EventReport), text
    return finding


def test_a_whole_log_gives_each_report_and_nothing_else() -> None:
    findings = findings_of(OWN)

    reports = [one for one in findings if isinstance(one, EventReport)]
    assert [(one.kind, one.code, one.device, one.is_echo) for one in reports] == [
        ("xid", 31, "0000:18:00", False),
        ("xid", 79, "0000:18:00", False),
        ("xid", 79, "0000:18:00", True),
        ("xid", 154, "0000:18:00", False),
        ("sxid", 24007, "0000:c3:00", False),
        ("sxid", 24007, "0000:c3:00", True),
        ("oom_kill", None, "", False),
    ]
    assert reports[0].process == "python3 (pid 4711)"
    assert reports[1].process == ""
    assert reports[0].at_unix_seconds == 6.00001
    assert findings[0] == GpuAddressMapping(
        address="0000:18:00", uuid="GPU-11111111-2222-3333-4444-555555555555"
    )


@pytest.mark.skipif(not RECORDED.is_dir(), reason="the recorded kernel logs are not here")
def test_the_logs_of_real_machines_give_their_xids() -> None:
    found = {
        path.name: Counter(one.code for one in findings_of(path) if isinstance(one, EventReport))
        for path in sorted(RECORDED.iterdir())
    }

    assert found == {"dmesg-with-xid-119.log": Counter({119: 5}), "kmsg.1.log": Counter()}


@pytest.mark.parametrize(
    ("text", "kind", "device"),
    [
        ("NVRM: Xid (0000:03:00): 14, Channel 00000001", "xid", "0000:03:00"),
        ("NVRM: GPU at 0000:01:00.0 has fallen off the bus.", "xid", "0000:01:00"),
        ("nvidia 0000:3b:00.0: PCIe Bus Error: severity=Uncorrected (Fatal), type=Transaction "
         "Layer, (Receiver ID)", "pcie_uncorrected", "0000:3b:00"),
        ("pcieport 0000:00:01.0: AER: PCIe Bus Error: severity=Corrected, type=Physical Layer",
         "pcie_corrected", "0000:00:01"),
        ("pcieport 0000:00:01.0: PCIe Bus Error: severity=Correctable, type=Physical Layer",
         "pcie_corrected", "0000:00:01"),
        ("ath 0000:00:01.0: PCIe Bus Error: severity=Uncorrectable (Fatal), type=Physical Layer",
         "pcie_uncorrected", "0000:00:01"),
        ("mce: [Hardware Error]: CPU 3: Machine Check: 0 Bank 5: be00", "machine_check", ""),
        ("EDAC MC0: 1 UE memory read error on CPU_SrcID#0_MC#0", "memory_uncorrected", ""),
        ("{1}[Hardware Error]: event severity: fatal", "hardware_error", ""),
        ("Out of memory: Killed process 7 (a (b) c) total-vm:1kB", "oom_kill", ""),
        ("INFO: task nvidia-smi:1234 blocked for more than 120 seconds.", "hung_task", ""),
        ("amdgpu 0000:03:00.0: amdgpu: ring gfx_0.0.0 timeout, signaled seq=1, emitted seq=3",
         "gpu_ring_timeout", "0000:03:00"),
        ("amdgpu 0000:03:00.0: amdgpu: GPU reset begin!", "gpu_reset", "0000:03:00"),
    ],
)  # fmt: skip
def test_each_kernel_message_format_is_recognized(text: str, kind: str, device: str) -> None:
    report = report_of(text)

    assert (report.kind, report.device) == (kind, device)


@pytest.mark.parametrize(
    ("line", "process"),
    [
        ("(PCI:0000:01:00 GPU-I:05): 94, pid=7194, name=python, Contained", "python (pid 7194)"),
        ("(PCI:0000:01:00 GPU-I:05): 94, pid=7194, Contained", "pid 7194"),
        ("(PCI:0000:01:00 GPU-I:05 GPU-CI:00): 94, pid='<unknown>', name=<unknown>, Contained", ""),
    ],
)
def test_xid_of_a_mig_instance_is_recognized(line: str, process: str) -> None:
    report = report_of(f"NVRM: Xid {line}")

    assert (report.device, report.code) == ("0000:01:00", 94)
    assert (report.process, report.text) == (process, "Contained")


def test_a_gpu_that_is_dead_when_the_driver_is_loaded_is_reported() -> None:
    line = read_line(
        rb"3,900,1843308145,-;NVRM: The NVIDIA GPU 0000:b3:00.0\x0aNVRM: (PCI ID: 10de:26b5) "
        rb"installed in this system has\x0aNVRM: fallen off the bus and is not responding to "
        rb"commands."
    )

    assert line is not None
    report = report_of(line.text)
    assert (report.kind, report.code, report.device) == ("xid", 79, "0000:b3:00")


def test_a_driver_that_is_loaded_is_noticed() -> None:
    line = (
        "NVRM: loading NVIDIA UNIX x86_64 Kernel Module  550.127.05  Tue Oct  8 03:22:07 UTC 2024"
    )

    assert read_message(line, 9.0) == DriverLoaded(at_unix_seconds=9.0)


@pytest.mark.parametrize(
    "line",
    [
        pytest.param(b"<3>[  269.539039] NVRM: Xid (PCI:0000:01:00): 62, 0000", id="dmesg"),
        pytest.param(
            b"[Sun Feb 23 16:24:18 2025] NVRM: Xid (PCI:0000:01:00): 62, 0000", id="dmesg-T"
        ),
        pytest.param(
            b"Jan 18 11:38:05 yuri kernel: [  269.517039] NVRM: Xid (0000:01:00): 62, 0",
            id="syslog",
        ),
        pytest.param(
            b"2026-11-18T03:12:01+0000 gpu-03 kernel: NVRM: Xid (PCI:0000:01:00): 62, 0", id="iso"
        ),
        pytest.param(b"[  269.5][ T812] NVRM: Xid (PCI:0000:01:00): 62, 0", id="caller"),
        pytest.param(b"kern  :warn  : [  269.5] NVRM: Xid (PCI:0000:01:00): 62, 0", id="dmesg-x"),
        pytest.param(b"2026-11-18T03:12:01,5+00:00 NVRM: Xid (0000:01:00): 62, 0", id="dmesg-iso"),
        pytest.param(b"3,7,269517039,-;NVRM: Xid (PCI:0000:01:00): 62, 0", id="kmsg"),
        pytest.param(b"NVRM: Xid (PCI:0000:01:00): 62, 0", id="bare"),
    ],
)
def test_every_log_line_format_is_parsed(line: bytes) -> None:
    read = read_line(line)

    assert read is not None
    assert (report_of(read.text).code, report_of(read.text).device) == (62, "0000:01:00")


@given(st.binary(max_size=400))
def test_any_bytes_are_read_without_complaint(data: bytes) -> None:
    line = read_line(data)

    if line is not None:
        read_message(line.text, 0.0)


@given(st.sampled_from(["NVRM: ", "NVRM: Xid (", "nvidia-nvswitch0: SXid (", "amdgpu "]), st.text())
def test_garbage_after_a_known_prefix_does_not_raise(beginning: str, rest: str) -> None:
    read_message(beginning + rest, 0.0)


VENDOR_LINES = [
    line.split(" ", 2) for line in OWN.with_name("vendors.txt").read_text().splitlines()
]


@pytest.mark.parametrize(("kind", "severity", "text"), VENDOR_LINES)
def test_each_vendors_faults_become_events(kind, severity, text):
    finding = read_message(read_line(f"[  12.5] {text}".encode()).text, 1.0)
    if kind == "-":
        assert finding is None
        return
    tracker = EventTracker()
    (event,) = tracker.apply([finding], 1.0)

    assert (event.kind, event.meaning.severity) == (kind, severity)
    assert kind in (*NODE_EVENT_KINDS, "xid")
    assert event.device == ("0000:5d:00" if "5d:00" in text else "")
    if event.device and severity == "fatal":
        assert [fault.gpu for fault in tracker.faults()] == [event.device]


def test_the_lines_of_one_failed_initialization_count_once():
    (event,) = EventTracker().apply([report_of(text) for *_, text in VENDOR_LINES[:2]], 1.0)

    assert event.events_total == 1
