"""Finds the record of a `train()` or `fit()` call among those of a job's earlier attempts.

This is part of the training hook, which runs in the user's Python process and resumes training
after the job was stopped. An *attempt* is one start of the job. Each training call has a *record*:
a folder that lists the call's checkpoints and its *evidence*, which are hashes of its code, data
and settings. A difference in *required* evidence proves another training; a difference in
*advisory* evidence only causes a warning. To *claim* a record is to create a file in it, which only
one of several competing processes can do. A *series* is the calls that one loop of the script
makes, such as the folds of a cross-validation.

An attempt may skip, reorder or change the calls of the previous attempt. A call therefore takes a
record only if the evidence fits, and fits no other record. Otherwise it trains from its start.
"""

from __future__ import annotations

import os
import re
from dataclasses import replace
from typing import TYPE_CHECKING, NamedTuple

from . import older_records
from .dictionary_order import canonical
from .digest import short_hash
from .evidence import CALLERS, COMMAND_LINE, COUNTER, LOOP_VARIABLE, differences, listed
from .resume_record import CLAIM_PREFIX, Call, ResumeRecord, load_records
from .volatile import NOW

if TYPE_CHECKING:
    from pathlib import Path

    from .evidence import Evidence
    from .settings import Settings

_ABANDONED_ATTEMPTS_MAX = 2
"""A script whose evidence changes in every attempt must not fill the disk with checkpoints."""

_NUMBERED_RUN = re.compile(r"((v|version|run|exp|experiment|train|attempt)[-_]?)?\d+|exp|train")
"""The name of a folder that counts up at every start. `fold1` or `seed1` is another training."""

_used_folders: set[Path] = set()
"""The records that this process has used, including those of calls that raised an error."""


class Match(NamedTuple):
    """A call's record, which is new unless the call ran in an earlier attempt."""

    record: ResumeRecord
    has_run_before: bool = False
    refusal: str = ""
    """Why the call starts over although the job has a checkpoint."""
    caveats: tuple[str, ...] = ()
    """Differences from the attempt that saved, which do not rule out a resume."""
    older_identity: tuple[str, str] | None = None
    """The two hashes by which esnode 0.6.0 identified the call, if its record could be used."""


def claim_record(settings: Settings, evidence: Evidence, older_identity: tuple[str, str]) -> Match:
    """Return the record that the call continues, or a new record."""
    is_first_call = not _used_folders and not evidence.is_repeated
    match = _match(settings, evidence)
    older_checkpoints, older_refusal = older_records.read(
        settings, older_identity, is_first_call=is_first_call
    )
    match = match._replace(older_identity=older_identity if is_first_call else None)
    call = match.record.call
    saved_at = max((entry.saved_at_unix_seconds for entry in call.checkpoints), default=0.0)
    # A newer checkpoint from esnode 0.6.0 means that the job has last run under that version.
    if (
        older_checkpoints
        and older_checkpoints[0].saved_at_unix_seconds > saved_at
        and not match.refusal
    ):
        call.checkpoints = older_checkpoints
        call.is_finished = False
        return match._replace(has_run_before=True, caveats=(older_records.CAVEAT, *match.caveats))
    return match._replace(refusal=match.refusal or older_refusal)


def upgrade_records(settings: Settings, older: Evidence, evidence: Evidence) -> None:
    """Give the records that fit a call by the rules of esnode 0.7.0 the call's present evidence."""
    for record in load_records(settings):
        saved = record.call.evidence
        if not older.differences(saved) and not _is_in_use(settings, record):
            record.call.evidence = replace(evidence, start=saved.start, files=saved.files)
            record.store()


def _match(settings: Settings, evidence: Evidence) -> Match:
    """Take the one record that fits the evidence, or create a new record and say why."""
    records = [record for record in load_records(settings) if not _is_in_use(settings, record)]
    fitting = [record for record in records if not evidence.differences(record.call.evidence)]
    # Among several fitting records, prefer those that also agree in the weaker evidence.
    for name in ("folder", "advisory", "start"):
        wanted = getattr(evidence, name)
        equal = [record for record in fitting if getattr(record.call.evidence, name) == wanted]
        fitting = equal or fitting

    if fitting:
        refusal = _why_ambiguous(evidence, fitting)
        if not refusal and _claim(settings, fitting[0]):
            record = fitting[0]
            return Match(_take(settings, record), True, caveats=_caveats(evidence, record.call))
        refusal = refusal or "another process of the job has taken the checkpoint that fits it"
        for record in fitting:  # the new record replaces them, so that the caveat does not recur
            if record.call.evidence.folder == evidence.folder and _claim(settings, record):
                record.delete()
    else:
        refusal = _mismatch(evidence, records)
        _remove_abandoned(evidence, records)

    folder = settings.job_folder / f"training-{os.urandom(6).hex()}"
    record = ResumeRecord(settings, folder, Call(evidence))
    return Match(_take(settings, record), bool(fitting), refusal)


def claim_seed(settings: Settings, process_name: str) -> int | None:
    """Return the random seed that this process had when its only training call was interrupted.

    None if there is no such call. A call in a loop gets no seed: a script that draws each
    iteration's settings at random would then repeat the iterations that it has finished.
    """
    records = [
        record
        for record in load_records(settings)
        if process_name in record.call.seeds
        and record.call.returned_in is None
        and record.call.checkpoints
    ]
    if len(records) != 1 or records[0].call.evidence.is_repeated:
        return None
    (record,) = records
    if _is_in_use(settings, record) or not _claim(settings, record, process_name):
        return None
    return record.call.seeds[process_name]


def is_known_only_by_counter(
    settings: Settings, record: ResumeRecord, data_names: list[str], *, is_data_visible: bool
) -> bool:
    """Return whether the next call of a loop could have this call's evidence after a restart.

    The other calls of the loop show which evidence tells its calls apart.
    """

    def names_that_differ(other: Call) -> list[str]:
        own = record.call
        names = differences(_without_counters(own), _without_counters(other))
        names += differences(own.evidence.files, other.evidence.files)
        return [name for name in names if not name.startswith("argument ")]

    def identifies(name: str) -> bool:
        # Other evidence, such as the seed or the initial weights, may follow from the counter.
        return name in data_names or name.startswith((LOOP_VARIABLE, "file "))

    others = [names_that_differ(other.call) for other in _series(settings, record)]
    if is_data_visible:
        return not all(others)  # two calls look the same, so their difference is hidden
    return not others or not all(any(map(identifies, names)) for names in others)


def _without_counters(call: Call) -> dict[str, str]:
    """Return a call's required evidence and that of its set-up, without integer loop variables."""
    hashes = call.evidence.required
    kept = {name: found for name, found in hashes.items() if not found.startswith(COUNTER)}
    later = call.later_evidence.get("setup", {})
    return {
        name: f"{canonical(kept.get(name, ''))}{canonical(later.get(name, ''))}"
        for name in {**kept, **later}
    }


def discard_series(settings: Settings, record: ResumeRecord) -> None:
    """Delete the unused records of a call's loop, whose index may now mean other calls."""
    for other in _series(settings, record):
        if not _is_in_use(settings, other) and _claim(settings, other):
            other.delete()


def _series(settings: Settings, record: ResumeRecord) -> list[ResumeRecord]:
    """Return the records of the other calls that the script made from the same place."""
    own = record.call.evidence.required
    return [
        other
        for other in load_records(settings)
        if other.folder != record.folder
        and all(
            other.call.evidence.required.get(name) == own.get(name)
            for name in (COMMAND_LINE, CALLERS)
        )
    ]


def _is_in_use(settings: Settings, record: ResumeRecord) -> bool:
    """Return whether a call of the present attempt has taken the record."""
    call = record.call
    if record.folder in _used_folders:
        return True
    if call.started_in != settings.run:
        return False
    if call.returned_in == settings.run or call.launcher != settings.launcher:
        return True
    # Signal 0 only checks whether the process that took the record still exists.
    try:
        os.kill(call.pid, 0)
    except ProcessLookupError:
        return False  # the script has crashed, and was restarted within the attempt
    except PermissionError:
        pass
    return True


def _why_ambiguous(evidence: Evidence, fitting: list[ResumeRecord]) -> str:
    """Return why none of the fitting records is known to be this call's; empty if one is."""
    if len(fitting) > 1:
        return f"the checkpoints of {len(fitting)} earlier calls fit it equally well"
    call = fitting[0].call
    # A call that never returned was interrupted, so this call continues it.
    if call.returned_in is None:
        return ""
    # The script may have skipped the call that returned, and this may be the next call.
    changed = differences(evidence.advisory, call.evidence.advisory)
    if evidence.folder != call.evidence.folder:
        changed.append("the output folder")
    if changed:
        return f"it differs from a finished call in {listed(changed)}"
    may_be_next_call = evidence.is_repeated and not evidence.is_sweep
    if evidence.start != call.evidence.start and (may_be_next_call or call.has_script_ended):
        return "without a fixed seed, it cannot be told from a call that has finished"
    if may_be_next_call and not evidence.has_index:
        return "in a loop without an index, it cannot be told from a call that has finished"
    if not call.is_finished:
        return "its end was not saved, or it ended early for a reason that may have been temporary"
    return ""


def _claim(settings: Settings, record: ResumeRecord, purpose: str = "call") -> bool:
    """Return True to only one of the processes that want a record from its last user."""
    name = short_hash(repr([purpose, settings.run, record.call.started_in, record.call.pid]))
    try:
        (record.folder / f"{CLAIM_PREFIX}{name}").touch(exist_ok=False)
    except FileExistsError:
        return False
    except OSError:
        return True  # a full disk must not prevent a resume
    return True


def _take(settings: Settings, record: ResumeRecord) -> ResumeRecord:
    """Mark a record as used by this process, in memory, and return it."""
    call = record.call
    call.started_in, call.launcher, call.pid = settings.run, settings.launcher, os.getpid()
    call.sets_hash_seed = settings.sets_hash_seed
    _used_folders.add(record.folder)
    return record


def _caveats(evidence: Evidence, call: Call) -> tuple[str, ...]:
    changed = differences(evidence.advisory, call.evidence.advisory)
    if evidence.start != call.evidence.start:
        changed.append("the random initial state (the script sets no fixed seed)")
    if _without_run_number(evidence.folder) != _without_run_number(call.evidence.folder):
        changed.append("the output folder")
    reason = f"this attempt differs from the first in {listed(changed)}"
    return (f"{reason}; no step is lost, so act only if that was not intended",) if changed else ()


def _without_run_number(folder: str) -> list[str]:
    """Return a folder's names, without the numbers that count starts, as in `v1` or `a1-DATE`."""
    return [
        re.sub(r"\d+", "", name) if NOW in name or _NUMBERED_RUN.fullmatch(name) else name
        for name in folder.split(os.sep)
    ]


def _mismatch(evidence: Evidence, records: list[ResumeRecord]) -> str:
    """Describe the nearest checkpoint that this call might have been expected to load."""
    # Without an index, any finished iteration may be one that the script has skipped.
    is_anonymous = evidence.is_repeated and not evidence.has_index
    nearest = []
    for record in records:
        call = record.call
        names = evidence.differences(call.evidence)
        is_other_call = any(
            name.startswith((COMMAND_LINE, CALLERS, LOOP_VARIABLE)) for name in names
        )
        if call.checkpoints and not (call.returned_in and (is_other_call or is_anonymous)):
            nearest.append((len(names), call.checkpoints[0].step, names))
    if not nearest:
        return ""
    _, step, names = min(nearest)
    return f"it differs from the call that saved at step {step} in {listed(names)}"


def _remove_abandoned(evidence: Evidence, records: list[ResumeRecord]) -> None:
    """Delete the records of this call that were interrupted and never matched again.

    Those of the newest `_ABANDONED_ATTEMPTS_MAX` attempts are kept.
    """
    abandoned = [
        record
        for record in records
        if record.call.returned_in is None
        and record.call.checkpoints
        and all(
            record.call.evidence.required.get(name) == found
            for name, found in evidence.required.items()
            if name.startswith((COMMAND_LINE, LOOP_VARIABLE))
        )
    ]
    # Records of one attempt may belong to processes that run side by side.
    abandoned.sort(key=lambda record: -record.call.checkpoints[0].saved_at_unix_seconds)
    kept = list(dict.fromkeys(record.call.started_in for record in abandoned))
    for record in abandoned:
        if record.call.started_in not in kept[:_ABANDONED_ATTEMPTS_MAX]:
            record.delete()
