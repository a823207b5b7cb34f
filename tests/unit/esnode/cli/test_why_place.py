"""`esnode why` lists a rack's alerts below its explanation, with one line for each
kind of alert.
"""

from esnode.cli.why_place import alert_lines


def alert(node, collector):
    return {
        "severity": "warning",
        "code": "collector_failed",
        "node": node,
        "rack": "r01",
        "subject": collector,
        "message": f"collector {collector} fails",
        "age_seconds": 1.0,
        "next_step": f"Run `esnode status` on {node}.",
    }


def test_alerts_of_one_kind_share_a_line():
    alerts = [alert(node, f"c{number}") for node in ("n1", "n2", "n3") for number in range(6)]

    (line,) = alert_lines(alerts)

    assert line.startswith("warning: n[1-3]: Collector c0 fails")
    assert "17 more like this" in line


def test_single_alert_keeps_its_text_and_remedy():
    assert alert_lines([alert("n1", "gpu")]) == [
        "warning: n1: Collector gpu fails. Run `esnode status` on n1."
    ]
