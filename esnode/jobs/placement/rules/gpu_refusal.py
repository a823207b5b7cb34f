"""Why a job cannot have one GPU, in parts from which a message about many GPUs is worded."""

from typing import Literal, NamedTuple

Verb = Literal["is", "has", "does", "takes"]
_PLURALS: dict[Verb, str] = {"is": "are", "has": "have", "does": "do", "takes": "take"}


class GpuRefusal(NamedTuple):
    """Completes the sentence "The GPU ..."."""

    verb: Verb
    complement: str
    is_allocated: bool = False
    """Other jobs hold the GPU, and nothing else keeps the job from it."""

    @property
    def text(self) -> str:
        """The reason, said of one GPU."""
        return f"{self.verb} {self.complement}"

    def counted(self, count: int) -> str:
        """Return the reason for several GPUs, as in ``2 are used by ollama``."""
        return f"{count} {self.verb if count == 1 else _PLURALS[self.verb]} {self.complement}"
