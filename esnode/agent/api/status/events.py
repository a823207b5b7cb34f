"""JSON documents for hardware events and Xid codes."""

from esnode.base.documents import Document
from esnode.base.times import utc_text
from esnode.model.documents.gpu_events import GpuEvent
from esnode.telemetry.events.remedies import EventExplanation
from esnode.telemetry.events.state import HardwareEvent, title_of

XID_SCHEMA = "esnode.xid/1"


def describe_meaning(meaning: EventExplanation) -> Document:
    """Describe an error code and its remedy."""
    return {
        "code": meaning.code,
        "name": meaning.name,
        "severity": str(meaning.severity),
        "meaning": meaning.meaning,
        "action": str(meaning.remedy),
        "advice": meaning.advice,
    }


def describe_event(event: HardwareEvent) -> GpuEvent:
    """Describe an event."""
    meaning = event.meaning
    return {
        "id": event.id,
        "at": utc_text(event.at_unix_seconds),
        "last_at": utc_text(event.last_at_unix_seconds),
        "count": event.events_total,
        "kind": event.kind,
        "code": event.code,
        "title": title_of(event),
        "severity": str(meaning.severity),
        "gpu": event.device or None,
        "pci_address": event.address or None,
        "process": event.process or None,
        "text": event.text or None,
        "sources": list(event.sources),
        "meaning": meaning.meaning or None,
        "action": str(meaning.remedy),
        "advice": meaning.advice_for(event.device),
    }
