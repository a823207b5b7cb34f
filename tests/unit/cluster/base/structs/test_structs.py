"""Classes from the fast struct decorator behave like those from the standard `dataclass`."""

import dataclasses
from collections.abc import Callable
from typing import Any

import pytest

from cluster.base import structs

KINDS = [pytest.param(structs, id="quick"), pytest.param(dataclasses, id="standard")]


def declare(kind: Any) -> tuple[type[Any], type[Any]]:
    """Declare two test classes with the `dataclass` decorator of the given module,
    and return them.
    """

    @getattr(kind, "base_dataclass", kind.dataclass)(frozen=True, slots=True, kw_only=True)
    class Key:
        name: str
        words: tuple[str, ...] = ()
        secret: bytes = dataclasses.field(default=b"", repr=False)
        notes: dict[str, int] = dataclasses.field(default_factory=dict)

        @property
        def length(self) -> int:
            return len(self.name)

    @kind.dataclass(frozen=True, slots=True, kw_only=True)
    class Spare(Key):
        place: str = "safe"
        count: int

    return Key, Spare


@pytest.mark.parametrize("kind", KINDS)
def test_struct_equality_repr_and_replace_match_dataclass(kind: Any) -> None:
    key, spare = declare(kind)
    one = key(name="a", secret=b"s3cret")

    assert one == key(name="a", secret=b"s3cret") != key(name="a")
    assert one != spare(name="a", secret=b"s3cret", count=1)
    assert repr(one).endswith("Key(name='a', words=(), notes={})")
    assert kind.replace(one, name="bcd").length == 3
    assert dataclasses.asdict(spare(name="a", count=2)) == {
        "name": "a", "words": (), "secret": b"", "notes": {}, "place": "safe", "count": 2,
    }  # fmt: skip
    assert key(name="a").notes is not key(name="a").notes
    with pytest.raises(AttributeError):
        one.name = "b"


@pytest.mark.parametrize("kind", KINDS)
def test_struct_field_metadata_matches_dataclass(kind: Any) -> None:
    _, spare = declare(kind)

    reported = [
        (one.name, one.type, one.default, one.default_factory, one.repr)
        for one in dataclasses.fields(spare)
    ]

    missing = dataclasses.MISSING
    assert reported == [
        ("name", str, missing, missing, True),
        ("words", tuple[str, ...], (), missing, True),
        ("secret", bytes, b"", missing, False),
        ("notes", dict[str, int], missing, dict, True),
        ("place", str, "safe", missing, True),
        ("count", int, missing, missing, True),
    ]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    "wrong",
    [
        pytest.param(lambda key: key(), id="nothing of what is needed"),
        pytest.param(lambda key: key("a"), id="by position"),
        pytest.param(lambda key: key(name="a", other=1), id="unknown"),
    ],
)
def test_struct_rejects_invalid_arguments(kind: Any, wrong: Callable[[type[Any]], object]) -> None:
    key, _ = declare(kind)

    with pytest.raises(TypeError):
        wrong(key)


@pytest.mark.parametrize("kind", KINDS)
def test_mutable_struct_is_unhashable_unless_compared_by_identity(kind: Any) -> None:
    @kind.dataclass(slots=True)
    class Count:
        value: int = 0

    @kind.dataclass(slots=True, eq=False)
    class Desk:
        value: int = 0

    count = Count(3)
    count.value += 1
    assert count == Count(4)
    with pytest.raises(TypeError):
        hash(count)
    desk = Desk(3)
    assert {desk: 1}[desk] == 1
    assert desk != Desk(3)


@pytest.mark.parametrize(
    "option", [{"init": False}, {"compare": False}], ids=["no argument", "not compared"]
)
def test_unsupported_struct_options_fail_at_declaration(option: dict[str, Any]) -> None:
    with pytest.raises(
        TypeError, match="Odd\\.value: init=False and compare=False need the standard dataclass"
    ):

        @structs.dataclass(slots=True)
        class Odd:
            value: int = dataclasses.field(default=0, **option)


def test_struct_with_unsupported_base_class_gives_helpful_error() -> None:
    @structs.dataclass(frozen=True, slots=True, kw_only=True)
    class Leaf:
        value: int = 0

    with pytest.raises(TypeError, match="Heir: its base has to be a `base_dataclass`"):

        @structs.dataclass(frozen=True, slots=True, kw_only=True)
        class Heir(Leaf):
            other: int = 0
