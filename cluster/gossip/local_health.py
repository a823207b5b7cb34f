"""Lifeguard's local health multiplier: a node that appears slow probes less aggressively.

Source: Dadgar, Phillips, Currey, "Lifeguard: Local Health Awareness", section IV-A.
"""


class LocalHealth:
    """A score that scales probe intervals and timeouts."""

    __slots__ = ("_score", "_score_max")

    def __init__(self, score_max: int) -> None:
        self._score = 0
        self._score_max = score_max

    @property
    def score(self) -> int:
        """The current score; 0 is healthy."""
        return self._score

    @property
    def factor(self) -> float:
        """The multiplier for probe intervals and timeouts."""
        return 1.0 + self._score

    def probe_succeeded(self) -> None:
        """Lower the score after an ack."""
        self._score = max(0, self._score - 1)

    def probe_failed(self, *, helpers_asked_count: int, nacks_count: int) -> None:
        """Raise the score by the number of missing nacks, or by one if no helper was asked."""
        missing = helpers_asked_count - nacks_count if helpers_asked_count else 1
        self._score = min(self._score_max, self._score + max(0, missing))

    def was_accused(self) -> None:
        """Raise the score after refuting a suspicion."""
        self._score = min(self._score_max, self._score + 1)
