"""Excerpts of real inference servers' metrics, without most buckets."""

SGLANG_RECORDED = """\
sglang:prompt_tokens_total{model_name="meta-llama/Llama-3.1-8B-Instruct"} 8.128902e+06
sglang:generation_tokens_total{model_name="meta-llama/Llama-3.1-8B-Instruct"} 7.557572e+06
# TYPE sglang:time_to_first_token_seconds histogram
sglang:time_to_first_token_seconds_sum{model_name="meta-llama/Llama-3.1-8B-Instruct"} 2.3518979474117756e+06
sglang:time_to_first_token_seconds_bucket{le="+Inf",model_name="meta-llama/Llama-3.1-8B-Instruct"} 11008.0
sglang:time_to_first_token_seconds_count{model_name="meta-llama/Llama-3.1-8B-Instruct"} 11008.0
sglang:time_per_output_token_seconds_sum{model_name="meta-llama/Llama-3.1-8B-Instruct"} 866964.5791549598
sglang:time_per_output_token_seconds_count{model_name="meta-llama/Llama-3.1-8B-Instruct"} 7.400757e+06
sglang:num_running_reqs{model_name="meta-llama/Llama-3.1-8B-Instruct"} 162.0
sglang:num_queue_reqs{model_name="meta-llama/Llama-3.1-8B-Instruct"} 2826.0
"""  # noqa: E501
"""Values of a published scrape of an overloaded SGLang server."""

VLLM_RECORDED = """\
vllm:num_requests_running{engine="0",model_name="Qwen3.8_NVFP"} 7.0
vllm:spec_decode_num_draft_tokens_total{engine="0",model_name="Qwen3.8_NVFP"} 62928.0
# TYPE vllm:time_to_first_token_seconds histogram
vllm:time_to_first_token_seconds_count{engine="0",model_name="Qwen3.8_NVFP"} 98.0
vllm:time_to_first_token_seconds_sum{engine="0",model_name="Qwen3.8_NVFP"} 1631.9596149921417
vllm:inter_token_latency_seconds_count{engine="0",model_name="Qwen3.8_NVFP"} 31464.0
vllm:inter_token_latency_seconds_sum{engine="0",model_name="Qwen3.8_NVFP"} 8031.58660459629
vllm:e2e_request_latency_seconds_count{engine="0",model_name="Qwen3.8_NVFP"} 91.0
"""
"""Values of a published vLLM scrape. The first line is derived: 98 requests began, and 91 ended."""
