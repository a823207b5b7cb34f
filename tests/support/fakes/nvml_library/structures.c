/* The functions that fill a structure or a list about one device. */
#include "session.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

EXPORT int nvmlDeviceGetUtilizationRates(Handle handle, unsigned rates[2])
{
    struct device device;
    unsigned long long gpu, memory;
    int code = enter(__func__, handle, &device);
    if (code)
        return code;
    if (!device_number(device, &gpu, "utilization_gpu") ||
        !device_number(device, &memory, "utilization_memory"))
        return NOT_SUPPORTED;
    rates[0] = (unsigned)gpu;
    rates[1] = (unsigned)memory;
    return SUCCESS;
}

static int read_memory(const char *function, Handle handle, MemoryV2 *memory)
{
    struct device device;
    int code = enter(function, handle, &device);
    if (code)
        return code;
    if (!device_number(device, &memory->total, "memory_total") ||
        !device_number(device, &memory->used, "memory_used"))
        return NOT_SUPPORTED;
    memory->reserved = 0;
    device_number(device, &memory->reserved, "memory_reserved");
    if (!device_number(device, &memory->free, "memory_free"))
        memory->free = memory->total - memory->used - memory->reserved;
    return SUCCESS;
}

EXPORT int nvmlDeviceGetMemoryInfo(Handle handle, Memory *memory)
{
    MemoryV2 whole;
    int code = read_memory(__func__, handle, &whole);
    if (!code)
        *memory = (Memory){whole.total, whole.free, whole.used + whole.reserved};
    return code;
}

EXPORT int nvmlDeviceGetMemoryInfo_v2(Handle handle, MemoryV2 *memory)
{
    if (memory->version != (sizeof *memory | 2u << 24))
        return ARGUMENT_VERSION_MISMATCH;
    return read_memory(__func__, handle, memory);
}

EXPORT int nvmlDeviceGetBAR1MemoryInfo(Handle handle, Memory *memory)
{
    struct device device;
    int code = enter(__func__, handle, &device);
    if (code)
        return code;
    if (!device_number(device, &memory->total, "bar1_total") ||
        !device_number(device, &memory->used, "bar1_used"))
        return NOT_SUPPORTED;
    memory->free = memory->total - memory->used;
    return SUCCESS;
}

/* `name` ends in a full stop or is empty: `pci_` belongs to the device, the rest to a link's end. */
static int fill_pci(struct device device, const char *prefix, PciInfo *info)
{
    char name[NAME_SIZE], bus_id[TEXT_SIZE];
    unsigned long long number;
    snprintf(name, sizeof name, "%spci_bus_id", prefix);
    if (!device_text(device, bus_id, name))
        return NOT_SUPPORTED;
    memset(info, 0, sizeof *info);
    sscanf(bus_id, "%x:%x:%x", &info->domain, &info->bus, &info->device);
    snprintf(info->bus_id, sizeof info->bus_id, "%.31s", bus_id);
    snprintf(info->bus_id_legacy, sizeof info->bus_id_legacy, "%04x:%02x:%02x.0",
             info->domain & 0xffff, info->bus & 0xff, info->device & 0xff);
    snprintf(name, sizeof name, "%spci_device_id", prefix);
    if (device_number(device, &number, name))
        info->pci_device_id = (unsigned)number;
    snprintf(name, sizeof name, "%spci_subsystem_id", prefix);
    if (device_number(device, &number, name))
        info->pci_subsystem_id = (unsigned)number;
    return SUCCESS;
}

EXPORT int nvmlDeviceGetPciInfo_v3(Handle handle, PciInfo *info)
{
    struct device device;
    int code = enter(__func__, handle, &device);
    return code ? code : fill_pci(device, "", info);
}

EXPORT int nvmlDeviceGetNvLinkRemotePciInfo_v2(Handle handle, unsigned link, PciInfo *info)
{
    struct device device;
    char prefix[32];
    int code = enter(__func__, handle, &device);
    snprintf(prefix, sizeof prefix, "nvlink_remote.%u.", link);
    return code ? code : fill_pci(device, prefix, info);
}

EXPORT int nvmlDeviceGetTemperatureV(Handle handle, int request[3])
{
    struct device device;
    unsigned long long celsius;
    char name[NAME_SIZE];
    int code = enter(__func__, handle, &device);
    if (code)
        return code;
    if (request[0] != (12 | 1 << 24))
        return ARGUMENT_VERSION_MISMATCH;
    snprintf(name, sizeof name, "temperature.%d", request[1]);
    if (!device_number(device, &celsius, name))
        return NOT_SUPPORTED;
    request[2] = (int)celsius;
    return SUCCESS;
}

EXPORT int nvmlDeviceGetMarginTemperature(Handle handle, int request[2])
{
    struct device device;
    unsigned long long celsius;
    int code = enter(__func__, handle, &device);
    if (code || !device_number(device, &celsius, "temperature_margin"))
        return code ? code : NOT_SUPPORTED;
    request[1] = (int)celsius;
    return SUCCESS;
}

/* A mask of 64-bit words, written as the numbers of its bits: `0 1 2`. */
static int fill_mask(const char *function, Handle handle, const char *name, unsigned words,
                     unsigned long long *mask)
{
    struct device device;
    char text[TEXT_SIZE], *rest = NULL;
    int code = enter(function, handle, &device);
    if (code || !device_text(device, text, name))
        return code ? code : NOT_SUPPORTED;
    memset(mask, 0, words * sizeof *mask);
    for (char *word = strtok_r(text, " ", &rest); word; word = strtok_r(NULL, " ", &rest)) {
        unsigned bit = (unsigned)atoi(word);
        if (bit / 64 < words)
            mask[bit / 64] |= 1ull << bit % 64;
    }
    return SUCCESS;
}

EXPORT int nvmlDeviceGetMemoryAffinity(Handle handle, unsigned words, unsigned long long *mask,
                                       unsigned scope)
{
    (void)scope;
    return fill_mask(__func__, handle, "numa_nodes", words, mask);
}

EXPORT int nvmlDeviceGetCpuAffinity(Handle handle, unsigned words, unsigned long long *mask)
{
    return fill_mask(__func__, handle, "cpus", words, mask);
}

/* `field.ID`, or `field.ID.SCOPE` for one that has scopes (power, NVLinks); `ID real` is a double. */
EXPORT int nvmlDeviceGetFieldValues(Handle handle, int count, FieldValue *values)
{
    struct device device;
    int code = enter(__func__, handle, &device);
    for (FieldValue *value = values; !code && value < values + count; value++) {
        char text[TEXT_SIZE], name[NAME_SIZE];
        unsigned long long failure;
        snprintf(name, sizeof name, "field.%u.%u", value->field, value->scope);
        bool is_there = device_text(device, text, name);
        if (!is_there && value->scope == 0) {
            snprintf(name, sizeof name, "field.%u", value->field);
            is_there = device_text(device, text, name);
        }
        snprintf(name, sizeof name, "field_code.%u", value->field);
        value->code = device_number(device, &failure, name) ? (int)failure
                      : is_there                            ? SUCCESS
                                                            : NOT_SUPPORTED;
        if (value->code)
            continue;
        if (strchr(text, '.')) {
            value->type = VALUE_DOUBLE;
            value->value.real = strtod(text, NULL);
        } else {
            value->value.long_number = strtoull(text, NULL, 0);
            value->type = value->value.long_number >> 32 ? VALUE_ULONGLONG : VALUE_UINT;
        }
    }
    return code;
}

/* Drivers 535.43 to 535.86 have a further field in the `_v3` lists (nvitop, pull request 79). */
static bool has_long_entries(const char *function)
{
    char version[TEXT_SIZE];
    unsigned major, minor;
    return strstr(function, "_v3") && state_text(version, "driver_version") &&
           sscanf(version, "%u.%u", &major, &minor) == 2 && major == 535 && minor <= 86;
}

/* `KIND.0`, `KIND.1`, ...: `PID BYTES [GPU-INSTANCE COMPUTE-INSTANCE]`, up to the first gap. */
static int list_processes(const char *function, Handle handle, const char *kind, unsigned *count,
                          ProcessInfo *processes)
{
    struct device device;
    char name[NAME_SIZE], text[TEXT_SIZE];
    unsigned room = processes ? *count : 0;
    int code = enter(function, handle, &device);
    size_t stride = sizeof *processes + (has_long_entries(function) ? 8 : 0);
    for (*count = 0; !code; ++*count) {
        ProcessInfo one = {.gpu_instance = ~0u, .compute_instance = ~0u};
        snprintf(name, sizeof name, "%s.%u", kind, *count);
        if (!device_text(device, text, name))
            break;
        sscanf(text, "%u %llu %u %u", &one.pid, &one.used_bytes, &one.gpu_instance,
               &one.compute_instance);
        if (*count < room)
            memcpy((char *)processes + *count * stride, &one, sizeof one);
    }
    return code ? code : *count > room ? INSUFFICIENT_SIZE : SUCCESS;
}

#define PROCESSES(function, kind)                                                                  \
    EXPORT int function(Handle handle, unsigned *count, ProcessInfo *processes)                    \
    {                                                                                              \
        return list_processes(__func__, handle, kind, count, processes);                           \
    }

PROCESSES(nvmlDeviceGetComputeRunningProcesses_v3, "compute_process")
PROCESSES(nvmlDeviceGetGraphicsRunningProcesses_v3, "graphics_process")
PROCESSES(nvmlDeviceGetMPSComputeRunningProcesses_v3, "mps_process")
PROCESSES(nvmlDeviceGetComputeRunningProcesses_v2, "compute_process")
PROCESSES(nvmlDeviceGetGraphicsRunningProcesses_v2, "graphics_process")

/* The first version's entries end before the instances. */
#define FIRST_PROCESSES(function, kind)                                                            \
    EXPORT int function(Handle handle, unsigned *count, unsigned long long (*processes)[2])        \
    {                                                                                              \
        ProcessInfo *whole = processes ? calloc(*count + 1, sizeof *whole) : NULL;                 \
        int code = list_processes(__func__, handle, kind, count, whole);                           \
        for (unsigned place = 0; !code && place < *count; place++)                                 \
            memcpy(processes[place], &whole[place], sizeof *processes);                            \
        free(whole);                                                                               \
        return code;                                                                               \
    }

FIRST_PROCESSES(nvmlDeviceGetComputeRunningProcesses, "compute_process")
FIRST_PROCESSES(nvmlDeviceGetGraphicsRunningProcesses, "graphics_process")

/* `process_sample.0`: `PID TIMESTAMP SM MEMORY ENCODER DECODER`. */
EXPORT int nvmlDeviceGetProcessUtilization(Handle handle, ProcessSample *samples, unsigned *count,
                                           unsigned long long since)
{
    struct device device;
    char name[NAME_SIZE], text[TEXT_SIZE];
    unsigned room = samples ? *count : 0, found = 0;
    int code = enter(__func__, handle, &device);
    for (unsigned place = 0; !code; place++) {
        ProcessSample one = {0};
        snprintf(name, sizeof name, "process_sample.%u", place);
        if (!device_text(device, text, name))
            break;
        sscanf(text, "%u %llu %u %u %u %u", &one.pid, &one.timestamp, &one.sm, &one.memory,
               &one.encoder, &one.decoder);
        if (one.timestamp <= since)
            continue;
        if (found < room)
            samples[found] = one;
        found++;
    }
    *count = found;
    return code ? code : !found ? NOT_FOUND : found > room ? INSUFFICIENT_SIZE : SUCCESS;
}
