# yaml-language-server: $schema=../../profile.schema.json
apiVersion: v1
kind: EfficiencyProfile
metadata:
  name: inference
  version: "1"
  description: Tune H100 model servers, and report those that waste energy.
selectors:
  match_tags: {gpu_model: H100}
policies:
  - name: save-energy
    target: gpu_utilization
    condition: "> 50%"
    duration: 2m
    hysteresis: 30
    severity: info
    action:
      type: optimize_power
      parameters: {max_slowdown: 3%, window: 1m, min_watts: 350}
  - name: inefficient
    target: tokens_per_watt
    condition: "< 0.5"
    duration: 15m
    action:
      type: alert
      parameters: {message: Few tokens per watt. Consider fewer replicas.}
