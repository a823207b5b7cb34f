"""A message about one GPU, which a view can show with another name for that GPU."""

from typing import Self


class GpuProblem(str):
    """Released properties return these messages as text, so the fields ride on a string."""

    gpu: str
    reason: str

    @classmethod
    def of(cls, gpu: str, reason: str = "") -> Self:
        """Return the message. Without a reason, it is only the GPU's name."""
        problem = cls(f"{gpu}: {reason}" if reason else gpu)
        problem.gpu, problem.reason = gpu, reason
        return problem
