"""`esnode xid`: offline look-up of NVIDIA error codes."""

import difflib
import json
import re

import click

from esnode.agent.api.status.events import XID_SCHEMA, describe_meaning
from esnode.cli.shared.text import echo, fitted
from esnode.telemetry.events.nvlink import CODES, explain_link
from esnode.telemetry.events.remedies import EventExplanation
from esnode.telemetry.events.sxids import explain_sxid
from esnode.telemetry.events.xids import XIDS, explain_xid
from esnode.views.text.text import table

SXIDS_FROM = 10_000
"""NVSwitch codes start here, far above any GPU code."""


@click.command()
@click.argument("what", metavar="[NUMBER|LINE]", nargs=-1)
@click.option("--json", "as_json", is_flag=True, help=f"As JSON ({XID_SCHEMA}).")
def xid(what: tuple[str, ...], *, as_json: bool) -> None:
    """Explain an NVIDIA Xid error code, or list all codes.

    Codes from 10000 are NVSwitch SXids. A full kernel log line is also accepted, and gives more
    detail for Xids 144 to 150.

    \b
      esnode xid 79
      esnode xid 'NVRM: Xid (PCI:0000:18:00): 145, RLW_REMAP Fatal XC0 i0 Link 02 (0x4 0x40)'
      esnode xid --json
    """
    text = " ".join(what)
    if not text:
        _list(as_json=as_json)
        return
    meaning = _explain(text)
    if as_json:
        echo(json.dumps({"schema": XID_SCHEMA, "codes": [describe_meaning(meaning)]}, indent=2))
        return
    word = "SXid" if meaning.code >= SXIDS_FROM else "Xid"
    echo(f"{word} {meaning.code}: {meaning.name}   [{meaning.severity}]")
    if meaning.meaning:
        echo(fitted(meaning.meaning))
    echo(fitted(f"What to do: {meaning.advice}."))


def _explain(text: str) -> EventExplanation:
    # The groups are the code and the rest of a line such as "Xid (PCI:0000:18:00): 79, ...".
    log_match = re.search(r"S?Xid \([^)]*\): (\d{1,6})(?:, (.*))?", text)
    number = (
        log_match[1] if log_match else text.lower().removeprefix("sxid").removeprefix("xid").strip()
    )
    if not (number.isascii() and number.isdigit() and len(number) < 7):
        raise click.UsageError(f"{text[:60]!r} is not an Xid code{_nearest(text)}")
    code = int(number)
    if code >= SXIDS_FROM:
        return explain_sxid(code)
    if log_match and code in CODES:  # the rest of the log line says more about these codes
        return explain_link(code, log_match[2] or "")
    return explain_xid(code)


def _nearest(text: str) -> str:
    """Return a hint: the code with the most similar name, if there is one."""
    codes = {meaning.name.lower(): code for code, meaning in XIDS.items()}
    closest = difflib.get_close_matches(text.lower(), codes, n=1)
    if not closest:
        return "; `esnode xid` lists all"
    name = closest[0]
    return f"; {name} is Xid {codes[name]}"


def _list(*, as_json: bool) -> None:
    if as_json:
        codes = [describe_meaning(explanation) for explanation in XIDS.values()]
        echo(json.dumps({"schema": XID_SCHEMA, "codes": codes}, indent=2))
        return
    rows = [
        (
            str(explanation.code),
            str(explanation.severity),
            explanation.name,
            str(explanation.remedy),
        )
        for explanation in XIDS.values()
    ]
    echo(table(("XID", "SEVERITY", "NAME", "ACTION"), rows, right=(0,)))
