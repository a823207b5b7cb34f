"""Hash-chained audit log of this node's automatic actions."""

from esnode.control.audit.journal import AuditFailed, AuditJournal
from esnode.control.audit.reader import AuditEntry, is_about, read_entries, verify

__all__ = ["AuditEntry", "AuditFailed", "AuditJournal", "is_about", "read_entries", "verify"]
