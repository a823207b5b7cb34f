/* Delays fsync and fdatasync by the seconds in the file that SLOW_DISK_DELAY names. */
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int sync_late(long call, int descriptor)
{
    const char *path = getenv("SLOW_DISK_DELAY");
    FILE *file = path ? fopen(path, "re") : NULL;
    double seconds;
    if (file) {
        if (fscanf(file, "%lf", &seconds) == 1)
            usleep((useconds_t)(seconds * 1e6));
        fclose(file);
    }
    return (int)syscall(call, descriptor);
}

int fsync(int descriptor)
{
    return sync_late(SYS_fsync, descriptor);
}

int fdatasync(int descriptor)
{
    return sync_late(SYS_fdatasync, descriptor);
}
