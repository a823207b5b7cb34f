<!-- One GPU of `nvidia-smi -q -x`, with the names of the stand-in library's values. -->
<gpu>
  <product_name>{name}</product_name>
  <uuid>{uuid}</uuid>
  <persistence_mode>{persistence_mode on}</persistence_mode>
  <mig_mode>
    <current_mig>{mig_mode on}</current_mig>
  </mig_mode>
  <pci>
    <pci_gpu_link_info>
      <pcie_gen>
        <max_link_gen>{pcie_link_generation_max}</max_link_gen>
        <current_link_gen>{pcie_link_generation}</current_link_gen>
      </pcie_gen>
      <link_widths>
        <max_link_width>{pcie_link_width_max}x</max_link_width>
        <current_link_width>{pcie_link_width}x</current_link_width>
      </link_widths>
    </pci_gpu_link_info>
    <replay_counter>{pcie_replay_counter}</replay_counter>
  </pci>
  <fan_speed>N/A</fan_speed>
  <performance_state>P{performance_state}</performance_state>
  <clocks_event_reasons>
    <clocks_event_reason_gpu_idle>{clocks_event_reasons active 0}</clocks_event_reason_gpu_idle>
    <clocks_event_reason_applications_clocks_setting>{clocks_event_reasons active 1}</clocks_event_reason_applications_clocks_setting>
    <clocks_event_reason_sw_power_cap>{clocks_event_reasons active 2}</clocks_event_reason_sw_power_cap>
    <clocks_event_reason_hw_slowdown>{clocks_event_reasons active 3}</clocks_event_reason_hw_slowdown>
    <clocks_event_reason_sync_boost>{clocks_event_reasons active 4}</clocks_event_reason_sync_boost>
    <clocks_event_reason_sw_thermal_slowdown>{clocks_event_reasons active 5}</clocks_event_reason_sw_thermal_slowdown>
    <clocks_event_reason_hw_thermal_slowdown>{clocks_event_reasons active 6}</clocks_event_reason_hw_thermal_slowdown>
    <clocks_event_reason_hw_power_brake_slowdown>{clocks_event_reasons active 7}</clocks_event_reason_hw_power_brake_slowdown>
    <clocks_event_reason_display_clocks_setting>{clocks_event_reasons active 8}</clocks_event_reason_display_clocks_setting>
  </clocks_event_reasons>
  <clocks_event_reasons_counters>
    <clocks_event_reasons_counters_sw_power_cap>{field.74 us}</clocks_event_reasons_counters_sw_power_cap>
    <clocks_event_reasons_counters_sync_boost>{field.76 us}</clocks_event_reasons_counters_sync_boost>
    <clocks_event_reasons_counters_sw_therm_slowdown>{field.269 us}</clocks_event_reasons_counters_sw_therm_slowdown>
    <clocks_event_reasons_counters_hw_therm_slowdown>{field.270 us}</clocks_event_reasons_counters_hw_therm_slowdown>
    <clocks_event_reasons_counters_hw_power_brake>{field.271 us}</clocks_event_reasons_counters_hw_power_brake>
  </clocks_event_reasons_counters>
  <fb_memory_usage>
    <total>{memory_total MiB}</total>
    <reserved>{memory_reserved MiB}</reserved>
    <used>{memory_used MiB}</used>
    <free>{free MiB}</free>
  </fb_memory_usage>
  <bar1_memory_usage>
    <total>{bar1_total MiB}</total>
    <used>{bar1_used MiB}</used>
  </bar1_memory_usage>
  <utilization>
    <gpu_util>{utilization_gpu} %</gpu_util>
    <memory_util>{utilization_memory} %</memory_util>
    <encoder_util>{utilization_encoder} %</encoder_util>
    <decoder_util>{utilization_decoder} %</decoder_util>
  </utilization>
  <ecc_mode>
    <current_ecc>{ecc_mode on}</current_ecc>
  </ecc_mode>
  <ecc_errors>
    <volatile>
      <sram_correctable>{ecc.0.0.7}</sram_correctable>
      <sram_uncorrectable_parity>{ecc.1.0.7}</sram_uncorrectable_parity>
      <sram_uncorrectable_secded>0</sram_uncorrectable_secded>
      <dram_correctable>{ecc.0.0.2}</dram_correctable>
      <dram_uncorrectable>{ecc.1.0.2}</dram_uncorrectable>
    </volatile>
    <aggregate>
      <sram_correctable>{ecc.0.1.7}</sram_correctable>
      <sram_uncorrectable_parity>{ecc.1.1.7}</sram_uncorrectable_parity>
      <sram_uncorrectable_secded>0</sram_uncorrectable_secded>
      <dram_correctable>{ecc.0.1.2}</dram_correctable>
      <dram_uncorrectable>{ecc.1.1.2}</dram_uncorrectable>
    </aggregate>
  </ecc_errors>
  <remapped_rows>
    <remapped_row_corr>{remapped_rows_corrected}</remapped_row_corr>
    <remapped_row_unc>{remapped_rows_uncorrected}</remapped_row_unc>
    <remapped_row_pending>{remapped_rows_pending yes}</remapped_row_pending>
    <remapped_row_failure>{remapped_rows_failed yes}</remapped_row_failure>
    <row_remapper_histogram>
      <row_remapper_histogram_max>{remap_availability_max} bank(s)</row_remapper_histogram_max>
      <row_remapper_histogram_high>{remap_availability_high} bank(s)</row_remapper_histogram_high>
      <row_remapper_histogram_partial>{remap_availability_partial} bank(s)</row_remapper_histogram_partial>
      <row_remapper_histogram_low>{remap_availability_low} bank(s)</row_remapper_histogram_low>
      <row_remapper_histogram_none>{remap_availability_none} bank(s)</row_remapper_histogram_none>
    </row_remapper_histogram>
  </remapped_rows>
  <temperature>
    <gpu_temp>{temperature.0} C</gpu_temp>
    <gpu_temp_tlimit>{temperature_margin} C</gpu_temp_tlimit>
    <memory_temp>{field.82} C</memory_temp>
  </temperature>
  <gpu_power_readings>
    <average_power_draw>{field.185 W}</average_power_draw>
    <instant_power_draw>{field.186 W}</instant_power_draw>
    <current_power_limit>{enforced_power_limit W}</current_power_limit>
    <requested_power_limit>{power_limit W}</requested_power_limit>
    <default_power_limit>{power_limit_default W}</default_power_limit>
    <min_power_limit>{power_limit_min W}</min_power_limit>
    <max_power_limit>{power_limit_max W}</max_power_limit>
  </gpu_power_readings>
  <clocks>
    <graphics_clock>{clock.0} MHz</graphics_clock>
    <sm_clock>{clock.1} MHz</sm_clock>
    <mem_clock>{clock.2} MHz</mem_clock>
    <video_clock>{clock.3} MHz</video_clock>
  </clocks>
  <max_clocks>
    <graphics_clock>{clock_max.0} MHz</graphics_clock>
    <sm_clock>{clock_max.1} MHz</sm_clock>
    <mem_clock>{clock_max.2} MHz</mem_clock>
    <video_clock>{clock_max.3} MHz</video_clock>
  </max_clocks>
  <processes>{processes}</processes>
</gpu>
