/* What NVML's callers pass and get: the layouts and codes of nvml.h that this library needs.
 *
 * Written from NVIDIA's public Python binding; tests/unit/esnode/drivers/nvml/test_nvml_library.py compares the sizes. */
#pragma once

#include <stdint.h>

#define EXPORT __attribute__((visibility("default")))

enum {
    SUCCESS = 0,
    UNINITIALIZED = 1,
    INVALID_ARGUMENT = 2,
    NOT_SUPPORTED = 3,
    NOT_FOUND = 6,
    INSUFFICIENT_SIZE = 7,
    TIMEOUT = 10,
    ARGUMENT_VERSION_MISMATCH = 25,
};

enum { VALUE_DOUBLE = 0, VALUE_UINT = 1, VALUE_ULONGLONG = 3 };

typedef void *Handle;

typedef struct {
    char bus_id_legacy[16];
    unsigned domain, bus, device, pci_device_id, pci_subsystem_id;
    char bus_id[32];
} PciInfo;

typedef struct {
    unsigned long long total, free, used;
} Memory;

typedef struct {
    unsigned version;
    unsigned long long total, reserved, free, used;
} MemoryV2;

typedef struct {
    unsigned pid;
    unsigned long long used_bytes;
    unsigned gpu_instance, compute_instance;
} ProcessInfo;

typedef struct {
    unsigned pid;
    unsigned long long timestamp;
    unsigned sm, memory, encoder, decoder;
} ProcessSample;

typedef struct {
    uint32_t field, scope;
    int64_t timestamp, latency_microseconds;
    unsigned type;
    int code;
    union {
        double real;
        unsigned number;
        unsigned long long long_number;
    } value;
} FieldValue;

typedef struct {
    unsigned multiprocessors, copy_engines, decoders, encoders, jpegs, ofas;
    unsigned gpu_instance_slices, compute_instance_slices;
    unsigned long long memory_mib;
} Attributes;

typedef struct {
    unsigned start, size;
} Placement;

typedef struct {
    unsigned id, is_p2p_supported, slices, instances, multiprocessors;
    unsigned copy_engines, decoders, encoders, jpegs, ofas;
    unsigned long long memory_mib;
} GpuInstanceProfile;

typedef struct {
    unsigned version;
    unsigned id, is_p2p_supported, slices, instances, multiprocessors;
    unsigned copy_engines, decoders, encoders, jpegs, ofas;
    unsigned long long memory_mib;
    char name[96];
} GpuInstanceProfileV2;

typedef struct {
    unsigned id, slices, instances, multiprocessors;
    unsigned copy_engines, decoders, encoders, jpegs, ofas;
} ComputeInstanceProfile;

typedef struct {
    unsigned version;
    unsigned id, slices, instances, multiprocessors;
    unsigned copy_engines, decoders, encoders, jpegs, ofas;
    char name[96];
} ComputeInstanceProfileV2;

typedef struct {
    Handle device;
    unsigned id, profile;
    Placement placement;
} GpuInstanceInfo;

typedef struct {
    Handle device, gpu_instance;
    unsigned id, profile;
    Placement placement;
} ComputeInstanceInfo;

typedef struct {
    unsigned version;
    unsigned char cluster_uuid[16];
    int status;
    uint32_t clique;
    unsigned state;
    uint32_t health_mask;
    uint8_t health_summary; /* since the third version */
} FabricInfo;

typedef struct {
    unsigned metric;
    int code;
    double value;
    const char *short_name, *long_name, *unit;
} GpmMetric;

typedef struct {
    unsigned version, count;
    Handle first, second;
    GpmMetric metrics[]; /* as many as the caller's version of the header has */
} GpmMetrics;

typedef struct {
    Handle device;
    unsigned long long type, data;
    unsigned gpu_instance, compute_instance;
} EventData;
