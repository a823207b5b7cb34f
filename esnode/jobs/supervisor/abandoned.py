"""Names the processes that still ran when a job's command exited, and that were then stopped."""

from esnode.jobs.hook.esnode_hook.process_tree import is_exiting

_NAMES_MAX = 5


def process_name(pid: int) -> str:
    """Return a process's name; empty if it has begun to exit. Its arguments may be secret."""
    if is_exiting(pid):
        return ""
    try:
        with open(f"/proc/{pid}/comm", encoding="utf-8", errors="replace") as file:
            return "".join(filter(str.isprintable, file.read()))
    except OSError:
        return ""


def describe_abandoned(names: list[str]) -> str:
    """Describe the stopped processes, given the name of each; empty if there were none."""
    if not names:
        return ""
    counts = {name: names.count(name) for name in dict.fromkeys(names)}
    listed = [name if count == 1 else f"{name} ({count})" for name, count in counts.items()]
    if len(listed) > _NAMES_MAX:
        listed[_NAMES_MAX:] = ["others"]
    subject = "1 process that was" if len(names) == 1 else f"{len(names)} processes that were"
    return f"the agent stopped {subject} still running: {', '.join(listed)}"
