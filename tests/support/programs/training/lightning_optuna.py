"""An Optuna study in SQLite, which a restart continues with a new trial."""

import sys

import generated_parts as parts
import lightning
import optuna
from lightning_parts import QUIET, Regression, Rows


def objective(trial):
    lightning.seed_everything(0)
    model = Regression(trial.suggest_float("rate", 1e-4, 1e-1, log=True))
    trainer = lightning.Trainer(max_steps=6, default_root_dir="out", **QUIET)
    trainer.fit(model, Rows())
    parts.record_lightning(repr(model.hparams.rate), trainer)
    return trainer.callback_metrics["score"].item()


study = optuna.create_study(storage="sqlite:///study.db", study_name="rate", load_if_exists=True)
for rate in sys.argv[1:]:
    study.enqueue_trial({"rate": float(rate)})
done = study.get_trials(states=[optuna.trial.TrialState.COMPLETE])
study.optimize(objective, n_trials=3 - len(done))
