"""Compares esnode's resume of a training script with the resume that its framework offers.

esnode's result must never be further from an uninterrupted run. If esnode calls a resume `exact`,
the result must equal that of the uninterrupted run.
"""

import contextlib

import pytest

from tests.support.builders.stateful_scripts import FEATURES, StatefulScript, generate
from tests.support.harness.training.hooked_jobs import ForkServer, HookedJob
from tests.support.harness.training.three_way import DIFFERENT, SAME, Trial, broken_promises
from tests.support.harness.training.training_programs import PROGRAMS, training_environment

pytestmark = [pytest.mark.peers, pytest.mark.slow, pytest.mark.xdist_group("three-way")]


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("fork-server")
    with contextlib.closing(ForkServer(training_environment(), folder)) as server:
        yield server


def trial_of(server, folder, script, **options):
    return Trial(server, folder, script.stop, script.write(folder / "script.py", **options))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6 * len(FEATURES)))
def test_generated_program(server, tmp_path, seed):
    trial = trial_of(server, tmp_path, generate(seed))

    resume = trial.by_hook()

    assert broken_promises(resume, {"the framework": trial.by_framework()}) == [], resume.log


@pytest.mark.parametrize("framework", ["transformers", "lightning"])
def test_framework_alone_resumes_a_plain_script_at_the_end_of_an_epoch(server, tmp_path, framework):
    assert trial_of(server, tmp_path, StatefulScript({}, framework, stop=3)).by_framework() == SAME


@pytest.mark.parametrize(
    ("feature", "outcome", "named"),
    [
        ("teacher", SAME, ""),
        ("ring", SAME, ""),
        ("phase", SAME, ""),
        ("session", SAME, "Session.started"),
        ("counted_session", SAME, "CountedSession.calls"),
        ("copied_files", SAME, "CopiedFiles.copied"),
        ("averaged_model", DIFFERENT, "AveragedModel.average"),
    ],
)
def test_outcome_and_verdict(server, tmp_path, feature, outcome, named):
    resume = trial_of(server, tmp_path, StatefulScript({feature: "init"})).by_hook()

    assert (resume.outcome, resume.verdict) == (outcome, "approximate" if named else "exact")
    assert named in resume.log.partition("saved at step")[0]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "outcome", "named"),
    [
        ("anchor_weights", SAME, ""),
        ("epoch_decay", SAME, ""),
        ("epoch_pruning", SAME, "model.net.body"),
        ("epoch_timer", SAME, ""),
        ("first_step", SAME, ""),
        ("gradient_hook", DIFFERENT, "model.head.weight._backward_hooks"),
        ("logged_milestone", SAME, ""),
        ("manual_accumulation", SAME, ""),
        ("pending_stages", SAME, ""),
        ("periodic_reset", SAME, ""),
        ("staged_shard", SAME, "Stage.shard"),
        ("token_budget", SAME, ""),
        ("cached_mask", SAME, ""),
        ("class_counter", SAME, ""),
        ("cyclic_list", SAME, ""),
        ("dropped_prior", DIFFERENT, "model.prior"),
        ("growing_decay", SAME, ""),
        ("late_clipping", SAME, ""),
        ("phase_variable", DIFFERENT, "$PHASE"),
        ("renewed_lease", SAME, "Lease.due"),
        ("scratch_folder", SAME, "Dump.last_step"),
        ("shrink_once", SAME, ""),
    ],
)
def test_ordinary_program(server, tmp_path, program, outcome, named):
    resume = Trial(server, tmp_path, 4, PROGRAMS / "ordinary" / f"{program}.py").by_hook()

    verdict = "approximate" if named else "exact"
    assert (resume.outcome, resume.verdict) == (outcome, verdict), resume.log
    assert named in resume.log.partition("saved at step")[0]


@pytest.mark.slow
@pytest.mark.parametrize("stop", [4, 6])
def test_repeated_start_of_an_epoch_changes_nothing_twice(server, tmp_path, stop):
    resume = Trial(server, tmp_path, stop, PROGRAMS / "ordinary" / "epoch_restart.py").by_hook()

    assert (resume.outcome, resume.verdict) == (SAME, "exact"), resume.log


STREAM = """
class Stream(torch.utils.data.IterableDataset):
    def __iter__(self):
        return (rows[index] for index in torch.randperm(12))

rows, data = data, Stream()
"""


@pytest.mark.parametrize("framework", ["transformers", "lightning"])
def test_stream_that_shuffles_itself_is_not_called_exact(server, tmp_path, framework):
    trial = trial_of(server, tmp_path, StatefulScript({}, framework), before_training=STREAM)

    assert trial.by_hook().verdict == "approximate"


SHRINKING = """
class Shrink(transformers.TrainerCallback):
    result = int

    def on_epoch_begin(self, *_, **__):
        model.student.weight.data.mul_(0.5)

callbacks.append(Shrink())
"""
OWN_LOADER = """
class Rows(torch.utils.data.Dataset):
    def __init__(self):
        self.noise = torch.Generator().manual_seed(1)

    def __len__(self):
        return 12

    def __iter__(self):
        return iter(torch.randperm(12, generator=self.noise).tolist())

    def __getitem__(self, index):
        return dict(data[index], labels=torch.rand(1, generator=self.noise))

Net.train_dataloader = lambda _: torch.utils.data.DataLoader({})
fit = lightning.Trainer.fit
lightning.Trainer.fit = lambda trainer, model, _: fit(trainer, model)
"""


@pytest.mark.parametrize(
    ("framework", "code", "expected"),
    [
        ("transformers", SHRINKING, (DIFFERENT, "approximate")),
        ("lightning", OWN_LOADER.format("data, 4, sampler=Rows()"), (DIFFERENT, "approximate")),
        ("lightning", OWN_LOADER.format("Rows(), 4"), (SAME, "exact")),
    ],
    ids=["epoch-callback", "sampler", "data-set-of-a-method"],
)
def test_code_that_runs_again_in_a_resumed_epoch(server, tmp_path, framework, code, expected):
    script = StatefulScript({}, framework)

    resume = trial_of(server, tmp_path, script, before_training=code).by_hook()

    assert (resume.outcome, resume.verdict) == expected, resume.log


@pytest.mark.parametrize("tensor", ["windows", "permuted", "bank"])
def test_peak_memory_is_within_5_percent(server, tmp_path, tensor):
    command = (PROGRAMS / "trainer_memory.py", tensor)
    with contextlib.closing(HookedJob(server, tmp_path)) as job:
        job.first_arguments = []
        runs = job.undisturbed(*command), job.start(*command).finish()
        assert job.status().saved_step == 4

    alone_kib, hooked_kib = (int(run.output.split()[-1]) for run in runs)
    print(f"{tensor}: {alone_kib} KiB alone, {hooked_kib} KiB with the hook")
    assert hooked_kib <= 1.05 * alone_kib


UNEVEN_ACCUMULATION = """
import functools
transformers.TrainingArguments = functools.partial(
    transformers.TrainingArguments, gradient_accumulation_steps=2
)
"""


def test_accumulation_that_does_not_divide_the_epoch_gets_a_true_verdict(server, tmp_path):
    script = StatefulScript({}, stop=3)

    resume = trial_of(server, tmp_path, script, before_training=UNEVEN_ACCUMULATION).by_hook()

    if any(server.training.folder.glob("lib/*/site-packages/transformers-4.49.*")):
        assert resume.verdict == "approximate"
        assert "does not divide the epoch" in resume.log
    else:
        assert (resume.outcome, resume.verdict) == (SAME, "exact"), resume.log
