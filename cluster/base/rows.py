"""Messages whose fields are identified by position, declared once for the writer and the reader.

Annotate each field of a class with its `Form`, in the order of the wire, and make a `Row` of the
class. A later release may append fields with defaults: a reader ignores the fields that it does not
know. Signed and stored records keep their own codecs, because their bytes must never change.
"""

from collections.abc import Callable, Container, Sequence
from copy import copy
from functools import partial
from typing import Any, Generic, TypeVar, get_type_hints

from cluster.base.codec import DOCUMENT_BYTES_MAX, Document, Value
from cluster.base.fields import DecodeError, read_array, read_bytes, read_number

T = TypeVar("T")


class Form:
    """How one field is read and written. A reader raises `Malformed`."""

    def __init__(
        self,
        read: Callable[[Any], Any],
        write: Callable[[Any], Any] | None = None,
        *,
        width: int | None = None,
        is_optional: bool = False,
    ) -> None:
        self.reader = read
        self.writer = write
        """None if the value is sent as it is."""
        self.width = width
        """Set if the field takes this many positions of its row, instead of one."""
        self.is_optional = is_optional
        self.is_joined = False

    def is_unset(self, value: object) -> bool:
        """Whether a value says nothing. The number 0 does say something, although it is false."""
        if value is None or self.is_optional:
            return value is None
        return value is False or value in ("", ())


def number(at_most: int = 2**32 - 1, *, at_least: int = 0) -> Form:
    """An integer within inclusive bounds."""
    return Form(partial(read_number, at_most=at_most, at_least=at_least))


def scaled(scale: int, at_most: int, *, at_least: int = 0) -> Form:
    """A quantity that is sent as a whole number of its parts, because the codec has no floats."""
    return Form(
        lambda value: read_number(value, at_most, at_least=at_least) / scale,
        lambda value: min(round(value * scale), at_most),
    )


def text(characters_max: int = DOCUMENT_BYTES_MAX) -> Form:
    """A string for people, which both ends shorten and make printable."""

    def clean(value: Value) -> str:
        if not isinstance(value, str):
            raise DecodeError("expected a string")
        return printable(value[:characters_max])

    return Form(clean, clean)


def checked(kind: type, check: Callable[[Any], Any]) -> Form:
    """A value of exactly this type, which `check` validates and returns."""

    def read(value: Value) -> Any:
        if type(value) is not kind:
            raise DecodeError(f"expected {kind.__name__}")
        return check(value)

    return Form(read)


def blob(bytes_max: int, *, bytes_min: int = 0) -> Form:
    """A byte string of bounded length."""

    def read(value: Value) -> bytes:
        data = read_bytes(value)
        if len(data) > bytes_max:
            raise DecodeError(f"has {len(data)} bytes; at most {bytes_max} are allowed")
        if len(data) < bytes_min:
            raise DecodeError(f"has {len(data)} bytes; at least {bytes_min} are needed")
        return data

    return Form(read)


FLAG = checked(bool, bool)


def optional(form: Form, absent: Value = None) -> Form:
    """A field that may be None, which is sent as `absent`."""
    read, write = form.reader, form.writer

    def write_optional(value: object) -> object:
        if value is None:
            return absent
        return write(value) if write else value

    return Form(
        lambda value: None if type(value) is type(absent) and value == absent else read(value),
        write_optional if write or absent is not None else None,
        is_optional=True,
    )


def array(form: Form, count_max: int = DOCUMENT_BYTES_MAX) -> Form:
    """A tuple of values of one form."""
    read, write = form.reader, form.writer
    return Form(
        lambda value: tuple(map(read, read_array(value, count_max))),
        lambda values: tuple(map(write, values) if write else values),
    )


def inline(row: Form, width: int) -> Form:
    """A row that takes up to `width` positions of the outer row. None fills them with None."""
    write = row.writer
    assert write is not None
    return Form(
        row.reader, lambda value: (None,) * width if value is None else write(value), width=width
    )


def joined(form: Form) -> Form:
    """An omissible field that is sent whenever the field before it is."""
    form = copy(form)
    form.is_joined = True
    return form


class Row(Form, Generic[T]):
    """The positions of a class's fields."""

    def __init__(
        self,
        kind: type[T],
        head: Document = (),
        /,
        *,
        omissible_from: str = "",
        **forms: Form,
    ) -> None:
        """Declare a row.

        Args:
            head: the constants with which the row begins, such as a format version and a tag.
            omissible_from: from this field on, trailing fields are left out while they are unset.
                Their defaults must be None, false or empty. Every field that is appended to a
                released message must be among them, because older agents do not send it.
            forms: replaces the annotations, for a class that is more than a message.
        """
        super().__init__(self.read, self.write)
        self.kind = kind
        self.head = head
        self._fields = tuple((forms or _annotated_forms(kind)).items())
        self.names = tuple(name for name, _ in self._fields)
        self._required = self.names.index(omissible_from) if omissible_from else len(self.names)

    def write(self, message: T, *, blank: Container[str] = ()) -> Document:
        """Return a message's positions. The omissible fields in `blank` are sent as None."""
        values = [getattr(message, name) for name in self.names]
        count = len(values)
        while count > self._required and self._fields[count - 1][1].is_unset(values[count - 1]):
            count -= 1
        while count < len(values) and self._fields[count][1].is_joined:
            count += 1
        row = list(self.head)
        for (name, form), value in zip(self._fields[:count], values, strict=False):
            if name in blank:
                row.append(None)
            elif form.writer is None:
                row.append(value)
            elif form.width is None:
                row.append(form.writer(value))
            else:
                row += form.writer(value)
        return tuple(row)

    def read(self, value: Value) -> T:
        """Check the positions, and return their message. Raises `Malformed`."""
        row = read_array(value)
        if not self.matches(row):
            raise DecodeError("unsupported message format")
        position = len(self.head)
        values = {}
        for index, (name, form) in enumerate(self._fields):
            is_required = index < self._required
            if position >= len(row):
                if is_required:
                    raise DecodeError(f"{name}: is missing")
                break
            is_blank = row[position] is None
            item = row[position] if form.width is None else row[position : position + form.width]
            position += form.width or 1
            if is_required or not is_blank:
                try:
                    values[name] = form.reader(item)
                except DecodeError as error:
                    raise DecodeError(f"{name}: {error}") from None
        return self.kind(**values)

    def matches(self, row: Document) -> bool:
        """Whether a row has this head. Types count, because `True == 1` in Python."""
        head = row[: len(self.head)]
        return head == self.head and all(map(_has_same_type, head, self.head))


class OneOf(Form, Generic[T]):
    """Several rows that their heads tell apart."""

    def __init__(self, *rows: Row[Any]) -> None:
        super().__init__(self.read, self.write)
        self._rows: Sequence[Row[T]] = rows
        self._by_kind = {row.kind: row for row in self._rows}

    def write(self, message: T) -> Document:
        """Return a message's positions."""
        return self._by_kind[type(message)].write(message)

    def read(self, value: Value) -> T:
        """Check the positions, and return their message. Raises `Malformed`."""
        values = read_array(value)
        for row in self._rows:
            if row.matches(values):
                return row.read(values)
        raise DecodeError(f"unsupported version or kind of message: {values[:2]!r:.40}")


def printable(line: str) -> str:
    """Replace unprintable characters with question marks."""
    if line.isprintable():
        return line
    return "".join(char if char.isprintable() else "?" for char in line)


def _annotated_forms(kind: type) -> dict[str, Form]:
    """A field without a form is not sent."""
    return {
        name: form
        for name, hint in get_type_hints(kind, include_extras=True).items()
        for form in getattr(hint, "__metadata__", ())
        if isinstance(form, Form)
    }


def _has_same_type(one: object, other: object) -> bool:
    return type(one) is type(other)
