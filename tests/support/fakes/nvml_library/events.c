/* Event sets. Events are the lines `event.1`, `event.2`, ...: `GPU TYPE DATA [GI CI]`; a set gets
 * those that were written after it was made, of the types and GPUs registered with it. */
#include "session.h"

#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/inotify.h>
#include <time.h>
#include <unistd.h>

#define GPUS 64

struct event_set {
    unsigned seen;
    int watch; /* of the state's file */
    unsigned long long types[GPUS];
};

static bool next_event(unsigned number, unsigned *gpu, EventData *event)
{
    char text[TEXT_SIZE];
    if (!state_text(text, "event.%u", number))
        return false;
    *event = (EventData){.gpu_instance = ~0u, .compute_instance = ~0u};
    sscanf(text, "%u %lli %lli %u %u", gpu, (long long *)&event->type, (long long *)&event->data,
           &event->gpu_instance, &event->compute_instance);
    return true;
}

EXPORT int nvmlEventSetCreate(Handle *handle)
{
    int code = enter_library(__func__);
    if (code)
        return code;
    struct event_set *set = calloc(1, sizeof *set);
    unsigned gpu;
    EventData event;
    set->watch = inotify_init1(IN_NONBLOCK | IN_CLOEXEC);
    inotify_add_watch(set->watch, getenv("NVML_LIBRARY_STATE"), IN_MODIFY);
    while (next_event(set->seen + 1, &gpu, &event))
        set->seen++;
    *handle = set;
    return SUCCESS;
}

EXPORT int nvmlDeviceRegisterEvents(Handle handle, unsigned long long types, Handle event_set)
{
    struct event_set *set = event_set;
    struct device device;
    unsigned long long supported = 0;
    int code = enter(__func__, handle, &device);
    if (code)
        return code;
    device_number(device, &supported, "event_types");
    if (types & ~supported || device.gpu >= GPUS)
        return NOT_SUPPORTED;
    set->types[device.gpu] |= types;
    return SUCCESS;
}

/* Until a test writes into the state's file, or the time is over. */
static void wait_for_change(int watch, double seconds)
{
    char changes[4096];
    struct pollfd change = {.fd = watch, .events = POLLIN};
    if (poll(&change, 1, seconds > 0 ? (int)(seconds * 1e3) + 1 : 0) > 0)
        while (read(watch, changes, sizeof changes) > 0)
            ;
}

static double seconds_now(void)
{
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (double)time.tv_sec + (double)time.tv_nsec / 1e9;
}

static int wait_for_event(const char *function, Handle event_set, EventData *event,
                          unsigned milliseconds)
{
    struct event_set *set = event_set;
    double deadline = seconds_now() + milliseconds / 1e3;
    unsigned gpu = 0;
    for (;;) {
        int code = enter_library(function);
        if (code)
            return code;
        while (next_event(set->seen + 1, &gpu, event)) {
            set->seen++;
            if (gpu < GPUS && set->types[gpu] & event->type) {
                event->device = make_handle((struct device){gpu, WHOLE_GPU});
                return SUCCESS;
            }
        }
        if (seconds_now() >= deadline)
            return TIMEOUT;
        /* The real one sleeps in the kernel until something happens; a busier wait would count as
         * its caller's cost. */
        wait_for_change(set->watch, deadline - seconds_now());
    }
}

EXPORT int nvmlEventSetWait_v2(Handle event_set, EventData *event, unsigned milliseconds)
{
    return wait_for_event(__func__, event_set, event, milliseconds);
}

EXPORT int nvmlEventSetWait(Handle event_set, EventData *event, unsigned milliseconds)
{
    return wait_for_event(__func__, event_set, event, milliseconds);
}

EXPORT int nvmlEventSetFree(Handle event_set)
{
    close(((struct event_set *)event_set)->watch);
    free(event_set);
    return SUCCESS;
}
