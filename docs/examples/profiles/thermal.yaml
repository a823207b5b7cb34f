# yaml-language-server: $schema=../../profile.schema.json
apiVersion: v1
kind: EfficiencyProfile
metadata:
  name: thermal
  version: "1"
  description: Cool hot GPUs step by step, and report those that stay hot or look likely to fail.
selectors: {}
policies:
  - name: hot
    target: gpu_temp_celsius
    condition: "> 82°C"
    duration: 30s
    hysteresis: 8
    action:
      type: throttle_power
      parameters: {step_watts: 50, min_watts: 300}
  - name: still-hot
    target: gpu_temp_celsius
    condition: "> 85°C"
    duration: 10m
    severity: critical
    action:
      type: alert
      parameters: {message: Throttling does not cool this GPU. Check its fans., channel: on-call}
  - name: at-risk
    target: gpu_failure_risk_score
    condition: ">= 70"
    action:
      type: alert
      parameters: {message: This GPU has had repeated hardware errors.}
