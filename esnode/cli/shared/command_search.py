"""Finds the commands that an unknown word may mean, in the whole command tree and its help.

Every word of a command's name, options and help is reduced to a *stem*, and weighted by where it
appears. A command's score is the sum of the weights of the typed stems, in which rare stems count
more.
"""

import math
import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import click

_FOR_JOB_USERS = frozenset({"job", "jobs", "gpus", "why", "report", "migrations"})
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


_SYNONYM_WEIGHT_RATIO = 0.7
"""How much a synonym counts, relative to the word itself."""
_SCORE_RATIO_MIN = 0.55
"""A match is shown only if it scores above this part of the best score."""


class Entry(NamedTuple):
    """One command."""

    path: tuple[str, ...]
    summary: str
    weights: dict[str, float]
    """The weight of each stem that the command has."""
    options: dict[str, str]
    """The command's option flags, by the stems of their names."""


def stems(text: str) -> list[str]:
    """Return the words of a text without their endings, so that `limits` finds `limited`."""
    words = re.findall(r"[a-z0-9]{2,}", text.lower())
    # The lookbehind keeps at least three letters of every word.
    return [re.sub(r"(?<=...)(ions?|ings?|ies|ed|es|e|s|y)$", "", word) for word in words]


def entries(ctx: click.Context, group: click.Group, path: tuple[str, ...] = ()) -> Iterator[Entry]:
    """Yield every advertised command. This imports them all."""
    for name in group.list_commands(ctx):
        is_replaced = name in getattr(group, "replaced", ())
        if is_replaced or not (command := group.get_command(ctx, name)) or command.hidden:
            continue
        command_path = (*path, name)
        yield _entry(command, command_path)
        if isinstance(command, click.Group):
            yield from entries(ctx, command, command_path)


def _entry(command: click.Command, path: tuple[str, ...]) -> Entry:
    """Index the words of a command. A word in several places gets the highest weight."""
    *groups, name = path
    summary = command.get_short_help_str(200)
    visible = [
        param for param in command.params if isinstance(param, click.Option) and not param.hidden
    ]
    options = {stem: flag for option in visible for flag in option.opts for stem in stems(flag)}
    choices = [
        str(choice) for param in command.params for choice in getattr(param.type, "choices", ())
    ]
    help_text = "" if isinstance(command, click.Group) else command.help or ""
    flags = () if name == "agent" else options.values()  # it has a flag for every setting
    # In ascending order of weight, so that a later entry overwrites an earlier one.
    texts = (
        (HELP, [help_text, *(option.help or "" for option in visible)]),
        (SUMMARY, [summary, *choices]),
        (OPTION, [*flags, *groups]),
        (NAME, [name]),
    )
    weights = {stem: weight for weight, parts in texts for stem in stems(" ".join(parts))}
    return Entry(path, summary, weights, options)


def related_commands(ctx: click.Context, words: Sequence[str], *, only_names: bool) -> list[str]:
    """Describe the best matches for the words that follow the group of `ctx`.

    Each has its summary, so that nobody runs a disruptive command on a guess.

    With `only_names`, a command must have the word in its name, its group or its options.
    """
    root = ctx.find_root()
    assert isinstance(root.command, click.Group)
    known = list(entries(root, root.command))
    unknown = stems(words[0])[:WORDS_MAX]
    group = ctx.command_path.removeprefix(root.command_path)
    if group.strip() == "job":  # a job's user is not looking for a power or a cluster command
        known = [entry for entry in known if _FOR_JOB_USERS.intersection(entry.path[:1])]
    if not only_names:
        _weigh_synonyms(known, unknown)
    later_words = (word for word in words[1:WORDS_MAX] if word.isalpha())
    context = stems(" ".join((group, *later_words)))
    # A word that few commands have counts more.
    rarity = {
        stem: math.log(1 + len(known) / (1 + sum(stem in entry.weights for entry in known)))
        for stem in (*unknown, *context)
    }
    weight_min = OPTION if only_names else HELP
    scored = [
        (sum(entry.weights.get(stem, 0) * factor for stem, factor in rarity.items()), entry)
        for entry in known
        if any(entry.weights.get(stem, 0) >= weight_min for stem in unknown)
    ]
    scored.sort(key=lambda pair: -pair[0])
    best_score = max((score for score, _ in scored), default=0.0)
    return [
        _describe(entry, unknown)
        for score, entry in scored[:HINTS_MAX]
        if score > _SCORE_RATIO_MIN * best_score
    ]


def _weigh_synonyms(known: Sequence[Entry], unknown: Sequence[str]) -> None:
    """Give the first unknown stem a weight in each command that has one of its synonyms."""
    for synonyms in map(stems, SYNONYMS):
        if set(synonyms).isdisjoint(unknown):
            continue
        word = unknown[0]
        for entry in known:
            best = max(entry.weights.get(stem, 0) for stem in synonyms)
            if best >= SUMMARY:
                entry.weights[word] = max(_SYNONYM_WEIGHT_RATIO * best, entry.weights.get(word, 0))


def _describe(entry: Entry, unknown: Sequence[str]) -> str:
    """Return a command with its summary, and with the option that matched, if any."""
    flags = [
        entry.options[stem]
        for stem in unknown
        if stem in entry.options and entry.weights[stem] < NAME
    ]
    return f"`{' '.join(('esnode', *entry.path, *flags[:1]))}`: {entry.summary}"
