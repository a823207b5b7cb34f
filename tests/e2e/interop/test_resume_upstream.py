"""Other projects' unmodified scripts resume exactly, or the job says why not.

TRL's package has scripts. For the others, UPSTREAM_SCRIPTS names a folder with clones of their
repositories, and the training environment needs their libraries. The cases fit the examples of
Sentence Transformers 5.3, and Lightning's examples need gym 0.23, pygame and requests.
"""

import contextlib
import os
import subprocess
from pathlib import Path

import pytest

from tests.support.harness.training.differential import STARTED_OVER, run_stopped
from tests.support.harness.training.hooked_jobs import ForkServer, HookedJob
from tests.support.harness.training.training_programs import PROGRAMS, training_environment

pytestmark = [pytest.mark.peers, pytest.mark.slow, pytest.mark.xdist_group("upstream")]

TRL = "--model_name_or_path=decoder --output_dir=out --per_device_train_batch_size=4"
TRL += " --learning_rate=0.01 --dataset_name"
ONLINE = "--reward_model_name_or_path=scorer --num_generations=2 --max_completion_length=4"
PEFT = "--base_model=decoder --output_dir=out --batch_size=4 --cutoff_len=8"
SENTENCES = "sentence-transformers/examples/sentence_transformer/training"
LIGHTNING = "pytorch-lightning/examples/pytorch"
TEMPLATE = "lightning-hydra-template/src/train.py paths.log_dir=out extras.print_config=false"
TENSION = f"{SENTENCES}/../unsupervised_learning/CT/train_ct_from_file.py sentences.txt"
UNVERIFIED = "position could not be verified"
"""The warning for a streamed data set under Lightning, which may repeat rows after a resume."""

# The command, the models that it loads, and the reason if its resume is not exact.
CASES = {
    "sft": (f"trl/scripts/sft.py {TRL}=text --neftune_noise_alpha=5 --save_strategy=no", "", ""),
    "dpo": (
        f"trl/scripts/dpo.py {TRL}=preferences --sync_ref_model --ref_model_sync_steps=2",
        "",
        "",
    ),
    "grpo": (f"trl/scripts/grpo.py {TRL}=prompts {ONLINE} --num_iterations=4", "scorer", ""),
    "reward": (
        f"trl/scripts/reward.py {TRL}=preferences --eval_strategy=steps --eval_steps=2",
        "",
        "",
    ),
    "cpo": (f"trl/examples/scripts/cpo.py {TRL}=preferences --use_peft", "", ""),
    "gkd": (
        f"trl/examples/scripts/gkd.py {TRL}=chats --teacher_model_name_or_path=teacher-decoder"
        " --max_new_tokens=4",
        "teacher-decoder",
        "the next batch differs",
    ),
    "dora": (
        f"peft/examples/dora_finetuning/dora_finetuning.py {PEFT} --data_path=text --use_dora"
        " --device=cpu --save_step=2",
        "",
        "",
    ),
    "gist": (f"{SENTENCES}/nli/training_nli_v3.py encoder", "encoder all-MiniLM-L6-v2", ""),
    "multi-task": (f"{SENTENCES}/other/training_multi-task.py", "bert-base-uncased", ""),
    "splade": (
        "sentence-transformers/examples/sparse_encoder/training/sts/train_splade_stsbenchmark.py",
        "naver/splade-cocondenser-ensembledistil",
        "",
    ),
    "autoencoder": (f"{LIGHTNING}/basics/autoencoder.py", "", ""),
    "gan": (f"{LIGHTNING}/domain_templates/generative_adversarial_net.py", "", ""),
    "template": (f"{TEMPLATE} seed=1 logger=csv", "", ""),
    "sweep": (f"{TEMPLATE} seed=1,2,3 --multirun", "", ""),
    "moco": ("lightly/examples/pytorch_lightning/moco.py", "", "the next batch differs"),
    "rloo": (
        f"trl/scripts/rloo.py {TRL}=prompts {ONLINE} --steps_per_generation=4 --sync_ref_model"
        " --ref_model_sync_steps=2",
        "scorer",
        "",
    ),
    "kto": (f"trl/scripts/kto.py {TRL}=unpaired --gradient_accumulation_steps=2", "", ""),
    "orpo": (
        f"trl/examples/scripts/orpo.py {TRL}=preferences --optim=adafactor",
        "",
        "",
    ),
    "olora": (
        f"peft/examples/olora_finetuning/olora_finetuning.py {PEFT} --data_path=instructions"
        " --device_map=cpu --dtype=float32 --val_set_size=8",
        "",
        "",
    ),
    "cross-encoder": (
        "sentence-transformers/examples/cross_encoder/training/sts/training_stsbenchmark.py",
        "distilroberta-base",
        "",
    ),
    "adaptive-layer": (f"{SENTENCES}/adaptive_layer/adaptive_layer_sts.py encoder", "encoder", ""),
    "backbone": (
        f"{LIGHTNING}/basics/backbone_image_classifier.py --trainer.accumulate_grad_batches=2"
        " --trainer.callbacks+=EMAWeightAveraging",
        "",
        "",
    ),
    "lora-fa": (
        "peft/examples/lorafa_finetune/lorafa_finetuning.py --base_model_name_or_path=decoder"
        " --dataset_name_or_path=answers --output_dir=out --cutoff_len=8 --lorafa",
        "",
        "",
    ),
    "monteclora": (
        "peft/examples/monteclora_finetuning/sequence_classification_finetune_monteclora.py"
        " --base_model=encoder --output_dir=out --max_length=16",
        "encoder",
        "",
    ),
    "matryoshka": (f"{SENTENCES}/matryoshka/2d_matryoshka_nli.py wide-encoder", "wide-encoder", ""),
    "language-model": (f"{LIGHTNING}/basics/transformer.py", "", ""),
    "seeded-tension": (f"{TENSION} seeded", "distilbert-base-uncased", ""),
    "q-network": (f"{LIGHTNING}/domain_templates/reinforce_learn_Qnet.py", "", UNVERIFIED),
    "ppo": (f"{LIGHTNING}/domain_templates/reinforce_learn_ppo.py", "", UNVERIFIED),
}
STOPS = {"sweep": "step 27", "template": "step 9"}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("fork-server")
    with contextlib.closing(ForkServer(training_environment(), folder)) as server:
        yield server


def find_script(server, name):
    if name.startswith("trl/scripts/"):
        program = "import importlib.util as u; print(u.find_spec('trl').origin)"
        command = [server.training.program("python"), "-c", program]
        origin = subprocess.run(command, capture_output=True, text=True, check=False).stdout
        return Path(origin).parents[1] / name if origin else pytest.skip("needs TRL")
    path = Path(os.environ.get("UPSTREAM_SCRIPTS", os.devnull), name)
    if not path.is_file():
        pytest.skip(f"needs a clone of {name.partition('/')[0]} in the folder UPSTREAM_SCRIPTS")
    return path


@pytest.mark.parametrize("name", CASES)
def test_upstream_script(server, tmp_path, name):
    command, models, reason = CASES[name]
    script, *arguments = command.split()
    words = (PROGRAMS / "upstream_runner.py", str(find_script(server, script)), *arguments)
    with contextlib.closing(HookedJob(server, tmp_path)) as job:
        job.first_arguments = []
        job.variables["STAND_IN_MODELS"] = f"decoder {models}"
        job.variables["TORCH_FORCE_NO_WEIGHTS_ONLY_LOAD"] = "1"  # the template is older than that

        found = run_stopped(job, [STOPS.get(name, "step 3")], *words)

    is_same = found.resumed.results == found.undisturbed.results
    print(f"{name}: verdict: {found.attempts[0].verdict}, same results: {is_same}\n{found.log}")
    assert found.steps_count == len(job.attempts[-1].steps), found.log
    found.assert_verdict_holds()
    if reason:
        assert found.has_warning(reason), found.log
        assert reason == UNVERIFIED or found.resumed.results != found.undisturbed.results
    else:
        assert found.warnings == (), found.log
        assert found.resumed.results == found.undisturbed.results, found.log
    if "--output_dir=out" in arguments:
        assert found.resumed.files == found.undisturbed.files


def test_unseeded_tension_script_is_warned_before_it_starts_over(server, tmp_path):
    script, argument = TENSION.split()
    words = (PROGRAMS / "upstream_runner.py", str(find_script(server, script)), argument)
    with contextlib.closing(HookedJob(server, tmp_path)) as job:
        job.first_arguments = []
        job.variables["STAND_IN_MODELS"] = "distilbert-base-uncased"

        found = run_stopped(job, ["step 3"], *words)

    assert found.attempts[0].verdict == "approximate", found.log
    assert "without `random.seed()`, and starts over" in found.attempts[0].output, found.log
    assert found.has_warning(STARTED_OVER), found.log
