"""What this node did by itself, and why: lines that are chained, so that a change shows."""

from esnode.control.audit.journal import AuditFailed, AuditJournal
from esnode.control.audit.reader import Entry, is_about, read_entries, verify

__all__ = ["AuditFailed", "AuditJournal", "Entry", "is_about", "read_entries", "verify"]
