"""Which names and which symbolic links a checkpoint may hold.

Pure. Its own file because one rule serves both ends: what a node refuses to describe, the other
refuses to believe. A path is relative, of plain names with `/` between. A link may lead up only at
the start of its target, and never above the tree: with `..` behind a name, that name could be a
link itself, and the whole lead out.
"""

from esnode.migration.checkpoints.errors import shown

PATH_BYTES_MAX = 1024
NAME_BYTES_MAX = 255
"""Of all file systems that jobs write to. Source: limits.h, NAME_MAX."""
DEPTH_MAX = 64


def parent_of(path: str) -> str:
    """The path of the folder that it lies in; empty for the top."""
    return path.rpartition("/")[0]


def fault_of_path(path: str) -> str | None:
    """Why this is no path of a checkpoint, in a few words; None if it is one."""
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
        return f"it lies more than {DEPTH_MAX} folders deep; move it up"
    for name in names:
        if name in ("", ".", ".."):
            return "its path is not relative to the folder"
        if len(name.encode()) > NAME_BYTES_MAX:
            return f"a name in its path is longer than {NAME_BYTES_MAX} bytes; shorten it"
        if any(ord(one) < 32 or ord(one) == 127 for one in name):
            return "its name holds a line end or another control character; rename it"
    return None


def fault_of_link(path: str, target: str) -> str | None:
    """Why a symbolic link at this path may not lead there; None if it may."""
    where = shown(target)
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
        return f"the link leads to {where}, which is no path"
    return None
