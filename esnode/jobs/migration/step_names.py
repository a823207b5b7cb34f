"""The names of migration steps as shown to users. JSON keeps the protocol's names."""

_TEXTS = {
    "reserving": "reserving resources",
    "stopping": "stopping the job if it runs",
    "staging": "copying the checkpoint",
    "handing": "transferring ownership",
    "committing": "waiting for the destination to accept",
    "releasing": "finishing",
    "settling": "finishing",
    "retaking": "taking the job back",
    "released": "migrated",
    "reowned": "declined",
}


def step_text(step: str, cause: str = "") -> str:
    """Describe a migration's step or outcome. A queued job that is sent to a node is placed."""
    if (step, cause) == ("released", "placement"):
        return "placed"
    return _TEXTS.get(step, step)
