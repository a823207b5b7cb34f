"""Bar charts for a terminal."""

from collections.abc import Sequence

from esnode.views.text.text import labelled

_CELLS = 30


def ratio_bars(rows: Sequence[tuple[str, float, str]]) -> str:
    """Chart ratios between 0 and 1. A row has a label, a ratio, and the text after its bar."""

    def bar(ratio: float) -> str:
        filled = round(_CELLS * min(1.0, max(0.0, ratio)))
        return "#" * filled + "." * (_CELLS - filled)

    return labelled([(f"  {label}", f"{bar(ratio)}  {text}") for label, ratio, text in rows])
