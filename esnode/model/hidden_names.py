"""How a document says that the names of users and jobs were removed from it."""

HIDDEN = "(hidden)"
"""Replaces a name, and any text that could hold one."""
NOTICE_KEY = "notice"
NOTICE = (
    "The names of users and jobs are hidden from this caller. To show them, list its network or "
    "this host name in the setting names_visible_to."
)
