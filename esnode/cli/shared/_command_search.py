"""Finds the commands that an unknown word may mean, in the whole command tree and its help."""

import math
import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import click

HINTS_MAX = 3
WORDS_MAX = 4
NAME = 8.0
OPTION = 4.0
SUMMARY = 3.0
HELP = 1.0
"""The weight of a word, by where the command has it."""
SYNONYMS = (
    "estimate predict forecast", "unfreeze thaw", "resume unpause continue",
    "plan diff preview validate", "lint validate verify check test", "migrate move evacuate",
    "diagnostics doctor troubleshoot debug", "remove delete destroy forget", "add create new",
    "recover decommission retire replace", "limit curtail shed throttle reduce", "set edit update",
    "config settings configure options", "report usage accounting billing stats", "export dump",
    "status health info state", "renew rotate refresh", "events timeline", "pause suspend halt",
)  # fmt: skip
"""Words that command lines use for the same thing."""


class Entry(NamedTuple):
    """One command."""

    path: tuple[str, ...]
    summary: str
    weights: dict[str, float]
    options: dict[str, str]
    """By the stems of their names."""


def stems(text: str) -> list[str]:
    """Return the words of a text without their endings, so that `limits` finds `limited`."""
    words = re.findall(r"[a-z0-9]{2,}", text.lower())
    return [re.sub(r"(?<=...)(ions?|ings?|ies|ed|es|e|s|y)$", "", word) for word in words]


def entries(ctx: click.Context, group: click.Group, path: tuple[str, ...] = ()) -> Iterator[Entry]:
    """Yield every advertised command. This imports them all."""
    for name in group.list_commands(ctx):
        is_replaced = name in getattr(group, "replaced", ())
        if is_replaced or not (command := group.get_command(ctx, name)) or command.hidden:
            continue
        own = (*path, name)
        summary = command.get_short_help_str(200)
        flags = [one for one in command.params if isinstance(one, click.Option) and not one.hidden]
        options = {stem: flag for one in flags for flag in one.opts for stem in stems(flag)}
        values = [str(v) for one in command.params for v in getattr(one.type, "choices", ())]
        is_group = isinstance(command, click.Group)
        texts = (
            (HELP, ["" if is_group else command.help or "", *(one.help or "" for one in flags)]),
            (SUMMARY, [summary, *values]),
            (OPTION, [*(() if name == "agent" else options.values()), *path]),  # has every setting
            (NAME, [name]),
        )
        weights = {stem: weight for weight, parts in texts for stem in stems(" ".join(parts))}
        yield Entry(own, summary, weights, options)
        if isinstance(command, click.Group):
            yield from entries(ctx, command, own)


def related_commands(ctx: click.Context, words: Sequence[str], *, only_names: bool) -> list[str]:
    """Describe the best matches for the words that follow the group of `ctx`.

    Each has its summary, so that nobody runs a disruptive command on a guess.
    """
    root = ctx.find_root()
    assert isinstance(root.command, click.Group)
    known = list(entries(root, root.command))
    unknown = stems(words[0])[:WORDS_MAX]
    group = ctx.command_path.removeprefix(root.command_path)
    if not only_names:
        for similar in (row for row in map(stems, SYNONYMS) if set(row) & set(unknown)):
            for one in known:
                if (best := max(one.weights.get(stem, 0) for stem in similar)) >= SUMMARY:
                    one.weights[unknown[0]] = max(0.7 * best, one.weights.get(unknown[0], 0))
    context = stems(" ".join((group, *(w for w in words[1:WORDS_MAX] if w.isalpha()))))
    rarity = {
        stem: math.log(1 + len(known) / (1 + sum(stem in one.weights for one in known)))
        for stem in (*unknown, *context)
    }
    scored = []
    for one in known:
        least = OPTION if only_names else HELP
        if any(one.weights.get(stem, 0) >= least for stem in unknown):
            score = sum(one.weights.get(stem, 0) * rare for stem, rare in rarity.items())
            scored.append((score, one))
    scored.sort(key=lambda pair: -pair[0])
    lines = []
    for score, one in scored[:HINTS_MAX]:
        if score > 0.55 * scored[0][0]:
            flags = [one.options[s] for s in unknown if s in one.options and one.weights[s] < NAME]
            lines.append(f"`{' '.join(('esnode', *one.path, *flags[:1]))}`: {one.summary}")
    return lines
