"""Counts how many dictionary reads in esnode's output code and library are checked by mypy.

Run `python -m tests.benchmarks.typed_reads [--list]`.

A read is `value["key"]` or `value.get("key")`, with a literal key. It is checked if `value` is a
`TypedDict`. Reads of a plain mapping, such as `dict[str, int]`, are counted separately.
"""

import argparse
from collections import Counter
from pathlib import Path

from mypy import build, nodes, types
from mypy.main import process_options
from mypy.server.subexpr import get_subexpressions

PACKAGES = ("cli", "sdk", "views")


def container_of(expression):
    """Return the expression that is read by a literal key; None if this is no such read."""
    if isinstance(expression, nodes.IndexExpr) and isinstance(expression.index, nodes.StrExpr):
        return expression.base
    if (
        isinstance(expression, nodes.CallExpr)
        and isinstance(expression.callee, nodes.MemberExpr)
        and expression.callee.name == "get"
        and expression.args
        and isinstance(expression.args[0], nodes.StrExpr)
    ):
        return expression.callee.expr
    return None


def classify(container):
    kind = types.get_proper_type(container)
    if isinstance(kind, types.TypeVarType):
        return classify(kind.upper_bound)
    if isinstance(kind, types.UnionType):
        return max(map(classify, kind.relevant_items()), key=("checked", "map", "unchecked").index)
    if isinstance(kind, types.TypedDictType):
        return "checked"
    if isinstance(kind, types.Instance) and kind.args:
        value = types.get_proper_type(kind.args[-1])
        is_object = isinstance(value, types.Instance) and value.type.name == "object"
        return "unchecked" if isinstance(value, types.AnyType) or is_object else "map"
    return "unchecked"


def count_reads():
    """Return the number of reads by file and class."""
    sources, options = process_options([f"esnode/{package}" for package in PACKAGES])
    options.export_types = options.preserve_asts = True
    options.incremental = False
    result = build.build(sources, options)
    counts = Counter()
    for source in sources:
        for expression in set(get_subexpressions(result.files[source.module])):
            container = container_of(expression)
            if container in result.types:
                counts[Path(source.path), classify(result.types[container])] += 1
    return counts


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--list", action="store_true", help="list the files with unchecked reads")
    arguments = parser.parse_args()
    counts = count_reads()
    totals = Counter()
    for (path, kind), count in counts.most_common():
        totals[kind] += count
        if arguments.list and kind == "unchecked":
            print(f"{count:5} {path}")
    fields = totals["checked"] + totals["unchecked"]
    print(f"mypy checks {totals['checked']} of {fields} reads: {totals['checked'] / fields:.1%}")
    print(f"{totals['map']} more are reads of typed maps")


if __name__ == "__main__":
    main()
