#include "session.h"

#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#define FILES 64

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static unsigned openings;             /* nvmlInit less nvmlShutdown */
static unsigned session;              /* a handle of an earlier one is void */
static unsigned long long generation; /* of the driver that this session was opened with */
static int device_files[FILES];       /* 0: closed; first that of the control device */

void pause_briefly(void)
{
    nanosleep(&(struct timespec){.tv_nsec = 5000000}, NULL);
}

static void sleep_seconds(double seconds)
{
    struct timespec time = {.tv_sec = (time_t)seconds};
    time.tv_nsec = (long)((seconds - (double)time.tv_sec) * 1e9);
    nanosleep(&time, NULL);
}

/* Count a device call, and hold the driver-wide lock for its duration. Callers queue in order. */
static void occupy_driver(const char *function)
{
    static pthread_mutex_t queue = PTHREAD_MUTEX_INITIALIZER;
    static unsigned long long calls;
    static double busy_until;
    char text[TEXT_SIZE];
    unsigned long long step;
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    double now = (double)time.tv_sec + (double)time.tv_nsec / 1e9, wait = 0;
    pthread_mutex_lock(&queue);
    if (state_text(text, "serial_delay.%s", strstr(function, "DeviceSet") ? "write" : "read")) {
        busy_until = (busy_until > now ? busy_until : now) + strtod(text, NULL);
        wait = busy_until - now;
    }
    if (state_number(&step, "count_calls_every") && ++calls % step == 0)
        state_set(calls, "calls");
    pthread_mutex_unlock(&queue);
    if (wait > 0)
        sleep_seconds(wait);
}

/* Delay, hang and code by function, under `scope`, which is empty or `gpu.N.`. */
static int misbehave(const char *scope, const char *function)
{
    char text[TEXT_SIZE];
    unsigned long long number;
    state_refresh();
    if (state_text(text, "%sdelay.%s", scope, function))
        sleep_seconds(strtod(text, NULL));
    while (state_number(&number, "%shang.%s", scope, function) ||
           state_number(&number, "%shang", scope)) {
        pause_briefly();
        state_refresh();
    }
    return state_number(&number, "%scode.%s", scope, function) ? (int)number : SUCCESS;
}

static void open_device_file(unsigned place, const char *name)
{
    char folder[TEXT_SIZE], path[TEXT_SIZE + 32];
    if (place >= FILES || device_files[place] || !state_text(folder, "device_folder"))
        return;
    snprintf(path, sizeof path, "%s/%s", folder, name);
    device_files[place] = open(path, O_RDWR | O_CLOEXEC);
    if (device_files[place] < 0)
        device_files[place] = 0;
}

static void close_device_files(void)
{
    for (unsigned place = 0; place < FILES; place++) {
        if (device_files[place])
            close(device_files[place]);
        device_files[place] = 0;
    }
}

static bool is_open(void)
{
    unsigned long long now = 0;
    state_number(&now, "driver_generation");
    return openings && now == generation;
}

static int open_session(void)
{
    int code = misbehave("", "nvmlInit_v2");
    code = code ? code : check_version();
    if (code)
        return code;
    pthread_mutex_lock(&lock);
    if (!is_open()) {
        openings = 0;
        session++;
        generation = 0;
        state_number(&generation, "driver_generation");
        close_device_files();
        open_device_file(0, "nvidiactl");
    }
    openings++;
    pthread_mutex_unlock(&lock);
    return SUCCESS;
}

EXPORT int nvmlInit_v2(void)
{
    return open_session();
}

EXPORT int nvmlInitWithFlags(unsigned flags)
{
    (void)flags;
    return open_session();
}

EXPORT int nvmlShutdown(void)
{
    int code = enter_library(__func__);
    pthread_mutex_lock(&lock);
    bool is_last = !code && !--openings;
    if (is_last)
        close_device_files();
    pthread_mutex_unlock(&lock);
    if (is_last)
        state_set((unsigned long long)getpid(), "closed_by");
    return code;
}

int enter_library(const char *function)
{
    int code = misbehave("", function);
    return code ? code : is_open() ? SUCCESS : UNINITIALIZED;
}

Handle make_handle(struct device device)
{
    return (Handle)((uintptr_t)session << 24 | (uintptr_t)device.gpu << 12 |
                    (uintptr_t)(device.mig + 1));
}

static int index_of(unsigned gpu)
{
    for (unsigned index = 0;; index++) {
        int found = gpu_at(index);
        if (found < 0 || (unsigned)found == gpu)
            return found < 0 ? -1 : (int)index;
    }
}

int enter(const char *function, Handle handle, struct device *device)
{
    uintptr_t number = (uintptr_t)handle;
    char scope[32];
    if (strstr(function, "DeviceSet") || strstr(function, "DeviceReset"))
        state_set((unsigned long long)getpid(), "changed_by");
    int code = enter_library(function);
    if (code)
        return code;
    device->gpu = number >> 12 & 0xfff;
    device->mig = (int)(number & 0xfff) - 1;
    if (number >> 24 != session)
        return INVALID_ARGUMENT;
    snprintf(scope, sizeof scope, "gpu.%u.", device->gpu);
    occupy_driver(function);
    code = misbehave(scope, function);
    unsigned long long lost;
    if (state_number(&lost, "%slost", scope))
        return (int)lost;
    if (index_of(device->gpu) < 0)
        return 15; /* GPU_IS_LOST: unbound while somebody held its handle */
    return code;
}

bool device_text(struct device device, char text[TEXT_SIZE], const char *name)
{
    bool is_there = device.mig == WHOLE_GPU
                        ? state_text(text, "gpu.%u.%s", device.gpu, name) ||
                              state_text(text, "gpu.%s", name)
                        : state_text(text, "gpu.%u.mig.%d.%s", device.gpu, device.mig, name) ||
                              state_text(text, "gpu.mig.%s", name);
    return is_there && strcmp(text, "-");
}

bool device_number(struct device device, unsigned long long *number, const char *name)
{
    char text[TEXT_SIZE];
    bool is_there = device_text(device, text, name);
    if (is_there)
        *number = strtoull(text, NULL, 0);
    return is_there;
}

int copy_text(char *buffer, unsigned size, const char *text)
{
    if (strlen(text) >= size)
        return INSUFFICIENT_SIZE;
    strcpy(buffer, text);
    return SUCCESS;
}

/* `gpus` lists the numbers of those that are bound, in the order of their indices: `0 1 3`. */
int gpu_at(unsigned index)
{
    char text[TEXT_SIZE];
    if (!state_text(text, "gpus"))
        return -1;
    char *rest = NULL, *word = strtok_r(text, " ", &rest);
    while (word && index--)
        word = strtok_r(NULL, " ", &rest);
    return word ? atoi(word) : -1;
}

EXPORT int nvmlDeviceGetCount_v2(unsigned *count)
{
    int code = enter_library(__func__);
    for (*count = 0; !code && gpu_at(*count) >= 0;)
        ++*count;
    return code;
}

EXPORT int nvmlDeviceGetIndex(Handle handle, unsigned *index)
{
    struct device device;
    int code = enter(__func__, handle, &device);
    if (!code)
        *index = device.mig == WHOLE_GPU ? (unsigned)index_of(device.gpu) : (unsigned)device.mig;
    return code;
}

/* Opening a device is a call for it as well, so it may hang or fail by itself. */
static int open_device(const char *function, struct device device, Handle *handle)
{
    char name[32];
    *handle = make_handle(device);
    int code = enter(function, *handle, &device);
    if (code)
        return code;
    snprintf(name, sizeof name, "nvidia%u", device.gpu);
    pthread_mutex_lock(&lock);
    open_device_file(device.gpu + 1, name);
    pthread_mutex_unlock(&lock);
    return SUCCESS;
}

EXPORT int nvmlDeviceGetHandleByIndex_v2(unsigned index, Handle *handle)
{
    int code = enter_library(__func__), gpu = gpu_at(index);
    if (code || gpu < 0)
        return code ? code : INVALID_ARGUMENT;
    return open_device(__func__, (struct device){(unsigned)gpu, WHOLE_GPU}, handle);
}

/* The device whose value of this name is `wanted`, whatever the case of its letters. */
static int open_named(const char *function, const char *name, const char *wanted, Handle *handle)
{
    char text[TEXT_SIZE];
    int code = enter_library(function), gpu;
    for (unsigned index = 0; !code && (gpu = gpu_at(index)) >= 0; index++) {
        for (int mig = WHOLE_GPU; mig < 16; mig++) {
            struct device device = {(unsigned)gpu, mig};
            if (device_text(device, text, name) && !strcasecmp(text, wanted))
                return open_device(function, device, handle);
        }
    }
    return code ? code : NOT_FOUND;
}

EXPORT int nvmlDeviceGetHandleByUUID(const char *uuid, Handle *handle)
{
    return open_named(__func__, "uuid", uuid, handle);
}

EXPORT int nvmlDeviceGetHandleByPciBusId_v2(const char *bus_id, Handle *handle)
{
    return open_named(__func__, "pci_bus_id", bus_id, handle);
}

EXPORT int nvmlDeviceGetHandleBySerial(const char *serial, Handle *handle)
{
    return open_named(__func__, "serial", serial, handle);
}
