/* Memory that a device took out of use: retired pages before Ampere, remapped rows since. */
#include "session.h"

#include <stdio.h>

static const char *const row_names[] = {"remapped_rows_corrected", "remapped_rows_uncorrected",
                                        "remapped_rows_pending", "remapped_rows_failed"};
static const char *const histogram_names[] = {
    "remap_availability_max", "remap_availability_high", "remap_availability_partial",
    "remap_availability_low", "remap_availability_none"};

static int give_each(struct device device, const char *const *names, unsigned **values, int count)
{
    unsigned long long number;
    for (int place = 0; place < count; place++) {
        if (!device_number(device, &number, names[place]))
            return NOT_SUPPORTED;
        *values[place] = (unsigned)number;
    }
    return SUCCESS;
}

EXPORT int nvmlDeviceGetRemappedRows(Handle handle, unsigned *corrected, unsigned *uncorrected,
                                     unsigned *is_pending, unsigned *has_failed)
{
    struct device device;
    unsigned *values[] = {corrected, uncorrected, is_pending, has_failed};
    int code = enter(__func__, handle, &device);
    return code ? code : give_each(device, row_names, values, 4);
}

EXPORT int nvmlDeviceGetRowRemapperHistogram(Handle handle, unsigned banks[5])
{
    struct device device;
    unsigned *values[] = {banks, banks + 1, banks + 2, banks + 3, banks + 4};
    int code = enter(__func__, handle, &device);
    return code ? code : give_each(device, histogram_names, values, 5);
}

/* `retired_page.CAUSE.0`, ...: `ADDRESS TIMESTAMP`; `retired_pages = 1` where none is retired. */
static int list_pages(const char *function, Handle handle, unsigned cause, unsigned *count,
                      unsigned long long *addresses, unsigned long long *timestamps)
{
    struct device device;
    char name[NAME_SIZE], text[TEXT_SIZE];
    unsigned long long address, timestamp, is_supported;
    unsigned room = addresses ? *count : 0;
    int code = enter(function, handle, &device);
    if (code || !device_number(device, &is_supported, "retired_pages"))
        return code ? code : NOT_SUPPORTED;
    for (*count = 0;; ++*count) {
        snprintf(name, sizeof name, "retired_page.%u.%u", cause, *count);
        if (!device_text(device, text, name))
            break;
        address = timestamp = 0;
        sscanf(text, "%lli %lli", (long long *)&address, (long long *)&timestamp);
        if (*count < room)
            addresses[*count] = address;
        if (*count < room && timestamps)
            timestamps[*count] = timestamp;
    }
    return *count > room ? INSUFFICIENT_SIZE : SUCCESS;
}

EXPORT int nvmlDeviceGetRetiredPages(Handle handle, unsigned cause, unsigned *count,
                                     unsigned long long *addresses)
{
    return list_pages(__func__, handle, cause, count, addresses, NULL);
}

EXPORT int nvmlDeviceGetRetiredPages_v2(Handle handle, unsigned cause, unsigned *count,
                                        unsigned long long *addresses,
                                        unsigned long long *timestamps)
{
    return list_pages(__func__, handle, cause, count, addresses, timestamps);
}

/* nvml.h's structure has only the flag. With `unrepairable_has_version`, it is the binding's. */
EXPORT int nvmlDeviceGetUnrepairableMemoryFlag_v1(Handle handle, unsigned *status)
{
    static const char *const names[] = {"unrepairable_memory"};
    struct device device;
    unsigned long long has_version = 0;
    int code = enter(__func__, handle, &device);
    if (code)
        return code;
    device_number(device, &has_version, "unrepairable_has_version");
    unsigned *values[] = {status + has_version};
    return give_each(device, names, values, 1);
}

EXPORT int nvmlDeviceGetRepairStatus(Handle handle, unsigned status[3])
{
    static const char *const names[] = {"channel_repair_pending", "tpc_repair_pending"};
    struct device device;
    unsigned *values[] = {status + 1, status + 2};
    int code = enter(__func__, handle, &device);
    if (!code && status[0] != (1u << 24 | 12))
        return ARGUMENT_VERSION_MISMATCH;
    return code ? code : give_each(device, names, values, 2);
}

/* A version, eleven 64-bit counters, and the flag. Only the flag is filled. */
EXPORT int nvmlDeviceGetSramEccErrorStatus(Handle handle, unsigned long long status[13])
{
    static const char *const names[] = {"sram_threshold_exceeded"};
    struct device device;
    unsigned *values[] = {(unsigned *)(status + 12)};
    int code = enter(__func__, handle, &device);
    return code ? code : give_each(device, names, values, 1);
}
