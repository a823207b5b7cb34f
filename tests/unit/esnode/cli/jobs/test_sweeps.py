"""In job lists, the waiting or ended jobs of one parameter sweep share one row."""

from esnode.views.text.jobs.queue import fold_sweeps


def test_only_one_users_jobs_of_one_name_and_state_are_folded():
    kinds = [("ada", "sweep", "running")] * 4 + [("ada", "sweep", "queued")] * 100
    kinds += [("bob", "sweep", "queued")] * 3 + [("ada", "thesis", "queued")]
    jobs = [
        {"id": str(at), "user": user, "name": f"{name}-{at}", "gpu_count": 1}
        | {"phase": phase, "state": phase}
        for at, (user, name, phase) in enumerate(kinds)
    ]

    assert fold_sweeps(jobs) == (jobs[:5] + jobs[-4:], {"4": 99})


def test_names_that_differ_in_a_word_are_no_sweep():
    names = [f"llama3-{task}" for task in ("eval", "finetune", "export", "serve")]
    names += [f"lr-{rate}" for rate in ("0.1", "0.03", "1e-3", "1")]
    waiting = {"user": "ada", "gpu_count": 1, "phase": "queued", "state": "queued"}
    jobs = [waiting | {"id": name, "name": name} for name in names]

    assert fold_sweeps(jobs) == (jobs[:5], {"lr-0.1": 3})
