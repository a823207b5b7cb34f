"""Writes a tiny Llama model with random weights, so that llama.cpp runs without a download.

Source: ggml, docs/gguf.md.
"""

import math
import random
import struct

_WIDTH, _ALIGNMENT = 32, 32
_UINT32, _INT32, _FLOAT32, _STRING, _ARRAY = 4, 5, 6, 8, 9
_TOKENS = ["<unk>", "<s>", "</s>", *(f"<0x{byte:02X}>" for byte in range(256))]
_TOKEN_TYPES = [2, 3, 3, *[6] * 256]


def _text(text):
    return struct.pack("<Q", len(text)) + text.encode()


def _value(kind, value):
    if isinstance(value, list):
        items = b"".join(_value(kind, item)[4:] for item in value)
        return struct.pack("<IIQ", _ARRAY, kind, len(value)) + items
    form = {_UINT32: "<I", _INT32: "<i", _FLOAT32: "<f"}.get(kind)
    return struct.pack("<I", kind) + (struct.pack(form, value) if form else _text(value))


def write_tiny_model(path):
    metadata = {
        "general.architecture": (_STRING, "llama"),
        "llama.context_length": (_UINT32, 512),
        "llama.embedding_length": (_UINT32, _WIDTH),
        "llama.feed_forward_length": (_UINT32, _WIDTH),
        "llama.block_count": (_UINT32, 1),
        "llama.attention.head_count": (_UINT32, 1),
        "llama.attention.layer_norm_rms_epsilon": (_FLOAT32, 1e-5),
        "tokenizer.ggml.model": (_STRING, "llama"),
        "tokenizer.ggml.tokens": (_STRING, _TOKENS),
        "tokenizer.ggml.token_type": (_INT32, _TOKEN_TYPES),
    }
    matrices = ("attn_q", "attn_k", "attn_v", "attn_output", "ffn_gate", "ffn_up", "ffn_down")
    shapes = {
        "token_embd": (_WIDTH, len(_TOKENS)),
        **dict.fromkeys(("output_norm", "blk.0.attn_norm", "blk.0.ffn_norm"), (_WIDTH,)),
        **{f"blk.0.{name}": (_WIDTH, _WIDTH) for name in matrices},
    }
    head = b"GGUF" + struct.pack("<IQQ", 3, len(shapes), len(metadata))
    head += b"".join(_text(key) + _value(*value) for key, value in metadata.items())
    rng, data = random.Random(1), b""
    for name, shape in shapes.items():
        head += _text(f"{name}.weight")
        head += struct.pack(f"<I{len(shape)}QIQ", len(shape), *shape, 0, len(data))
        count = math.prod(shape)
        data += struct.pack(f"<{count}f", *(rng.gauss(0, 0.1) for _ in range(count)))
    path.write_bytes(head + bytes(-len(head) % _ALIGNMENT) + data)
    return path
