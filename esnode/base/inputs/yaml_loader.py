"""YAML without the implicit conversions of YAML 1.1 that change what a user wrote.

PyYAML parses the syntax; this module builds the values. Keys, dates, ``0755`` (octal) and ``12:30``
(base 60) stay text.
"""

import re
from collections.abc import Collection
from itertools import pairwise
from typing import Any

import yaml

from esnode.base.inputs.errors import BadDocument, paste_hint, shortened
from esnode.base.inputs.limits import ShapeLimit
from esnode.base.inputs.scalars import WrittenFloat

_TAG = "tag:yaml.org,2002:"
_SCALAR_TAGS = ("str", "null", "bool", "int", "float", "timestamp", "value", "merge")
_INTEGER = re.compile(r"[+-]?(0|[1-9](_?[0-9]){0,19}|0x[0-9a-fA-F]{1,16}|0b[01]{1,64})")
_FLOAT = re.compile(r"[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]+)?")


def load_yaml(text: str, *, verbatim: Collection[str], aliases: bool) -> object:
    """Implement `documents.parse_yaml`."""
    try:
        composer = _Composer(text, aliases=aliases)
        roots = []
        while composer.check_node():
            root = composer.get_node()
            if root is not None and root.value != "":  # a trailing --- starts an empty document
                roots.append(root)
    except BadDocument:
        raise
    except yaml.YAMLError as error:
        raise BadDocument(_describe(error) + paste_hint(text)) from None
    except ValueError, OverflowError:  # PyYAML calls chr() and int() unchecked
        raise BadDocument("is not YAML: invalid escape sequence or directive") from None
    if len(roots) > 1:
        raise _error(roots[1], "a second YAML document; put each in its own file")
    return _Builder(verbatim).build(roots[0], "", 0, is_text=False) if roots else None


class _Composer(yaml.SafeLoader):
    """Stops parsing as soon as a limit is exceeded."""

    def __init__(self, text: str, *, aliases: bool) -> None:
        super().__init__(text)
        self._text = text
        self._allows_aliases = aliases
        self._limit = ShapeLimit()
        self._depth = 0

    def compose_node(self, parent: Any, index: Any) -> Any:
        if not self._allows_aliases and self.check_event(yaml.AliasEvent):
            event = self.peek_event()  # type: ignore[no-untyped-call]  # untyped in the stubs
            raise _error(event, "an alias (*NAME) is not supported here; write the value out")
        self._limit.add(self._depth)
        self._depth += 1
        node = super().compose_node(parent, index)
        self._depth -= 1
        return node

    def compose_mapping_node(self, anchor: Any) -> Any:
        """Refuse ``{watts: 1,000}``, which YAML reads as 1 and an empty key ``000``."""
        node = super().compose_mapping_node(anchor)
        for (_, before), (key, value) in pairwise(node.value if node.flow_style else ()):
            start = key.end_mark.index
            end = value.start_mark.index
            is_bare = start <= end and not value.value and ":" not in self._text[start:end]
            if is_bare and _is_plain(before) and _is_plain(key):
                raise self._split_error(before, key)
        return node

    def compose_sequence_node(self, anchor: Any) -> Any:
        """Refuse ``[--steps, 1,000]``, but not a list that is written ``[0,1,2]`` throughout."""
        node = super().compose_sequence_node(anchor)
        pairs = list(pairwise(node.value if node.flow_style else ()))
        unspaced = [
            (before, after)
            for before, after in pairs
            if after.start_mark.index == before.end_mark.index + 1
        ]
        # In a list without any spaces, only a leading zero shows that a number was split.
        continuation = "[0-9]" if len(unspaced) < len(pairs) else "0[0-9]"
        for before, after in unspaced:
            is_number = _is_plain(before) and _is_plain(after) and before.value[-1].isdigit()
            if is_number and re.match(continuation, after.value):
                raise self._split_error(before, after)
        return node

    def _split_error(self, before: yaml.Node, after: yaml.Node) -> BadDocument:
        written = shortened(self._text[before.start_mark.index : after.end_mark.index])
        return _error(
            after,
            f"the comma in {written!r} starts a new entry inside {{ }} or [ ]; quote a value that "
            "contains a comma, and write numbers like 1000 or 0.05",
        )


def _is_plain(node: yaml.Node) -> bool:
    return isinstance(node, yaml.ScalarNode) and node.style is None and bool(node.value)


class _Builder:
    """Converts nodes to values. Counts them again, because aliases are expanded here."""

    def __init__(self, verbatim: Collection[str]) -> None:
        self._verbatim = verbatim
        self._limit = ShapeLimit()

    def build(self, node: yaml.Node, path: str, depth: int, *, is_text: bool) -> object:
        """Convert a YAML node to plain data, within the limits of size and depth.

        `path` is the node's dotted key. With `is_text`, and below a verbatim path, scalars stay
        text.
        """
        self._limit.add(depth)
        tag = node.tag.removeprefix(_TAG)
        if isinstance(node, yaml.ScalarNode) and tag == "null" and not is_text:
            return None
        is_text = is_text or path in self._verbatim
        if isinstance(node, yaml.ScalarNode) and tag in _SCALAR_TAGS:
            self._limit.add(depth, len(node.value) // 100)  # bounds repeats of a long string
            return node.value if is_text else _scalar(tag, node.value)
        if isinstance(node, yaml.SequenceNode) and tag == "seq":
            return [self.build(item, path, depth + 1, is_text=is_text) for item in node.value]
        if isinstance(node, yaml.MappingNode) and tag == "map":
            return self._mapping(node, path, depth + 1, is_text=is_text)
        raise _error(node, f"unsupported YAML tag {shortened(tag)!r}; remove it or quote the value")

    def _mapping(self, node: yaml.Node, path: str, depth: int, *, is_text: bool) -> object:
        """Build a mapping. Its own keys override those that `<<` merges in."""
        own: dict[str, object] = {}
        merged: dict[str, object] = {}
        for key, value in node.value:
            if not isinstance(key, yaml.ScalarNode):
                raise _error(key, "a key must be text; quote values that contain { or [")
            # A long key counts once per 100 characters, as a long value does.
            self._limit.add(depth, len(key.value) // 100)
            if key.value in own:
                raise _error(key, f"duplicate key {shortened(key.value)!r}; keep one")
            if key.tag == f"{_TAG}merge":
                # Among several merged mappings, the first wins.
                sources = self.build(value, path, depth, is_text=is_text)
                for source in sources if isinstance(sources, list) else [sources]:
                    if not isinstance(source, dict):
                        raise _error(key, "<< needs a mapping or a list of mappings")
                    for name, item in source.items():
                        merged.setdefault(name, item)
            else:
                inner = f"{path}.{key.value}" if path else key.value
                own[key.value] = self.build(value, inner, depth, is_text=is_text)
        return merged | own


def _scalar(tag: str, text: str) -> object:
    if tag == "bool":
        return yaml.SafeLoader.bool_values.get(text.lower(), text)
    if tag == "int" and _INTEGER.fullmatch(text):
        return int(text, 0)
    if tag == "float" and _FLOAT.fullmatch(text):
        return WrittenFloat(text)
    return text


def _error(node: yaml.Node, reason: str) -> BadDocument:
    return BadDocument(f"line {node.start_mark.line + 1}: {reason}")


def _describe(error: yaml.YAMLError) -> str:
    mark = getattr(error, "problem_mark", None)
    problem = getattr(error, "problem", None) or getattr(error, "reason", None) or "syntax error"
    where = "" if mark is None else f"line {mark.line + 1}, column {mark.column + 1}: "
    hint = "; use spaces, not tabs" if r"'\t'" in problem else ""
    return f"{where}is not YAML: {shortened(problem, 120)}{hint}"
