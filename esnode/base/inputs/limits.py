"""Limits on the size and shape of input documents."""

from esnode.base.inputs.errors import BadDocument

FILE_BYTES_MAX = 1 << 20
DEPTH_MAX = 32
VALUES_MAX = 50_000
TOO_DEEP = f"is nested too deeply (more than {DEPTH_MAX} levels)"


def check_size(size_bytes: int, bytes_max: int) -> None:
    """Refuse input above the limit; truncating it would silently change its meaning."""
    if size_bytes > bytes_max:
        raise BadDocument(f"is too long: the limit is {bytes_max / 1024:g} KiB")


class ShapeLimit:
    """Counts the values of one document during a traversal."""

    def __init__(self) -> None:
        self._count = 0

    def add(self, depth: int, count: int = 1) -> None:
        """Count values at a nesting depth; raise `BadDocument` beyond either limit."""
        self._count += count
        if depth > DEPTH_MAX:
            raise BadDocument(TOO_DEEP)
        if self._count > VALUES_MAX:
            raise BadDocument(f"is too large: more than {VALUES_MAX:,} values")
