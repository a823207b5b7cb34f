"""The catalogue of Xid and other error codes, with their meanings and remedies."""

import pytest

from esnode.model.readings.events import GPU_EVENT_KINDS
from esnode.telemetry.events.kinds import EventSignature, explain
from esnode.telemetry.events.nvlink import explain_link, read_link_report
from esnode.telemetry.events.remedies import REMEDY_TEXT, Remedy, Severity
from esnode.telemetry.events.reports import NODE_EVENT_KINDS
from esnode.telemetry.events.sxids import SXIDS, explain_sxid
from esnode.telemetry.events.xids import XIDS, explain_xid


def test_every_catalog_entry_has_advice() -> None:
    assert set(REMEDY_TEXT) == set(Remedy)
    for code, meaning in XIDS.items():
        assert meaning.code == code
        assert meaning.name
        assert meaning.meaning.endswith(".")
        assert meaning.advice


@pytest.mark.parametrize(
    ("code", "severity", "remedy"),
    [
        (13, Severity.APPLICATION, Remedy.RESTART_PROGRAM),
        (48, Severity.FATAL, Remedy.DRAIN_AND_RESET),
        (63, Severity.DEGRADED, Remedy.NOTHING),
        (79, Severity.FATAL, Remedy.REBOOT_NODE),
        (94, Severity.APPLICATION, Remedy.RESTART_PROGRAM),
        (95, Severity.FATAL, Remedy.RESET_GPU),
        (119, Severity.FATAL, Remedy.RESET_GPU),
        (9999, Severity.UNKNOWN, Remedy.CONTACT_MAKER),
    ],
)
def test_xid_remedy_matches_vendor_guidance(code: int, severity: Severity, remedy: Remedy) -> None:
    meaning = explain_xid(code)

    assert (meaning.severity, meaning.remedy) == (severity, remedy)


@pytest.mark.parametrize(
    ("code", "text", "remedy"),
    [
        (144, "SAW_MVB Nonfatal XC0 i0 Link 00 (0x00000001 0x00000008 0x0)", Remedy.NOTHING),
        (144, "SAW_MVB Fatal XC0 i0 Link 00 (0x00000001 0x00000010 0x0)", Remedy.RESET_GPU),
        (145, "RLW_REMAP Nonfatal XC0 i0 Link 02 (0x4 0x00000001)", Remedy.FOLLOW_RECOVERY_ACTION),
        (145, "RLW_SRC_TRACK Fatal XC1 i0 Link 17 (0x040a28e2 0x00000020)", Remedy.RESET_GPU),
        (149, "NETIR_LINK_EVT Fatal XC0 i0 Link 08 (0x004001C6 0x0)", Remedy.RESET_GPU),
        (149, "NETIR_LINK_EVT Fatal XC0 i0 Link 00 (0x026001c6 0x0)", Remedy.NOTHING),
        (149, "NETIR  Fatal   XC0 i0 Link -1 (0x000fe406 0x00000000)", Remedy.RESET_GPU),
        (145, "something in another form", Remedy.FOLLOW_RECOVERY_ACTION),
    ],
)
def test_the_sub_code_of_a_link_error_decides(code: int, text: str, remedy: Remedy) -> None:
    assert explain_link(code, text).remedy is remedy


def test_the_parts_of_a_link_error_are_read() -> None:
    report = read_link_report("NETIR_LINK_EVT  Fatal   XC0 i0 Link 17 (0x026001C6 0x00000080)")

    assert report is not None
    assert (report.unit, report.is_fatal, report.link) == ("NETIR_LINK_EVT", True, 17)
    assert (report.sub_code, report.status) == (38, 0x80)


@pytest.mark.parametrize(
    ("words", "remedy"),
    [
        ("from 0x0 (None) to 0x1 (GPU Reset Required)", Remedy.RESET_GPU),
        ("from 0x0 (None) to 0x2 (Node Reboot Required)", Remedy.REBOOT_NODE),
        ("from 0x0 (None) to 0x4 (Drain and Reset)", Remedy.DRAIN_AND_RESET),
        ("from 0x1 (GPU Reset Required) to 0x0 (None)", Remedy.NOTHING),
        ("in words that nobody knows", Remedy.NOTHING),
    ],
)
def test_recovery_action_is_parsed_from_its_text(words: str, remedy: Remedy) -> None:
    signature = EventSignature(kind="xid", code=154, text=f"GPU recovery action changed {words}")

    assert explain(signature).remedy is remedy


def test_nvswitch_errors_map_to_severity_and_remedy() -> None:
    assert len(SXIDS) > 150
    assert explain_sxid(24007).remedy is Remedy.RESET_GPU
    assert explain_sxid(20001).severity is Severity.INFO
    assert explain_sxid(99999).severity is Severity.UNKNOWN
    harmless = EventSignature(
        kind="sxid", code=11001, text="Non-fatal, Link 3 ingress invalid command"
    )
    assert explain(harmless).severity is Severity.INFO


@pytest.mark.parametrize("kind", [*GPU_EVENT_KINDS, *NODE_EVENT_KINDS])
def test_every_kind_of_event_is_explained(kind: str) -> None:
    assert explain(EventSignature(kind=kind, code=79)).severity is not Severity.UNKNOWN or kind in (
        "sxid",
        "recovery_action",
    )
