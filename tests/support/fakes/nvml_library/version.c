/* Which version this file of the library is: the word in `version` beside it when it was loaded.
 *
 * A driver upgrade replaces the file and loads another kernel module (`driver_version`). What was
 * loaded before keeps its own version, so it fits no more: as with the vendor's. */
#define _GNU_SOURCE /* dladdr */
#include "session.h"

#include <dlfcn.h>
#include <stdio.h>
#include <string.h>

#define MISMATCH 18

static char version[64];

__attribute__((constructor)) static void read_version(void)
{
    Dl_info about;
    char path[4096];
    if (!dladdr(version, &about))
        return;
    const char *slash = strrchr(about.dli_fname, '/');
    snprintf(path, sizeof path, "%.*s/version", slash ? (int)(slash - about.dli_fname) : 1,
             slash ? about.dli_fname : ".");
    FILE *file = fopen(path, "r");
    if (!file)
        return;
    if (fscanf(file, "%63s", version) != 1)
        version[0] = '\0';
    fclose(file);
}

int check_version(void)
{
    char loaded[TEXT_SIZE];
    return state_text(loaded, "driver_version") && strcmp(loaded, version) ? MISMATCH : SUCCESS;
}

/* Given without a session too, as it explains why there is none. */
EXPORT int nvmlSystemGetNVMLVersion(char *buffer, unsigned size)
{
    char text[TEXT_SIZE];
    snprintf(text, sizeof text, "13.%s", version);
    return copy_text(buffer, size, text);
}

EXPORT int nvmlSystemGetDriverVersion(char *buffer, unsigned size)
{
    char text[TEXT_SIZE];
    int code = enter_library(__func__);
    if (code)
        return code;
    return state_text(text, "driver_version") ? copy_text(buffer, size, text) : NOT_SUPPORTED;
}
