"""The one query that says which jobs some words may mean. No I/O."""

from typing import Annotated

import msgspec

from esnode.jobs.model.name_patterns import is_pattern, matches_name
from esnode.model.job_states import Phase

ID_CHARACTERS_MIN = 3
"""The shortest start or end of an ID that stands for the ID."""
WORDS_CHARACTERS_MAX = 4000


class JobQuery(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Selects records of jobs. An empty text selects all."""

    words: Annotated[str, msgspec.Meta(max_length=WORDS_CHARACTERS_MAX)] = ""
    """Names and patterns, separated by spaces."""
    users: Annotated[str, msgspec.Meta(max_length=WORDS_CHARACTERS_MAX)] = ""
    """Separated by commas."""
    ids: bool = False
    """A word may also be an ID, or its start or end."""
    ended: bool = False
    """Also select the records of jobs that have ended, or have left a node."""
    limit: Annotated[int, msgspec.Meta(ge=0)] = 0
    """The most records from each node, unfinished and new jobs first; 0 for all."""

    def selects(self, job_id: str, name: str, user: str, phase: str) -> bool:
        """Whether a node's record of a job is selected."""
        if phase == Phase.DECLINED or (self.users and user not in self.users.split(",")):
            return False
        if phase in (Phase.ENDED, Phase.GONE) and not self.ended:
            return False
        words = self.words.lower().split()
        return not words or any(self._means(word, job_id, name) for word in words)

    def _means(self, word: str, job_id: str, name: str) -> bool:
        if is_pattern(word):
            return matches_name(word, name)
        is_part = job_id.startswith(word) or job_id.endswith(word)
        return word == name or (self.ids and is_part and len(word) >= ID_CHARACTERS_MIN)
