"""Messages for a job journal that peers have shown to be an old copy."""

ALREADY_ENDED = "it has a record of the job's end"
"""A holder's refusal of a backup. The sender compares this text, so it is part of the protocol."""
OUTDATED_JOURNAL = (
    "the node's state directory is an old copy, so the job may have run already; cancel it, and "
    "submit it again if it has not"
)
