/* MIG devices, and the GPU and compute instances that they are made of.
 *
 * `gpu.0.mig.3.*` is the MIG device of index 3; `gpu.0.gi.5.*` is the GPU instance 5 and
 * `gpu.0.gi.5.ci.0.*` its compute instance 0. `gpu.gi_profile.N.*` are the profiles. */
#include "session.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define INSTANCES 16

/* Handles of instances: as those of MIG devices, with a mark of their own. */
#define GPU_INSTANCE 0x400
#define COMPUTE_INSTANCE 0x800

static bool has_mig(struct device device)
{
    unsigned long long mode = 0;
    device.mig = WHOLE_GPU;
    return device_number(device, &mode, "mig_mode") && mode;
}

EXPORT int nvmlDeviceGetMigDeviceHandleByIndex(Handle handle, unsigned index, Handle *mig)
{
    struct device device;
    char uuid[TEXT_SIZE];
    int code = enter(__func__, handle, &device);
    if (code)
        return code;
    device.mig = (int)index;
    if (!has_mig(device) || !device_text(device, uuid, "uuid"))
        return NOT_FOUND;
    *mig = make_handle(device);
    return SUCCESS;
}

EXPORT int nvmlDeviceGetDeviceHandleFromMigDeviceHandle(Handle mig, Handle *handle)
{
    struct device device;
    int code = enter(__func__, mig, &device);
    device.mig = WHOLE_GPU;
    *handle = make_handle(device);
    return code;
}

EXPORT int nvmlDeviceIsMigDeviceHandle(Handle handle, unsigned *is_mig)
{
    struct device device;
    int code = enter(__func__, handle, &device);
    *is_mig = device.mig != WHOLE_GPU;
    return code;
}

/* Fill unsigned fields from `PREFIX NAME`; what has no line is 0, as of a profile without it. */
static void fill(struct device device, const char *prefix, const char *const *names,
                 unsigned *values, int count)
{
    char name[NAME_SIZE];
    for (int place = 0; place < count; place++) {
        unsigned long long number = 0;
        snprintf(name, sizeof name, "%s%s", prefix, names[place]);
        device_number(device, &number, name);
        values[place] = (unsigned)number;
    }
}

static unsigned long long number_of(struct device device, const char *prefix, const char *last)
{
    char name[NAME_SIZE];
    unsigned long long number = 0;
    snprintf(name, sizeof name, "%s%s", prefix, last);
    device_number(device, &number, name);
    return number;
}

EXPORT int nvmlDeviceGetAttributes_v2(Handle handle, Attributes *attributes)
{
    static const char *const names[] = {
        "multiprocessors", "copy_engines", "decoders",           "encoders",
        "jpegs",           "ofas",         "gpu_instance_slices", "compute_instance_slices"};
    struct device device;
    int code = enter(__func__, handle, &device);
    if (code || device.mig == WHOLE_GPU)
        return code ? code : NOT_SUPPORTED;
    fill(device, "", names, &attributes->multiprocessors, 8);
    attributes->memory_mib = number_of(device, "", "memory_total") >> 20;
    return SUCCESS;
}

static const char *const profile_names[] = {"id",           "p2p",      "slices",   "instances",
                                            "multiprocessors", "copy_engines", "decoders",
                                            "encoders",     "jpegs",    "ofas"};

static int find_profile(const char *function, Handle handle, unsigned profile,
                        GpuInstanceProfileV2 *info)
{
    struct device device;
    char prefix[64], name[NAME_SIZE], text[TEXT_SIZE];
    int code = enter(function, handle, &device);
    if (code)
        return code;
    snprintf(prefix, sizeof prefix, "gi_profile.%u.", profile);
    snprintf(name, sizeof name, "%sname", prefix);
    if (!device_text(device, text, name))
        return NOT_SUPPORTED;
    fill(device, prefix, profile_names, &info->id, 10);
    info->memory_mib = number_of(device, prefix, "memory_mib");
    return copy_text(info->name, sizeof info->name, text);
}

EXPORT int nvmlDeviceGetGpuInstanceProfileInfoV(Handle handle, unsigned profile,
                                                GpuInstanceProfileV2 *info)
{
    return find_profile(__func__, handle, profile, info);
}

EXPORT int nvmlDeviceGetGpuInstanceProfileInfo(Handle handle, unsigned profile,
                                               GpuInstanceProfile *info)
{
    GpuInstanceProfileV2 whole;
    int code = find_profile(__func__, handle, profile, &whole);
    if (!code) {
        memcpy(&info->id, &whole.id, 10 * sizeof(unsigned));
        info->memory_mib = whole.memory_mib;
    }
    return code;
}

/* `gi_profile.N.placements`: `START:SIZE START:SIZE`. Asked by the profile's id. */
EXPORT int nvmlDeviceGetGpuInstancePossiblePlacements_v2(Handle handle, unsigned id,
                                                         Placement *placements, unsigned *count)
{
    struct device device;
    char name[NAME_SIZE], text[TEXT_SIZE], *rest = NULL;
    int code = enter(__func__, handle, &device);
    if (code)
        return code;
    for (unsigned profile = 0; profile < 32; profile++) {
        snprintf(name, sizeof name, "gi_profile.%u.placements", profile);
        if (!device_text(device, text, name))
            continue;
        snprintf(name, sizeof name, "gi_profile.%u.", profile);
        if (number_of(device, name, "id") != id)
            continue;
        *count = 0;
        for (char *word = strtok_r(text, " ", &rest); word; word = strtok_r(NULL, " ", &rest)) {
            Placement place = {0, 0};
            sscanf(word, "%u:%u", &place.start, &place.size);
            if (placements)
                placements[*count] = place;
            ++*count;
        }
        return SUCCESS;
    }
    return NOT_SUPPORTED;
}

EXPORT int nvmlDeviceGetGpuInstances(Handle handle, unsigned profile, Handle *instances,
                                     unsigned *count)
{
    struct device device;
    char prefix[64], name[NAME_SIZE];
    unsigned long long number;
    int code = enter(__func__, handle, &device);
    *count = 0;
    for (unsigned id = 0; !code && has_mig(device) && id < INSTANCES; id++) {
        snprintf(prefix, sizeof prefix, "gi.%u.", id);
        snprintf(name, sizeof name, "%sprofile", prefix);
        if (device_number(device, &number, name) && number == profile)
            instances[(*count)++] = make_handle((struct device){device.gpu, GPU_INSTANCE + (int)id});
    }
    return code;
}

EXPORT int nvmlDeviceGetGpuInstanceById(Handle handle, unsigned id, Handle *instance)
{
    struct device device;
    char name[NAME_SIZE];
    unsigned long long profile;
    int code = enter(__func__, handle, &device);
    snprintf(name, sizeof name, "gi.%u.profile", id);
    if (code || id >= INSTANCES || !has_mig(device) || !device_number(device, &profile, name))
        return code ? code : NOT_FOUND;
    *instance = make_handle((struct device){device.gpu, GPU_INSTANCE + (int)id});
    return SUCCESS;
}

/* Take an instance's handle apart: its GPU, and the name of its lines. */
static int enter_instance(const char *function, Handle handle, struct device *gpu, unsigned *id,
                          unsigned *compute_id, char prefix[64])
{
    int code = enter(function, handle, gpu), mark = gpu->mig;
    if (code || mark < GPU_INSTANCE)
        return code ? code : INVALID_ARGUMENT;
    *id = (unsigned)mark & 0xf;
    *compute_id = (unsigned)mark >> 4 & 0xf;
    gpu->mig = WHOLE_GPU;
    if (mark & COMPUTE_INSTANCE)
        snprintf(prefix, 64, "gi.%u.ci.%u.", *id, *compute_id);
    else
        snprintf(prefix, 64, "gi.%u.", *id);
    return SUCCESS;
}

EXPORT int nvmlGpuInstanceGetInfo(Handle handle, GpuInstanceInfo *info)
{
    char prefix[64];
    struct device device;
    unsigned compute_id;
    int code = enter_instance(__func__, handle, &device, &info->id, &compute_id, prefix);
    if (code)
        return code;
    info->device = make_handle(device);
    info->profile = (unsigned)number_of(device, prefix, "profile");
    info->placement.start = (unsigned)number_of(device, prefix, "start");
    info->placement.size = (unsigned)number_of(device, prefix, "size");
    return SUCCESS;
}

EXPORT int nvmlGpuInstanceGetComputeInstances(Handle handle, unsigned profile, Handle *instances,
                                              unsigned *count)
{
    char prefix[64], name[NAME_SIZE];
    struct device device;
    unsigned id, none;
    unsigned long long number;
    int code = enter_instance(__func__, handle, &device, &id, &none, prefix);
    *count = 0;
    for (unsigned ci = 0; !code && ci < INSTANCES; ci++) {
        snprintf(name, sizeof name, "gi.%u.ci.%u.profile", id, ci);
        if (device_number(device, &number, name) && number == profile)
            instances[(*count)++] = make_handle(
                (struct device){device.gpu, COMPUTE_INSTANCE | (int)(ci << 4) | (int)id});
    }
    return code;
}

EXPORT int nvmlGpuInstanceGetComputeInstanceById(Handle handle, unsigned compute_id,
                                                 Handle *instance)
{
    char prefix[64], name[NAME_SIZE];
    struct device device;
    unsigned id, none;
    unsigned long long profile;
    int code = enter_instance(__func__, handle, &device, &id, &none, prefix);
    if (code)
        return code;
    snprintf(name, sizeof name, "gi.%u.ci.%u.profile", id, compute_id);
    if (compute_id >= INSTANCES || !device_number(device, &profile, name))
        return NOT_FOUND;
    *instance = make_handle(
        (struct device){device.gpu, COMPUTE_INSTANCE | (int)(compute_id << 4) | (int)id});
    return SUCCESS;
}

EXPORT int nvmlComputeInstanceGetInfo_v2(Handle handle, ComputeInstanceInfo *info)
{
    char prefix[64];
    struct device device;
    unsigned id;
    int code = enter_instance(__func__, handle, &device, &id, &info->id, prefix);
    if (code)
        return code;
    info->device = make_handle(device);
    info->gpu_instance = make_handle((struct device){device.gpu, GPU_INSTANCE + (int)id});
    info->profile = (unsigned)number_of(device, prefix, "profile");
    info->placement.start = (unsigned)number_of(device, prefix, "start");
    info->placement.size = (unsigned)number_of(device, prefix, "size");
    return SUCCESS;
}

/* Compute profiles: `ci_profile.N.*`, whatever the GPU instance. */
EXPORT int nvmlGpuInstanceGetComputeInstanceProfileInfoV(Handle handle, unsigned profile,
                                                         unsigned engine,
                                                         ComputeInstanceProfileV2 *info)
{
    static const char *const names[] = {"id",       "slices",   "instances", "multiprocessors",
                                        "copy_engines", "decoders", "encoders",  "jpegs", "ofas"};
    char prefix[64], name[NAME_SIZE], text[TEXT_SIZE];
    struct device device;
    unsigned id, none;
    int code = enter_instance(__func__, handle, &device, &id, &none, prefix);
    if (code || engine)
        return code ? code : NOT_SUPPORTED;
    snprintf(prefix, sizeof prefix, "ci_profile.%u.", profile);
    snprintf(name, sizeof name, "%sname", prefix);
    if (!device_text(device, text, name))
        return NOT_SUPPORTED;
    fill(device, prefix, names, &info->id, 9);
    return copy_text(info->name, sizeof info->name, text);
}

EXPORT int nvmlGpuInstanceGetComputeInstanceProfileInfo(Handle handle, unsigned profile,
                                                        unsigned engine,
                                                        ComputeInstanceProfile *info)
{
    ComputeInstanceProfileV2 whole;
    int code = nvmlGpuInstanceGetComputeInstanceProfileInfoV(handle, profile, engine, &whole);
    if (!code)
        memcpy(info, &whole.id, sizeof *info);
    return code;
}
