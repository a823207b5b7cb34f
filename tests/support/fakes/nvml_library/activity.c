/* GPM: activity between two samples. `gpm.METRIC = 43.5` is what holds when the metrics are asked
 * for; of a GPU instance `gpu.0.gi.5.gpm.METRIC`. */
#include "session.h"

#include <stdio.h>
#include <stdlib.h>

struct sample {
    struct device device;
    int gpu_instance;
    bool is_taken;
};

EXPORT int nvmlGpmQueryDeviceSupport(Handle handle, unsigned support[2])
{
    struct device device;
    unsigned long long is_supported = 0;
    int code = enter(__func__, handle, &device);
    device_number(device, &is_supported, "gpm");
    support[1] = (unsigned)is_supported;
    return code;
}

EXPORT int nvmlGpmSampleAlloc(Handle *sample)
{
    *sample = calloc(1, sizeof(struct sample));
    return SUCCESS;
}

EXPORT int nvmlGpmSampleFree(Handle sample)
{
    free(sample);
    return SUCCESS;
}

static int take(const char *function, Handle handle, int gpu_instance, struct sample *sample)
{
    struct device device;
    unsigned long long is_supported = 0;
    int code = enter(function, handle, &device);
    if (code || !device_number(device, &is_supported, "gpm") || !is_supported)
        return code ? code : NOT_SUPPORTED;
    *sample = (struct sample){device, gpu_instance, true};
    return SUCCESS;
}

EXPORT int nvmlGpmSampleGet(Handle handle, Handle sample)
{
    return take(__func__, handle, -1, sample);
}

EXPORT int nvmlGpmMigSampleGet(Handle handle, unsigned gpu_instance, Handle sample)
{
    return take(__func__, handle, (int)gpu_instance, sample);
}

EXPORT int nvmlGpmMetricsGet(GpmMetrics *wanted)
{
    const struct sample *first = wanted->first, *second = wanted->second;
    int code = enter_library(__func__);
    if (code || !first || !second || !first->is_taken || !second->is_taken)
        return code ? code : INVALID_ARGUMENT;
    for (GpmMetric *metric = wanted->metrics; metric < wanted->metrics + wanted->count; metric++) {
        char name[NAME_SIZE], text[TEXT_SIZE];
        if (second->gpu_instance < 0)
            snprintf(name, sizeof name, "gpm.%u", metric->metric);
        else
            snprintf(name, sizeof name, "gi.%d.gpm.%u", second->gpu_instance, metric->metric);
        metric->code = device_text(second->device, text, name) ? SUCCESS : NOT_SUPPORTED;
        if (!metric->code)
            metric->value = strtod(text, NULL);
    }
    return SUCCESS;
}
