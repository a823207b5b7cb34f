/* How GPUs are connected: topology, peer access, and the NVLink fabric. */
#include "session.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static int give_between(const char *function, const char *kind, Handle one, Handle other,
                        unsigned *value)
{
    struct device first, second;
    char name[NAME_SIZE];
    unsigned long long number;
    int code = enter(function, one, &first);
    code = code ? code : enter(function, other, &second);
    if (code)
        return code;
    snprintf(name, sizeof name, "%s.%u", kind, second.gpu);
    if (!device_number(first, &number, name))
        return NOT_SUPPORTED;
    *value = (unsigned)number;
    return SUCCESS;
}

/* `gpu.0.topology.1 = 30` and the like, in both directions. */
EXPORT int nvmlDeviceGetTopologyCommonAncestor(Handle one, Handle other, unsigned *level)
{
    return give_between(__func__, "topology", one, other, level);
}

/* `gpu.0.p2p.INDEX.1 = 0`, with NVML's index of what is asked for. */
EXPORT int nvmlDeviceGetP2PStatus(Handle one, Handle other, unsigned index, unsigned *status)
{
    char kind[32];
    snprintf(kind, sizeof kind, "p2p.%u", index);
    return give_between(__func__, kind, one, other, status);
}

EXPORT int nvmlDeviceGetTopologyNearestGpus(Handle handle, unsigned level, unsigned *count,
                                            Handle *nearest)
{
    struct device device;
    char name[NAME_SIZE];
    unsigned long long distance;
    unsigned room = nearest ? *count : 0;
    int gpu, code = enter(__func__, handle, &device);
    *count = 0;
    for (unsigned index = 0; !code && (gpu = gpu_at(index)) >= 0; index++) {
        snprintf(name, sizeof name, "topology.%d", gpu);
        if ((unsigned)gpu == device.gpu || !device_number(device, &distance, name) ||
            distance > level)
            continue;
        if (*count < room)
            nearest[*count] = make_handle((struct device){(unsigned)gpu, WHOLE_GPU});
        ++*count;
    }
    return code;
}

/* `fabric_state`, `fabric_status`, `fabric_clique`, `fabric_health`, `fabric_summary`, and
 * `fabric_cluster` as 32 hexadecimal digits. */
static int fill_fabric(const char *function, Handle handle, FabricInfo *info)
{
    struct device device;
    unsigned long long state, number = 0;
    char text[TEXT_SIZE];
    int code = enter(function, handle, &device);
    if (code || !device_number(device, &state, "fabric_state"))
        return code ? code : NOT_SUPPORTED;
    unsigned version = info->version >> 24;
    if (version != 2 && version != 3)
        return ARGUMENT_VERSION_MISMATCH;
    info->state = (unsigned)state;
    device_number(device, &number, "fabric_status");
    info->status = (int)number;
    number = 0;
    device_number(device, &number, "fabric_clique");
    info->clique = (uint32_t)number;
    number = 0;
    device_number(device, &number, "fabric_health");
    info->health_mask = (uint32_t)number;
    number = 0;
    device_number(device, &number, "fabric_summary");
    if (version == 3)
        info->health_summary = (uint8_t)number;
    memset(info->cluster_uuid, 0, sizeof info->cluster_uuid);
    if (device_text(device, text, "fabric_cluster"))
        for (int byte = 0; byte < 16; byte++)
            sscanf(text + 2 * byte, "%2hhx", &info->cluster_uuid[byte]);
    return SUCCESS;
}

EXPORT int nvmlDeviceGetGpuFabricInfoV(Handle handle, FabricInfo *info)
{
    return fill_fabric(__func__, handle, info);
}

/* The first version has no version field, and ends with the state. */
EXPORT int nvmlDeviceGetGpuFabricInfo(Handle handle, unsigned char info[28])
{
    FabricInfo whole = {.version = 2u << 24};
    int code = fill_fabric(__func__, handle, &whole);
    if (!code)
        memcpy(info, (unsigned char *)&whole + sizeof whole.version, 28);
    return code;
}
