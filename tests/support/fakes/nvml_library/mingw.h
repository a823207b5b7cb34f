/* What MinGW lacks, for a build as nvml.dll. Events are polled. */
#include <fcntl.h>
#include <io.h>
#include <stdlib.h>
#include <time.h>
#include <pthread.h>

#define O_CLOEXEC O_BINARY
#define inotify_init1(flags) -1
#define inotify_add_watch(watch, path, mask)
#define pread(file, buffer, size, offset) (lseek(file, offset, SEEK_SET), read(file, buffer, size))
#define POLLIN 1
#define poll(files, count, ms) nanosleep(&(struct timespec){.tv_nsec = 20000000}, NULL)
#define dladdr(address, about) ((about)->dli_fname = getenv("NVML_LIBRARY_FILE"))

struct pollfd { int fd; short events, revents; };
typedef struct { const char *dli_fname; } Dl_info;
