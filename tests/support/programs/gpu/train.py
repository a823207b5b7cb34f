"""An ordinary Trainer or Lightning script, on the GPU if there is one. It never saves or resumes.

It prints each step, and at its end a digest of the weights and the highest GPU memory. While the
file `pause` exists, it waits after the step `--pause-at`, so that a test can stop it there.
"""

import argparse
import hashlib
import os
import time
from pathlib import Path

os.environ["CUBLAS_WORKSPACE_CONFIG"] = ":4096:8"  # cuBLAS needs this to be deterministic

import torch

DEVICE = "cuda" if torch.cuda.is_available() else "cpu"
VOCABULARY_SIZE = 512
LONGEST_PAUSE_SECONDS = 240


def parse_options():
    parser = argparse.ArgumentParser()
    parser.add_argument("framework", choices=["trainer", "lightning"])
    parser.add_argument("--precision", choices=["fp32", "bf16", "fp16"], default="fp32")
    parser.add_argument("--parallel", choices=["ddp", "fsdp"])
    parser.add_argument("--generator", action="store_true", help="draw noise on the device")
    parser.add_argument("--compile", action="store_true")
    parser.add_argument("--large-layers", type=int, help="each has 61 million parameters")
    parser.add_argument("--steps", type=int, default=20)
    parser.add_argument("--pause-at", type=int, default=7)
    return parser.parse_args()


def end_step(step, wrapped_model, options):
    if DEVICE == "cuda":
        torch.cuda.synchronize()
    print(f"\nstep {step}\nseconds {time.perf_counter()}", flush=True)
    if step == options.pause_at:
        names = {path.read_text().strip() for path in Path("/proc/self/task").glob("*/comm")}
        print("threads", *sorted(names))
        print("wrapper", type(wrapped_model).__name__, flush=True)
        for _ in range(20 * LONGEST_PAUSE_SECONDS):
            if os.path.exists("pause"):
                time.sleep(0.05)


def print_result(model):
    if DEVICE == "cuda":
        print(f"peak_bytes {torch.cuda.max_memory_allocated()}")
    digest = hashlib.sha256()
    for _, tensor in sorted(model.state_dict().items()):
        whole = tensor.full_tensor() if hasattr(tensor, "full_tensor") else tensor
        digest.update(whole.detach().flatten()[: 1 << 20].float().cpu().numpy().tobytes())
    print(f"weights {digest.hexdigest()[:16]}", flush=True)


def random_tokens(count, length):
    generator = torch.Generator().manual_seed(2)
    return torch.randint(VOCABULARY_SIZE, (count, length), generator=generator)


def run_trainer(options):
    import transformers

    class Steps(transformers.TrainerCallback):
        def on_step_end(self, args, state, control, **_):
            end_step(state.global_step, trainer.model_wrapped, options)

    class NoisyTrainer(transformers.Trainer):
        def compute_loss(self, model, inputs, return_outputs=False, **_):
            noise = torch.rand((), device=DEVICE, generator=self.generator)
            return model(**inputs).loss * (1 + noise)

    width = 2048 if options.large_layers else 64
    with torch.device(DEVICE):
        model = transformers.LlamaForCausalLM(
            transformers.LlamaConfig(
                vocab_size=VOCABULARY_SIZE,
                hidden_size=width,
                intermediate_size=4 * width,
                num_hidden_layers=options.large_layers or 1,
                num_attention_heads=width // 32,
                num_key_value_heads=max(1, width // 128),
                attention_dropout=0 if options.large_layers else 0.1,
            )
        )
    tokens = random_tokens(2000, 512) if options.large_layers else random_tokens(96, 16)
    sharding = {
        "fsdp": "full_shard auto_wrap",
        "fsdp_config": {"transformer_layer_cls_to_wrap": ["LlamaDecoderLayer"]},
    }
    arguments = transformers.TrainingArguments(
        "out",
        max_steps=options.steps,
        per_device_train_batch_size=8,
        learning_rate=1e-4,
        save_strategy="no",
        report_to=[],
        disable_tqdm=True,
        use_cpu=DEVICE == "cpu",
        bf16=options.precision == "bf16",
        fp16=options.precision == "fp16",
        torch_compile=options.compile,
        **(sharding if options.parallel == "fsdp" else {}),
    )
    trainer = (NoisyTrainer if options.generator else transformers.Trainer)(
        model,
        arguments,
        train_dataset=[{"input_ids": row, "labels": row} for row in tokens],
        callbacks=[Steps()],
    )
    if options.generator:
        trainer.generator = torch.Generator(DEVICE).manual_seed(3)
    trainer.train()
    print_result(model)


def run_lightning(options):
    import lightning
    from lightning.pytorch.plugins.environments import LightningEnvironment

    class Denoiser(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            nn = torch.nn
            layers = [nn.Linear(16, 1024), nn.ReLU(), nn.Dropout(0.2), nn.Linear(1024, 1024)]
            self.net = nn.Sequential(*layers, nn.ReLU(), nn.Linear(1024, 16))
            if options.compile:
                self.net = torch.compile(self.net)
            self.generator = torch.Generator(DEVICE).manual_seed(3) if options.generator else None

        def training_step(self, batch, _):
            clean = batch[0].float() / VOCABULARY_SIZE
            noise = torch.randn(clean.shape, device=self.device, generator=self.generator)
            return (self.net(clean + noise) - noise).square().mean()

        def on_train_batch_end(self, *_):
            end_step(self.global_step, self.trainer.strategy.model, options)

        def configure_optimizers(self):
            return torch.optim.AdamW(self.parameters(), 1e-3)

    model = Denoiser()
    rows = torch.utils.data.TensorDataset(random_tokens(96, 16))
    precisions = {"fp32": "32-true", "bf16": "bf16-mixed", "fp16": "16-mixed"}
    lightning.Trainer(
        default_root_dir="out",
        max_steps=options.steps,
        accelerator=DEVICE,
        devices=1,
        strategy=options.parallel or "auto",
        precision=precisions[options.precision],
        # Otherwise Lightning starts MPI, if mpi4py is installed, to look for other ranks.
        plugins=[LightningEnvironment()],
        logger=False,
        enable_progress_bar=False,
        enable_model_summary=False,
    ).fit(model, torch.utils.data.DataLoader(rows, 8, shuffle=True, pin_memory=DEVICE == "cuda"))
    print_result(model)


def main():
    options = parse_options()
    # The large model is for timing, so it runs the kernels that users get by default.
    torch.use_deterministic_algorithms(not options.large_layers)
    torch.manual_seed(1)
    torch.set_num_threads(1)
    (run_trainer if options.framework == "trainer" else run_lightning)(options)


if __name__ == "__main__":
    main()
