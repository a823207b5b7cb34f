"""Describes automatic actions: a controller's present decisions, and entries of the audit log."""

import json
from typing import TYPE_CHECKING

from esnode.model.documents.control import ControlDecision
from esnode.views.text.text import one_line

if TYPE_CHECKING:
    from esnode.control.audit import AuditEntry


def verdict_line(decision: ControlDecision) -> str:
    """Format the guardrails' verdict on a proposed action."""
    match decision["word"]:
        case "would":
            return f"dry run, no action taken (control_{decision['feature']} is in observe mode)"
        case "do":
            return f"executed ({decision['ticket']})"
        case word:
            return f"{word}: {decision['line']}"


def evidence_text(decision: ControlDecision) -> str:
    """Format the evidence of a decision, omitting sources that equal its target."""
    return ", ".join(decision["evidence"]).replace(f"({decision['target']}, ", "(")


def format_entry(entry: AuditEntry, *, as_json: bool = False) -> str:
    """Format an audit entry as text or JSON."""
    if as_json:
        return json.dumps(dict(entry.fields))
    words = [entry.text("at"), entry.text("phase"), entry.text("id")]
    match entry.text("phase"):
        case "before" | "would":
            words += [f"{entry.text('feature')}: {entry.text('action')}: {entry.text('target')}"]
            words += [entry.text("expects") and f"so that {entry.text('expects')}"]
            words += [f"because {_evidence_line(entry)}"]
            words += [f"by rule {entry.text('rule')}"]
        case "after":
            words += [f"{entry.text('feature')}: {entry.text('result')}: {entry.text('target')}"]
            words += [entry.text("read_back"), entry.text("effect")]
        case _:
            words.append(entry.text("line"))
    return one_line("  ".join(word for word in words if word))


def _evidence_line(entry: AuditEntry) -> str:
    """Format the evidence of an audit entry."""
    evidence = entry.fields.get("evidence")
    facts = evidence if isinstance(evidence, list) else []
    lines = []
    for fact in facts:
        if not isinstance(fact, dict):
            continue
        value = "unknown"
        if fact.get("value") is not None:
            value = f"{fact['value']} {fact.get('unit', '')}"
        source = fact.get("source", "?")
        # The target is already named on this line.
        source_note = "" if source == entry.text("target") else f" ({source})"
        lines.append(f"{fact.get('what', '?')} {value.strip()}{source_note}")
    return ", ".join(lines) or "no evidence was recorded"
