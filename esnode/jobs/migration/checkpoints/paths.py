"""Path and symlink validation, shared by source and destination.

Paths are relative and normalized. A link target may contain `..` only at its start and must stay
inside the tree: in `name/..`, `name` could itself be a link that escapes.
"""

from esnode.jobs.migration.checkpoints.errors import escape_name

PATH_BYTES_MAX = 1024
NAME_BYTES_MAX = 255
"""NAME_MAX from limits.h."""
DEPTH_MAX = 64
_TARGET_BYTES_MAX = 4095


def parent_of(path: str) -> str:
    """Return the parent path; empty at the top level."""
    return path.rpartition("/")[0]


def fault_of_path(path: str) -> str | None:
    """Return why a checkpoint path is invalid; None if it is valid."""
    try:
        encoded = path.encode()
    except UnicodeEncodeError:
        return "its name is not UTF-8; rename it"
    if not encoded:
        return "its name is empty"
    if len(encoded) > PATH_BYTES_MAX:
        return f"its path is longer than {PATH_BYTES_MAX} bytes; shorten it"
    names = path.split("/")
    if len(names) > DEPTH_MAX:
        return f"the path is more than {DEPTH_MAX} folders deep; move it up"
    for name in names:
        if name in ("", ".", ".."):
            return "its path is not relative to the folder"
        if len(name.encode()) > NAME_BYTES_MAX:
            return f"a name in its path is longer than {NAME_BYTES_MAX} bytes; shorten it"
        if any(ord(char) < 32 or ord(char) == 127 for char in name):
            return "its name contains a newline or another control character; rename it"
    return None


def fault_of_any_link(target: str) -> str | None:
    """Return why a symlink in a working directory cannot be copied. The agent follows none."""
    try:
        size_bytes = len(target.encode())
    except UnicodeEncodeError:
        return "the link's target is not UTF-8; remove the link"
    if not 0 < size_bytes <= _TARGET_BYTES_MAX or "\0" in target:
        return f"the link leads to {escape_name(target)}, which is not a valid path"
    return None


def fault_of_link(path: str, target: str) -> str | None:
    """Return why a symlink target is invalid; None if it is valid."""
    where = escape_name(target)
    if target.startswith("/"):
        return f"the link leads to {where}, an absolute path; make it relative"
    names = target.split("/")
    up_count = 0
    while up_count < len(names) and names[up_count] == "..":
        up_count += 1
    if up_count > path.count("/"):
        return f"the link leads to {where}, out of the folder; copy what it points at"
    rest = "/".join(names[up_count:])
    if rest and (fault := fault_of_path(rest)) is not None:
        return f"the link leads to {where}, which cannot be followed safely ({fault})"
    if not names[0] or len(target.encode(errors="replace")) > PATH_BYTES_MAX:
        return f"the link leads to {where}, which is not a valid path"
    return None
