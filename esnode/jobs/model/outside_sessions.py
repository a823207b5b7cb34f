"""Recognizes a script that drives a tmux or screen session outside its job. A heuristic; no I/O.

A socket directory of the job's own would hide that session.
"""

import re

_LIST_SYNTAX = re.compile(r"""["',\[\]]|\\\n""")
"""As in `subprocess.run(["tmux", "ls"])`, and a continued line."""
_USE = re.compile(
    r"\btmux +(send|display|capture|has|ls|list|kill|rename|wait|set|show|select|split|pipe|paste"
    r"|load|respawn|neww|new-w|a\b|attach)|\bscreen +(-.{0,200})?-(X|Q|ls|list|r|x)\b"
)
_START = re.compile(
    r"\btmux +(?:-.{0,200} )?(?:new|new-session)(?![\w-])|\bscreen +(?:-S +\S+ +)?-[dD]? *-?m"
)
_TARGET = re.compile(r"\btmux +[\w-]+ +(?:-\w+ +){0,5}-\w?t +=?([A-Za-z][\w-]*)")
_NAME = re.compile(r" -[A-Za-z]{0,3}[sn] *([^\s;]+)")


def uses_outside_session(code: str) -> bool:
    """Return whether the code addresses a session that it does not start."""
    code = _LIST_SYNTAX.sub(" ", code)
    if not _START.search(code):
        return _USE.search(code) is not None
    names = {name for line in code.splitlines() if "tmux" in line for name in _NAME.findall(line)}
    if not all(re.fullmatch(r"[\w-]+", name) for name in names):  # any word may become a name
        names = set(re.findall(r"[\w-]+", _TARGET.sub("", code)))
    return not names.issuperset(_TARGET.findall(code))
