/* Who is asked, and whether there is an answer at all: sessions, handles, codes, delays, hangs. */
#pragma once

#include "abi.h"
#include "state.h"

#define WHOLE_GPU (-1)

struct device {
    unsigned gpu; /* its number in the state, which is not its index once another is unbound */
    int mig;      /* the number of its MIG device, or WHOLE_GPU */
};

/* Begin a call for a device: give its place, or the code that the call must end with. */
int enter(const char *function, Handle handle, struct device *device);

/* The same for calls that need a session and no device. */
int enter_library(const char *function);

Handle make_handle(struct device device);

/* Look up `gpu.N.NAME`, else `gpu.NAME`; of a MIG device `gpu.N.mig.M.NAME`, else `gpu.mig.NAME`.
 * A device whose value is `-` does not have what the others have. */
bool device_text(struct device device, char text[TEXT_SIZE], const char *name);
bool device_number(struct device device, unsigned long long *number, const char *name);

/* Number of the GPU at an index, or -1. */
int gpu_at(unsigned index);

/* Whether this file of the library fits the kernel module that is loaded. */
int check_version(void);

int copy_text(char *buffer, unsigned size, const char *text);

/* Wait a little, as a step of a longer wait. */
void pause_briefly(void);
