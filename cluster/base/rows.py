"""Messages whose fields are identified by position, declared once for the writer and the reader.

Annotate each field of a class with its `Form`, in the order of the wire, and make a `Row` of the
class. A later release may append fields with defaults: a reader ignores the fields that it does not
know. Signed and stored records keep their own codecs, because their bytes must never change.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import copy
from dataclasses import fields, is_dataclass
from typing import Any, get_type_hints

from cluster.base.codec import DOCUMENT_BYTES_MAX, Document, Value
from cluster.base.fields import DecodeError, read_array, read_bytes, read_number


class Form:
    """How one field is read and written. A reader raises `Malformed`."""

    def __init__(
        self,
        read: Callable[[Any], Any],
        write: Callable[[Any], Any] | None = None,
        *,
        width: int | None = None,
    ) -> None:
        self.reader = read
        self.writer = write
        """None if the value is sent as it is."""
        self.width = width
        """Set if the field takes this many positions of its row, instead of one."""
        self.is_joined = False


def number(at_most: int = 2**32 - 1, *, at_least: int = 0) -> Form:
    """An integer within inclusive bounds."""

    def read(value: Value) -> int:
        if type(value) is int and at_least <= value <= at_most:
            return value
        return read_number(value, at_most, at_least=at_least)  # raises the error

    return Form(read)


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
        value = value[:characters_max]
        return value if value.isprintable() else printable(value)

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

    def read_optional(value: Value) -> object:
        is_absent = value is None if absent is None else _is_same(value, absent)
        return None if is_absent else read(value)

    def write_optional(value: object) -> object:
        if value is None:
            return absent
        return write(value) if write else value

    return Form(
        read_optional,
        write_optional if write or absent is not None else None,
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


class Row[T](Form):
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
            omissible_from: from this field on, trailing fields are left out at their default.
                Their defaults must be None, false or empty. Every field that is appended to a
                released message must be among them, because older agents do not send it.
            forms: replaces the annotations, for a class that is more than a message.
        """
        super().__init__(self.read, self.write)
        self.kind = kind
        self.head = head
        forms = forms or _annotated_forms(kind)
        self.names = tuple(forms)
        self._indices = {name: index for index, name in enumerate(forms)}
        self._required = self._indices[omissible_from] if omissible_from else len(forms)
        # A listing has hundreds of rows, so the steps of reading and writing are prepared here.
        self._readers = _readers(forms, len(head), self._required)
        self._omissible = _omissible_fields(kind, forms, self._required)
        self._writers = [_writers(tuple(forms.values())[:count]) for count in range(len(forms) + 1)]

    def write(self, message: T, *, blank: Iterable[str] = ()) -> Document:
        """Return a message's positions. The omissible fields in `blank` are sent as None."""
        count = self._required
        for name, end, unset in self._omissible:
            value = getattr(message, name)
            if value is not None and value is not unset:
                count = end
                break
        row = [getattr(message, name) for name in self.names[:count]]
        for name in blank:
            if self._indices[name] < count:
                row[self._indices[name]] = None
        # From the end, because an inline row shifts the positions after it.
        for index, writer, is_inline in self._writers[count]:
            if is_inline:
                row[index : index + 1] = writer(row[index])
            else:
                row[index] = writer(row[index])
        return (*self.head, *row)

    def read(self, value: Value) -> T:
        """Check the positions, and return their message. Raises `Malformed`."""
        row = read_array(value)
        if self.head and not self.matches(row):
            raise DecodeError("unsupported message format")
        values = {}
        length = len(row)
        try:
            for name, position, reader, width, is_required in self._readers:
                if position >= length:
                    if is_required:
                        raise DecodeError("is missing")
                    break
                if is_required or row[position] is not None:
                    values[name] = reader(
                        row[position : position + width] if width else row[position]
                    )
        except DecodeError as error:
            raise DecodeError(f"{name}: {error}") from None
        return self.kind(**values)

    def matches(self, row: Document) -> bool:
        """Whether a row has this head."""
        return len(row) >= len(self.head) and all(map(_is_same, row, self.head, strict=False))


class OneOf[T](Form):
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


def _readers(
    forms: Mapping[str, Form], position: int, required_count: int
) -> list[tuple[str, int, Callable[[Any], Any], int | None, bool]]:
    """Return each field's name, position, reader and width, and whether it is required."""
    readers = []
    for index, (name, form) in enumerate(forms.items()):
        readers.append((name, position, form.reader, form.width, index < required_count))
        position += form.width or 1
    return readers


def _writers(forms: Sequence[Form]) -> list[tuple[int, Callable[[Any], Any], bool]]:
    """Return each writer, last first, with its field's index and whether that is inline."""
    numbered = reversed(list(enumerate(forms)))
    return [(index, form.writer, bool(form.width)) for index, form in numbered if form.writer]


def _omissible_fields(
    kind: Any, forms: Mapping[str, Form], required_count: int
) -> list[tuple[str, int, object]]:
    """Return each field's name, the number of fields to send if it is set, and its default.

    The last field comes first.
    """
    defaults = getattr(kind, "_field_defaults", None) or {}
    if is_dataclass(kind):
        defaults = {field.name: field.default for field in fields(kind)}
    omissible = []
    end = len(forms)
    for index, (name, form) in reversed(list(enumerate(forms.items()))[required_count:]):
        omissible.append((name, end, defaults[name]))
        if not form.is_joined:
            end = index
    return omissible


def _annotated_forms(kind: type) -> dict[str, Form]:
    """A field without a form is not sent."""
    return {
        name: form
        for name, hint in get_type_hints(kind, include_extras=True).items()
        for form in getattr(hint, "__metadata__", ())
        if isinstance(form, Form)
    }


def _is_same(one: object, other: object) -> bool:
    """Types count, because `True == 1` in Python."""
    return type(one) is type(other) and one == other
