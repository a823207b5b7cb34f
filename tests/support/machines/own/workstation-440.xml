<?xml version="1.0" ?>
<!-- Made up, in the form of `nvidia-smi -q -x`: an idle display card beside a busy one. -->
<nvidia_smi_log>
  <driver_version>440.100</driver_version>
  <gpu>
    <product_name>GeForce GTX 1050 Ti</product_name>
    <persistence_mode>Enabled</persistence_mode>
    <fan_speed>30 %</fan_speed>
    <performance_state>P0</performance_state>
    <clocks_throttle_reasons>
      <clocks_throttle_reason_gpu_idle>Active</clocks_throttle_reason_gpu_idle>
      <clocks_throttle_reason_hw_thermal_slowdown>Not Active</clocks_throttle_reason_hw_thermal_slowdown>
    </clocks_throttle_reasons>
    <fb_memory_usage><total>4040 MiB</total><used>1420 MiB</used><free>2620 MiB</free></fb_memory_usage>
    <utilization><gpu_util>1 %</gpu_util><memory_util>0 %</memory_util></utilization>
    <temperature><gpu_temp>38 C</gpu_temp><gpu_temp_slow_threshold>96 C</gpu_temp_slow_threshold></temperature>
    <power_readings>
      <power_draw>N/A</power_draw>
      <power_limit>75.00 W</power_limit>
      <default_power_limit>75.00 W</default_power_limit>
      <enforced_power_limit>75.00 W</enforced_power_limit>
      <min_power_limit>75.00 W</min_power_limit>
      <max_power_limit>75.00 W</max_power_limit>
    </power_readings>
    <processes>
      <process_info><type>G</type><process_name>/usr/lib/xorg/Xorg</process_name><used_memory>1180 MiB</used_memory></process_info>
      <process_info><type>C+G</type><process_name>/usr/bin/browser</process_name><used_memory>90 MiB</used_memory></process_info>
      <process_info><type>G</type><process_name>/usr/bin/panel</process_name><used_memory>12 MiB</used_memory></process_info>
    </processes>
  </gpu>
  <gpu>
    <product_name>GeForce GTX 1080 Ti</product_name>
    <persistence_mode>Enabled</persistence_mode>
    <fan_speed>76 %</fan_speed>
    <performance_state>P2</performance_state>
    <clocks_throttle_reasons>
      <clocks_throttle_reason_gpu_idle>Not Active</clocks_throttle_reason_gpu_idle>
      <clocks_throttle_reason_hw_thermal_slowdown>Not Active</clocks_throttle_reason_hw_thermal_slowdown>
    </clocks_throttle_reasons>
    <fb_memory_usage><total>11178 MiB</total><used>9120 MiB</used><free>2058 MiB</free></fb_memory_usage>
    <utilization><gpu_util>93 %</gpu_util><memory_util>31 %</memory_util></utilization>
    <temperature><gpu_temp>69 C</gpu_temp><gpu_temp_slow_threshold>96 C</gpu_temp_slow_threshold></temperature>
    <power_readings>
      <power_draw>221.40 W</power_draw>
      <power_limit>250.00 W</power_limit>
      <default_power_limit>250.00 W</default_power_limit>
      <enforced_power_limit>250.00 W</enforced_power_limit>
      <min_power_limit>125.00 W</min_power_limit>
      <max_power_limit>300.00 W</max_power_limit>
    </power_readings>
    <processes>
      <process_info><type>C</type><process_name>python</process_name><used_memory>6000 MiB</used_memory></process_info>
      <process_info><type>C</type><process_name>python</process_name><used_memory>3110 MiB</used_memory></process_info>
    </processes>
  </gpu>
</nvidia_smi_log>
